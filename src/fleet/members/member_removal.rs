//! Performs the steps of a member's removal that are the same for etcd and k3s.
//! [`crate::core::reconcile::member_removal`] decides which, and when.

pub(crate) mod unreached_quorum;

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::cluster_turn::take_cluster_lock;
use super::cuts;
use super::etcd_client::EtcdClient;
use super::member_list_changes::retry_member_change_until_confirmed;
use super::member_states::{observe_member_states, unhealthy_members_paragraph};
use super::raft_log::MemberRaftLog;
use super::removal_outcome::{
    RemovalOutcome, RemovalStepError, delete_error, error_code, error_message, still_running_warning,
    try_to_transfer_leadership, warnings_if_left_for_newer_owner,
};
use super::survey::{CONNECT_TIMEOUT, QUERY_TIMEOUT, Survey, survey_cluster_for_member};
use crate::config::distribution_wording::Distribution;
use crate::config::model::cluster::ClusterModel;
use crate::core::membership::data::consistency::DataDivergence;
use crate::core::membership::leaving::{DeleteReason, LeaveDecision, LeavingRefusal, PlannedClusterOutcome};
use crate::core::membership::member_list::MemberList;
use crate::core::membership::terraform::object_id::TerraformObjectId;
use crate::core::reconcile::backend_traits::{
    ClusterServerScripts, EtcdAdmin, RaftLog, RemoveMember, ServersWithoutNeededMember,
};
use crate::core::reconcile::call_limits::DeadlineAndCancellation;
use crate::core::reconcile::cluster_session::ClusterSession;
use crate::core::reconcile::deadline::Deadline;
use crate::core::reconcile::member_removal::{self, Backend, RemovalRequest, RemoveMemberError};
use crate::core::topology::Topology;
use crate::etcd::api::Member;
use crate::etcd::lock::Lock;
use crate::fleet::members::data_comparison;
use crate::fleet::members::ownership_claim::OwnershipClaimInEtcd;
use crate::fleet::servers::connections::{ConnectionError, Connections};
use crate::host::{Host, RunError};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};

/// The member that is being removed, as its Terraform state describes it.
pub(crate) struct LeavingMember<'a> {
    pub distribution: Distribution,
    pub connections: &'a Connections,
    pub cluster: &'a ClusterModel,
    /// The cluster's name in the configuration. For k3s, `cluster` has a different one.
    pub configured_cluster_name: &'a str,
    pub topology: &'a Topology,
    pub server: &'a str,
    /// etcd's ID of the member, for when the member list may not have its name.
    pub member_id: Option<u64>,
    /// The member's key in this process's record of the newest Terraform objects.
    pub key_in_process: String,
    pub unit_name: String,
    /// Whether the server runs an etcd member. False for a k3s with an external datastore, which is in no member list.
    pub runs_etcd_member: bool,
}

/// Whether another server of the cluster still has a member, as observed during a delete.
pub(crate) struct MemberPresenceOnOtherServer {
    /// Whether the server has a member that a Terraform object owns.
    pub has_terraform_owned_member: bool,
    pub has_stopped_member: bool,
}

/// The steps of a member's removal that differ between etcd and k3s. The default methods do nothing.
pub(crate) trait DistributionRemovalSteps: Sync {
    fn leaving_member(&self) -> LeavingMember<'_>;
    /// Creates a client for the members, with a borrowed certificate. `host` is the leaving member's own server, if it
    /// was reached.
    fn etcd_client<'s>(&'s self, host: Option<&Host>) -> impl Future<Output = Option<EtcdClient<'s>>> + Send;
    fn observe_other_server(
        &self,
        host: &Host,
    ) -> impl Future<Output = Result<MemberPresenceOnOtherServer, RunError>> + Send;
    /// Checks, before any change, that the member's files can be removed from its server.
    fn check_removable_from_server(
        &self,
        host: &Host,
        must_rename: bool,
    ) -> impl Future<Output = Result<(), RemovalStepError>> + Send;
    fn disconnect_peers_from_silent_member(&self, survey: &Survey) -> impl Future<Output = ()> + Send;
    fn before_member_list_removal(&self, _host: &Host) -> impl Future<Output = ()> + Send {
        async move {}
    }
    /// Closes silent connections between members. Runs while the member list does not yet show the removal.
    fn close_stale_connections(
        &self,
        survey: Option<&Survey>,
        etcd_client: Option<&EtcdClient<'_>>,
    ) -> impl Future<Output = ()> + Send;
    fn remove_from_server(
        &self,
        host: &Host,
        decision: &LeaveDecision,
    ) -> impl Future<Output = Result<RemovalOutcome, RunError>> + Send;
    /// Runs after the server's step, also if the server was not reached, or if its script failed.
    fn after_member_has_left(&self, _how: &LeaveDecision) -> impl Future<Output = ()> + Send {
        async move {}
    }
    fn revoke_certificates(&self, _outcome: &RemovalOutcome) -> impl Future<Output = ()> + Send {
        async move {}
    }
}

/// Terraform's request to delete a member.
pub(crate) struct DeleteRequest {
    pub reason: DeleteReason,
    pub planned_cluster_outcome: PlannedClusterOutcome,
    pub plan_allows_unreachable: bool,
    pub terraform_object_id: Option<TerraformObjectId>,
    pub timeout: Duration,
}

impl DeleteRequest {
    /// Removes the member from its cluster and from its server. An unreachable server is left as it is. The closure
    /// renders the outcomes whose messages differ between etcd and k3s.
    pub(crate) async fn run(
        self,
        distribution_steps: &impl DistributionRemovalSteps,
        render_outcome: impl FnOnce(RemovalOutcome) -> Option<Diagnostic>,
    ) -> Diagnostics {
        let member = distribution_steps.leaving_member();
        let distribution = member.distribution;
        let cluster = member.cluster;
        let cluster_name = member.configured_cluster_name;
        let server = member.server;
        let limits = match member.connections.deadline_and_cancellation(Instant::now() + self.timeout) {
            Ok(limits) => limits,
            Err(error) => return Diagnostic::error(error.to_string(), "This step changed nothing.").into(),
        };
        if member.topology.find_server(server).is_err() {
            return Diagnostics::new();
        }
        let session = member.connections.cluster_session(cluster.token());
        let request = RemovalRequest {
            server: server.to_owned(),
            cluster_servers: cluster.servers.keys().cloned().collect(),
            delete_reason: self.reason,
            planned_cluster_outcome: self.planned_cluster_outcome,
        };
        let backend = RemovalBackend {
            distribution_steps,
            member,
            terraform_object_id: self.terraform_object_id,
            deadline_and_cancellation: limits,
            host_connection: OnceLock::new(),
            etcd_client: Mutex::default(),
        };
        let allows_unreachable = self.plan_allows_unreachable || backend.member.connections.allows_unreachable();
        if (self.reason, self.planned_cluster_outcome)
            == (DeleteReason::PermanentRemoval, PlannedClusterOutcome::MayBeDestroyed)
            && !allows_unreachable
            && let Some(refusal) = unreached_quorum::refuse(
                backend.member.connections,
                cluster,
                cluster_name,
                distribution_steps.etcd_client(None),
            )
            .await
        {
            return refusal.into();
        }
        let outcome = match backend.member.runs_etcd_member {
            true => {
                member_removal::remove_member(&backend, &session, &request, &backend.deadline_and_cancellation).await
            }
            false => {
                member_removal::remove_k3s_node_without_etcd(
                    &backend,
                    &session,
                    &request,
                    &backend.deadline_and_cancellation,
                )
                .await
            }
        };
        if self.reason == DeleteReason::PermanentRemoval {
            disconnect_from_vacated_servers(backend.member.connections, cluster).await;
        }
        match outcome {
            Ok(RemovalOutcome::LeftRunning) => {
                still_running_warning(&session, distribution.binary_name(), server, cluster_name).into_iter().collect()
            }
            Ok(outcome) => render_outcome(outcome).into_iter().collect(),
            Err(RemoveMemberError::OwnedByNewerTerraformObject) => {
                warnings_if_left_for_newer_owner(distribution.member_noun(), server, backend.host().is_some())
            }
            Err(error) => {
                let detail = error_message(&error) + &backend.describe_unhealthy_members(&error).await;
                Diagnostics::from(delete_error(distribution, server, detail)).with_default_code(error_code(&error))
            }
        }
    }
}

/// Terraform may delete these machines next. The cluster's update notices that by one attempt to connect, whereas an
/// open connection would stay silent for three `keep_alive` intervals. Each delete queries all servers, so it also
/// disconnects from those that other deletes have vacated.
async fn disconnect_from_vacated_servers(connections: &Connections, cluster: &ClusterModel) {
    for name in connections.cluster_session(cluster.token()).member_changes.vacated_servers() {
        if let Some(server) = cluster.servers.get(&name) {
            connections.disconnect(server).await;
        }
    }
}

struct RemovalBackend<'a, S> {
    distribution_steps: &'a S,
    member: LeavingMember<'a>,
    terraform_object_id: Option<TerraformObjectId>,
    deadline_and_cancellation: DeadlineAndCancellation,
    host_connection: OnceLock<Result<Host, ConnectionError>>,
    etcd_client: Mutex<Option<Arc<EtcdClient<'a>>>>,
}

impl<S: DistributionRemovalSteps> EtcdAdmin for RemovalBackend<'_, S> {
    type MemberSurvey = Survey;
    type Lock = Lock;
    type Error = RemovalStepError;

    async fn survey_members(&self, own_server: Option<&str>) -> Result<Option<Survey>, RemovalStepError> {
        let leaving_member = &self.member;
        let Some(etcd_client) = self.etcd_client().await else {
            return Ok(None);
        };
        Ok(survey_cluster_for_member(
            &etcd_client,
            own_server.unwrap_or_default(),
            leaving_member.member_id,
            leaving_member.topology,
        )
        .await)
    }

    fn member_list(&self, survey: &Survey) -> MemberList {
        survey.member_list.clone()
    }

    async fn observe_cuts(&self, survey: &mut Survey) {
        if let Some(etcd_client) = self.etcd_client().await {
            cuts::observe(&etcd_client, survey).await;
        }
    }

    async fn acquire_cluster_lock(
        &self,
        survey: &Survey,
        limits: &DeadlineAndCancellation,
    ) -> Result<Lock, RemovalStepError> {
        take_cluster_lock(survey, limits.deadline.at(), self.member.distribution)
            .await
            .map_err(RemovalStepError::ClusterLockNotAcquired)
    }

    async fn raft_log(&self) -> Option<impl RaftLog> {
        self.etcd_client().await.as_deref().map(MemberRaftLog::new)
    }

    fn settles_members(&self) -> bool {
        self.member.distribution == Distribution::Etcd
    }

    async fn find_voter_data_divergence(&self, survey: &Survey, deadline: &Deadline) -> Option<DataDivergence> {
        data_comparison::compare_surveyed_voters(self.etcd_client().await.as_deref()?, survey, deadline).await
    }

    async fn move_leader_away_from_own_member(&self, survey: &Survey) {
        try_to_transfer_leadership(self.etcd_client().await.as_deref(), survey).await;
    }
}

impl<S: DistributionRemovalSteps> RemoveMember for RemovalBackend<'_, S> {
    async fn remove_from_member_list(&self, survey: &Survey, id: u64) -> Result<(), RemovalStepError> {
        if let Some(host) = self.host() {
            self.distribution_steps.before_member_list_removal(host).await;
        }
        let is_removed = |members: &[Member]| members.iter().all(|member| member.id != id);
        let remove = || survey.responding_voter_api.member_remove(id, QUERY_TIMEOUT);
        let close_stale = || self.close_stale_connections(Some(survey));
        let connections = self.member.connections;
        let claim = self.ownership_claim_in_etcd();
        let deadline = self.deadline_and_cancellation.deadline.at();
        let removed = retry_member_change_until_confirmed(
            connections,
            deadline,
            survey.other_voter_apis(),
            is_removed,
            remove,
            close_stale,
        );
        let (outcome, ()) = tokio::join!(removed, claim.delete(&survey.responding_voter_api, id));
        outcome.map_err(RemovalStepError::RemovalNotConfirmed)
    }
}

impl<S: DistributionRemovalSteps> ClusterServerScripts for RemovalBackend<'_, S> {
    async fn close_stale_connections(&self, survey: Option<&Survey>) {
        let etcd_client = self.etcd_client().await;
        self.distribution_steps.close_stale_connections(survey, etcd_client.as_deref()).await;
    }

    async fn disconnect_peers_from_silent_member(&self, survey: &Survey) {
        self.distribution_steps.disconnect_peers_from_silent_member(survey).await;
    }

    async fn find_servers_without_needed_member(&self, servers: &BTreeSet<String>) -> ServersWithoutNeededMember {
        let leaving_member = &self.member;
        let queries = leaving_member.cluster.servers.iter().filter(|(name, _)| servers.contains(*name));
        let queries = queries.map(|(name, server)| async move {
            let host = leaving_member.connections.connect(server, QUERY_TIMEOUT).await.ok()?;
            let presence = self.distribution_steps.observe_other_server(&host).await.ok()?;
            (!presence.has_terraform_owned_member).then(|| (name.clone(), presence.has_stopped_member))
        });
        let (servers, stopped_flags): (_, Vec<bool>) = join_all(queries).await.into_iter().flatten().unzip();
        ServersWithoutNeededMember { servers, any_member_is_stopped_with_data: stopped_flags.contains(&true) }
    }
}

impl<S: DistributionRemovalSteps> Backend for RemovalBackend<'_, S> {
    type ServerRemovalOutcome = RemovalOutcome;

    async fn connect_to_server_if_reachable(&self) -> Result<(), RemovalStepError> {
        let Some(server) = self.member.cluster.servers.get(self.member.server) else {
            return Ok(());
        };
        let connections = self.member.connections;
        let time_limit = self.deadline_and_cancellation.time_remaining().min(CONNECT_TIMEOUT);
        match connections.connect(server, time_limit).await {
            Err(error) if connections.is_stop_requested() || !matches!(error, ConnectionError::SshConnectFailed(_)) => {
                Err(RemovalStepError::SshConnectionFailed(error))
            }
            reached => {
                self.host_connection.get_or_init(|| {
                    reached.map(|host| host.with_deadline(self.deadline_and_cancellation.deadline.at()))
                });
                Ok(())
            }
        }
    }

    fn report_waiting_on_refusal(&self, refusal: &LeavingRefusal) {
        tracing::info!("{}: waiting to leave ({})", self.member.server, <&str>::from(refusal));
    }

    async fn is_owned_by_newer_terraform_object(&self, survey: Option<&Survey>) -> Result<bool, RemovalStepError> {
        let leaving_member = &self.member;
        let claim = self.ownership_claim_in_etcd();
        let survey = survey.filter(|_| self.host().is_none());
        let lookup = claim.is_owned_by_other_terraform_object(
            leaving_member.connections,
            &leaving_member.key_in_process,
            self.terraform_object_id.as_ref(),
            survey,
        );
        lookup.await.map_err(RemovalStepError::OwnerLookupFailed)
    }

    async fn check_removable_from_server(&self, must_rename: bool) -> Result<(), RemovalStepError> {
        let Some(host) = self.host() else { return Ok(()) };
        self.distribution_steps.check_removable_from_server(host, must_rename).await
    }

    async fn remove_from_server(&self, decision: &LeaveDecision) -> Result<RemovalOutcome, RemovalStepError> {
        let outcome = match self.host_connection.get() {
            Some(Ok(host)) => {
                self.distribution_steps.remove_from_server(host, decision).await.map_err(RemovalStepError::ScriptFailed)
            }
            Some(Err(error)) => Ok(RemovalOutcome::server_unreachable(decision, error)),
            None => Ok(RemovalOutcome::Removed),
        };
        let has_left =
            matches!(decision, LeaveDecision::RemoveFromMemberListAndStop | LeaveDecision::StopAlreadyRemovedMember);
        if has_left && self.host().is_some() && matches!(outcome, Ok(RemovalOutcome::Removed)) {
            self.session().member_changes.record_vacated_server(self.member.server);
        }
        self.distribution_steps.after_member_has_left(decision).await;
        outcome
    }

    async fn revoke_certificates(&self, outcome: &RemovalOutcome) {
        self.distribution_steps.revoke_certificates(outcome).await;
    }

    fn leave_files_on_failed_disk(&self, error: RemovalStepError) -> Result<RemovalOutcome, RemovalStepError> {
        match error {
            RemovalStepError::ScriptFailed(error) if error.is_disk_failure() => {
                Ok(RemovalOutcome::LeftOnFailedDisk(error.to_string()))
            }
            other => Err(other),
        }
    }
}

impl<'a, S: DistributionRemovalSteps> RemovalBackend<'a, S> {
    fn host(&self) -> Option<&Host> {
        self.host_connection.get()?.as_ref().ok()
    }

    fn session(&self) -> Arc<ClusterSession> {
        self.member.connections.cluster_session(self.member.cluster.token())
    }

    /// The client for the members, cached once it exists. If no certificate can be borrowed, the next call tries again.
    async fn etcd_client(&self) -> Option<Arc<EtcdClient<'a>>> {
        let cache = || self.etcd_client.lock();
        if let Some(etcd_client) = cache().clone().filter(|etcd_client| !etcd_client.has_revoked_certificate()) {
            return Some(etcd_client);
        }
        let etcd_client = self.distribution_steps.etcd_client(self.host()).await.map(Arc::new);
        cache().clone_from(&etcd_client);
        etcd_client
    }

    fn ownership_claim_in_etcd(&self) -> OwnershipClaimInEtcd<'_> {
        OwnershipClaimInEtcd { cluster: self.member.configured_cluster_name, server: self.member.server }
    }

    /// For a refusal that waits for other members, a closing paragraph that lists the unhealthy ones with their
    /// reasons. Empty for other errors.
    async fn describe_unhealthy_members(&self, error: &RemoveMemberError<RemovalStepError>) -> String {
        if !matches!(error, RemoveMemberError::Refused(refusal) if refusal.is_resolved_by_healthy_peers()) {
            return String::new();
        }
        let leaving_member = &self.member;
        let etcd_client = self.etcd_client().await;
        let member_states = observe_member_states(
            etcd_client.as_deref(),
            leaving_member.connections,
            leaving_member.cluster,
            &leaving_member.unit_name,
        )
        .await;
        unhealthy_members_paragraph(&member_states.down_members)
    }
}
