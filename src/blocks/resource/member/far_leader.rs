//! Warns of a leader that is far from the majority.

use std::collections::{BTreeMap, BTreeSet};

use super::model::MemberModel;
use super::warnings::Warning;
use crate::core::reconcile::session::Session;
use crate::etcd::api::Status;
use crate::plugin::diagnostics::Diagnostic;

/// A warning if `member` is much nearer to a majority than the leader is, at most once in a run. The refresh of the
/// nearer member warns, so that the advised command names a member that has just responded.
pub(super) fn far_leader_warning(
    session: &Session,
    member: &MemberModel,
    status: &Status,
    names: &BTreeMap<u64, String>,
) -> Option<Diagnostic> {
    let cluster = &member.cluster;
    let preference = session
        .measurements
        .leader_preference()
        .unwrap_or_else(|| cluster.leader_preference());
    let leader = names.get(&status.leader_id).filter(|_| !status.is_learner)?;
    let (far, near) = preference.round_trips_if_much_faster(leader, &member.server)?;
    let near_servers = cluster
        .servers
        .iter()
        .filter(|(name, _)| preference.is_among_fastest_leaders(name));
    let networks: BTreeSet<&str> = near_servers.map(|(_, server)| server.network.as_str()).collect();
    let warning = Warning::LeaderFarFromMajority {
        cluster: &cluster.name,
        leader_and_round_trip: (leader, far),
        nearer_and_round_trip: (&member.server, near),
        nearer_member_id: status.member_id,
        suggested_networks: preference.preferred_servers.is_empty().then_some(networks),
    };
    session.once_per_run.should_report("leader far").then(|| warning.into())
}
