//! Finds the pairs of running members that don't reach each other.

use std::collections::BTreeMap;

use futures::future::join_all;
use tokio::time::timeout;

use super::closed_peer_ports::find_closed_ports;
use super::etcd_client::EtcdClient;
use super::survey::{QUERY_TIMEOUT, Survey};
use crate::core::membership::peers::connectivity::peer_names;
use crate::core::membership::peers::cuts::Cuts;
use crate::core::topology::DialResult;
use crate::etcd::api::Member;
use crate::etcd::leader_timer::HEAR_FUNCTION;
use crate::etcd::metrics::active_peers_by_member;
use crate::etcd::urls;
use crate::host::{Script, hosts_file};

/// Adds the cuts to a survey of three or more voters. Without a cut, that takes one script on each server.
///
/// A silent peer may only be streaming from its previous address. So etcd's metric or a dial has to confirm the
/// silence. The metric alone would miss a cut for minutes.
pub async fn observe(etcd_client: &EtcdClient<'_>, survey: &mut Survey) {
    if survey.member_list.voter_count() < 3 {
        return;
    }
    let servers = &survey.responding_servers;
    let reports = join_all(servers.iter().map(|server| silent_peers(etcd_client, survey, server))).await;
    let silent: Cuts = reports.into_iter().flatten().flatten().collect();
    if silent.is_empty() {
        return;
    }
    let metrics = etcd_client.metrics_by_server(servers, QUERY_TIMEOUT).await;
    let active = peer_names(&active_peers_by_member(&metrics), &survey.servers_by_member_id);
    let is_lost = |from: &str, to: &str| active.get(from).is_some_and(|peers| !peers.contains(to));
    let closed = find_closed_ports(etcd_client, |from, to| silent.separates(from, to) && !is_lost(from, to)).await;
    let closed = closed.into_iter().map(|port| (port.source_server, port.target.server_name));
    let lost = silent.pairs().filter(|(from, to)| is_lost(from, to));
    survey.member_list.cuts = lost.map(|(from, to)| (from.to_owned(), to.to_owned())).chain(closed).collect();
}

/// Finds cuts by dialing alone, which also works for members that serve no clients. A refused connection counts only if
/// the member `listens`.
pub async fn dial(
    etcd_client: &EtcdClient<'_>,
    is_included: impl Fn(&str) -> bool,
    listens: impl Fn(&str) -> bool,
) -> Cuts {
    let mut closed = find_closed_ports(etcd_client, |from, to| is_included(from) && is_included(to)).await;
    closed.retain(|port| match port.dial_result {
        DialResult::TimedOut(_) | DialResult::NoRoute => true,
        DialResult::Refused => listens(&port.target.server_name),
        _ => false,
    });
    closed.into_iter().map(|port| (port.source_server, port.target.server_name)).collect()
}

/// The pairs of `server` and each voter from which it receives nothing.
async fn silent_peers(etcd_client: &EtcdClient<'_>, survey: &Survey, server: &str) -> Option<Vec<(String, String)>> {
    let voters = survey.members.iter().filter(|member| !member.is_learner);
    // Both ends of a broken route hear silence, so the answer of the other server is enough.
    let is_heard = listen_to_peers(etcd_client, server, voters, &survey.servers_by_member_id).await?;
    Some(is_heard.into_iter().filter(|(_, is_heard)| !is_heard).map(|(peer, _)| (server.to_owned(), peer)).collect())
}

/// Whether `server` receives data from each of these members, by the names of their servers. A member is left out if
/// the server's kernel can't tell.
pub(super) async fn listen_to_peers(
    etcd_client: &EtcdClient<'_>,
    server: &str,
    members: impl Iterator<Item = &Member>,
    servers_by_member_id: &BTreeMap<u64, String>,
) -> Option<BTreeMap<String, bool>> {
    let mut peers: Vec<String> = members
        .filter_map(|member| {
            let name = servers_by_member_id.get(&member.id).filter(|name| *name != server)?;
            let (host, port) = urls::host_and_port(member.peer_urls.first()?)?;
            let host_and_port = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
            let is_plain = host_and_port.chars().all(|c| c.is_ascii_alphanumeric() || ".-:[]".contains(c));
            is_plain.then(|| format!("{name}/{host_and_port}"))
        })
        .collect();
    peers.sort();
    let script = Script::new("listening to the peers")
        .set("hosts_file", hosts_file::PATH)
        .set("peers", peers.join(" "))
        .include(HEAR_FUNCTION)
        .line(r#"(set -f; hear "$hosts_file" $peers) | tell_lines peer"#);
    let host = etcd_client.connect_to_server(server, QUERY_TIMEOUT).await.ok()?;
    let output = timeout(QUERY_TIMEOUT, host.run_checked(&script)).await.ok()?.ok()?;
    let states = output.values("peer").filter_map(|line| line.split_once('=')).filter(|(peer, _)| *peer != server);
    Some(states.map(|(peer, state)| (peer.to_owned(), state != "silent")).collect())
}
