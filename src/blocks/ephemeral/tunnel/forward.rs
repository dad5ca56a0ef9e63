//! Connections of the tunnel: each goes to a healthy member, and is cut when that one is healthy no more, so that the client
//! connects again and gets to another.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::future::join_all;
use tokio::io::copy_bidirectional;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::listener::{Listener, Stream};
use crate::config::model::cluster::ClusterModel;
use crate::core::topology::Topology;
use crate::fleet::members::borrow_certificate::client_with_borrowed_certificate;
use crate::fleet::members::etcd_client::EtcdClient;
use crate::fleet::servers::connections::Connections;
use crate::host::Tunnel;

/// How long a member may take to answer.
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);
/// How often members are looked at.
const HEALTH_CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// Where the tunnel's connections go.
pub(super) struct Forwarder {
    connections: Arc<Connections>,
    cluster: ClusterModel,
    topology: Topology,
    /// How long a healthy member is waited for.
    healthy_member_timeout: Duration,
    /// The healthy members by the names of their servers, each with what cuts the connections to it.
    healthy_members: Mutex<BTreeMap<String, CancellationToken>>,
}

impl Forwarder {
    pub(super) fn new(
        connections: Arc<Connections>,
        cluster: ClusterModel,
        topology: Topology,
        healthy_member_timeout: Duration,
    ) -> Self {
        Self {
            connections,
            cluster,
            topology,
            healthy_member_timeout,
            healthy_members: Mutex::default(),
        }
    }

    /// Waits until a member is healthy.
    ///
    /// # Errors
    /// A message that says why there is none.
    pub(super) async fn wait_for_healthy_member(&self) -> Result<(), String> {
        let deadline = Instant::now() + self.healthy_member_timeout;
        loop {
            let last =
                match client_with_borrowed_certificate(&self.connections, &self.cluster, &self.topology, QUERY_TIMEOUT)
                    .await
                {
                    Err(why) => why,
                    Ok(etcd_client) => match self.check_member_health(&etcd_client).await {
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

    /// Looks who is healthy, and cuts the connections to those that were and are no more.
    async fn check_member_health(&self, etcd_client: &EtcdClient<'_>) -> Result<(), String> {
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
        let answers = join_all(asked).await;
        let mut reasons = Vec::new();
        let mut healthy = self.healthy_members.lock().unwrap_or_else(PoisonError::into_inner);
        for (name, answer) in answers {
            match answer {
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

    /// Looks again and again until the end.
    pub(super) async fn watch_member_health(self: Arc<Self>, ended: CancellationToken) {
        let watching = async {
            loop {
                // If no member answers any more, the borrowed certificate may have been replaced.
                if let Ok(etcd_client) =
                    client_with_borrowed_certificate(&self.connections, &self.cluster, &self.topology, QUERY_TIMEOUT)
                        .await
                {
                    loop {
                        sleep(HEALTH_CHECK_INTERVAL).await;
                        if self.check_member_health(&etcd_client).await.is_err() {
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

    /// Takes connections until the end.
    pub(super) async fn accept_connections(self: Arc<Self>, listener: Listener, ended: CancellationToken) {
        let pass = |stream| Arc::clone(&self).forward_connection(stream, ended.clone());
        listener.accept_connections(ended.clone(), pass).await;
    }

    /// Passes everything on, both ways.
    async fn forward_connection(self: Arc<Self>, mut stream: Stream, ended: CancellationToken) {
        let found = tokio::select! {
            found = timeout(self.healthy_member_timeout, self.connect_to_healthy_member()) => found,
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

    /// A stream to the first healthy member that takes one, and what will cut it.
    async fn connect_to_healthy_member(&self) -> (String, Tunnel, CancellationToken) {
        loop {
            let healthy = self
                .healthy_members
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .clone();
            for (name, cut) in healthy {
                // One that does not answer any more shows by that; the next look takes it out.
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
        let host = self.connections.connect(server, QUERY_TIMEOUT, false).await.ok()?;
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
