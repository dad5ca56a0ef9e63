//! Performs the steps of leaving that are the same for etcd and k3s. [`crate::core::reconcile::leave`] says which and when.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use futures::future::join_all;
use tokio::time::Instant;

use super::down::{not_well, who_is_down};
use super::etcd_client::EtcdClient;
use super::leaving::{Departed, StepError, code, explain, failed, left_to_successor, still_runs, try_to_hand_over};
use super::list_changes::until_listed;
use super::survey::{QUERY_TIMEOUT, Survey, survey_as};
use super::turn::take_lock;
use crate::config::distribution::Distribution;
use crate::config::model::cluster::ClusterModel;
use crate::config::refusals::SharedRefusal;
use crate::core::membership::consistency::DataDivergence;
use crate::core::membership::leaving::{ClusterPlan, DeleteReason, LeaveDecision, LeavingRefusal};
use crate::core::membership::member_list::MemberList;
use crate::core::membership::object_id::TerraformObjectId;
use crate::core::membership::quorum;
use crate::core::reconcile::leave::{self, Backend, RemovalRequest, RemoveMemberError};
use crate::core::reconcile::limits::CallLimits;
use crate::core::reconcile::ports::{EtcdAdmin, Fleet, RemoveMember, UnusedServers};
use crate::core::topology::Topology;
use crate::etcd::api::Member;
use crate::etcd::lock::Lock;
use crate::fleet::members::claim::InCluster;
use crate::fleet::members::comparison;
use crate::fleet::servers::blind;
use crate::fleet::servers::connections::{ConnectionError, Connections};
use crate::host::{Host, RunError};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};

const REACH: Duration = Duration::from_secs(15);

/// The member that leaves, as its state has it.
pub(crate) struct Leaver<'a> {
    pub distribution: Distribution,
    pub connections: &'a Connections,
    pub cluster: &'a ClusterModel,
    /// The cluster's name in the configuration. For k3s, `cluster` has another one.
    pub name: &'a str,
    pub topology: &'a Topology,
    pub server: &'a str,
    /// etcd's ID of it, if the member list may not have its name.
    pub id: Option<u64>,
    /// Its key in this process.
    pub resource_key: String,
    pub unit: String,
    /// False for a k3s with a datastore: it is in no member list.
    pub has_etcd: bool,
}

/// The observed state of another server of the cluster.
pub(crate) struct Occupant {
    /// Whether the server holds a member that an object has.
    pub needed: bool,
    pub resting: bool,
}

/// The steps that differ between etcd and k3s. A default does nothing.
#[async_trait]
pub(crate) trait Steps: Sync {
    fn leaver(&self) -> Leaver<'_>;
    /// Borrows a certificate for the members. `host` is the member's own server, if it was reached.
    async fn etcd_client<'s>(&'s self, host: Option<&Host>) -> Option<EtcdClient<'s>>;
    async fn occupant(&self, host: &Host) -> Result<Occupant, RunError>;
    /// Runs before any change.
    async fn check_removable(&self, host: &Host, must_rename: bool) -> Result<(), StepError>;
    async fn disconnect_member(&self, survey: &Survey);
    async fn before_removal(&self, _host: &Host) {}
    /// Runs while the member list does not show the removal.
    async fn close_stale_connections(&self, survey: Option<&Survey>, etcd_client: Option<&EtcdClient<'_>>);
    async fn remove_from_server(&self, host: &Host, how: &LeaveDecision) -> Result<Departed, RunError>;
    /// Runs also if the server was not reached, or if its script failed.
    async fn after_leaving(&self, _how: &LeaveDecision) {}
}

/// A delete that Terraform asks for.
pub(crate) struct Delete {
    pub reason: DeleteReason,
    pub plan: ClusterPlan,
    pub plan_allows_unreachable: bool,
    pub object: Option<TerraformObjectId>,
    pub within: Duration,
}

impl Delete {
    /// Takes the member out of its cluster and off its server. A server that can't be reached is left as it is.
    /// `of_departed` renders the outcomes whose texts differ between etcd and k3s.
    pub(crate) async fn run(
        self,
        steps: &dyn Steps,
        of_departed: impl FnOnce(Departed) -> Option<Diagnostic>,
    ) -> Diagnostics {
        let leaver = steps.leaver();
        let (kind, cluster, name, server) = (leaver.distribution, leaver.cluster, leaver.name, leaver.server);
        let limits = match leaver.connections.limits(Instant::now() + self.within) {
            Ok(limits) => limits,
            Err(error) => return Diagnostic::error(error.to_string(), "This step changed nothing.").into(),
        };
        if leaver.topology.find_server(server).is_err() {
            return Diagnostics::new();
        }
        let session = leaver.connections.session(cluster.token());
        let desired = RemovalRequest {
            server: server.to_owned(),
            cluster_servers: cluster.servers.keys().cloned().collect(),
            delete_reason: self.reason,
            cluster_plan: self.plan,
        };
        let backend = Performer {
            steps,
            leaver,
            object: self.object,
            limits,
            reached: OnceLock::new(),
            etcd_client: Mutex::default(),
        };
        let allowed = self.plan_allows_unreachable || backend.leaver.connections.allows_unreachable();
        if (self.reason, self.plan) == (DeleteReason::PermanentRemoval, ClusterPlan::MayBeDestroyed)
            && !allowed
            && let Some(refusal) = backend.refuse_unreached_quorum().await
        {
            return refusal.into();
        }
        let outcome = match backend.leaver.has_etcd {
            true => leave::remove_member(&backend, &session, &desired, &backend.limits).await,
            false => leave::remove_node_without_etcd(&backend, &session, &desired, &backend.limits).await,
        };
        match outcome {
            Ok(Departed::Runs) => still_runs(&session, kind.program(), server, name).into_iter().collect(),
            Ok(departed) => of_departed(departed).into_iter().collect(),
            Err(RemoveMemberError::Superseded) => left_to_successor(kind.member(), server, backend.host().is_some()),
            Err(obstacle) => {
                let detail = explain(&obstacle) + &backend.not_healthy(&obstacle).await;
                Diagnostics::from(failed(kind, server, detail)).with_default_code(code(&obstacle))
            }
        }
    }
}

struct Performer<'a> {
    steps: &'a dyn Steps,
    leaver: Leaver<'a>,
    object: Option<TerraformObjectId>,
    limits: CallLimits,
    reached: OnceLock<Result<Host, ConnectionError>>,
    etcd_client: Mutex<Option<Arc<EtcdClient<'a>>>>,
}

#[async_trait]
impl EtcdAdmin for Performer<'_> {
    type Survey = Survey;
    type Lock = Lock;
    type Error = StepError;

    async fn survey(&self, own: Option<&str>) -> Result<Option<Survey>, StepError> {
        let (leaver, Some(etcd_client)) = (&self.leaver, self.etcd_client().await) else {
            return Ok(None);
        };
        Ok(survey_as(&etcd_client, own.unwrap_or_default(), leaver.id, leaver.topology).await)
    }

    fn member_list(&self, survey: &Survey) -> MemberList {
        survey.list.clone()
    }

    async fn acquire_cluster_lock(&self, survey: &Survey, limits: &CallLimits) -> Result<Lock, StepError> {
        take_lock(survey, limits.deadline, self.leaver.distribution)
            .await
            .map_err(StepError::Turn)
    }

    async fn compare_voter_data(&self, survey: &Survey) -> Option<DataDivergence> {
        comparison::compare_surveyed_voters(survey, self.leaver.distribution).await
    }

    async fn move_leader(&self, survey: &Survey) {
        try_to_hand_over(self.etcd_client().await.as_deref(), survey).await;
    }
}

#[async_trait]
impl RemoveMember for Performer<'_> {
    async fn remove(&self, survey: &Survey, id: u64) -> Result<(), StepError> {
        if let Some(host) = self.host() {
            self.steps.before_removal(host).await;
        }
        let gone = |members: &[Member]| members.iter().all(|member| member.id != id);
        let remove = || survey.api.member_remove(id, QUERY_TIMEOUT);
        let close_stale = || self.close_stale_connections(Some(survey));
        let (connections, in_cluster) = (self.leaver.connections, self.in_cluster());
        let deadline = self.limits.deadline;
        let removed = until_listed(connections, deadline, survey.others(), gone, remove, close_stale);
        let (outcome, ()) = tokio::join!(removed, in_cluster.forget(&survey.api, id));
        outcome.map_err(StepError::Unlisted)
    }
}

#[async_trait]
impl Fleet for Performer<'_> {
    async fn close_stale_connections(&self, survey: Option<&Survey>) {
        let etcd_client = self.etcd_client().await;
        self.steps.close_stale_connections(survey, etcd_client.as_deref()).await;
    }

    async fn disconnect_member(&self, survey: &Survey) {
        self.steps.disconnect_member(survey).await;
    }

    async fn unused_servers(&self, servers: &BTreeSet<String>) -> UnusedServers {
        let leaver = &self.leaver;
        let asked = leaver
            .cluster
            .servers
            .iter()
            .filter(|(name, _)| servers.contains(*name));
        let asked = asked.map(|(name, server)| async move {
            let host = leaver.connections.connect(server, QUERY_TIMEOUT, false).await.ok()?;
            let occupant = self.steps.occupant(&host).await.ok()?;
            (!occupant.needed).then(|| (name.clone(), occupant.resting))
        });
        let (servers, rest): (_, Vec<bool>) = join_all(asked).await.into_iter().flatten().unzip();
        UnusedServers {
            servers,
            has_stopped_member: rest.contains(&true),
        }
    }
}

#[async_trait]
impl Backend for Performer<'_> {
    type Outcome = Departed;

    async fn connect(&self) -> Result<(), StepError> {
        let Some(server) = self.leaver.cluster.servers.get(self.leaver.server) else {
            return Ok(());
        };
        let (connections, within) = (self.leaver.connections, self.limits.time_remaining().min(REACH));
        match connections.connect(server, within, false).await {
            Err(error) if connections.stopped() || !matches!(error, ConnectionError::Connect(_)) => {
                Err(StepError::Connections(error))
            }
            reached => {
                self.reached
                    .get_or_init(|| reached.map(|host| host.with_deadline(self.limits.deadline)));
                Ok(())
            }
        }
    }

    fn report_wait(&self, refusal: &LeavingRefusal) {
        tracing::info!(server = self.leaver.server, %refusal, "waiting to leave");
    }

    async fn has_successor(&self, survey: Option<&Survey>) -> Result<bool, StepError> {
        let (leaver, in_cluster) = (&self.leaver, self.in_cluster());
        let survey = survey.filter(|_| self.host().is_none());
        let known = in_cluster.is_superseded(leaver.connections, &leaver.resource_key, self.object.as_ref(), survey);
        known.await.map_err(StepError::Owner)
    }

    async fn check_removable(&self, must_rename: bool) -> Result<(), StepError> {
        let Some(host) = self.host() else { return Ok(()) };
        self.steps.check_removable(host, must_rename).await
    }

    async fn remove_from_server(&self, how: &LeaveDecision) -> Result<Departed, StepError> {
        let outcome = match self.reached.get() {
            Some(Ok(host)) => self.steps.remove_from_server(host, how).await.map_err(StepError::Run),
            Some(Err(error)) => Ok(Departed::unreached(how, error)),
            None => Ok(Departed::Gone),
        };
        self.steps.after_leaving(how).await;
        outcome
    }
}

impl<'a> Performer<'a> {
    fn host(&self) -> Option<&Host> {
        self.reached.get()?.as_ref().ok()
    }

    /// If no server lends a certificate, the next call asks again.
    async fn etcd_client(&self) -> Option<Arc<EtcdClient<'a>>> {
        let known = || self.etcd_client.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(etcd_client) = known().clone() {
            return Some(etcd_client);
        }
        let etcd_client = self.steps.etcd_client(self.host()).await.map(Arc::new);
        known().clone_from(&etcd_client);
        etcd_client
    }

    /// Dead servers don't block a destroy. But if the cluster has a quorum that needs them, they are not dead.
    async fn refuse_unreached_quorum(&self) -> Option<Diagnostic> {
        let leaver = &self.leaver;
        let unreached = blind::unreached(leaver.connections, &leaver.cluster.servers, QUERY_TIMEOUT).await;
        let mut servers: Vec<&str> = unreached.into_keys().collect();
        if servers.len() < 2 {
            return None;
        }
        let etcd_client = self.etcd_client().await?;
        let all: Vec<String> = leaver.cluster.servers.keys().cloned().collect();
        let answers = etcd_client.query_statuses(&all, QUERY_TIMEOUT).await;
        let (_, api, _) = answers.iter().find(|(.., status)| status.has_leader())?;
        api.confirm_quorum(QUERY_TIMEOUT).await.ok()?;
        let mut voters = api.members(QUERY_TIMEOUT).await.ok()?;
        voters.retain(|one| !one.is_learner);
        let (cluster, names) = (leaver.name, etcd_client.servers_by_member_id(&voters));
        servers.retain(|server| names.values().any(|name| name == server));
        (servers.len() >= quorum(voters.len())).then(|| SharedRefusal::QuorumUnreached { cluster, servers }.into())
    }

    fn in_cluster(&self) -> InCluster<'_> {
        InCluster {
            cluster: self.leaver.name,
            server: self.leaver.server,
        }
    }

    /// The end of a refusal that waits for other members: those that are not healthy, and why.
    async fn not_healthy(&self, obstacle: &RemoveMemberError<StepError>) -> String {
        if !matches!(obstacle, RemoveMemberError::Refused(refusal) if refusal.needs_healthy_peers()) {
            return String::new();
        }
        let (leaver, etcd_client) = (&self.leaver, self.etcd_client().await);
        let standing = who_is_down(etcd_client.as_deref(), leaver.connections, leaver.cluster, &leaver.unit).await;
        not_well(&standing.down)
    }
}
