//! `etcd_restart`: restarts the members one at a time, under the same safety rules as any other restart.

mod reboot;

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use anyhow::bail;

use self::reboot::MachineRebooter;
use super::invocation::{self, ActionInvocation, COMMON, MaintenanceBackend};
use crate::backend::etcd::member::service::restart;
use crate::config::declare::attributes;
use crate::core::membership::data::consistency::DataDivergence;
use crate::core::membership::member::MemberRefusal;
use crate::core::membership::member::start::ObservedStart;
use crate::core::membership::member_list::MemberList;
use crate::core::membership::peers::connectivity;
use crate::core::reconcile::backend_traits::{ClusterServerScripts, EtcdAdmin, RaftLog};
use crate::core::reconcile::call_limits::DeadlineAndCancellation;
use crate::core::reconcile::deadline::Deadline;
use crate::core::reconcile::maintenance::MaintenanceError;
use crate::core::reconcile::maintenance::restart::{Backend, rolling_restart};
use crate::core::reconcile::pauses::PauseWatch;
use crate::core::topology::DialResult;
use crate::etcd::layout::unit_name;
use crate::etcd::lock::Lock;
use crate::etcd::metrics::active_peers_by_member;
use crate::fleet::members::closed_peer_ports::{self, ClosedPeerPort};
use crate::fleet::members::observe_service::IdleService;
use crate::fleet::members::raft_log::MemberRaftLog;
use crate::fleet::members::survey::{CONNECT_TIMEOUT, QUERY_TIMEOUT, Survey};
use crate::fleet::members::{
    data_comparison, database_preload, leader_transfer, observe_service, stale_connections, start_progress,
};
use crate::fleet::servers::connections::Connections;
use crate::host::RunError;
use crate::plugin::block::{Action, Context, ProgressReporter};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::schema::Schema;
use crate::plugin::value::Value;

/// The action's default `timeout` if `reboot` is set. A physical machine may need ten minutes to reboot.
const DEFAULT_TIMEOUT_WITH_REBOOTS: Duration = Duration::from_secs(3600);

attributes! {
    /// The attributes that only `etcd_restart` has.
    struct Arguments as RESTART {
        /// Whether to reboot each machine instead of restarting only etcd. After each reboot, the action waits until
        /// that machine's member has been healthy for ten seconds. With `reboot`, the default `timeout` is `1h`.
        /// Default: false.
        reboot: bool,
        /// Whether the action is allowed to reboot machines that also run k3s, a member of another cluster, or
        /// Terraform itself. The action checks only this cluster's quorum, so a reboot can interrupt those other
        /// programs. Default: false.
        allow_shared_machines: bool,
    }
}

pub struct RestartAction {
    connections: Arc<Connections>,
}

impl RestartAction {
    pub fn new(connections: Arc<Connections>) -> Self {
        Self { connections }
    }

    async fn perform(&self, config: &Value, progress: &ProgressReporter) -> Result<(), Diagnostics> {
        let is_set = |option| config.known(option) == Some(true);
        let default_timeout =
            if is_set(RESTART.reboot()) { DEFAULT_TIMEOUT_WITH_REBOOTS } else { invocation::DEFAULT_TIMEOUT };
        let invocation =
            ActionInvocation::from_config(&self.connections, config)?.with_renewed_default(config, default_timeout);
        let rebooter = is_set(RESTART.reboot()).then(|| MachineRebooter {
            invocation: &invocation,
            allows_machines_with_other_clusters: is_set(RESTART.allow_shared_machines()),
        });
        if let Some(rebooter) = &rebooter {
            rebooter.check_all_may_reboot(&invocation.selected_servers(config)).await?;
        }

        let maintenance = invocation.connect_maintenance_backend(progress).await?;
        let backend = RestartBackend { maintenance_backend: &maintenance, machine_rebooter: rebooter };
        rolling_restart(
            &backend,
            &maintenance.cluster_session,
            invocation.selected_servers(config),
            &maintenance.deadline_and_cancellation,
        )
        .await
        .map_err(|loop_error| invocation.maintenance_error(loop_error).into())
    }
}

fn restart_failed_error(invocation: &ActionInvocation<'_>, name: &str, reason: &dyn Display) -> Diagnostic {
    invocation.error_at_cluster_attribute("has a member that did not come back after its restart",
        format!(
            "Server {name}: {reason}. No further member was restarted. Run `terraform plan` to see the member's state, repair the member, and invoke \
             this action again with the remaining `servers`."
        ),
    )
}

/// The backend of the rolling restart. It restarts each member's service, or reboots its machine if it has a rebooter.
struct RestartBackend<'a> {
    maintenance_backend: &'a MaintenanceBackend<'a>,
    machine_rebooter: Option<MachineRebooter<'a>>,
}

impl RestartBackend<'_> {
    /// What the progress adds about a member without a process. The action keeps waiting, since the user may repair it.
    async fn describe_idle_service(&self, server: &str) -> Option<String> {
        let etcd_client = &self.maintenance_backend.etcd_client;
        let unit = unit_name(etcd_client.topology().cluster_name());
        let host = etcd_client.connect_to_server(server, QUERY_TIMEOUT).await.ok()?;
        let IdleService { state, last_log_line } = observe_service::observe_idle_service(&host, &unit).await?;
        Some(format!(
            ": {unit} is {state}. If it stays so, correct the cause and start it. Its last log line: {last_log_line}"
        ))
    }

    /// The closed peer ports between the member `name` and the members that were healthy in `survey_before`.
    async fn closed_peer_ports(&self, name: &str, survey_before: &Survey) -> Vec<ClosedPeerPort> {
        closed_peer_ports::find_closed_ports_of_member(
            &self.maintenance_backend.etcd_client,
            name,
            &survey_before.member_list.healthy_servers(),
        )
        .await
    }
}

impl EtcdAdmin for RestartBackend<'_> {
    type MemberSurvey = Survey;
    type Lock = Lock;
    type Error = Diagnostic;

    async fn survey_members(&self, own_server: Option<&str>) -> Result<Option<Survey>, Diagnostic> {
        self.maintenance_backend.survey_members(own_server).await
    }

    fn member_list(&self, survey: &Survey) -> MemberList {
        self.maintenance_backend.member_list(survey)
    }

    async fn observe_cuts(&self, survey: &mut Survey) {
        self.maintenance_backend.observe_cuts(survey).await;
    }

    async fn acquire_cluster_lock(
        &self,
        survey: &Survey,
        limits: &DeadlineAndCancellation,
    ) -> Result<Lock, Diagnostic> {
        self.maintenance_backend.acquire_cluster_lock(survey, limits).await
    }

    async fn raft_log(&self) -> Option<impl RaftLog> {
        Some(MemberRaftLog::new(&self.maintenance_backend.etcd_client))
    }

    fn settles_members(&self) -> bool {
        true
    }

    async fn find_voter_data_divergence(&self, survey: &Survey, deadline: &Deadline) -> Option<DataDivergence> {
        data_comparison::compare_surveyed_voters(&self.maintenance_backend.etcd_client, survey, deadline).await
    }

    async fn read_peer_databases(&self, survey: &Survey, deadline: &Deadline) {
        database_preload::read_peers(&self.maintenance_backend.etcd_client, survey, deadline).await;
    }

    async fn rescue_stranded_member(&self) {
        leader_transfer::rescue_stranded_member(&self.maintenance_backend.etcd_client).await;
    }

    async fn move_leader_away_from_own_member(&self, survey: &Survey) {
        self.maintenance_backend.move_leader_away_from_own_member(survey).await;
    }
}

impl ClusterServerScripts for RestartBackend<'_> {
    async fn observe_and_report_start(&self, server: &str) -> Option<ObservedStart> {
        let start = start_progress::observe(&self.maintenance_backend.etcd_client, server).await;
        let start = start?;
        let idle_service = match start.starting_for {
            None => self.describe_idle_service(server).await,
            Some(_) => None,
        };
        self.maintenance_backend.progress.report(format!("{server} is {start}{}", idle_service.unwrap_or_default()));
        Some(start)
    }

    async fn close_stale_connections(&self, _: Option<&Survey>) {
        let invocation = self.maintenance_backend.invocation;
        stale_connections::close_in_cluster(
            invocation.connections,
            &invocation.cluster,
            &invocation.topology,
            Some(&self.maintenance_backend.etcd_client),
        )
        .await;
    }
}

impl Backend for RestartBackend<'_> {
    type NotReadyReason = anyhow::Error;

    fn server_count(&self) -> usize {
        self.maintenance_backend.invocation.topology.servers().len()
    }

    fn reboots(&self) -> bool {
        self.machine_rebooter.is_some()
    }

    async fn restart(&self, name: &str, survey: &Survey, watch: &PauseWatch) -> Result<bool, Diagnostic> {
        let invocation = self.maintenance_backend.invocation;
        let server = invocation.cluster.server(name).map_err(|error| restart_failed_error(invocation, name, &error))?;
        let host = invocation
            .connections
            .connect(server, CONNECT_TIMEOUT)
            .await
            .map_err(|error| restart_failed_error(invocation, name, &error))?;

        let observation = observe_service::observe_member_service(
            &host,
            &invocation.cluster,
            &unit_name(invocation.topology.cluster_name()),
        )
        .await
        .map_err(|error| restart_failed_error(invocation, name, &error))?
        .member_observation;
        if observation.is_running && !observation.has_data {
            return Err(invocation.maintenance_error(MaintenanceError::RestartRefused {
                server: name.to_owned(),
                refusal: MemberRefusal::WalDeleted,
                unhealthy_servers: Vec::new(),
            }));
        }
        if let Some(rebooter) = &self.machine_rebooter {
            self.maintenance_backend.progress.report(format!("{name} is being rebooted"));
            return rebooter.reboot_and_wait_for_new_boot_id(name, &survey.member_list.healthy_servers(), watch).await;
        }
        if watch.has_paused() {
            return Ok(false);
        }
        self.maintenance_backend.progress.report(format!("{name} is being restarted"));
        restart::restart(&host, &invocation.cluster, invocation.remaining_time()).await.map(|()| true).map_err(
            |error| match error {
                RunError::TimedOut { .. } => {
                    invocation.timeout_error(&format!("The restart of the member on {name} had not finished"))
                }
                error => restart_failed_error(invocation, name, &error),
            },
        )
    }

    async fn check_ready_after_restart(&self, name: &str, survey_before: &Survey) -> anyhow::Result<()> {
        let etcd_client = &self.maintenance_backend.etcd_client;
        let (api, status) = etcd_client.query_status(name, QUERY_TIMEOUT).await?;
        let committed_index =
            survey_before.healthy_statuses_by_member_id.values().map(|status| status.raft_index).max();
        if !status.has_leader() || status.raft_applied_index < committed_index.unwrap_or_default() {
            bail!("the member has not caught up with the raft log");
        }
        if !status.is_learner {
            api.confirm_quorum(QUERY_TIMEOUT).await?;
        }

        let members = api.members(QUERY_TIMEOUT).await?;
        let names_by_id = etcd_client.servers_by_member_id(&members);
        let others = survey_before.member_list.healthy_servers().into_iter().filter(|other| other != name);
        let servers: Vec<String> = others.chain([name.to_owned()]).collect();
        let connected_peers = connectivity::peer_names(
            &active_peers_by_member(&etcd_client.metrics_by_server(&servers, QUERY_TIMEOUT).await),
            &names_by_id,
        );
        if let Some((from, to)) = connectivity::disconnected_pairs(&servers, &connected_peers).first() {
            bail!("{from} is not connected to {to}");
        }
        if let Some(closed_port) = self.closed_peer_ports(name, survey_before).await.first() {
            bail!("{closed_port}");
        }
        Ok(())
    }

    async fn check_peer_ports(&self, name: &str, survey_before: &Survey) -> Result<(), Diagnostic> {
        let (mut closed_ports, response) = tokio::join!(
            self.closed_peer_ports(name, survey_before),
            self.maintenance_backend.etcd_client.query_status(name, QUERY_TIMEOUT)
        );
        // A member that is still starting may not listen yet.
        closed_ports.retain(|port| response.is_ok() || port.dial_result != DialResult::Refused);
        if closed_ports.is_empty() {
            return Ok(());
        }
        let detail = format!(
            "The member on {name} was restarted, and is not connected with all other members. No further member was restarted.{} Then invoke this \
             action again with the remaining `servers`.",
            closed_peer_ports::describe_closed_ports_with_advice(&closed_ports)
        );
        Err(self.maintenance_backend.invocation.error_at_cluster_attribute("has a closed peer port", detail))
    }

    fn report_restarted(&self, name: &str, elapsed: Duration) {
        self.maintenance_backend.progress.report(format!("{name} is back after {:.1} s", elapsed.as_secs_f64()));
    }

    fn restart_timeout_error(&self, name: &str, last_problem: anyhow::Error) -> Diagnostic {
        self.maintenance_backend.invocation.timeout_error(&format!(
            "The member on {name} was restarted, and did not become healthy: {last_problem}. No further member was restarted"
        ))
    }
}

impl Action for RestartAction {
    fn name(&self) -> &'static str {
        "etcd_restart"
    }

    fn schema(&self) -> Schema {
        let servers = COMMON.servers().described_input_schema("The servers whose members are restarted. Default: all.");
        Schema {
            version: 0,
            description: "Performs a rolling restart of the members, or a rolling reboot of their machines: one at a time, the leader last, and only if the cluster keeps its quorum.",
            attributes: invocation::with_timeout_for_each_member([vec![servers], RESTART.attributes()].concat()),
        }
    }

    async fn validate(&self, config: &Value) -> Diagnostics {
        invocation::validate(config)
    }

    async fn invoke(&self, _context: &Context, config: Value, progress: &ProgressReporter) -> Diagnostics {
        self.perform(&config, progress).await.err().unwrap_or_default()
    }
}
