//! Orders a member's step relative to the other members in the same run: the voters' data is compared first, and joins
//! and restarts wait for each other.

use super::*;
use crate::reconcile::backend_traits::{VoterDataComparison, compare_voter_data_once_per_run, outdates_survey};

impl<B: Backend> MemberReconciler<'_, B> {
    /// Returns `step`, or a refusal if it is a restart or a join and the voters hold different data. Returns `None` if
    /// the comparison took so long that the step has to be decided again.
    pub(super) async fn refuse_step_if_voters_data_differs<K: EtcdOrK3sMemberLogic<B>>(
        &mut self,
        step: Step<K::Operation>,
    ) -> Result<Option<Step<K::Operation>>, ReconcileMemberError<B::Error>> {
        let effect = match &step {
            Step::InstallAndStart(StartMode::Restart | StartMode::RestartToWriteRaftSnapshot) => {
                Some(RestartOrJoin::Restart)
            }
            Step::InstallAndStart(StartMode::Join) | Step::RemoveMemberThatLostData | Step::PromoteOtherLearner => {
                Some(RestartOrJoin::Join)
            }
            Step::PerformOperation(operation) => K::classify_as_restart_or_join(operation),
            _ => None,
        };
        let Some((effect, survey)) = effect.zip(self.member_survey.as_ref()) else {
            return Ok(Some(step));
        };
        if effect == RestartOrJoin::Join {
            let joins = &self.session.pending_joins;
            let join_guard =
                self.pending_join_guard.get_or_insert_with(|| joins.mark_member_as_joining(&self.desired.server));
            join_guard.resume();
        }
        let comparison = compare_voter_data_once_per_run(self.backend, self.session, survey, self.limits).await;
        Ok(match comparison.map_err(ReconcileMemberError::TimedOutWaitingForTurn)? {
            VoterDataComparison::Same => Some(step),
            VoterDataComparison::Different(divergence)
                if effect == RestartOrJoin::Join
                    && divergence
                        .allows_join_on_server(&self.desired.server, self.backend.member_list(survey).leader_id) =>
            {
                Some(step)
            }
            // The entry of a member without data may keep a suspect from leaving.
            VoterDataComparison::Different(divergence)
                if matches!(step, Step::RemoveMemberThatLostData) && divergence.correct_group_is_known() =>
            {
                Some(step)
            }
            VoterDataComparison::Different(divergence) => {
                Some(Step::Refuse(MemberRefusal::VotersDataDiffers(divergence)))
            }
            VoterDataComparison::TookTooLongForMemberSurvey => {
                self.consume_member_survey();
                self.transient_refusal_timers = None;
                None
            }
        })
    }

    /// Has the peers' databases read once, if `step` starts the member with its data. Returns whether the step has to be
    /// decided again.
    pub(super) async fn prepare_peers_for_start<K: EtcdOrK3sMemberLogic<B>>(
        &mut self,
        step: &Step<K::Operation>,
    ) -> Result<bool, ReconcileMemberError<B::Error>> {
        let mode = match step {
            Step::InstallAndStart(mode) => Some(*mode),
            Step::PerformOperation(operation) => K::start_mode(operation),
            _ => None,
        };
        let starts_with_data =
            mode.is_some_and(|mode| !matches!(mode, StartMode::Bootstrap | StartMode::Join | StartMode::KeepRunning));
        let Some(survey) = self.member_survey.as_ref().filter(|_| starts_with_data && !self.has_read_peer_databases)
        else {
            return Ok(false);
        };
        self.has_read_peer_databases = true;
        let read = self.backend.read_peer_databases(survey, &self.limits.deadline);
        let is_outdated =
            outdates_survey(read, self.limits).await.map_err(ReconcileMemberError::TimedOutWaitingForTurn)?;
        if is_outdated {
            self.consume_member_survey();
            self.transient_refusal_timers = None;
        }
        Ok(is_outdated)
    }

    /// Waits while other members join, and fails with `refusal` if no join is in progress for a while. Terraform may be
    /// about to request a join, but with `-parallelism=1` or `-target` it does not.
    pub(super) async fn wait_for_pending_joins(
        &mut self,
        refusal: MemberRefusal,
    ) -> Result<(), ReconcileMemberError<B::Error>> {
        self.release_turn_and_cluster_lock().await;
        while self.session.pending_joins.is_any_in_progress() && self.limits.time_remaining() > RETRY_INTERVAL * 2 {
            self.last_awaited_join_or_restart_at = Some(Instant::now());
            self.sleep(FAST_POLL_INTERVAL).await?;
        }
        self.sleep_or_refuse_if_peers_are_idle(refusal).await
    }

    /// Waits while other members restart, and fails with `refusal` if no restart is pending for a while. A restart may
    /// give a member this member's version, or make it listen on the address that this member dials.
    pub(super) async fn wait_for_pending_restarts(
        &mut self,
        refusal: MemberRefusal,
    ) -> Result<(), ReconcileMemberError<B::Error>> {
        self.release_turn_and_cluster_lock().await;
        self.mark_join_waiting_for_restarts();
        if self.session.pending_restarts.is_any_pending() {
            self.last_awaited_join_or_restart_at = Some(Instant::now());
        }
        self.sleep_or_refuse_if_peers_are_idle(refusal).await
    }

    pub(super) fn mark_join_waiting_for_restarts(&self) {
        if let Some(join_guard) = &self.pending_join_guard {
            join_guard.suspend();
        }
    }

    async fn sleep_or_refuse_if_peers_are_idle(
        &mut self,
        refusal: MemberRefusal,
    ) -> Result<(), ReconcileMemberError<B::Error>> {
        let last_activity = *self.last_awaited_join_or_restart_at.get_or_insert_with(Instant::now);
        if last_activity.elapsed() >= STOPPED_PEER_WAIT_TIMEOUT || self.limits.time_remaining() <= RETRY_INTERVAL * 2 {
            return Err(ReconcileMemberError::Refused(refusal, None));
        }
        self.sleep(RETRY_INTERVAL).await
    }
}
