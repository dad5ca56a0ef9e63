//! When the member loop settles the cluster's members: before a restart, and at its end.

use super::*;
use crate::membership::member_list::MemberList;
use crate::membership::settling::AFFECTED_MINOR;
use crate::reconcile::settling::{RestartClearance, Settler, has_affected_member};

#[derive(Default)]
pub(super) struct SettlingMemory {
    /// Whether the members were settled for the member's next restart.
    is_restart_cleared: bool,
    has_started_with_data: bool,
    /// Whether this call has promoted or removed a member of a cluster in which 3.6 runs.
    has_changed_members: bool,
}

impl SettlingMemory {
    pub(super) fn record_start(&mut self, mode: StartMode) {
        self.is_restart_cleared = false;
        self.has_started_with_data |= !matches!(mode, StartMode::Bootstrap | StartMode::Join | StartMode::KeepRunning);
    }
}

impl<'a, B: Backend> MemberReconciler<'a, B> {
    fn settler(&self) -> Settler<'a, B> {
        Settler { admin: self.backend, session: self.session, limits: self.limits }
    }

    pub(super) fn record_member_list_change<O>(&mut self, step: &Step<O>, list: &MemberList) {
        self.settling.has_changed_members |= has_affected_member(list);
        if matches!(step, Step::RemoveMemberThatLostData | Step::RemoveAbandonedVoterOrLearner) {
            self.session.cluster_observations.record_member_was_removed();
        }
    }

    /// Settles the members if `step` restarts this one. Returns whether the step has to be decided again.
    pub(super) async fn settle_before_restart<K: EtcdOrK3sMemberLogic<B>>(
        &mut self,
        step: &Step<K::Operation>,
    ) -> Result<bool, ReconcileMemberError<B::Error>> {
        let restarts = match step {
            Step::InstallAndStart(mode) => mode.stops_process(),
            Step::PerformOperation(operation) => {
                K::stops_member(operation) && K::classify_as_restart_or_join(operation) == Some(RestartOrJoin::Restart)
            }
            _ => false,
        };
        let Some(survey) = self.member_survey.as_ref().filter(|_| restarts && !self.settling.is_restart_cleared) else {
            return Ok(false);
        };
        self.settling.is_restart_cleared = true;
        match self.settler().settle_before_restart(&self.backend.member_list(survey), &self.desired.member).await {
            RestartClearance::Granted => Ok(false),
            RestartClearance::GrantedAfterSettling => {
                self.consume_member_survey();
                self.transient_refusal_timers = None;
                Ok(true)
            }
            RestartClearance::Refused(refusal) => Err(ReconcileMemberError::Refused(refusal, None)),
        }
    }

    /// Settles the members at the end of the call. A changed member list needs that even after an error. A removal and the
    /// joins that follow it share their entries.
    pub(super) async fn settle_after_changes(&mut self, has_succeeded: bool) {
        let desired = &self.desired.member;
        let has_restarted = self.settling.has_started_with_data && desired.minor_version == AFFECTED_MINOR;
        self.pending_join_guard = None;
        let is_due = self.session.pending_joins.take_turn_to_settle(self.settling.has_changed_members)
            || (has_succeeded && (has_restarted || desired.was_found_unsettled));
        if !is_due || !self.backend.settles_members() || self.limits.is_interrupted() {
            return;
        }
        let settler = self.settler();
        // Only the entries need the turn, for which a settled member should not wait.
        if self.cluster_change_turn.is_none()
            && (settler.survey_settling_states().await.is_none_or(|standings| standings.entries_needed().is_none())
                || self.wait_for_turn_to_change_cluster().await.is_err())
        {
            return;
        }
        settler.settle().await;
    }
}
