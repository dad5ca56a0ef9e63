//! Closes connections between members whose far end has gone silent, so that etcd dials again instead of waiting on
//! them for minutes.
//!
//! It also makes etcd redial a peer that etcd counts as lost although it is connected. A message that found no stream
//! goes over a connection of its own (`rafthttp/pipeline.go`). If that one fails long after the streams are back, etcd
//! counts the peer as lost for as long as they live: in `etcd_network_active_peers`, and when it checks a change of the
//! member list (`ActiveSince`).

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::timeout;

use super::etcd_client::EtcdClient;
use crate::config::model::cluster::ClusterModel;
use crate::config::model::server::ServerModel;
use crate::core::membership::peers::connectivity;
use crate::core::topology::{Endpoint, Topology};
use crate::etcd::layout::unit_name;
use crate::etcd::metrics::disconnected_peers_by_member;
use crate::etcd::reconnect::SILENT_CONNECTION_AWK_CODE;
use crate::fleet::servers::connections::Connections;
use crate::fleet::servers::parallel::run_on_each_server;
use crate::host::hosts_file::DNS_LOOKUP_FUNCTIONS;
use crate::host::{Host, RunError, Script, ShellFragment};

/// How long a server may take to respond.
const SERVER_RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a member may take to report which peers it has lost. It is short, since other steps wait for it.
const METRICS_TIMEOUT: Duration = Duration::from_secs(3);
const CLOSE_CONNECTIONS_SCRIPT: ShellFragment =
    ShellFragment::commands(include_str!("stale_connections.sh"), &[DNS_LOOKUP_FUNCTIONS, SILENT_CONNECTION_AWK_CODE]);

/// For each server, the endpoints of the peers that its etcd reports as lost.
pub type LostPeersByServer = BTreeMap<String, Vec<Endpoint>>;

/// Closes stale peer connections on a cluster's servers.
pub struct StaleConnectionCloser<'a> {
    pub connections: &'a Connections,
    pub servers: &'a BTreeMap<String, ServerModel>,
    /// The unit that runs etcd.
    pub unit_name: &'a str,
    pub peer_ports: &'a BTreeSet<u16>,
    /// How long a connection may receive nothing before it counts as stale.
    pub idle_timeout_ms: u32,
}

impl StaleConnectionCloser<'_> {
    /// On all servers, closes the connections between members on which the far end acknowledges nothing or sends
    /// nothing. One that carries data stays, including a snapshot transfer. For a peer that counts as `lost`, one of
    /// the two streams from it is closed anyway, so that it is dialed again. Returns early if Terraform stops the run.
    pub async fn close_on_all_servers_until_interrupted(&self, lost: impl Future<Output = LostPeersByServer>) {
        tokio::select! {
            () = async { self.close_on_all_servers(&lost.await).await } => {}
            _ = self.connections.sleep_unless_stopped(SERVER_RESPONSE_TIMEOUT * 3) => {}
        }
    }

    async fn close_on_all_servers(&self, lost: &LostPeersByServer) {
        let closed =
            run_on_each_server(self.connections, self.servers, SERVER_RESPONSE_TIMEOUT, |server, host| async move {
                let lost = lost.get(server).map(Vec::as_slice).unwrap_or_default();
                self.close_on_server(&host, None, lost).await
            });
        for (server, closed) in closed.await {
            match closed {
                Ok(closed) if closed.is_empty() => {}
                Ok(closed) => tracing::info!(server, ?closed, "closed connections that had gone silent"),
                Err(error) => tracing::debug!(server, %error, "could not close the connections"),
            }
        }
    }

    /// Closes the stale connections on one server, and all connections to the peer that is `dead`. Returns the far ends
    /// of the closed connections. It does not wait for a server that was cut off after it connected, since that takes
    /// 45 s to show.
    pub async fn close_on_server(
        &self,
        host: &Host,
        dead: Option<Endpoint>,
        lost: &[Endpoint],
    ) -> Result<Vec<String>, RunError> {
        let join = |items: Vec<String>| items.join(" ");
        let script = Script::new("closing connections that are dead")
            .set("unit", self.unit_name)
            .set("ports", join(self.peer_ports.iter().map(u16::to_string).collect()))
            .set("limit", self.idle_timeout_ms.to_string())
            .set("dead", dead.map(|dead| dead.to_string()).unwrap_or_default())
            .set("lost", join(lost.iter().map(Endpoint::to_string).collect()))
            .include(CLOSE_CONNECTIONS_SCRIPT);
        match timeout(SERVER_RESPONSE_TIMEOUT, host.run_checked(&script)).await {
            Ok(output) => Ok(output?.values("closed").map(str::to_owned).collect()),
            // Closing only shortens etcd's own wait for a dead connection, so a slow server can be skipped.
            Err(_) => Ok(Vec::new()),
        }
    }
}

/// Closes the stale peer connections on all servers of an etcd cluster. With a client, it first queries which peers the
/// members count as lost.
pub async fn close_in_cluster(
    connections: &Connections,
    cluster: &ClusterModel,
    topology: &Topology,
    etcd_client: Option<&EtcdClient<'_>>,
) {
    let closer = StaleConnectionCloser {
        connections,
        servers: &cluster.servers,
        unit_name: &unit_name(topology.cluster_name()),
        peer_ports: &topology.peer_ports(),
        idle_timeout_ms: cluster.silent_connection_timeout_ms(),
    };
    let lost = async {
        match etcd_client {
            Some(etcd_client) => query_disconnected_peers(etcd_client, topology).await,
            None => LostPeersByServer::new(),
        }
    };
    closer.close_on_all_servers_until_interrupted(lost).await;
}

/// The peers that the members report as lost. Members that don't respond are left out.
async fn query_disconnected_peers(etcd_client: &EtcdClient<'_>, topology: &Topology) -> LostPeersByServer {
    let servers: Vec<String> = topology.servers().keys().map(ToString::to_string).collect();
    let list_queries = servers.iter().map(|name| async move {
        let api = etcd_client.member_api(name, METRICS_TIMEOUT).await.ok()?;
        api.members(METRICS_TIMEOUT).await.ok()
    });
    let (metrics, member_lists) =
        tokio::join!(etcd_client.metrics_by_server(&servers, METRICS_TIMEOUT), join_all(list_queries));
    let Some(members) = member_lists.into_iter().flatten().next() else {
        return LostPeersByServer::new();
    };
    let lost_by_server =
        connectivity::peer_names(&disconnected_peers_by_member(&metrics), &etcd_client.servers_by_member_id(&members));
    let addresses = lost_by_server.into_iter().map(|(from, lost)| {
        let endpoints = lost.iter().filter_map(|to| topology.peer_endpoint_dialed_from(&from, to).ok()).collect();
        (from, endpoints)
    });
    addresses.collect()
}
