//! Connections between members whose far end has gone silent are closed, so that etcd dials again instead of believing in them for minutes.
//!
//! And the other way round: a peer that etcd believes lost though it is connected is dialled again. A message that found no stream goes over a
//! connection of its own (`rafthttp/pipeline.go`). If that one fails when the streams are long back, etcd counts the peer as lost for as long
//! as they live: in `etcd_network_active_peers`, and where it is asked to change the member list (`ActiveSince`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use tokio::time::timeout;

use super::etcd_client::EtcdClient;
use crate::config::model::cluster::ClusterModel;
use crate::config::model::server::ServerModel;
use crate::core::membership::pairs;
use crate::core::topology::{Endpoint, Topology};
use crate::etcd::layout::unit_name;
use crate::etcd::metrics::disconnected_peers_by_member;
use crate::etcd::reconnect::IS_SILENT_AWK_FUNCTIONS;
use crate::fleet::servers::connections::Connections;
use crate::fleet::servers::parallel::run_on_each_server;
use crate::host::hosts_file::DNS_LOOKUP_FUNCTIONS;
use crate::host::{Fragment, Host, RunError, Script};

/// How long a server may take to answer.
const SERVER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a member may take to say whom it has lost; others wait for that.
const METRICS_TIMEOUT: Duration = Duration::from_secs(3);
const CLOSE_CONNECTIONS_SCRIPT: Fragment = Fragment::commands(
    include_str!("stale_connections.sh"),
    &[DNS_LOOKUP_FUNCTIONS, IS_SILENT_AWK_FUNCTIONS],
);

/// Where each server's etcd dials members which it says that it has lost.
pub type LostPeersByServer = BTreeMap<String, Vec<Endpoint>>;

/// The servers of a cluster, and whose connections are looked at there.
pub struct StaleConnectionCloser<'a> {
    pub connections: &'a Connections,
    pub servers: &'a BTreeMap<String, ServerModel>,
    /// The unit that runs etcd.
    pub unit_name: &'a str,
    pub peer_ports: &'a BTreeSet<u16>,
    /// How long a connection may receive nothing.
    pub idle_timeout_ms: u32,
}

impl StaleConnectionCloser<'_> {
    /// On all servers: closes connections between members on which the far end acknowledges nothing, and those on which nothing comes; one
    /// that carries anything stays, a snapshot on its way too. But of the two streams on which a peer is heard that counts as lost one is dialled again.
    /// Left in the middle when Terraform asks to stop.
    pub async fn close_all_unless_stopped(&self, lost: impl Future<Output = LostPeersByServer>) {
        tokio::select! {
            () = async { self.close_on_all_servers(&lost.await).await } => {}
            _ = self.connections.sleep_unless_stopped(SERVER_TIMEOUT * 3) => {}
        }
    }

    async fn close_on_all_servers(&self, lost: &LostPeersByServer) {
        let closed = run_on_each_server(
            self.connections,
            self.servers,
            SERVER_TIMEOUT,
            false,
            |server, host| async move {
                let lost = lost.get(server).map(Vec::as_slice).unwrap_or_default();
                self.close_on_server(&host, None, lost).await
            },
        );
        for (server, closed) in closed.await {
            match closed {
                Ok(closed) if closed.is_empty() => {}
                Ok(closed) => tracing::info!(server, ?closed, "closed connections that had gone silent"),
                Err(error) => tracing::debug!(server, %error, "could not close the connections"),
            }
        }
    }

    /// Closes them on one server, and all that are dialed to the peer that is `dead`. Returns the far ends of the closed connections. A server that was
    /// reached before and is cut off now is not waited for: it takes 45 s to show.
    pub async fn close_on_server(
        &self,
        host: &Host,
        dead: Option<Endpoint>,
        lost: &[Endpoint],
    ) -> Result<Vec<String>, RunError> {
        let words = |all: Vec<String>| all.join(" ");
        let script = Script::new("closing connections that are dead")
            .set("unit", self.unit_name)
            .set("ports", words(self.peer_ports.iter().map(u16::to_string).collect()))
            .set("limit", self.idle_timeout_ms.to_string())
            .set("dead", dead.map(|dead| dead.to_string()).unwrap_or_default())
            .set("lost", words(lost.iter().map(Endpoint::to_string).collect()))
            .include(CLOSE_CONNECTIONS_SCRIPT);
        match timeout(SERVER_TIMEOUT, host.run_checked(&script)).await {
            Ok(output) => Ok(output?.values("closed").map(str::to_owned).collect()),
            Err(_) => Ok(Vec::new()),
        }
    }
}

/// The same for a cluster whose members can be asked.
pub async fn close_in_cluster(
    connections: &Connections,
    cluster: &ClusterModel,
    topology: &Topology,
    etcd_client: Option<&EtcdClient<'_>>,
) {
    let stale = StaleConnectionCloser {
        connections,
        servers: &cluster.servers,
        unit_name: &unit_name(topology.cluster_name()),
        peer_ports: &topology.peer_ports(),
        idle_timeout_ms: cluster.peer_idle_timeout_ms(),
    };
    let lost = async {
        match etcd_client {
            Some(etcd_client) => query_lost_peers(etcd_client, topology).await,
            None => LostPeersByServer::new(),
        }
    };
    stale.close_all_unless_stopped(lost).await;
}

/// The peers that the members report as lost. Members that don't answer are left out.
async fn query_lost_peers(etcd_client: &EtcdClient<'_>, topology: &Topology) -> LostPeersByServer {
    let all: Vec<String> = topology.servers().keys().map(ToString::to_string).collect();
    let lists = all.iter().map(|name| async move {
        let api = etcd_client.member_api(name, METRICS_TIMEOUT).await.ok()?;
        api.members(METRICS_TIMEOUT).await.ok()
    });
    let (metrics, lists) = tokio::join!(etcd_client.metrics_by_server(&all, METRICS_TIMEOUT), join_all(lists));
    let Some(members) = lists.into_iter().flatten().next() else {
        return LostPeersByServer::new();
    };
    let lost = pairs::connected_peers_by_name(
        &disconnected_peers_by_member(&metrics),
        &etcd_client.servers_by_member_id(&members),
    );
    let addresses = lost.into_iter().map(|(from, lost)| {
        let dialled = lost
            .iter()
            .filter_map(|to| topology.peer_endpoint_from(&from, to).ok())
            .collect();
        (from, dialled)
    });
    addresses.collect()
}
