//! Orders a member's step relative to the other members in the same run: the voters' data is compared first, and joins
//! and restarts wait for each other.

use super::*;
use crate::reconcile::ports::{DataComparison, compare_data_once};

impl<B: Backend> MemberReconciler<'_, B> {
    /// Returns `step`, or a refusal if it is a restart or a join and the voters hold different data. Returns `None` if
    /// the comparison took so long that the step has to be decided again.
    pub(super) async fn refuse_if_data_differs<K: MemberKind<B>>(
        &mut self,
        step: Step<K::Operation>,
    ) -> Option<Step<K::Operation>> {
        let effect = match &step {
            Step::InstallAndStart(StartMode::Restart | StartMode::RestartForRaftSnapshot) => {
                Some(DisruptiveEffect::Restart)
            }
            Step::InstallAndStart(StartMode::Join) | Step::RemoveOldMember | Step::PromoteOtherLearner => {
                Some(DisruptiveEffect::Join)
            }
            Step::Perform(operation) => K::disruptive_effect(operation),
            _ => None,
        };
        let Some((effect, survey)) = effect.zip(self.survey.as_ref()) else {
            return Some(step);
        };
        if effect == DisruptiveEffect::Join {
            let joins = &self.session.joins;
            let joining = self
                .pending_join
                .get_or_insert_with(|| joins.begin(&self.desired.server));
            joining.set_blocked(false);
        }
        match compare_data_once(self.backend, self.session, survey).await {
            DataComparison::Same => Some(step),
            DataComparison::Different(found)
                if effect == DisruptiveEffect::Join
                    && found.allows_join(&self.desired.server, self.backend.member_list(survey).leader_id) =>
            {
                Some(step)
            }
            // The entry of a member without data may keep a suspect from leaving.
            DataComparison::Different(found)
                if matches!(step, Step::RemoveOldMember) && found.correct_group_is_known() =>
            {
                Some(step)
            }
            DataComparison::Different(found) => Some(Step::Refuse(MemberRefusal::DataDiffers(found))),
            DataComparison::SurveyOutdated => {
                self.take_survey();
                None
            }
        }
    }

    /// Waits while other members join, and fails with `refusal` if no join is in progress for a while. Terraform may be
    /// about to request a join, but with `-parallelism=1` or `-target` it does not.
    pub(super) async fn wait_for_pending_joins(
        &mut self,
        refusal: MemberRefusal,
    ) -> Result<(), ReconcileMemberError<B::Error>> {
        self.end_turn().await;
        while self.session.joins.is_any_in_progress() && self.limits.time_remaining() > RETRY_INTERVAL * 2 {
            self.last_peer_activity_at = Some(Instant::now());
            self.limits
                .pause(FAST_POLL_INTERVAL)
                .await
                .map_err(|_| self.interrupted_error())?;
        }
        self.pause_or_refuse_if_idle(refusal).await
    }

    /// Waits while other members restart, and fails with `refusal` if no restart is pending for a while. A restart may
    /// give a member this member's version, or make it listen on the address that this member dials.
    pub(super) async fn wait_for_pending_restarts(
        &mut self,
        refusal: MemberRefusal,
    ) -> Result<(), ReconcileMemberError<B::Error>> {
        self.end_turn().await;
        self.mark_join_blocked();
        if self.session.restarts.is_any_pending() {
            self.last_peer_activity_at = Some(Instant::now());
        }
        self.pause_or_refuse_if_idle(refusal).await
    }

    pub(super) fn mark_join_blocked(&self) {
        if let Some(joining) = &self.pending_join {
            joining.set_blocked(true);
        }
    }

    async fn pause_or_refuse_if_idle(&mut self, refusal: MemberRefusal) -> Result<(), ReconcileMemberError<B::Error>> {
        let since = *self.last_peer_activity_at.get_or_insert_with(Instant::now);
        if since.elapsed() >= SHORT_HEALTH_TIMEOUT || self.limits.time_remaining() <= RETRY_INTERVAL * 2 {
            return Err(ReconcileMemberError::Refused(refusal, None));
        }
        self.limits
            .pause(RETRY_INTERVAL)
            .await
            .map_err(|_| self.interrupted_error())
    }
}
