//! The order of a member's step among the others of its run: data is compared first, and joins and restarts wait for each other.

use super::*;
use crate::core::reconcile::ports::{Compared, compare_once};

impl<B: Backend> Run<'_, B> {
    /// Turns a restart or a join into a refusal if the voters hold different data. `None` if the step has to be decided again.
    pub(super) async fn unless_data_differs<K: Kind<B>>(
        &mut self,
        step: Step<K::Operation>,
    ) -> Option<Step<K::Operation>> {
        let effect = match &step {
            Step::InstallAndStart(StartMode::Restart | StartMode::RestartForRaftSnapshot) => Some(Effect::Restart),
            Step::InstallAndStart(StartMode::Join) | Step::RemoveOldMember | Step::PromoteOtherLearner => {
                Some(Effect::Join)
            }
            Step::Perform(operation) => K::effect(operation),
            _ => None,
        };
        let Some((effect, survey)) = effect.zip(self.survey.as_ref()) else {
            return Some(step);
        };
        if effect == Effect::Join {
            let joins = &self.session.joins;
            let joining = self.joining.get_or_insert_with(|| joins.begin(&self.desired.server));
            joining.set_held_up(false);
        }
        match compare_once(self.backend, self.session, survey).await {
            Compared::Same => Some(step),
            Compared::Different(found)
                if effect == Effect::Join
                    && found.allows_join(&self.desired.server, self.backend.list(survey).leader_id) =>
            {
                Some(step)
            }
            // The entry of a member without data may keep a suspect from leaving.
            Compared::Different(found) if matches!(step, Step::RemoveOldMember) && found.correct_group_is_known() => {
                Some(step)
            }
            Compared::Different(found) => Some(Step::Refuse(MemberRefusal::DataDiffers(found))),
            Compared::SurveyOutdated => {
                self.use_survey();
                None
            }
        }
    }

    /// Waits while members join. Terraform may be about to ask for a join, but with `-parallelism=1` or `-target` it does not.
    pub(super) async fn let_joins_first(
        &mut self,
        refusal: MemberRefusal,
    ) -> Result<(), ReconcileMemberError<B::Error>> {
        self.end_turn().await;
        while self.session.joins.any_is_under_way() && self.limits.remaining() > AGAIN * 2 {
            self.last_hope = Some(Instant::now());
            self.limits.pause(SOON).await.map_err(|_| self.stopped())?;
        }
        self.pause_or_refuse(refusal).await
    }

    /// Waits while members restart, since one of them may get this member's version, or listen where this one dials it.
    pub(super) async fn let_restarts_first(
        &mut self,
        refusal: MemberRefusal,
    ) -> Result<(), ReconcileMemberError<B::Error>> {
        self.end_turn().await;
        self.note_held_up();
        if self.session.restarts.any_waits() {
            self.last_hope = Some(Instant::now());
        }
        self.pause_or_refuse(refusal).await
    }

    pub(super) fn note_held_up(&self) {
        if let Some(joining) = &self.joining {
            joining.set_held_up(true);
        }
    }

    async fn pause_or_refuse(&mut self, refusal: MemberRefusal) -> Result<(), ReconcileMemberError<B::Error>> {
        let since = *self.last_hope.get_or_insert_with(Instant::now);
        if since.elapsed() >= SHORT_PATIENCE || self.limits.remaining() <= AGAIN * 2 {
            return Err(ReconcileMemberError::Refused(refusal, None));
        }
        self.limits.pause(AGAIN).await.map_err(|_| self.stopped())
    }
}
