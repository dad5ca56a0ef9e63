//! Removes a member: first from its cluster's member list, then from its server.

mod without_etcd;

use std::collections::BTreeSet;
use std::future::ready;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::backend_traits::{
    ClusterServerScripts, RemoveMember, ServersWithoutNeededMember, VoterDataComparison,
    compare_voter_data_once_per_run, survey_members_under_cluster_lock,
};
use super::call_limits::{DeadlineAndCancellation, Interrupted};
use super::cluster_change_turn::{ClusterChangeTurn, TimedOutWaitingForTurn};
use super::cluster_session::{ClusterSession, RemovalInProgressGuard};
use super::pauses::PauseWatch;
use super::settling::{Settler, has_affected_member};
use crate::membership::leaving::{
    DeleteReason, LeaveDecision, LeavingRefusal, PlannedClusterOutcome, PlannedMembershipChanges, decide_leave,
};
use crate::membership::member_list::MemberList;

pub use without_etcd::remove_k3s_node_without_etcd;

/// How long a member's delete waits for the deletes of the cluster's other members in the same run, before it removes
/// the member individually. Terraform requests the deletes at the same time, unless its parallelism is 1. Deletes that
/// arrive later still count: the wait only avoids changes of the member list.
const WAIT_FOR_OTHER_MEMBER_DELETES: Duration = Duration::from_millis(300);
/// How long to wait, after the deletes of all members have arrived, for creates that take over the same members. It is
/// less than [`WAIT_FOR_OTHER_MEMBER_DELETES`], after which a member is removed individually.
const WAIT_FOR_REPLACING_CREATES: Duration = Duration::from_millis(200);
/// How long to wait for a missing quorum to return. An election may be needed, since the member that left last may have
/// been the leader.
const QUORUM_WAIT_TIMEOUT: Duration = Duration::from_secs(20);

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Performs the steps of removing one member from its cluster and from its server.
pub trait Backend: RemoveMember + ClusterServerScripts {
    type ServerRemovalOutcome: Send + Sync;

    /// Connects to the member's server. An unreachable server is not an error, since its member is removed from the
    /// cluster anyway.
    fn connect_to_server_if_reachable(&self) -> impl Future<Output = Result<(), Self::Error>> + Send;
    /// Reports that the removal is waiting for a temporary refusal to clear.
    fn report_waiting_on_refusal(&self, refusal: &LeavingRefusal);
    /// Whether another Terraform object has taken over the member: either this process has created one, or the cluster
    /// has a record of one. The caller has already checked the member's own server, if it was reachable.
    fn is_owned_by_newer_terraform_object(
        &self,
        survey: Option<&Self::MemberSurvey>,
    ) -> impl Future<Output = Result<bool, Self::Error>> + Send;
    /// Fails if the member could not be removed from its server after it has left the cluster. If `must_rename` is
    /// true, its data may not stay in place.
    fn check_removable_from_server(&self, must_rename: bool) -> impl Future<Output = Result<(), Self::Error>> + Send;
    /// Removes the member from its server. For [`LeaveDecision::StopAndKeepData`] it only stops the member, and for
    /// [`LeaveDecision::LeaveRunningForClusterDelete`] it only records on the server that no Terraform object owns the
    /// member.
    fn remove_from_server(
        &self,
        decision: &LeaveDecision,
    ) -> impl Future<Output = Result<Self::ServerRemovalOutcome, Self::Error>> + Send;
    /// Revokes the certificates of a member that has left its cluster. The backend reports a failure itself.
    fn revoke_certificates(&self, _outcome: &Self::ServerRemovalOutcome) -> impl Future<Output = ()> + Send {
        ready(())
    }
    /// Turns the error of a failed disk into the outcome that the member's files stay. Returns any other error.
    fn leave_files_on_failed_disk(&self, error: Self::Error) -> Result<Self::ServerRemovalOutcome, Self::Error> {
        Err(error)
    }
}

/// A member that is in no member list does no harm on a failed disk. Any other could still run, and so keeps its error.
async fn remove_from_server<B: Backend>(
    backend: &B,
    decision: &LeaveDecision,
) -> Result<B::ServerRemovalOutcome, RemoveMemberError<B::Error>> {
    let has_left =
        matches!(decision, LeaveDecision::RemoveFromMemberListAndStop | LeaveDecision::StopAlreadyRemovedMember);
    let outcome = match backend.remove_from_server(decision).await {
        Err(error) if has_left => backend.leave_files_on_failed_disk(error),
        outcome => outcome,
    };
    let outcome = outcome.map_err(RemoveMemberError::StepFailed)?;
    // This comes before the settling, which can take minutes, and which an interruption leaves to the next apply.
    if has_left {
        backend.revoke_certificates(&outcome).await;
    }
    Ok(outcome)
}

/// The member to remove, and what Terraform plans for it and for its cluster.
#[derive(Clone, Debug)]
pub struct RemovalRequest {
    pub server: String,
    /// The servers of the member's cluster, according to the member's state.
    pub cluster_servers: BTreeSet<String>,
    /// Whether the member is removed permanently, or is replaced by a new one.
    pub delete_reason: DeleteReason,
    pub planned_cluster_outcome: PlannedClusterOutcome,
}

#[derive(Debug, strum::IntoStaticStr)]
pub enum RemoveMemberError<E> {
    #[strum(serialize = "leaving-refused")]
    Refused(LeavingRefusal),
    /// The deadline passed while the member waited for its turn to change the cluster.
    #[strum(serialize = "leaving-turn-timeout")]
    TimedOutWaitingForTurn(TimedOutWaitingForTurn),
    #[strum(serialize = "leaving-interrupted")]
    Interrupted,
    /// Another Terraform object owns the member, so the member is left unchanged.
    #[strum(serialize = "leaving-superseded")]
    OwnedByNewerTerraformObject,
    #[strum(serialize = "leaving-step-failed")]
    StepFailed(E),
}

impl<E> RemoveMemberError<E> {
    /// Returns the error code that users see. For a refusal, that is the refusal's own, more specific code.
    pub fn code(&self) -> &'static str {
        match self {
            Self::Refused(refusal) => refusal.into(),
            other => other.into(),
        }
    }
}

impl<E> From<Interrupted> for RemoveMemberError<E> {
    fn from(_: Interrupted) -> Self {
        Self::Interrupted
    }
}

/// Removes a member from its cluster's member list, and then from its server.
///
/// # Errors
///
/// [`RemoveMemberError`]. Another attempt continues where this one stopped.
pub async fn remove_member<B: Backend>(
    backend: &B,
    session: &ClusterSession,
    request: &RemovalRequest,
    limits: &DeadlineAndCancellation,
) -> Result<B::ServerRemovalOutcome, RemoveMemberError<B::Error>> {
    let remover = MemberRemover { backend, session, request, limits, must_settle: AtomicBool::new(false) };
    remover.run().await
}

struct MemberRemover<'a, B> {
    backend: &'a B,
    session: &'a ClusterSession,
    request: &'a RemovalRequest,
    limits: &'a DeadlineAndCancellation,
    /// Whether this call has removed a member from a cluster that stays, and in which etcd 3.6 runs.
    must_settle: AtomicBool,
}

/// Whether a member is removed together with all other members, or individually.
enum RemovalMode<L> {
    /// All members of the cluster are being removed, so this member needs no turn.
    WithAllMembers,
    /// The member is removed individually, and holds its turn to change the cluster.
    Individually(ClusterChangeTurn<L>),
}

impl<B: Backend> MemberRemover<'_, B> {
    async fn run(&self) -> Result<B::ServerRemovalOutcome, RemoveMemberError<B::Error>> {
        // Announced before connecting, which takes longer for some servers than for others. No other call may assume
        // that this member stays.
        if self.request.delete_reason == DeleteReason::PermanentRemoval {
            self.session.member_changes.announce_permanent_removal(&self.request.server);
        }
        self.backend.connect_to_server_if_reachable().await.map_err(RemoveMemberError::StepFailed)?;

        let mut removal_guard = None;
        let (mut decision, turn) = self.remove_from_member_list_if_needed(&mut removal_guard).await?;
        if decision == LeaveDecision::StopAndKeepData
            && self.request.planned_cluster_outcome == PlannedClusterOutcome::Unknown
        {
            decision = LeaveDecision::LeaveRunningForClusterDelete;
        }
        let outcome = remove_from_server(self.backend, &decision).await;
        if let Some(turn) = turn {
            if self.must_settle.load(Ordering::Relaxed) {
                Box::pin(
                    Settler { admin: self.backend, session: self.session, limits: self.limits }.settle_after_removal(),
                )
                .await;
            }
            turn.release().await;
        }
        outcome
    }

    /// Removes the member from the member list, if it is listed and other members stay. Returns the decision and the
    /// turn, if one is held. The caller keeps the turn until the member is removed from its server, since another
    /// process may want to create a member there.
    async fn remove_from_member_list_if_needed<'s>(
        &'s self,
        removal_guard: &mut Option<RemovalInProgressGuard<'s>>,
    ) -> Result<(LeaveDecision, Option<ClusterChangeTurn<B::Lock>>), RemoveMemberError<B::Error>> {
        let mut retry_deadline = TransientRefusalDeadline::default();
        loop {
            let mode = self.wait_for_turn_or_full_teardown().await?;
            // Announced before the check for a successor, so that a create that comes later waits.
            *removal_guard = Some(self.session.member_changes.mark_removal_in_progress(&self.request.server));
            let RemovalMode::Individually(mut turn) = mode else {
                self.check_not_superseded(None).await?;
                return Ok((LeaveDecision::StopAndKeepData, None));
            };

            match self.remove_individually(&mut turn).await {
                Ok(Some(LeaveDecision::Refuse(refusal))) => {
                    turn.release().await;
                    if !refusal.is_transient() || !retry_deadline.should_keep_waiting(&refusal, self.limits) {
                        return Err(RemoveMemberError::Refused(refusal));
                    }
                    *removal_guard = None;
                    self.backend.report_waiting_on_refusal(&refusal);
                    self.limits.sleep_unless_interrupted(RETRY_INTERVAL).await?;
                }
                // The lock has to be released while there is a quorum. The next call of this process surveys once this
                // member is stopped.
                Ok(Some(LeaveDecision::StopAndKeepData)) => {
                    turn.release_cluster_lock().await;
                    return Ok((LeaveDecision::StopAndKeepData, Some(turn)));
                }
                // The cluster has changed, so it is decided again.
                Ok(Some(LeaveDecision::RemoveAbandonedMemberFirst) | None) => {
                    turn.release().await;
                    *removal_guard = None;
                }
                Ok(Some(decision)) => return Ok((decision, Some(turn))),
                Err(RemoveMemberError::OwnedByNewerTerraformObject) => {
                    turn.release().await;
                    return Err(RemoveMemberError::OwnedByNewerTerraformObject);
                }
                Err(error) => {
                    turn.release().await;
                    // The deletes of the other members may have arrived meanwhile, so a step that needs a quorum no
                    // longer gets one.
                    if self.may_stop_with_all_members()
                        && (self.are_all_removals_announced() || self.should_only_stop_as_teardown_began())
                    {
                        return Ok((LeaveDecision::StopAndKeepData, None));
                    }
                    return Err(error);
                }
            }
        }
    }

    /// Waits until this member gets its turn, or until all other members are being removed too, and returns which
    /// happened first.
    async fn wait_for_turn_or_full_teardown(&self) -> Result<RemovalMode<B::Lock>, RemoveMemberError<B::Error>> {
        let wait_for_turn = async {
            if self.request.delete_reason == DeleteReason::PermanentRemoval {
                self.limits.sleep_unless_interrupted(WAIT_FOR_OTHER_MEMBER_DELETES).await?;
            }
            let turn = ClusterChangeTurn::wait_and_take(self.session, &self.limits.deadline).await;
            turn.map_err(RemoveMemberError::TimedOutWaitingForTurn)
        };
        let mode = tokio::select! {
            biased;
            () = self.wait_for_full_teardown() => RemovalMode::WithAllMembers,
            turn = wait_for_turn => RemovalMode::Individually(turn?),
        };
        if self.limits.is_interrupted() {
            return Err(RemoveMemberError::Interrupted);
        }
        Ok(mode)
    }

    /// Waits until all members are being removed. Never returns if this member may not stop together with them.
    async fn wait_for_full_teardown(&self) {
        while self.may_stop_with_all_members() {
            self.session.member_changes.wait_until_all_removals_announced(&self.request.cluster_servers).await;
            // Creates of the same members begin at the same time, if only their resource has another name.
            tokio::time::sleep(WAIT_FOR_REPLACING_CREATES).await;
            if self.may_stop_with_all_members() && self.are_all_removals_announced() {
                return;
            }
        }
        std::future::pending().await
    }

    fn are_all_removals_announced(&self) -> bool {
        self.session.member_changes.are_all_removals_announced(&self.request.cluster_servers)
    }

    /// Fails if a newer Terraform object has taken over the member.
    async fn check_not_superseded(&self, survey: Option<&B::MemberSurvey>) -> Result<(), RemoveMemberError<B::Error>> {
        match self.backend.is_owned_by_newer_terraform_object(survey).await {
            Ok(false) => Ok(()),
            Ok(true) => Err(RemoveMemberError::OwnedByNewerTerraformObject),
            Err(error) => Err(RemoveMemberError::StepFailed(error)),
        }
    }

    fn may_stop_with_all_members(&self) -> bool {
        self.request.delete_reason == DeleteReason::PermanentRemoval && !self.plan_keeps_cluster()
    }

    fn is_cluster_destroyed(&self) -> bool {
        // The delete of a replacement is told nothing of the cluster's plan.
        self.request.planned_cluster_outcome == PlannedClusterOutcome::MayBeDestroyed
            && self.may_stop_with_all_members()
    }

    /// Whether the cluster continues to exist, according to the member's plan or to a later plan in this process.
    fn plan_keeps_cluster(&self) -> bool {
        self.request.planned_cluster_outcome == PlannedClusterOutcome::Stays
            || self.session.shared_plan_info.plan_keeps_cluster()
    }

    /// Decides how the member leaves, and changes the member list. Returns `None` if that has to be decided again.
    async fn remove_individually(
        &self,
        turn: &mut ClusterChangeTurn<B::Lock>,
    ) -> Result<Option<LeaveDecision>, RemoveMemberError<B::Error>> {
        let own_server = Some(self.request.server.as_str());
        let survey =
            survey_members_under_cluster_lock(self.backend, turn, own_server, self.limits, ready(Ok(()))).await;
        let survey = survey.map_err(RemoveMemberError::StepFailed)?;
        let watch = &turn.new_pause_watch();
        if self.request.delete_reason == DeleteReason::PermanentRemoval {
            self.check_not_superseded(survey.as_ref()).await?;
        }

        let list = survey.as_ref().map(|survey| self.backend.member_list(survey));
        let decision = match self.decide_leave(list.as_ref()).await {
            LeaveDecision::Refuse(LeavingRefusal::NoQuorum) if self.should_only_stop_as_teardown_began() => {
                LeaveDecision::StopAndKeepData
            }
            decision => decision,
        };
        tracing::debug!(server = self.request.server, ?decision, "leaving");
        if watch.has_paused() {
            return Ok(None);
        }

        let (Some(survey), Some(list)) = (&survey, &list) else {
            return Ok(Some(decision));
        };
        match &decision {
            LeaveDecision::StopAndKeepData => self.session.member_changes.record_member_list_before_teardown(list),
            LeaveDecision::RemoveAbandonedMemberFirst => {
                if let Some(voter) = list.abandoned_initial_voter() {
                    self.remove_from_member_list(survey, voter.id).await?;
                }
            }
            LeaveDecision::RemoveFromMemberListAndStop => return self.leave_cluster(survey, list, watch).await,
            _ => {}
        }
        Ok(Some(decision))
    }

    /// Runs the last checks, hands over the leadership, and removes the member from the list. Returns `None` if the
    /// removal has to be decided again.
    async fn leave_cluster(
        &self,
        survey: &B::MemberSurvey,
        list: &MemberList,
        watch: &PauseWatch,
    ) -> Result<Option<LeaveDecision>, RemoveMemberError<B::Error>> {
        // A destroy needs no data, and a member that is down outvotes no damage.
        let healthy_voter = list.own_entry().filter(|member| member.is_voter && member.is_healthy);
        if let Some(member) = healthy_voter
            && !self.is_cluster_destroyed()
        {
            if let Some(pair) = list.pair_bridged_by(Some(member.id)) {
                return Ok(Some(LeaveDecision::Refuse(LeavingRefusal::BridgesCut(pair))));
            }
            let comparison = compare_voter_data_once_per_run(self.backend, self.session, survey, self.limits).await;
            match comparison.map_err(RemoveMemberError::TimedOutWaitingForTurn)? {
                VoterDataComparison::Different(divergence) if !divergence.allows_removal_of_member(member.id) => {
                    return Ok(Some(LeaveDecision::Refuse(LeavingRefusal::VotersDataDiffers(divergence))));
                }
                VoterDataComparison::TookTooLongForMemberSurvey => return Ok(None),
                VoterDataComparison::Same | VoterDataComparison::Different(_) => {}
            }
        }
        let removable = self.backend.check_removable_from_server(!self.may_stop_with_all_members()).await;
        removable
            .or_else(|error| self.backend.leave_files_on_failed_disk(error).map(drop))
            .map_err(RemoveMemberError::StepFailed)?;

        self.backend.move_leader_away_from_own_member(survey).await;
        // The others were observed to reach this leader. They may not reach each other.
        if list.own_member_is_leader() {
            let new_survey =
                self.backend.survey_members(Some(&self.request.server)).await.map_err(RemoveMemberError::StepFailed)?;
            let new_list = new_survey.map(|survey| self.backend.member_list(&survey));
            match self.decide_leave(new_list.as_ref()).await {
                LeaveDecision::RemoveFromMemberListAndStop => {}
                refusal @ LeaveDecision::Refuse(_) => return Ok(Some(refusal)),
                _ => return Ok(None),
            }
        }

        self.backend.disconnect_peers_from_silent_member(survey).await;
        if watch.has_paused() {
            return Ok(None);
        }
        if let Some(id) = list.own_id {
            tracing::info!("{}: leaving the cluster", self.request.server);
            self.remove_from_member_list(survey, id).await?;
        }
        Ok(Some(LeaveDecision::RemoveFromMemberListAndStop))
    }

    /// Whether this member is only to be stopped, because other members in this run were already stopped with their
    /// data in place, which ended the quorum. The decision uses the member list that a quorum confirmed before they
    /// stopped.
    fn should_only_stop_as_teardown_began(&self) -> bool {
        let last_list = self.session.member_changes.member_list_before_teardown();
        last_list.is_some_and(|list| {
            self.decide_leave_given_unneeded_servers(Some(&list), &ServersWithoutNeededMember::default())
                == LeaveDecision::StopAndKeepData
        })
    }

    fn decide_leave_given_unneeded_servers(
        &self,
        list: Option<&MemberList>,
        unneeded: &ServersWithoutNeededMember,
    ) -> LeaveDecision {
        let leaving_servers = self.session.member_changes.members_to_remove_permanently();
        let changes = PlannedMembershipChanges {
            plan_keeps_cluster: self.plan_keeps_cluster(),
            leaving_servers: &leaving_servers,
            created_or_updated_servers: &self.session.member_changes.created_or_updated_members(),
            servers_without_member: &unneeded.servers,
            earlier_destroy_was_interrupted: unneeded.any_member_is_stopped_with_data,
        };
        let mut others = self.request.cluster_servers.difference(&leaving_servers);
        let others_run = others.any(|name| *name != self.request.server && !unneeded.servers.contains(name));
        let peers = list.map(MemberList::to_members_for_leave_decision);
        decide_leave(&self.request.server, self.request.delete_reason, &changes, peers.as_deref(), others_run)
    }

    /// Decides how the member leaves. The other servers are observed only if the member list alone leads to a refusal
    /// for lack of a quorum.
    async fn decide_leave(&self, list: Option<&MemberList>) -> LeaveDecision {
        let decision = self.decide_leave_given_unneeded_servers(list, &ServersWithoutNeededMember::default());
        if !matches!(decision, LeaveDecision::Refuse(LeavingRefusal::WouldLoseQuorum { .. } | LeavingRefusal::NoQuorum))
        {
            return decision;
        }
        self.decide_leave_given_unneeded_servers(
            list,
            &self.backend.find_servers_without_needed_member(&self.request.cluster_servers).await,
        )
    }

    async fn remove_from_member_list(
        &self,
        survey: &B::MemberSurvey,
        id: u64,
    ) -> Result<(), RemoveMemberError<B::Error>> {
        self.backend.remove_from_member_list(survey, id).await.map_err(RemoveMemberError::StepFailed)?;
        self.session.cluster_observations.record_member_was_removed();
        let is_affected = self.backend.settles_members() && has_affected_member(&self.backend.member_list(survey));
        self.must_settle.fetch_or(is_affected && !self.is_cluster_destroyed(), Ordering::Relaxed);
        Ok(())
    }
}

/// Limits how long a removal waits for a temporary refusal to clear.
#[derive(Default)]
struct TransientRefusalDeadline {
    deadline: Option<tokio::time::Instant>,
}

impl TransientRefusalDeadline {
    fn should_keep_waiting(&mut self, refusal: &LeavingRefusal, limits: &DeadlineAndCancellation) -> bool {
        let now = tokio::time::Instant::now();
        let deadline = *self.deadline.get_or_insert(now + QUORUM_WAIT_TIMEOUT);
        match refusal {
            // The members that are to join need turns of their own for that, and time.
            LeavingRefusal::NewMembersNotJoinedYet { .. } => now + RETRY_INTERVAL < limits.deadline.at(),
            _ => now + RETRY_INTERVAL < deadline.min(limits.deadline.at()),
        }
    }
}
