//! The client for a cluster's members, which reaches each through an SSH tunnel to its server's loopback address.

mod certificate;

pub use certificate::BorrowedClientCertificate;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::pre_adoption_service::observe_pre_adoption_service;
use crate::config::model::cluster::ClusterModel;
use crate::core::membership::leadership::LeaderPreference;
use crate::core::topology::{K3sAddressTranslation, PeerAddressError, Topology};
use crate::etcd::api::{
    ApiError, ApiTarget, ClientTlsCredentials, HttpPageClient, Member, MemberApi, RunningClientPortLookup, Status,
};
use crate::etcd::certificates::Ca;
use crate::etcd::config::harmful_values::HTTP_URLS_OPTION;
use crate::etcd::metrics::Metrics;
use crate::etcd::urls::dns_name;
use crate::fleet::servers::clock_skew::SevereClockSkew;
use crate::fleet::servers::cluster_shared_state::{ConnectionsByMember, MemberConnections};
use crate::fleet::servers::connections::{ConnectionError, Connections};
use crate::host::Host;

/// How long a member may take from listening to serving before it is dialed again.
const STARTING_MEMBER_CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause between connection attempts while the member does not listen yet.
const REDIAL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug, thiserror::Error)]
pub enum EtcdClientError {
    #[error(transparent)]
    SshConnectionFailed(#[from] ConnectionError),
    /// The member did not respond, or rejected the call.
    #[error(transparent)]
    EtcdApiFailed(#[from] ApiError),
    /// TLS failed, and the clock of the member's server is so far off that it explains the failure.
    #[error("{0}")]
    ClockSkew(SevereClockSkew),
    /// The cluster has no server of that name.
    #[error(transparent)]
    UnknownServer(#[from] PeerAddressError),
}

/// How the member list and the certificates identify the member of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MemberIdentificationMethod {
    /// The member is identified by the stable name that the provider gave it.
    StableName,
    /// The member is identified by its stable name once it is adopted. Until then it has the addresses and the
    /// certificate of its previous setup.
    StableNameOnceAdopted,
    /// The member is always identified by an address, as in k3s.
    Address,
}

/// The time limit of a query that takes several steps: a timeout for each step, or one deadline for all.
#[derive(Clone, Copy)]
enum QueryTimeLimit {
    PerStep(Duration),
    Deadline(Instant),
}

impl QueryTimeLimit {
    fn remaining(self) -> Duration {
        match self {
            Self::PerStep(time) => time,
            Self::Deadline(deadline) => deadline.saturating_duration_since(Instant::now()),
        }
    }
}

/// The client for the members of one cluster.
pub struct EtcdClient<'a> {
    pub(super) connections: &'a Connections,
    pub(super) cluster: &'a ClusterModel,
    topology: &'a Topology,
    tls: Option<ClientTlsCredentials>,
    connections_by_server: ConnectionsByMember,
    identification_method: MemberIdentificationMethod,
    /// The names of the servers by the peer URLs of their members.
    servers_by_peer_url: BTreeMap<String, String>,
    /// The member ID with which each server's member last responded, by server name.
    last_member_id_by_server: Mutex<BTreeMap<String, u64>>,
    member_list_lacks_majority: AtomicBool,
}

impl<'a> EtcdClient<'a> {
    /// Creates a client that presents the certificate in `tls`; `None` for a cluster without TLS.
    pub fn new(
        connections: &'a Connections,
        cluster: &'a ClusterModel,
        topology: &'a Topology,
        tls: Option<ClientTlsCredentials>,
    ) -> Self {
        Self {
            connections,
            cluster,
            topology,
            tls,
            identification_method: match cluster.adopted_from {
                Some(_) => MemberIdentificationMethod::StableNameOnceAdopted,
                None => MemberIdentificationMethod::StableName,
            },
            servers_by_peer_url: servers_by_peer_url(topology),
            connections_by_server: Arc::default(),
            last_member_id_by_server: Mutex::default(),
            member_list_lacks_majority: AtomicBool::new(false),
        }
    }

    /// Shares the connections with the other clients of this run that do so. All of them must be etcd's user root.
    #[must_use]
    pub fn with_shared_connections(mut self) -> Self {
        let trusted_cas = self.tls.as_ref().map(|tls| tls.ca_pem.clone());
        if let Ok(shared) = self.connections.shared_etcd_connection(self.cluster.token(), trusted_cas) {
            self.connections_by_server = Arc::clone(&shared.connections_by_member);
        }
        self
    }

    /// Returns another client that uses this one's connections.
    pub fn share(&self) -> Self {
        Self {
            tls: self.tls.clone(),
            connections_by_server: Arc::clone(&self.connections_by_server),
            servers_by_peer_url: self.servers_by_peer_url.clone(),
            last_member_id_by_server: Mutex::new(self.last_member_id_by_server.lock().clone()),
            member_list_lacks_majority: AtomicBool::new(false),
            ..*self
        }
    }

    /// Makes the next query of this member dial again, as it must after a restart or new certificates.
    pub fn forget_connections(&self, name: &str) {
        self.connections_by_server.lock().remove(&self.connection_key(name));
    }

    /// With `ignore_changes`, two resources may know one server at different addresses.
    fn connection_key(&self, name: &str) -> String {
        let server = self.cluster.servers.get(name);
        format!(
            "{name} {:?}",
            server.map(|server| (&server.private_address, &server.public_address, server.client_port))
        )
    }

    pub fn leader_preference(&self) -> LeaderPreference {
        self.cluster.leader_preference()
    }

    pub fn topology(&self) -> &Topology {
        self.topology
    }

    /// Records whether a quorum responds, but no majority of the members reports the same member list.
    pub fn set_member_list_lacks_majority(&self, lacks_majority: bool) {
        self.member_list_lacks_majority.store(lacks_majority, Ordering::Relaxed);
    }

    /// Whether, at the last survey, a quorum responded without a majority for one member list. Unlike after a lost
    /// quorum, no member may then start before the list is checked.
    pub fn member_list_lacks_majority(&self) -> bool {
        self.member_list_lacks_majority.load(Ordering::Relaxed)
    }

    /// Makes the client identify members by the translated addresses in their peer URLs, as k3s needs.
    #[must_use]
    pub fn with_address_translation(mut self, translation: &K3sAddressTranslation) -> Self {
        self.identification_method = MemberIdentificationMethod::Address;
        self.servers_by_peer_url = translation.servers_by_peer_url();
        self
    }

    /// Creates a client that presents a certificate borrowed from a server. `None` if the cluster has TLS, and there is
    /// no such certificate that its client CA signed.
    pub fn with_borrowed_certificate(
        connections: &'a Connections,
        cluster: &'a ClusterModel,
        topology: &'a Topology,
        borrowed: Option<BorrowedClientCertificate>,
    ) -> Option<Self> {
        let tls = match &cluster.certificate_authorities {
            None => None,
            Some(cas) => {
                let trusted = cas.client.trusted_certificates_pem();
                let is_trusted = |borrowed: &BorrowedClientCertificate| {
                    Ca::is_issued_by_cas_for_key(trusted, &borrowed.certificate, borrowed.key.expose())
                };
                let BorrowedClientCertificate { certificate, key } = borrowed.filter(is_trusted)?;
                Some(ClientTlsCredentials { ca_pem: trusted.to_owned(), cert_pem: certificate, key_pem: key })
            }
        };
        Some(Self::new(connections, cluster, topology, tls)).filter(|client| !client.has_revoked_certificate())
    }

    /// Whether this process knows that the client's certificate is revoked, so that it opens no further connection.
    pub fn has_revoked_certificate(&self) -> bool {
        let certificate = self.tls.as_ref().and_then(|tls| crate::etcd::certificates::parse(&tls.cert_pem).ok());
        certificate.is_some_and(|certificate| self.connections.revoked_in_process().contains(&certificate.serial))
    }

    /// A connection to the member on this server; an open one is reused.
    ///
    /// # Errors
    ///
    /// If the member does not respond in time.
    pub async fn member_api(&self, name: &str, time_limit: Duration) -> Result<MemberApi, EtcdClientError> {
        self.member_connections(name).running_port_lookup.enable();
        self.connect(name, time_limit).boxed().await
    }

    /// Queries the status of the member on this server, and also returns the connection. The timeout applies to
    /// connecting and to querying separately.
    ///
    /// # Errors
    ///
    /// If the member does not respond in time.
    pub async fn query_status(&self, name: &str, time_limit: Duration) -> Result<(MemberApi, Status), EtcdClientError> {
        self.query_status_with_limit(name, QueryTimeLimit::PerStep(time_limit)).await
    }

    /// Queries a member's status like [`Self::query_status`], with one deadline for connecting and querying.
    ///
    /// # Errors
    ///
    /// If the member does not respond by then.
    pub async fn query_status_until(
        &self,
        name: &str,
        deadline: Instant,
    ) -> Result<(MemberApi, Status), EtcdClientError> {
        self.query_status_with_limit(name, QueryTimeLimit::Deadline(deadline)).await
    }

    /// Queries the statuses of the members on these servers at once, and leaves out those that don't respond.
    pub async fn query_statuses(&self, servers: &[String], time_limit: Duration) -> Vec<(String, MemberApi, Status)> {
        let queries = servers.iter().map(|name| async move {
            let (api, status) = self.query_status(name, time_limit).await.ok()?;
            Some((name.clone(), api, status))
        });
        join_all(queries).await.into_iter().flatten().collect()
    }

    async fn query_status_with_limit(
        &self,
        name: &str,
        time_limit: QueryTimeLimit,
    ) -> Result<(MemberApi, Status), EtcdClientError> {
        let query = async {
            let api = self.member_api(name, time_limit.remaining()).await?;
            let status = api.status(time_limit.remaining()).await?;
            self.last_member_id_by_server.lock().insert(name.to_owned(), status.member_id);
            Ok((api, status))
        };
        match query.await {
            Err(error @ EtcdClientError::EtcdApiFailed(ApiError::Tls { .. })) => {
                let clock_skew = timeout(time_limit.remaining(), self.detect_clock_skew(name).boxed()).await;
                Err(clock_skew.ok().flatten().map_or(error, EtcdClientError::ClockSkew))
            }
            response => response,
        }
    }

    async fn detect_clock_skew(&self, name: &str) -> Option<SevereClockSkew> {
        let host = self.connect_to_server(name, STARTING_MEMBER_CONNECT_TIMEOUT).await.ok()?;
        if host.clock_offset().is_none() {
            host.measure_clock_offset().await.ok()?;
        }
        SevereClockSkew::detect(&host, name).await
    }

    async fn connect(&self, name: &str, time_limit: Duration) -> Result<MemberApi, EtcdClientError> {
        let timed_out =
            |_| ApiError::Timeout { member: name.to_owned(), call: "connect".to_owned(), waited: time_limit };
        let began = Instant::now();
        let connections = self.member_connections(name);
        let mut cached = timeout(time_limit, connections.grpc_api.lock()).await.map_err(timed_out)?;
        if let Some(api) = &*cached {
            return Ok(api.clone());
        }
        let time_limit = time_limit.saturating_sub(began.elapsed());
        let (host, target) =
            self.host_and_api_target(name, time_limit, connections.running_port_lookup.clone()).await?;
        let api = MemberApi::connect(&host, &target, time_limit).await?;
        *cached = Some(api.clone());
        Ok(api)
    }

    fn member_connections(&self, name: &str) -> Arc<MemberConnections> {
        let mut by_server = self.connections_by_server.lock();
        let create = || {
            Arc::new(MemberConnections {
                running_port_lookup: RunningClientPortLookup::for_cluster(&self.cluster.name),
                grpc_api: tokio::sync::Mutex::default(),
                http_client: tokio::sync::OnceCell::default(),
            })
        };
        Arc::clone(by_server.entry(self.connection_key(name)).or_insert_with(create))
    }

    /// Connects to a member's API as soon as its client port is open, and retries until canceled. The handshake ends
    /// when the member serves, so the first query takes only one more round trip.
    pub async fn preconnect_api(&self, name: &str) {
        while self.connect(name, STARTING_MEMBER_CONNECT_TIMEOUT).boxed().await.is_err() {
            sleep(REDIAL_INTERVAL).await;
        }
    }

    /// Like [`Self::preconnect_api`], for the connection that fetches metrics.
    pub async fn preconnect_http(&self, name: &str) {
        while self.connect_http(name, STARTING_MEMBER_CONNECT_TIMEOUT).boxed().await.is_err() {
            sleep(REDIAL_INTERVAL).await;
        }
    }

    pub async fn connect_http(&self, name: &str, time_limit: Duration) -> Result<(), EtcdClientError> {
        let connections = self.member_connections(name);
        let client = self.http_page_client(&connections, name, time_limit).await?;
        client.connect(time_limit).await?;
        Ok(())
    }

    /// The SSH connection to the server with this name.
    ///
    /// # Errors
    ///
    /// If the server is not reached in time.
    pub async fn connect_to_server(&self, name: &str, time_limit: Duration) -> Result<Host, EtcdClientError> {
        Ok(self.connections.connect(self.cluster.server(name)?, time_limit).await?)
    }

    pub(super) async fn host_and_api_target(
        &self,
        name: &str,
        time_limit: Duration,
        port_lookup: RunningClientPortLookup,
    ) -> Result<(Host, ApiTarget), EtcdClientError> {
        let (server_name, server) = self.topology.find_server(name)?;
        let host = self.connect_to_server(name, time_limit).await?;
        let target = ApiTarget {
            listen_address: server.loopback_address(),
            port: server.client_port,
            running_port_lookup: Some(port_lookup),
            tls: self.tls.clone(),
            tls_server_name: self.topology.domain().stable_dns_name_of(server_name),
            fallback_addresses: match self.identification_method {
                MemberIdentificationMethod::StableName => Vec::new(),
                MemberIdentificationMethod::StableNameOnceAdopted | MemberIdentificationMethod::Address => {
                    vec![server.private_address]
                }
            },
        };
        Ok((host, target))
    }

    async fn http_page_client<'c>(
        &self,
        connections: &'c MemberConnections,
        name: &str,
        time_limit: Duration,
    ) -> Result<&'c HttpPageClient, EtcdClientError> {
        let create = async {
            let (host, target) =
                self.host_and_api_target(name, time_limit, connections.running_port_lookup.clone()).await?;
            let target = if self.is_for_k3s() { k3s_metrics_target(name) } else { target };
            Ok(HttpPageClient::new(&host, &target)?)
        };
        connections.http_client.get_or_try_init(|| create).await
    }

    /// The metrics of the member on this server. They use a separate connection, which responds even if the API does
    /// not.
    ///
    /// # Errors
    ///
    /// If the member does not respond in time.
    pub async fn metrics(&self, name: &str, time_limit: Duration) -> Result<Metrics, EtcdClientError> {
        let began = Instant::now();
        let connections = self.member_connections(name);
        connections.running_port_lookup.enable();
        let pages = self.http_page_client(&connections, name, time_limit).await?;
        let time_left = time_limit.saturating_sub(began.elapsed());
        let other_urls = self.http_urls_before_adoption(name, time_left).boxed();
        Ok(Metrics::parse(&pages.get_with_other_urls("/metrics", time_left, other_urls).await?))
    }

    /// The `listen-client-http-urls` of a member that its previous service still runs.
    async fn http_urls_before_adoption(&self, name: &str, time_limit: Duration) -> Option<String> {
        let service = self.cluster.adopted_from.as_deref()?;
        let host = self.connect_to_server(name, time_limit).await.ok()?;
        let observed = observe_pre_adoption_service(&host, &self.cluster.name, service, None).await.ok()?;
        observed.process_invocation.effective_options().ok()?.remove(HTTP_URLS_OPTION)
    }

    /// The metrics of each of these members that responds in time, by server name.
    pub async fn metrics_by_server(&self, members: &[String], time_limit: Duration) -> BTreeMap<String, Metrics> {
        let queries =
            members.iter().map(|name| async move { Some((name.clone(), self.metrics(name, time_limit).await.ok()?)) });
        join_all(queries).await.into_iter().flatten().collect()
    }

    /// Maps member IDs to the names of their servers. A member that was created or started outside the provider may be
    /// listed at a peer URL that names no server. It is then matched by the server on which it responded, or else by
    /// its name.
    pub fn servers_by_member_id(&self, members: &[Member]) -> BTreeMap<u64, String> {
        let mut names = match_members_by_peer_url(&self.servers_by_peer_url, members);
        let responded_ids = self.last_member_id_by_server.lock();
        let by_response = responded_ids.iter().filter(|(_, id)| members.iter().any(|member| member.id == **id));
        let by_name = members
            .iter()
            .filter(|member| self.topology.find_server(&member.name).is_ok())
            .map(|member| (&member.name, &member.id));
        for (server, id) in by_response.chain(by_name) {
            if !names.values().any(|taken| taken == server) {
                names.entry(*id).or_insert_with(|| server.clone());
            }
        }
        names
    }

    pub(super) fn is_for_k3s(&self) -> bool {
        self.identification_method == MemberIdentificationMethod::Address
    }

    /// Whether the members of this cluster dial each other by the provider's names alone.
    pub(super) fn members_dial_peers_by_name(&self) -> bool {
        self.identification_method == MemberIdentificationMethod::StableName
    }
}

/// Where k3s' etcd serves metrics. Its client port takes only gRPC.
pub fn k3s_metrics_target(server: &str) -> ApiTarget {
    ApiTarget {
        listen_address: [127, 0, 0, 1].into(),
        port: 2381,
        running_port_lookup: None,
        tls: None,
        tls_server_name: server.to_owned(),
        fallback_addresses: Vec::new(),
    }
}

/// Maps member IDs to the names of their servers, by the members' peer URLs.
pub fn servers_by_member_id(topology: &Topology, members: &[Member]) -> BTreeMap<u64, String> {
    match_members_by_peer_url(&servers_by_peer_url(topology), members)
}

fn servers_by_peer_url(topology: &Topology) -> BTreeMap<String, String> {
    let servers = topology.servers().keys();
    let urls = servers.filter_map(|server| Some((topology.stable_peer_url(server).ok()?, server.to_string())));
    urls.collect()
}

pub fn match_members_by_peer_url(urls: &BTreeMap<String, String>, members: &[Member]) -> BTreeMap<u64, String> {
    let names = members.iter().filter_map(|member| {
        let exact = member.peer_urls.iter().find_map(|url| urls.get(url));
        // A member whose port changes has its previous one in the list for a while. Its host name still identifies it.
        let by_name = || {
            let mut hosts = member.peer_urls.iter().filter_map(|url| dns_name(url));
            hosts.find_map(|host| {
                urls.iter().find(|(url, _)| dns_name(url).as_ref() == Some(&host)).map(|(_, server)| server)
            })
        };
        Some((member.id, exact.or_else(by_name)?.clone()))
    });
    names.collect()
}
