//! Turns the survivor of a cluster that lost its quorum into a single-member cluster: it replays its raft log, its data
//! is rebuilt, and it starts and becomes the leader.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::recovery_listeners::{PrivateAddresses, add_steps_to_move_listeners};
use crate::config::model::cluster::ClusterModel;
use crate::config::model::private_state::ClusterPrivateState;
use crate::config::model::server::ServerModel;
use crate::core::membership::cluster_token::ClusterToken;
use crate::core::membership::member::start::{ObservedStart, ProcessWork};
use crate::core::membership::recovery::{LogReplayProgress, RECOVERY_REVISION_BUMP, RecoveryRequest};
use crate::core::reconcile::backend_traits::Cause;
use crate::core::reconcile::deadline::{Deadline, ProgressClock, TimeLimit};
use crate::core::reconcile::quorum_loss_recovery::{StepError, WalReplay};
use crate::core::reconcile::start_watch::StartWatch;
use crate::core::topology::Topology;
use crate::etcd::api::{ApiTarget, HttpPageClient};
use crate::etcd::binary_version;
use crate::etcd::config::READ_CONFIG_FUNCTIONS;
use crate::etcd::layout::{Layout, unit_name};
use crate::etcd::metrics::Metrics;
use crate::etcd::restore::{RESTORE_DATA_FUNCTION, RESTORED_CLUSTER_TOKEN_FUNCTIONS};
use crate::fleet::members::borrow_certificate::client_with_borrowed_certificate;
use crate::fleet::members::start_progress;
use crate::fleet::members::survey::QUERY_TIMEOUT;
use crate::fleet::servers::connections::Connections;
use crate::fleet::servers::parallel::{file_name_timestamp, root_only_one_line_file};
use crate::fleet::servers::ports_in_use;
use crate::host::{Host, PRIVILEGE_FUNCTIONS, Script, ScriptOutput, ShellFragment, manual_commands};

/// The timeout for the survivor's log replay, and for the rebuild of its data, which reads and writes all of it once.
const DATA_REBUILD_TIMEOUT: Duration = Duration::from_secs(1800);
/// How long the survivor may take to become the leader of its new cluster.
const LEADER_ELECTION_TIMEOUT: Duration = Duration::from_secs(60);
const STATUS_POLL_INTERVAL: Duration = Duration::from_millis(200);

const REPLAY_RAFT_LOG_SCRIPT: ShellFragment = ShellFragment::commands(
    include_str!("catch_up.sh"),
    &[PRIVILEGE_FUNCTIONS, ports_in_use::REPORT_PORTS_IN_USE_FUNCTION],
);
const REBUILD_DATA_SCRIPT: ShellFragment = ShellFragment::commands(
    include_str!("remake.sh"),
    &[
        PRIVILEGE_FUNCTIONS,
        binary_version::BINARY_VERSION_FUNCTIONS,
        RESTORED_CLUSTER_TOKEN_FUNCTIONS,
        RESTORE_DATA_FUNCTION,
    ],
);
const SET_SURVIVOR_VARIABLES_SCRIPT: ShellFragment =
    ShellFragment::commands(include_str!("survivor.sh"), &[READ_CONFIG_FUNCTIONS, RESTORED_CLUSTER_TOKEN_FUNCTIONS]);

pub(crate) struct QuorumRecoveryBackend<'a> {
    pub connections: &'a Connections,
    /// The cluster that has lost its quorum, as the prior state has it, but with the routes that lead to its servers.
    pub prior_cluster: &'a ClusterModel,
    pub topology: &'a Topology,
    /// The servers that the new cluster is to have.
    pub configured_servers: &'a BTreeMap<String, ServerModel>,
    /// What earlier runs recorded about the cluster in Terraform's private state.
    pub private_state: &'a ClusterPrivateState,
    /// How long to wait for the connection to a server.
    pub connect_timeout: Duration,
    /// Whether the user has set that timeout, which then also limits the start of the survivor.
    pub timeout_is_configured: bool,
    /// Set if the survivor's etcd is unable to bump the revision.
    pub revision_was_not_bumped: std::sync::OnceLock<()>,
}

/// The survivor's etcd process that has replayed its raft log.
pub(crate) struct WalReplayProcess {
    host: Host,
    pid: String,
}

pub(super) async fn replay_raft_log(
    backend: &QuorumRecoveryBackend<'_>,
    request: &RecoveryRequest,
) -> Result<WalReplay<WalReplayProcess>, StepError> {
    let name = &request.survivor;
    let script = backend.new_data_rebuild_script("replaying the survivor's raft log", &request.new_token);
    let (host, output) = start_replay(backend, name, script).await?;
    wait_until_raft_log_is_applied(backend, &host, name, &output).await?;
    let pid = output.value("process").unwrap_or_default().to_owned();
    Ok(WalReplay { process: WalReplayProcess { host, pid }, commit_index: reported_commit_index(&output) })
}

pub(super) async fn start_and_read_commit_index(
    backend: &QuorumRecoveryBackend<'_>,
    request: &RecoveryRequest,
    name: &str,
) -> Result<u64, StepError> {
    let script = backend.new_data_rebuild_script("reading the member's commit index", &request.new_token);
    let (_, output) = start_replay(backend, name, script).await?;
    reported_commit_index(&output).ok_or_else(|| StepError::backend("its data is not that of the old cluster"))
}

/// Restarts the member on the server `name`, and returns once it has opened its log.
async fn start_replay(
    backend: &QuorumRecoveryBackend<'_>,
    name: &str,
    script: Script,
) -> Result<(Host, ScriptOutput), StepError> {
    let host = backend.connect(name).await?;
    let script = backend.add_steps_for_new_address(script, name).await?.include(REPLAY_RAFT_LOG_SCRIPT);
    let output = host.run_checked(&script).await.map_err(StepError::backend)?;
    Ok((host, output))
}

fn reported_commit_index(output: &ScriptOutput) -> Option<u64> {
    output.value("committed")?.parse().ok()
}

/// The command with which a user stops a member, and renames its data as a recovery would.
pub(crate) fn move_data_aside_command(layout: &Layout) -> String {
    manual_commands::steps_to_paste(&[format!(
        "{}; d=$(grep -s ^data-dir: {} | cut -d '\"' -f 2); d=${{d:-{}}}; mv -T $d/member $d/member.before-$(date -u +%Y%m%dT%H%M%SZ)",
        manual_commands::stop_on_any_init_system(&format!("etcd-{}", layout.cluster())),
        layout.config_file(),
        layout.data_dir()
    )])
}

pub(super) async fn rebuild_as_single_member_cluster(
    backend: &QuorumRecoveryBackend<'_>,
    request: &RecoveryRequest,
    WalReplayProcess { host, pid }: WalReplayProcess,
) -> Result<(), StepError> {
    let token = root_only_one_line_file(format!("/etc/etcd/{}/token", backend.prior_cluster.name), &request.new_token);
    let script =
        backend.new_data_rebuild_script("turning the survivor's data into a single-member cluster", &request.new_token);
    // The survivor may be behind the lost members, so its revision is raised far past theirs.
    let script = backend
        .set_single_member_restore_variables(script, &request.survivor, RECOVERY_REVISION_BUMP.unsigned_abs())?
        .set("stamp", file_name_timestamp())
        .set("process", pid)
        .include(REBUILD_DATA_SCRIPT)
        .write_file(&token)
        .line(include_str!("go_on.sh"));
    let output = host.run_checked(&script).await.map_err(StepError::backend)?;
    backend.record_skipped_revision_bump(&output);
    Ok(())
}

impl QuorumRecoveryBackend<'_> {
    pub(super) async fn connect(&self, server: &str) -> Result<Host, StepError> {
        let model = self.prior_cluster.server(server).map_err(StepError::backend)?;
        let host = self.connections.connect(model, self.connect_timeout).await;
        host.map_err(StepError::backend)
    }

    /// Extends a script so that the member listens at the private address that its server has now.
    pub(super) async fn add_steps_for_new_address(&self, script: Script, server: &str) -> Result<Script, StepError> {
        let configured = self.configured_servers.get(server).and_then(|server| server.private_address.parse().ok());
        let Some(configured) = configured else {
            return Ok(script);
        };
        let stored = self.topology.find_server(server).ok().map(|(_, server)| server.private_address);
        let host = self.connect(server).await?;
        add_steps_to_move_listeners(script, &host, &self.prior_cluster.name, PrivateAddresses { stored, configured })
            .await
            .map_err(StepError::backend)
    }

    fn start_deadline(&self) -> Deadline {
        let limit = match self.timeout_is_configured {
            true => TimeLimit::Configured(LEADER_ELECTION_TIMEOUT.max(self.connect_timeout)),
            false => TimeLimit::Default(LEADER_ELECTION_TIMEOUT),
        };
        Deadline::start(limit, &ProgressClock::default())
    }

    async fn observe_and_report_start(&self, server: &str) -> Option<ObservedStart> {
        let host = self.connect(server).await.ok()?;
        let unit = unit_name(self.topology.cluster_name());
        let start = start_progress::observe_on_server(&host, &self.prior_cluster.name, &unit).await?;
        tracing::info!("{server}: {start}");
        // No running cluster waits for this member, so even an idle start gets all the time.
        Some(ObservedStart { work: ProcessWork::default(), ..start })
    }

    /// Starts a script that rebuilds a member's data for the cluster with this token.
    pub(super) fn new_data_rebuild_script(&self, title: &str, token: &ClusterToken) -> Script {
        Script::new(title)
            .extend_timeout_unless_fixed(DATA_REBUILD_TIMEOUT)
            .set("cluster", &self.prior_cluster.name)
            .set("token", token)
            .include(binary_version::BINARY_VERSION_FUNCTIONS)
            .include(SET_SURVIVOR_VARIABLES_SCRIPT)
    }

    /// Sets the script variables that `restore_data` needs to build a cluster whose only member is the one on server
    /// `name`.
    pub(super) fn set_single_member_restore_variables(
        &self,
        script: Script,
        name: &str,
        bump: u64,
    ) -> Result<Script, StepError> {
        let (server, _) = self.topology.find_server(name).map_err(StepError::backend)?;
        let url = self.topology.stable_peer_url(server).map_err(StepError::backend)?;
        Ok(script
            .set("name", name)
            .set("initial_cluster", format!("{name}={url}"))
            .set("peer_url", url)
            .set("bump", bump.to_string()))
    }

    pub(super) fn record_skipped_revision_bump(&self, output: &ScriptOutput) {
        if output.value("not-bumped").is_some() {
            self.revision_was_not_bumped.get_or_init(|| ());
        }
    }
}

/// Waits until the member has applied all committed entries of its raft log to its database.
async fn wait_until_raft_log_is_applied(
    backend: &QuorumRecoveryBackend<'_>,
    host: &Host,
    name: &str,
    output: &ScriptOutput,
) -> Result<(), StepError> {
    let number = |key: &str| output.value(key).and_then(|text| text.parse::<u64>().ok());
    let (Some(committed_index), Some(raft_snapshot_index), Some(port)) =
        (reported_commit_index(output), number("from"), number("port"))
    else {
        // An earlier run has already rebuilt the data.
        return Ok(());
    };
    let mut log = LogReplayProgress { committed_index, raft_snapshot_index, applied_index: 0 };
    let target = ApiTarget {
        listen_address: std::net::Ipv4Addr::LOCALHOST.into(),
        port: u16::try_from(port).map_err(StepError::backend)?,
        running_port_lookup: None,
        tls: None,
        tls_server_name: name.to_owned(),
        fallback_addresses: Vec::new(),
    };
    let client = HttpPageClient::new(host, &target).map_err(StepError::backend)?;

    let started_at = Instant::now();
    while !log.is_fully_applied() {
        // etcd may check the integrity of its data before it listens.
        let query = || async { Ok(client.get("/metrics", QUERY_TIMEOUT).await?) };
        let text = retry_during_start(backend, name, query, StepError::ReplayUnresponsive).await?;
        log.applied_index = Metrics::parse(&text).applied_index;
        if started_at.elapsed() > DATA_REBUILD_TIMEOUT.max(backend.connect_timeout) {
            return Err(StepError::ReplayTimedOut(log));
        }
        if !log.is_fully_applied() {
            backend.connections.sleep_unless_stopped(STATUS_POLL_INTERVAL).await.map_err(StepError::backend)?;
        }
    }
    tracing::debug!(%log, "the survivor has read its log");
    Ok(())
}

/// Waits until the first member of the new cluster has a leader.
pub(super) async fn wait_for_leader(backend: &QuorumRecoveryBackend<'_>, name: &str) -> Result<(), StepError> {
    let etcd_client = client_with_borrowed_certificate(
        backend.connections,
        backend.prior_cluster,
        backend.topology,
        QUERY_TIMEOUT * 2,
    )
    .await
    .map_err(StepError::backend)?;
    let query = || async {
        let (_, status) = etcd_client.query_status(name, QUERY_TIMEOUT).await?;
        status.has_leader().then_some(()).ok_or_else(|| "the member is not the leader yet".into())
    };
    retry_during_start(backend, name, query, StepError::NotLeader).await
}

/// Repeats a query of the member on `server` until it succeeds, or the member's start has run out of time.
async fn retry_during_start<T, F: Future<Output = Result<T, Cause>>>(
    backend: &QuorumRecoveryBackend<'_>,
    server: &str,
    query: impl Fn() -> F,
    timeout_error: fn(Cause) -> StepError,
) -> Result<T, StepError> {
    let deadline = backend.start_deadline();
    let mut start_watch = StartWatch::new(&deadline);
    loop {
        let result = query().await;
        if result.is_ok() || deadline.has_passed() {
            return result.map_err(timeout_error);
        }
        start_watch.observe_if_due(Box::pin(backend.observe_and_report_start(server))).await;
        backend.connections.sleep_unless_stopped(STATUS_POLL_INTERVAL).await.map_err(StepError::backend)?;
    }
}
