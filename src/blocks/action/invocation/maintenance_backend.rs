//! The members of an action's cluster, for the loops that restart and defragment them.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::core::membership::maintenance::{SurveyedMember, VersionAndProgress};
use crate::core::membership::member_list::MemberList;
use crate::core::reconcile::backend_traits::EtcdAdmin;
use crate::core::reconcile::call_limits::DeadlineAndCancellation;
use crate::core::reconcile::cluster_change_turn::ClusterChangeTurn;
use crate::core::reconcile::cluster_session::ClusterSession;
use crate::core::reconcile::maintenance::lock_cluster_and_survey_members;
use crate::etcd::api::{Member, Status};
use crate::etcd::lock::Lock;
use crate::etcd::version::Version;
use crate::fleet::members::cluster_turn::take_cluster_lock;
use crate::fleet::members::cuts;
use crate::fleet::members::etcd_client::EtcdClient;
use crate::fleet::members::removal_outcome::try_to_transfer_leadership;
use crate::fleet::members::survey::{QUERY_TIMEOUT, Survey, survey_cluster_for_member};
use crate::plugin::block::ProgressReporter;
use crate::plugin::diagnostics::Diagnostic;

use super::ActionInvocation;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// This long before a transfer times out, it fails with the error of its request, which says more.
const REQUEST_ERROR_MARGIN: Duration = Duration::from_secs(1);

/// How long the new leader may take to report itself as the leader after a transfer.
const LEADER_TRANSFER_TIMEOUT: Duration = Duration::from_secs(30);

/// The members of the cluster, as the backend of [`crate::core::reconcile::maintenance`]. Each action adds its own
/// operations.
pub(in crate::blocks::action) struct MaintenanceBackend<'a> {
    pub invocation: &'a ActionInvocation<'a>,
    pub etcd_client: EtcdClient<'a>,
    pub cluster_session: Arc<ClusterSession>,
    pub deadline_and_cancellation: DeadlineAndCancellation,
    pub progress: &'a ProgressReporter,
}

impl EtcdAdmin for MaintenanceBackend<'_> {
    type MemberSurvey = Survey;
    type Lock = Lock;
    type Error = Diagnostic;

    async fn survey_members(&self, own_server: Option<&str>) -> Result<Option<Survey>, Diagnostic> {
        let topology = &self.invocation.topology;
        Ok(survey_cluster_for_member(&self.etcd_client, own_server.unwrap_or_default(), None, topology).await)
    }

    fn member_list(&self, survey: &Survey) -> MemberList {
        survey.member_list.clone()
    }

    async fn observe_cuts(&self, survey: &mut Survey) {
        cuts::observe(&self.etcd_client, survey).await;
    }

    async fn acquire_cluster_lock(
        &self,
        survey: &Survey,
        limits: &DeadlineAndCancellation,
    ) -> Result<Lock, Diagnostic> {
        take_cluster_lock(survey, limits.deadline.at(), self.invocation.distribution)
            .await
            .map_err(|error| self.invocation.cluster_busy_error(&error))
    }

    async fn move_leader_away_from_own_member(&self, survey: &Survey) {
        try_to_transfer_leadership(Some(&self.etcd_client), survey).await;
    }
}

impl MaintenanceBackend<'_> {
    /// Waits until this action may change the cluster, and surveys the members.
    pub(in crate::blocks::action) async fn take_turn(&self) -> Result<(ClusterChangeTurn<Lock>, Survey), Diagnostic> {
        lock_cluster_and_survey_members(self, &self.cluster_session, None, &self.deadline_and_cancellation)
            .await
            .map_err(|loop_error| self.invocation.maintenance_error(loop_error))
    }

    /// Transfers the leadership to the member `id`, and waits until that member reports itself as the leader.
    pub(in crate::blocks::action) async fn transfer_leadership(
        &self,
        survey: &Survey,
        id: u64,
    ) -> Result<(), Diagnostic> {
        let invocation = self.invocation;
        let etcd_client = &self.etcd_client;
        let leader = server_name_or_id(survey, survey.leader_id);
        let successor = server_name_or_id(survey, id);
        let transfer_error = |reason: String| {
            invocation.error_at_cluster_attribute(
                "did not get a new leader",
                format!("{leader} did not transfer the leadership to {successor}: {reason}."),
            )
        };
        // Only the leader accepts the request.
        let leader_api =
            etcd_client.member_api(&leader, QUERY_TIMEOUT).await.map_err(|error| transfer_error(error.to_string()))?;

        // The request may time out and still succeed. So only the status counts.
        let request_result = leader_api.move_leader(id, QUERY_TIMEOUT).await;
        let successor_api = etcd_client
            .member_api(&successor, QUERY_TIMEOUT)
            .await
            .map_err(|error| transfer_error(error.to_string()))?;
        let deadline = invocation.deadline.at().min(Instant::now() + LEADER_TRANSFER_TIMEOUT);
        loop {
            let status = successor_api.status(QUERY_TIMEOUT).await;
            if status.as_ref().is_ok_and(|status| status.leader_id == id) {
                return Ok(());
            }
            if let Err(error) = &request_result
                && Instant::now() + REQUEST_ERROR_MARGIN >= deadline
            {
                return Err(transfer_error(error.to_string()));
            }
            if Instant::now() >= deadline {
                return Err(transfer_error("the new leader has not taken over yet".to_owned()));
            }
            invocation
                .connections
                .sleep_unless_stopped(POLL_INTERVAL)
                .await
                .map_err(|_| invocation.interrupted_error())?;
        }
    }
}

/// Converts a survey's member list into the form that the maintenance decisions take: each member with its version and
/// raft progress, if it is healthy.
pub(in crate::blocks::action) fn maintenance_members_from_survey(survey: &Survey) -> Vec<SurveyedMember> {
    let version_and_progress = |status: &Status| {
        Some(VersionAndProgress {
            version: Version::parse(&status.version).ok()?.major_minor_patch(),
            applied_index: status.raft_applied_index,
            committed_index: status.raft_index,
        })
    };
    let to_surveyed_member = |member: &Member| SurveyedMember {
        id: member.id,
        name: server_name_or_id(survey, member.id),
        is_voter: !member.is_learner,
        status: survey.healthy_statuses_by_member_id.get(&member.id).and_then(version_and_progress),
    };
    survey.members.iter().map(to_surveyed_member).collect()
}

/// The name of the server that runs the member `id`, or the ID in hexadecimal if no server of the cluster runs it.
pub(in crate::blocks::action) fn server_name_or_id(survey: &Survey, id: u64) -> String {
    survey.servers_by_member_id.get(&id).cloned().unwrap_or_else(|| format!("{id:x}"))
}
