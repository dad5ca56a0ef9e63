//! Removes a member: first from its cluster's member list, then from its server.

use std::collections::BTreeSet;
use std::future::ready;
use std::time::Duration;

use async_trait::async_trait;

use super::backend_traits::{
    ClusterServerScripts, RemoveMember, ServersWithoutNeededMember, VoterDataComparison,
    compare_voter_data_once_per_run, survey_members_under_cluster_lock,
};
use super::call_limits::{DeadlineAndCancellation, Interrupted};
use super::cluster_change_turn::{ClusterChangeTurn, TimedOutWaitingForTurn};
use super::cluster_session::{ClusterSession, RemovalInProgressGuard};
use crate::membership::leaving::{
    DeleteReason, LeaveDecision, LeavingRefusal, PlannedClusterOutcome, PlannedMembershipChanges, decide_leave,
};
use crate::membership::member_list::MemberList;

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
/// How long to wait for another server that is being replaced to run again. k3s takes half a minute to be ready. With
/// `-parallelism=1`, the replacement is not created during the wait.
const OTHER_SERVER_RUNNING_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Performs the steps of removing one member from its cluster and from its server.
#[async_trait]
pub trait Backend: RemoveMember + ClusterServerScripts {
    type ServerRemovalOutcome: Send;

    /// Connects to the member's server. An unreachable server is not an error, since its member is removed from the
    /// cluster anyway.
    async fn connect_to_server_if_reachable(&self) -> Result<(), Self::Error>;
    /// Reports that the removal is waiting for a temporary refusal to clear.
    fn report_waiting_on_refusal(&self, refusal: &LeavingRefusal);
    /// Whether another Terraform object has taken over the member: either this process has created one, or the cluster
    /// has a record of one. The caller has already checked the member's own server, if it was reachable.
    async fn is_owned_by_newer_terraform_object(
        &self,
        survey: Option<&Self::MemberSurvey>,
    ) -> Result<bool, Self::Error>;
    /// Fails if the member could not be removed from its server after it has left the cluster. If `must_rename` is
    /// true, its data may not stay in place.
    async fn check_removable_from_server(&self, must_rename: bool) -> Result<(), Self::Error>;
    /// Removes the member from its server. For [`LeaveDecision::StopAndKeepData`] it only stops the member, and for
    /// [`LeaveDecision::LeaveRunningForClusterDelete`] it only records on the server that no Terraform object owns the
    /// member.
    async fn remove_from_server(&self, how: &LeaveDecision) -> Result<Self::ServerRemovalOutcome, Self::Error>;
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

#[derive(Debug, strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "kebab-case", prefix = "leaving-")]
pub enum RemoveMemberError<E> {
    Refused(LeavingRefusal),
    /// The deadline passed while the member waited for its turn to change the cluster.
    #[strum(serialize = "turn-timeout")]
    TimedOutWaitingForTurn(TimedOutWaitingForTurn),
    #[strum(serialize = "interrupted")]
    Interrupted,
    /// Another Terraform object owns the member, so the member is left unchanged.
    #[strum(serialize = "superseded")]
    OwnedByNewerTerraformObject,
    #[strum(serialize = "step-failed")]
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
    let departure = MemberRemover {
        backend,
        session,
        request,
        limits,
    };
    departure.run().await
}

/// Removes a node that is in no etcd member list, such as a k3s server with an external datastore, from its server.
///
/// # Errors
///
/// [`RemoveMemberError`]. Another attempt continues where this one stopped.
pub async fn remove_k3s_node_without_etcd<B: Backend>(
    backend: &B,
    session: &ClusterSession,
    desired: &RemovalRequest,
    limits: &DeadlineAndCancellation,
) -> Result<B::ServerRemovalOutcome, RemoveMemberError<B::Error>> {
    if desired.delete_reason == DeleteReason::PermanentRemoval {
        session.member_changes.announce_permanent_removal(&desired.server);
    }
    backend
        .connect_to_server_if_reachable()
        .await
        .map_err(RemoveMemberError::StepFailed)?;
    if desired.delete_reason == DeleteReason::PermanentRemoval {
        limits.sleep_unless_interrupted(WAIT_FOR_REPLACING_CREATES).await?;
    }
    let _removing = session.member_changes.mark_removal_in_progress(&desired.server);
    if desired.delete_reason == DeleteReason::PermanentRemoval
        && backend
            .is_owned_by_newer_terraform_object(None)
            .await
            .map_err(RemoveMemberError::StepFailed)?
    {
        return Err(RemoveMemberError::OwnedByNewerTerraformObject);
    }
    let turn = match desired.delete_reason {
        DeleteReason::PermanentRemoval => None,
        DeleteReason::Replacement => Some(await_other_server_then_take_turn(backend, session, desired, limits).await?),
    };
    let is_last = desired.delete_reason == DeleteReason::PermanentRemoval
        && session
            .member_changes
            .are_all_removals_announced(&desired.cluster_servers);
    let how = match desired.planned_cluster_outcome {
        PlannedClusterOutcome::Unknown if is_last => LeaveDecision::LeaveRunningForClusterDelete,
        _ => LeaveDecision::StopAlreadyRemovedMember,
    };
    let outcome = backend
        .remove_from_server(&how)
        .await
        .map_err(RemoveMemberError::StepFailed);
    if let Some(turn) = turn {
        turn.release().await;
    }
    outcome
}

/// Takes the turn for removing a node that is being replaced, after waiting a limited time for another server of its
/// cluster to run. The wait ends without an error, since Terraform may run all creates after all deletes, and the only
/// risk is a pause in service.
async fn await_other_server_then_take_turn<B: Backend>(
    backend: &B,
    session: &ClusterSession,
    desired: &RemovalRequest,
    limits: &DeadlineAndCancellation,
) -> Result<ClusterChangeTurn<B::Lock>, RemoveMemberError<B::Error>> {
    let others = desired.cluster_servers.iter().filter(|name| **name != desired.server);
    let others: BTreeSet<String> = others.cloned().collect();
    let until = tokio::time::Instant::now() + OTHER_SERVER_RUNNING_TIMEOUT;
    loop {
        let turn = ClusterChangeTurn::wait_and_take(session, limits.deadline)
            .await
            .map_err(RemoveMemberError::TimedOutWaitingForTurn)?;
        let without = backend
            .find_servers_without_needed_member(&desired.cluster_servers)
            .await
            .servers;
        // If this one does not run either, there is nothing to keep.
        let is_last = !others.is_empty() && without.is_superset(&others) && !without.contains(&desired.server);
        if !is_last || tokio::time::Instant::now() + RETRY_INTERVAL >= until.min(limits.deadline) {
            return Ok(turn);
        }
        turn.release().await;
        backend.report_waiting_on_refusal(&LeavingRefusal::WouldReplaceLastRunningServer);
        limits.sleep_unless_interrupted(RETRY_INTERVAL).await?;
    }
}

struct MemberRemover<'a, B> {
    backend: &'a B,
    session: &'a ClusterSession,
    request: &'a RemovalRequest,
    limits: &'a DeadlineAndCancellation,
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
            self.session
                .member_changes
                .announce_permanent_removal(&self.request.server);
        }
        self.backend
            .connect_to_server_if_reachable()
            .await
            .map_err(RemoveMemberError::StepFailed)?;
        let mut removing = None;
        let (mut how, turn) = self.remove_from_member_list_if_needed(&mut removing).await?;
        if how == LeaveDecision::StopAndKeepData
            && self.request.planned_cluster_outcome == PlannedClusterOutcome::Unknown
        {
            how = LeaveDecision::LeaveRunningForClusterDelete;
        }
        let outcome = self
            .backend
            .remove_from_server(&how)
            .await
            .map_err(RemoveMemberError::StepFailed);
        if let Some(turn) = turn {
            turn.release().await;
        }
        outcome
    }

    /// Removes the member from the member list, if it is listed and other members stay. Returns the decision and the
    /// turn, if one is held. The caller keeps the turn until the member is removed from its server, since another
    /// process may want to create a member there.
    async fn remove_from_member_list_if_needed<'s>(
        &'s self,
        removing: &mut Option<RemovalInProgressGuard<'s>>,
    ) -> Result<(LeaveDecision, Option<ClusterChangeTurn<B::Lock>>), RemoveMemberError<B::Error>> {
        let mut wait = TransientRefusalDeadline::default();
        loop {
            let mut turn = match self.wait_for_turn_or_full_teardown().await? {
                RemovalMode::WithAllMembers => {
                    *removing = Some(
                        self.session
                            .member_changes
                            .mark_removal_in_progress(&self.request.server),
                    );
                    if self
                        .backend
                        .is_owned_by_newer_terraform_object(None)
                        .await
                        .map_err(RemoveMemberError::StepFailed)?
                    {
                        return Err(RemoveMemberError::OwnedByNewerTerraformObject);
                    }
                    return Ok((LeaveDecision::StopAndKeepData, None));
                }
                RemovalMode::Individually(turn) => turn,
            };
            // Announced before the check for a successor, so that a create that comes later waits.
            *removing = Some(
                self.session
                    .member_changes
                    .mark_removal_in_progress(&self.request.server),
            );
            match self.remove_individually(&mut turn).await {
                Ok(Some(LeaveDecision::Refuse(refusal))) => {
                    turn.release().await;
                    if !refusal.is_transient() || !wait.should_keep_waiting(&refusal, self.limits) {
                        return Err(RemoveMemberError::Refused(refusal));
                    }
                    *removing = None;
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
                    *removing = None;
                }
                Ok(Some(how)) => return Ok((how, Some(turn))),
                Err(RemoveMemberError::OwnedByNewerTerraformObject) => {
                    turn.release().await;
                    return Err(RemoveMemberError::OwnedByNewerTerraformObject);
                }
                Err(error) => {
                    turn.release().await;
                    // The deletes of the other members may have arrived meanwhile, so a step that needs a quorum no
                    // longer gets one.
                    if self.may_stop_with_all_members()
                        && (self
                            .session
                            .member_changes
                            .are_all_removals_announced(&self.request.cluster_servers)
                            || self.should_only_stop_as_teardown_began())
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
        let alone = async {
            if self.request.delete_reason == DeleteReason::PermanentRemoval {
                self.limits
                    .sleep_unless_interrupted(WAIT_FOR_OTHER_MEMBER_DELETES)
                    .await?;
            }
            let turn = ClusterChangeTurn::wait_and_take(self.session, self.limits.deadline).await;
            turn.map_err(RemoveMemberError::TimedOutWaitingForTurn)
        };
        let together = async {
            match self.may_stop_with_all_members() {
                true => loop {
                    self.session
                        .member_changes
                        .wait_until_all_removals_announced(&self.request.cluster_servers)
                        .await;
                    // Creates of the same members begin at the same time, if only their resource has another name.
                    tokio::time::sleep(WAIT_FOR_REPLACING_CREATES).await;
                    if self.may_stop_with_all_members()
                        && self
                            .session
                            .member_changes
                            .are_all_removals_announced(&self.request.cluster_servers)
                    {
                        break;
                    }
                    if !self.may_stop_with_all_members() {
                        std::future::pending::<()>().await;
                    }
                },
                false => std::future::pending().await,
            }
        };
        let way = tokio::select! {
            biased;
            () = together => RemovalMode::WithAllMembers,
            turn = alone => RemovalMode::Individually(turn?),
        };
        if self.limits.is_interrupted() {
            return Err(RemoveMemberError::Interrupted);
        }
        Ok(way)
    }

    fn may_stop_with_all_members(&self) -> bool {
        self.request.delete_reason == DeleteReason::PermanentRemoval && !self.plan_keeps_cluster()
    }

    /// Whether the cluster continues to exist, according to the member's plan or to a later plan in this process.
    fn plan_keeps_cluster(&self) -> bool {
        self.request.planned_cluster_outcome == PlannedClusterOutcome::Stays
            || self.session.shared_plan_info.plan_keeps_cluster()
    }

    async fn remove_individually(
        &self,
        turn: &mut ClusterChangeTurn<B::Lock>,
    ) -> Result<Option<LeaveDecision>, RemoveMemberError<B::Error>> {
        let own = Some(self.request.server.as_str());
        let survey = survey_members_under_cluster_lock(self.backend, turn, own, self.limits, ready(Ok(()))).await;
        let survey = survey.map_err(RemoveMemberError::StepFailed)?;
        if self.request.delete_reason == DeleteReason::PermanentRemoval {
            let successor = self.backend.is_owned_by_newer_terraform_object(survey.as_ref()).await;
            if successor.map_err(RemoveMemberError::StepFailed)? {
                return Err(RemoveMemberError::OwnedByNewerTerraformObject);
            }
        }
        let list = survey.as_ref().map(|survey| self.backend.member_list(survey));
        let decision = match self.decide_leave(list.as_ref()).await {
            LeaveDecision::Refuse(LeavingRefusal::NoQuorum) if self.should_only_stop_as_teardown_began() => {
                LeaveDecision::StopAndKeepData
            }
            decision => decision,
        };
        tracing::debug!(server = self.request.server, ?decision, "leaving");
        let (Some(survey), Some(list)) = (&survey, &list) else {
            return Ok(Some(decision));
        };
        match &decision {
            LeaveDecision::StopAndKeepData => self.session.member_changes.record_member_list_before_teardown(list),
            LeaveDecision::RemoveAbandonedMemberFirst => {
                if let Some(other) = list.abandoned_initial_voter() {
                    self.remove_from_member_list(survey, other.id).await?;
                }
            }
            LeaveDecision::RemoveFromMemberListAndStop => {
                // A destroy needs no data, and a member that is down outvotes no damage.
                let running = list.own_entry().filter(|own| own.is_voter && own.is_healthy);
                // The delete of a replacement is told nothing of the cluster's plan.
                let is_destroyed = self.request.planned_cluster_outcome == PlannedClusterOutcome::MayBeDestroyed
                    && self.may_stop_with_all_members();
                if let Some(own) = running.filter(|_| !is_destroyed) {
                    if let Some(pair) = list.pair_bridged_by(Some(own.id)) {
                        return Ok(Some(LeaveDecision::Refuse(LeavingRefusal::BridgesCut(pair))));
                    }
                    match compare_voter_data_once_per_run(self.backend, self.session, survey).await {
                        VoterDataComparison::Different(found) if !found.allows_removal_of_member(own.id) => {
                            return Ok(Some(LeaveDecision::Refuse(LeavingRefusal::VotersDataDiffers(found))));
                        }
                        VoterDataComparison::TookTooLongForMemberSurvey => return Ok(None),
                        VoterDataComparison::Same | VoterDataComparison::Different(_) => {}
                    }
                }
                let removable = self
                    .backend
                    .check_removable_from_server(!self.may_stop_with_all_members())
                    .await;
                removable.map_err(RemoveMemberError::StepFailed)?;
                self.backend.move_leader_away_from_own_member(survey).await;
                // The others were observed to reach this leader. They may not reach each other.
                if list.own_member_is_leader() {
                    let now = self
                        .backend
                        .survey_members(own)
                        .await
                        .map_err(RemoveMemberError::StepFailed)?;
                    let now = now.map(|survey| self.backend.member_list(&survey));
                    match self.decide_leave(now.as_ref()).await {
                        LeaveDecision::RemoveFromMemberListAndStop => {}
                        refusal @ LeaveDecision::Refuse(_) => return Ok(Some(refusal)),
                        _ => return Ok(None),
                    }
                }
                self.backend.disconnect_peers_from_silent_member(survey).await;
                if let Some(id) = list.own_id {
                    tracing::info!("{}: leaving the cluster", self.request.server);
                    self.remove_from_member_list(survey, id).await?;
                }
            }
            _ => {}
        }
        Ok(Some(decision))
    }

    /// Whether this member is only to be stopped, because other members in this run were already stopped with their
    /// data in place, which ended the quorum. The decision uses the member list that a quorum confirmed before they
    /// stopped.
    fn should_only_stop_as_teardown_began(&self) -> bool {
        let ending = self.session.member_changes.member_list_before_teardown();
        ending.is_some_and(|list| {
            self.decide_leave_given_unneeded_servers(Some(&list), &ServersWithoutNeededMember::default())
                == LeaveDecision::StopAndKeepData
        })
    }

    fn decide_leave_given_unneeded_servers(
        &self,
        list: Option<&MemberList>,
        without: &ServersWithoutNeededMember,
    ) -> LeaveDecision {
        let leaving = self.session.member_changes.members_to_remove_permanently();
        let run = PlannedMembershipChanges {
            plan_keeps_cluster: self.plan_keeps_cluster(),
            leaving_servers: &leaving,
            created_or_updated_servers: &self.session.member_changes.created_or_updated_members(),
            servers_without_member: &without.servers,
            earlier_destroy_was_interrupted: without.any_member_is_stopped_with_data,
        };
        let mut others = self.request.cluster_servers.difference(&leaving);
        let others_run = others.any(|name| *name != self.request.server && !without.servers.contains(name));
        let peers = list.map(MemberList::to_members_for_leave_decision);
        decide_leave(
            &self.request.server,
            self.request.delete_reason,
            &run,
            peers.as_deref(),
            others_run,
        )
    }

    /// Decides how the member leaves. The other servers are observed only if the member list alone leads to a refusal
    /// for lack of a quorum.
    async fn decide_leave(&self, list: Option<&MemberList>) -> LeaveDecision {
        let decision = self.decide_leave_given_unneeded_servers(list, &ServersWithoutNeededMember::default());
        if !matches!(
            decision,
            LeaveDecision::Refuse(LeavingRefusal::WouldLoseQuorum { .. } | LeavingRefusal::NoQuorum)
        ) {
            return decision;
        }
        self.decide_leave_given_unneeded_servers(
            list,
            &self
                .backend
                .find_servers_without_needed_member(&self.request.cluster_servers)
                .await,
        )
    }

    async fn remove_from_member_list(
        &self,
        survey: &B::MemberSurvey,
        id: u64,
    ) -> Result<(), RemoveMemberError<B::Error>> {
        self.backend
            .remove_from_member_list(survey, id)
            .await
            .map_err(RemoveMemberError::StepFailed)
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
        let until = *self.deadline.get_or_insert(now + QUORUM_WAIT_TIMEOUT);
        match refusal {
            // The members that are to join need turns of their own for that, and time.
            LeavingRefusal::NewMembersNotJoinedYet { .. } => now + RETRY_INTERVAL < limits.deadline,
            _ => now + RETRY_INTERVAL < until.min(limits.deadline),
        }
    }
}
