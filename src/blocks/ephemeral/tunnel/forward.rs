//! Forwards each connection of the tunnel to a healthy member. A connection is closed when its member becomes
//! unhealthy, so that the client reconnects and reaches another member.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::future::join_all;
use tokio::io::copy_bidirectional;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::listener::{ClientStream, Listener};
use crate::config::model::cluster::ClusterModel;
use crate::core::topology::Topology;
use crate::fleet::members::borrow_certificate::client_with_borrowed_certificate;
use crate::fleet::members::etcd_client::EtcdClient;
use crate::fleet::servers::connections::{ConnectMode, Connections};
use crate::host::Tunnel;

/// How long a member may take to respond to a health check, or to accept a connection.
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);
/// How often the tunnel checks the health of the members.
const HEALTH_CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// Tracks which members are healthy, and forwards the tunnel's connections to one of them.
pub(super) struct Forwarder {
    connections: Arc<Connections>,
    cluster: ClusterModel,
    topology: Topology,
    /// How long the opening of the tunnel, and each new connection, waits for a healthy member.
    wait_for_healthy_member_timeout: Duration,
    /// The healthy members by server name, each with the token whose cancellation closes the connections to it.
    cancel_tokens_by_healthy_server: Mutex<BTreeMap<String, CancellationToken>>,
}

impl Forwarder {
    pub(super) fn new(
        connections: Arc<Connections>,
        cluster: ClusterModel,
        topology: Topology,
        wait_for_healthy_member_timeout: Duration,
    ) -> Self {
        Self {
            connections,
            cluster,
            topology,
            wait_for_healthy_member_timeout,
            cancel_tokens_by_healthy_server: Mutex::default(),
        }
    }

    /// Waits until at least one member is healthy.
    ///
    /// # Errors
    ///
    /// If no member is healthy in time, with the last reason.
    pub(super) async fn wait_for_healthy_member(&self) -> Result<(), String> {
        let deadline = Instant::now() + self.wait_for_healthy_member_timeout;
        loop {
            let last =
                match client_with_borrowed_certificate(&self.connections, &self.cluster, &self.topology, QUERY_TIMEOUT)
                    .await
                {
                    Err(why) => why,
                    Ok(etcd_client) => match self.update_healthy_members(&etcd_client).await {
                        Ok(()) => return Ok(()),
                        Err(why) => why,
                    },
                };
            if Instant::now() >= deadline {
                return Err(last);
            }
            sleep(Duration::from_millis(500)).await;
        }
    }

    /// Checks which members are healthy, and closes the connections to members that have become unhealthy. Fails with
    /// the reasons if no member is healthy.
    async fn update_healthy_members(&self, etcd_client: &EtcdClient<'_>) -> Result<(), String> {
        let asked = self.topology.servers().keys().map(|name| async move {
            let asking = async {
                let (api, status) = etcd_client
                    .query_status(name.as_str(), QUERY_TIMEOUT)
                    .await
                    .map_err(|error| error.to_string())?;
                if status.is_learner {
                    return Err(format!("the member on {name} is a learner"));
                }
                let quorum = api.confirm_quorum(QUERY_TIMEOUT).await;
                quorum.map_err(|error| error.to_string())
            };
            (name.to_string(), asking.await)
        });
        let responses = join_all(asked).await;
        let mut reasons = Vec::new();
        let mut healthy = self
            .cancel_tokens_by_healthy_server
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        for (name, response) in responses {
            match response {
                Ok(()) => drop(healthy.entry(name).or_default()),
                Err(why) => {
                    reasons.push(why);
                    if let Some(cut) = healthy.remove(&name) {
                        cut.cancel();
                    }
                }
            }
        }
        if healthy.is_empty() {
            Err(reasons.join("; "))
        } else {
            Ok(())
        }
    }

    /// Checks the members' health periodically, until `ended` is canceled.
    pub(super) async fn watch_member_health(self: Arc<Self>, ended: CancellationToken) {
        let watching = async {
            loop {
                // If no member responds anymore, the borrowed certificate may have been replaced.
                if let Ok(etcd_client) =
                    client_with_borrowed_certificate(&self.connections, &self.cluster, &self.topology, QUERY_TIMEOUT)
                        .await
                {
                    loop {
                        sleep(HEALTH_CHECK_INTERVAL).await;
                        if self.update_healthy_members(&etcd_client).await.is_err() {
                            break;
                        }
                    }
                }
                sleep(HEALTH_CHECK_INTERVAL).await;
            }
        };
        tokio::select! {
            () = watching => {}
            () = ended.cancelled() => {}
        }
    }

    /// Accepts connections on `listener` and forwards each to a healthy member, until `ended` is canceled.
    pub(super) async fn accept_connections(self: Arc<Self>, listener: Listener, ended: CancellationToken) {
        let pass = |stream| Arc::clone(&self).forward_connection(stream, ended.clone());
        listener.accept_connections(ended.clone(), pass).await;
    }

    /// Copies data in both directions between a client's `stream` and a healthy member, until a side closes, the member
    /// becomes unhealthy, or the tunnel ends.
    async fn forward_connection(self: Arc<Self>, mut stream: ClientStream, ended: CancellationToken) {
        let found = tokio::select! {
            found = timeout(self.wait_for_healthy_member_timeout, self.connect_to_healthy_member()) => found,
            () = ended.cancelled() => return,
        };
        let Ok((name, mut tunnel, cut)) = found else {
            tracing::debug!("a connection to the tunnel found no healthy member");
            return;
        };
        tracing::debug!(server = name, "a connection through the tunnel");
        tokio::select! {
            passed = copy_bidirectional(&mut stream, &mut tunnel) => {
                if let Err(error) = passed {
                    tracing::debug!(server = name, %error, "a connection through the tunnel broke");
                }
            }
            () = cut.cancelled() => {}
            () = ended.cancelled() => {}
        }
    }

    /// Connects to the first healthy member that accepts, and retries until one does. Returns its server's name, the
    /// stream, and the token that is canceled when the member becomes unhealthy.
    async fn connect_to_healthy_member(&self) -> (String, Tunnel, CancellationToken) {
        loop {
            let healthy = self
                .cancel_tokens_by_healthy_server
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .clone();
            for (name, cut) in healthy {
                // A member that has stopped responding times out here. The next health check removes it.
                if let Ok(Some(tunnel)) = timeout(QUERY_TIMEOUT, self.dial_client_port(&name)).await {
                    return (name, tunnel, cut);
                }
            }
            sleep(Duration::from_millis(200)).await;
        }
    }

    async fn dial_client_port(&self, name: &str) -> Option<Tunnel> {
        let (_, place) = self.topology.find_server(name).ok()?;
        let server = self.cluster.server(name).ok()?;
        let host = self
            .connections
            .connect(server, QUERY_TIMEOUT, ConnectMode::FailFast)
            .await
            .ok()?;
        let mut addresses = vec![place.loopback_address()];
        if self.cluster.adopted_from.is_some() {
            addresses.push(place.private_address);
        }
        for address in addresses {
            if let Ok(tunnel) = host.open_tunnel(&address.to_string(), place.client_port).await {
                return Some(tunnel);
            }
        }
        None
    }
}
