//! Warns of a leader that is far from the majority.

use std::collections::{BTreeMap, BTreeSet};

use super::schema::MemberModel;
use super::warnings;
use crate::core::reconcile::cluster_session::ClusterSession;
use crate::etcd::api::Status;
use crate::plugin::diagnostics::Diagnostic;

/// A warning if `member` is much nearer to a majority than the leader is, at most once in a run. The refresh of the
/// nearer member warns, so that the advised command names a member that has just responded.
pub(super) fn leader_far_from_majority_warning(
    session: &ClusterSession,
    member: &MemberModel,
    status: &Status,
    names: &BTreeMap<u64, String>,
) -> Option<Diagnostic> {
    let cluster = &member.cluster;
    let preference = session.round_trip_measurements.leader_preference().unwrap_or_else(|| cluster.leader_preference());
    let leader = names.get(&status.leader_id).filter(|_| !status.is_learner)?;
    let (leader_ms, own_ms) = preference.round_trips_if_other_leads_faster(leader, &member.server)?;
    let near_servers = cluster.servers.iter().filter(|(name, _)| preference.is_allowed_and_fast_leader(name));
    let networks: BTreeSet<&str> = near_servers.map(|(_, server)| server.network.as_str()).collect();
    let warning = warnings::leader_far(
        &cluster.name,
        (leader, leader_ms),
        (&member.server, own_ms),
        status.member_id,
        preference.is_indifferent().then_some(networks),
    );
    session.once_per_run.mark_reported_if_first_in_run("leader far").then_some(warning)
}
