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
use crate::etcd::metrics::lost_peers;
use crate::etcd::reconnect::IS_SILENT;
use crate::fleet::servers::connections::Connections;
use crate::fleet::servers::each::on_each;
use crate::host::hosts_file::DNS_LOOKUP_FUNCTIONS;
use crate::host::{Fragment, Host, RunError, Script};

/// How long a server may take to answer.
const SERVER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a member may take to say whom it has lost; others wait for that.
const METRICS: Duration = Duration::from_secs(3);
const STALE_CONNECTIONS: Fragment =
    Fragment::commands(include_str!("stale_connections.sh"), &[DNS_LOOKUP_FUNCTIONS, IS_SILENT]);

/// Where each server's etcd dials members which it says that it has lost.
pub type Lost = BTreeMap<String, Vec<Endpoint>>;

/// The servers of a cluster, and whose connections are looked at there.
pub struct StaleConnections<'a> {
    pub connections: &'a Connections,
    pub servers: &'a BTreeMap<String, ServerModel>,
    /// The unit that runs etcd.
    pub unit: &'a str,
    pub ports: &'a BTreeSet<u16>,
    /// How long a connection may receive nothing.
    pub limit_ms: u32,
}

impl StaleConnections<'_> {
    /// On all servers: closes connections between members on which the far end acknowledges nothing, and those on which nothing comes; one
    /// that carries anything stays, a snapshot on its way too. But of the two streams on which a peer is heard that counts as lost one is dialled again.
    /// Left in the middle when Terraform asks to stop.
    pub async fn end(&self, lost: impl Future<Output = Lost>) {
        tokio::select! {
            () = async { self.close_stale_connections(&lost.await).await } => {}
            _ = self.connections.pause(SERVER_TIMEOUT * 3) => {}
        }
    }

    async fn close_stale_connections(&self, lost: &Lost) {
        let closed = on_each(
            self.connections,
            self.servers,
            SERVER_TIMEOUT,
            false,
            |server, host| async move {
                let lost = lost.get(server).map(Vec::as_slice).unwrap_or_default();
                self.close_on(&host, None, lost).await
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
    pub async fn close_on(
        &self,
        host: &Host,
        dead: Option<Endpoint>,
        lost: &[Endpoint],
    ) -> Result<Vec<String>, RunError> {
        let words = |all: Vec<String>| all.join(" ");
        let script = Script::new("closing connections that are dead")
            .set("unit", self.unit)
            .set("ports", words(self.ports.iter().map(u16::to_string).collect()))
            .set("limit", self.limit_ms.to_string())
            .set("dead", dead.map(|dead| dead.to_string()).unwrap_or_default())
            .set("lost", words(lost.iter().map(Endpoint::to_string).collect()))
            .include(STALE_CONNECTIONS);
        match timeout(SERVER_TIMEOUT, host.run_checked(&script)).await {
            Ok(output) => Ok(output?.values("closed").map(str::to_owned).collect()),
            Err(_) => Ok(Vec::new()),
        }
    }
}

/// The same for a cluster whose members can be asked.
pub async fn end(
    connections: &Connections,
    cluster: &ClusterModel,
    topology: &Topology,
    etcd_client: Option<&EtcdClient<'_>>,
) {
    let stale = StaleConnections {
        connections,
        servers: &cluster.servers,
        unit: &unit_name(topology.cluster_name()),
        ports: &topology.peer_ports(),
        limit_ms: cluster.silent_after_ms(),
    };
    let lost = async {
        match etcd_client {
            Some(etcd_client) => lost(etcd_client, topology).await,
            None => Lost::new(),
        }
    };
    stale.end(lost).await;
}

/// The peers that the members report as lost. Members that don't answer are left out.
async fn lost(etcd_client: &EtcdClient<'_>, topology: &Topology) -> Lost {
    let all: Vec<String> = topology.servers().keys().map(ToString::to_string).collect();
    let lists = all.iter().map(|name| async move {
        let api = etcd_client.to(name, METRICS).await.ok()?;
        api.members(METRICS).await.ok()
    });
    let (metrics, lists) = tokio::join!(etcd_client.metrics_by_server(&all, METRICS), join_all(lists));
    let Some(members) = lists.into_iter().flatten().next() else {
        return Lost::new();
    };
    let lost = pairs::connected_peers_by_name(&lost_peers(&metrics), &etcd_client.servers_by_member_id(&members));
    let addresses = lost.into_iter().map(|(from, lost)| {
        let dialled = lost
            .iter()
            .filter_map(|to| topology.peer_endpoint_from(&from, to).ok())
            .collect();
        (from, dialled)
    });
    addresses.collect()
}
