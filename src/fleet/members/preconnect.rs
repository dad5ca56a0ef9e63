//! The cluster's refresh connects to each member ahead of that member's own refresh, which Terraform begins only afterwards. Only the connection
//! is made ahead, and it is used once: every answer is asked for by the refresh that reports it.

use std::time::Duration;

use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use super::etcd_client::{BorrowedCertificate, EtcdClient};
use super::write_probe::BackgroundWriteProbe;
use crate::config::model::cluster::ClusterModel;
use crate::core::reconcile::session::Session;
use crate::core::topology::Topology;
use crate::etcd::api::{Member, MemberApi, PreviousPortLookup, Status};
use crate::fleet::servers::connections::Connections;
use crate::host::{Host, Tunnel};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// A tunnel to a member's client port that is being opened. That needs no certificate, so it runs beside the script that lends one.
pub struct PendingTunnel(AbortOnDropHandle<Option<Tunnel>>);

/// A member's first answers.
pub struct InitialResponses {
    pub api: MemberApi,
    pub status: Status,
    /// Its own view. Empty if it gives none, as a learner.
    pub members: Vec<Member>,
    /// The cluster's write probe, if it goes through this member.
    pub write_probe: Option<BackgroundWriteProbe>,
}

impl PendingTunnel {
    /// `None` if there is no such server.
    pub fn start(host: &Host, topology: &Topology, server: &str) -> Option<Self> {
        let (_, place) = topology.find_server(server).ok()?;
        let (host, address, port) = (host.clone(), place.loopback_address().to_string(), place.client_port);
        let opening = tokio::spawn(async move { host.open_tunnel(&address, port).await.ok() });
        Some(Self(AbortOnDropHandle::new(opening)))
    }

    /// Goes on with the handshake in the background, and leaves the connection for [`query_preconnected`].
    pub async fn connect_in_background(
        self,
        connections: &Connections,
        cluster: &ClusterModel,
        topology: &Topology,
        server: &str,
        lent: Option<BorrowedCertificate>,
    ) {
        let (Some(etcd_client), Ok(model)) = (
            EtcdClient::with_borrowed_certificate(connections, cluster, topology, lent),
            cluster.server(server),
        ) else {
            return;
        };
        let Ok((host, target)) = etcd_client
            .host_and_api_target(
                server,
                HANDSHAKE_TIMEOUT,
                PreviousPortLookup::for_cluster(&cluster.name),
            )
            .await
        else {
            return;
        };
        if cluster.tls_enabled() && target.tls.is_none() {
            return;
        }
        let connecting = tokio::spawn(async move {
            let tunnel = self.0.await.ok()??;
            MemberApi::connect_over_tunnel(Some(tunnel), &host, &target, HANDSHAKE_TIMEOUT)
                .await
                .ok()
        });
        connections.store_preconnection(model, cluster.token(), AbortOnDropHandle::new(connecting));
    }
}

impl InitialResponses {
    /// Asks all questions at once. `None` if the member gives no status within the time.
    pub async fn query(session: &Session, api: MemberApi, within: Duration) -> Option<Self> {
        let write_probe = BackgroundWriteProbe::start_once_per_run(session, &api);
        let members = async { Ok(api.members(within).await.unwrap_or_default()) };
        let (status, members) = tokio::try_join!(api.status(within), members).ok()?;
        Some(Self {
            api,
            status,
            members,
            write_probe,
        })
    }
}

/// The outcome of [`query_preconnected`].
pub enum PreconnectedQuery {
    /// No connection was made ahead.
    NoConnection,
    NoResponse,
    Responded(Box<InitialResponses>),
}

/// Asks the member on this server over the connection that was made ahead. Connecting and asking may each take `within`.
pub async fn query_preconnected(
    connections: &Connections,
    cluster: &ClusterModel,
    server: &str,
    within: Duration,
) -> PreconnectedQuery {
    let model = cluster.server(server).ok();
    let Some(connecting) = model.and_then(|model| connections.take_preconnection(model, cluster.token())) else {
        return PreconnectedQuery::NoConnection;
    };
    match timeout(within, connecting).await {
        Ok(Ok(Some(api))) => InitialResponses::query(&connections.session(cluster.token()), api, within)
            .await
            .map_or(PreconnectedQuery::NoResponse, |answer| {
                PreconnectedQuery::Responded(Box::new(answer))
            }),
        // A member may listen at its previous port, where only the usual way finds it.
        Ok(_) => PreconnectedQuery::NoConnection,
        Err(_) => PreconnectedQuery::NoResponse,
    }
}
