//! Finds the members that a plan can't count on, and which of them still run.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;

use super::cuts::listen_to_peers;
use super::etcd_client::EtcdClient;
use super::local_member_list::query_members_at_peer_port;
use super::member_states::observe_member_states;
use super::survey::QUERY_TIMEOUT;
use crate::config::model::cluster::ClusterModel;
use crate::core::membership::member_state::MemberState;
use crate::etcd::api::Member;
use crate::fleet::servers::connections::Connections;

/// The members that are down or on unreachable servers, by the names of their servers.
#[derive(Clone, Debug, Default)]
pub struct AbsentMembers {
    /// The members on reachable servers that are stopped, can't start, do not respond or have no leader.
    pub down: BTreeSet<String>,
    /// The voters on unreachable servers to which no reachable member is connected.
    pub silent_voters: BTreeSet<String>,
    /// The members that run although they are down or their servers are unreachable.
    pub running: BTreeSet<String>,
}

/// Queries all members. If a server is unreachable, the other members are asked whether they are connected to its
/// member. Without an etcd client nobody can be asked, so such a member counts as silent.
pub(crate) async fn observe_absent_members(
    etcd_client: Option<&EtcdClient<'_>>,
    connections: &Connections,
    cluster: &ClusterModel,
    unit: &str,
) -> AbsentMembers {
    let states = observe_member_states(etcd_client, connections, cluster, unit).await;
    let servers_where = |is_wanted: fn(&MemberState) -> bool| -> BTreeSet<String> {
        let members = states.down_members.iter().filter(|member| is_wanted(&member.state));
        members.map(|member| member.server.clone()).collect()
    };
    let unreachable = servers_where(|state| *state == MemberState::Unreachable);
    let not_running = servers_where(|state| !state.is_running());

    let mut connected = BTreeSet::new();
    if let Some(etcd_client) = etcd_client.filter(|_| !unreachable.is_empty()) {
        let witnesses = cluster.servers.keys().filter(|name| !not_running.contains(*name));
        let reports = join_all(witnesses.map(|name| connected_peers(etcd_client, name))).await;
        connected.extend(reports.into_iter().flatten().flatten().filter(|peer| unreachable.contains(peer)));
    }
    AbsentMembers {
        down: servers_where(|state| *state != MemberState::Unreachable),
        silent_voters: unreachable.difference(&connected).filter(|name| states.has_voter_on(name)).cloned().collect(),
        running: &servers_where(MemberState::is_running) | &connected,
    }
}

/// The servers of the peers to which the member on `server` is connected. etcd's metric goes on counting a dead peer
/// for a while, so it decides only where the kernel can't tell.
async fn connected_peers(etcd_client: &EtcdClient<'_>, server: &str) -> Option<Vec<String>> {
    let members = own_member_list(etcd_client, server).await?;
    let names = etcd_client.servers_by_member_id(&members);
    let (is_heard, metrics) = tokio::join!(
        listen_to_peers(etcd_client, server, members.iter(), &names),
        etcd_client.metrics(server, QUERY_TIMEOUT)
    );
    let is_heard: BTreeMap<String, bool> = is_heard.unwrap_or_default();
    let active_ids = metrics.map(|metrics| metrics.active_peer_ids()).unwrap_or_default();
    let connected = names.into_iter().filter(|(id, name)| *is_heard.get(name).unwrap_or(&active_ids.contains(id)));
    Some(connected.map(|(_, name)| name).collect())
}

async fn own_member_list(etcd_client: &EtcdClient<'_>, server: &str) -> Option<Vec<Member>> {
    if let Ok(api) = etcd_client.member_api(server, QUERY_TIMEOUT).await
        && let Ok(members) = api.members(QUERY_TIMEOUT).await
    {
        return Some(members);
    }
    query_members_at_peer_port(etcd_client, server).await
}
