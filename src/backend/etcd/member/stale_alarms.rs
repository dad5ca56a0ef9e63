//! A snapshot carries the alarms of its cluster's members, which the restored cluster no longer lists.

use std::collections::BTreeSet;

use super::apply_context::MemberApplyContext;
use super::outcome::MemberApplyOutcome;
use crate::etcd::api::{Alarm, MemberApi, Status};
use crate::fleet::members::survey::QUERY_TIMEOUT;

impl MemberApplyContext<'_> {
    /// The member's connection and current status, if it reports an alarm at the end of its change.
    pub(crate) async fn status_with_alarms(&self, outcome: &MemberApplyOutcome) -> Option<(MemberApi, Status)> {
        // An initial member without a quorum can't report alarms yet.
        let can_report = outcome.responded_with_quorum || !self.plan.verify_peer_connections;
        if !can_report || outcome.status.as_ref().is_some_and(|status| status.errors.is_empty()) {
            return None;
        }
        let response = self.etcd_client().ok()?.query_status(&self.decoded.member.server, QUERY_TIMEOUT).await.ok();
        response.filter(|(_, status)| status.has_leader() && !status.errors.is_empty())
    }

    /// Disarms `NOSPACE` of members that are not listed, as nothing else would. etcd raises another if a database is
    /// still full. Returns whether such a member has the alarm `CORRUPT`, which stays.
    pub(super) async fn disarm_stale_alarms(&self, outcome: &MemberApplyOutcome) -> bool {
        let Some((api, _)) = self.status_with_alarms(outcome).await else { return false };
        let Ok((alarms, members)) = tokio::try_join!(api.alarms(QUERY_TIMEOUT), api.members(QUERY_TIMEOUT)) else {
            return false;
        };
        let listed: BTreeSet<u64> = members.iter().map(|member| member.id).collect();
        let mut is_corrupt = false;
        for (id, alarm) in alarms.into_iter().filter(|(id, _)| !listed.contains(id)) {
            is_corrupt |= alarm == Alarm::Corrupt;
            if alarm == Alarm::NoSpace {
                // If that fails, the apply's warning names the alarm.
                api.disarm_alarm(id, alarm, QUERY_TIMEOUT).await.ok();
            }
        }
        is_corrupt
    }
}
