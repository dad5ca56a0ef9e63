//! Finds out why a member waits or is refused, and builds the messages about that.

use std::collections::BTreeSet;

use super::apply_context::MemberApplyContext;
use super::errors::MemberApplyError;
use crate::core::membership::data_damage::DataDamage;
use crate::core::membership::member::MemberRefusal;
use crate::core::membership::member_state::MemberState;
use crate::core::membership::quorum;
use crate::fleet::members::member_states::{DownMember, MemberStates, format_as_lines, observe_member_states};
use crate::fleet::members::stale_connections;
use crate::fleet::members::survey::QUERY_TIMEOUT;
use crate::fleet::servers::clock_skew::SevereClockSkew;
use crate::host::Host;

impl MemberApplyContext<'_> {
    pub(super) async fn observe_member_states(&self) -> MemberStates {
        let unit = self.layout.unit_name();
        observe_member_states(self.etcd_client().ok(), self.connections, &self.member.cluster, &unit).await
    }

    /// Refuses a server whose clock is so far off that the run would wait in vain. If its member responds, it accepts
    /// this run's certificate, and the server is not refused.
    pub(super) async fn check_clock_skew(&self, host: &Host) -> Result<(), MemberApplyError> {
        let server = &self.member.server;
        if self.member.cluster.tls_enabled()
            && let Some(far_off) = SevereClockSkew::detect(host, server).await
            && self.etcd_client()?.query_status(server, QUERY_TIMEOUT).await.is_err()
        {
            return Err(MemberApplyError::ServerClockFarOff(far_off));
        }
        Ok(())
    }

    /// Builds the error for a refusal. If the cause is that other members are down, only the first refused member of
    /// the cluster lists them.
    pub(crate) async fn error_for_refusal(
        &self,
        refusal: MemberRefusal,
        damage: Option<DataDamage>,
    ) -> MemberApplyError {
        let server = self.member.server.clone();
        if let Some(damage) = damage {
            let repair_advice = self.damage_repair_advice(&damage).await;
            return MemberApplyError::DataCopiedBetweenServers { server, repair_advice };
        }
        if !refusal.is_transient() {
            let members_down = Vec::new();
            return MemberApplyError::Refused {
                server,
                refusal,
                members_down,
            };
        }
        let lost = refusal == MemberRefusal::NoClusterToJoin
            && self.other_server_restoring_snapshot().is_none()
            && self.is_data_lost_on_all_servers().await;
        let refusal = if lost { MemberRefusal::AllDataLost } else { refusal };
        if let Some(first_refused_server) = self
            .cluster_session()
            .once_per_run
            .record_refusal_and_get_earlier_member(&server)
        {
            let refusal_code: &'static str = refusal.into();
            return MemberApplyError::RefusalAlreadyReported {
                server,
                first_refused_server,
                refusal_code,
            };
        }
        let members_down = match lost {
            true => Vec::new(),
            false => self.observe_member_states().await.down_members,
        };
        MemberApplyError::Refused {
            server,
            refusal,
            members_down,
        }
    }

    /// Logs which members this one waits for. Returns whether all of them will stay down during this run.
    pub(super) async fn unhealthy_members_will_stay_down(
        &self,
        refusal: &MemberRefusal,
        incoming_servers: &BTreeSet<String>,
    ) -> bool {
        if *refusal == MemberRefusal::NoClusterToJoin && self.is_data_lost_on_all_servers().await {
            return true;
        }
        let down = self.observe_member_states().await.down_members;
        tracing::debug!(server = self.member.server, %refusal, down = format_as_lines(&down), "waiting for other members");
        !down.is_empty() && down.iter().all(|one| one.will_stay_down(incoming_servers))
    }

    /// Returns the other members that can't start, if no quorum is possible without them. The members on the
    /// `repairable` servers may still start, and are not counted.
    pub(super) async fn members_blocking_quorum(&self, repairable: &BTreeSet<String>) -> Vec<DownMember> {
        let all = self.observe_member_states().await;
        let voters = all.total_and_healthy_voter_counts().0;
        let has_none = all.has_quorum() == Some(false);
        let mut stuck = all.down_members;
        stuck.retain(|one| {
            matches!(one.state, MemberState::CannotStart(_))
                && one.server != self.member.server
                && !repairable.contains(&one.server)
        });
        match has_none && voters < quorum(voters) + stuck.len() {
            true => stuck,
            false => Vec::new(),
        }
    }

    /// Closes the members' stale peer connections, which could keep them unhealthy for minutes.
    pub(super) async fn close_stale_connections(&self) {
        stale_connections::close_in_cluster(
            self.connections,
            &self.member.cluster,
            self.topology,
            self.etcd_client().ok(),
        )
        .await;
    }
}
