//! Talking to the members of a cluster: through the tunnel to each one's loopback.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use crate::ambient::clock;
use crate::config::model::cluster::ClusterModel;
use crate::core::membership::leadership::LeaderPreference;
use crate::core::topology::{AddressTranslation, Topology, ViewError};
use crate::etcd::api::{
    ApiError, ApiTarget, HttpPageClient, Member, MemberApi, PreviousPortLookup, Status, TlsMaterial,
};
use crate::etcd::certificates::{Ca, parse};
use crate::etcd::metrics::Metrics;
use crate::fleet::servers::clock::SevereClockSkew;
use crate::fleet::servers::connections::{ConnectionError, Connections};
use crate::host::{Host, Output, Secret};

/// How long a member may take from listening to serving before it is dialled again.
const EARLY_CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// From one dial to the next where nothing listens yet.
const REDIAL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug, thiserror::Error)]
pub enum EtcdClientError {
    #[error(transparent)]
    SshConnection(#[from] ConnectionError),
    /// It did not answer, or refused.
    #[error(transparent)]
    Api(#[from] ApiError),
    /// TLS failed, and the clock of its server explains that.
    #[error("{0}")]
    ClockSkew(SevereClockSkew),
    /// There is no such server.
    #[error(transparent)]
    UnknownServer(#[from] ViewError),
}

/// A certificate that root borrows from a server. Normally it is `operator.crt`, whose user may do everything. If that has expired or is missing, it
/// is the member's own, which works only without access control.
#[derive(Clone, Debug)]
pub struct BorrowedCertificate {
    pub certificate: String,
    pub key: Secret,
}

impl BorrowedCertificate {
    /// Parses the output of a script with `lend.sh`.
    pub fn from_output(output: &Output) -> Option<Self> {
        let lent = |whose: &str| {
            let decoded = |what: &str| {
                output
                    .multiline_value(&format!("lent-{whose}-{what}"))
                    .map(str::to_owned)
            };
            Some(Self {
                certificate: decoded("certificate")?,
                key: Secret::new(decoded("key")?),
            })
        };
        let (root, member) = (lent("operator"), lent("server"));
        let now = clock::now();
        let ended = |lent: &Self| parse(&lent.certificate).is_ok_and(|certificate| certificate.not_after <= now);
        match (root, member) {
            (Some(root), Some(member)) if ended(&root) => Some(member),
            (root, member) => root.or(member),
        }
    }
}

/// How the member list and the certificates identify the member of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MemberIdentity {
    /// By the stable name that the provider gave it.
    StableName,
    /// By that name once it is adopted. Until then it has the addresses and the certificate of its previous setup.
    StableNameOnceAdopted,
    /// By an address, for good.
    Address,
}

/// The time for a question that takes several steps.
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
    tls: Option<TlsMaterial>,
    connections_by_server: Mutex<BTreeMap<String, Arc<MemberConnections>>>,
    identity: MemberIdentity,
    /// The names of the servers by the peer URLs of their members.
    servers_by_peer_url: BTreeMap<String, String>,
    /// The ID with which the member on each server has last answered.
    last_member_ids: Mutex<BTreeMap<String, u64>>,
    member_list_in_doubt: AtomicBool,
}

/// The open connections to one member. A caller waits for a connection that another one is making.
struct MemberConnections {
    previous_port_lookup: PreviousPortLookup,
    api: tokio::sync::Mutex<Option<MemberApi>>,
    pages: tokio::sync::OnceCell<HttpPageClient>,
}

impl<'a> EtcdClient<'a> {
    /// With this certificate; none without TLS.
    pub fn new(
        connections: &'a Connections,
        cluster: &'a ClusterModel,
        topology: &'a Topology,
        tls: Option<TlsMaterial>,
    ) -> Self {
        Self {
            connections,
            cluster,
            topology,
            tls,
            identity: match cluster.adopted_from {
                Some(_) => MemberIdentity::StableNameOnceAdopted,
                None => MemberIdentity::StableName,
            },
            servers_by_peer_url: servers_by_peer_url(topology),
            connections_by_server: Mutex::default(),
            last_member_ids: Mutex::default(),
            member_list_in_doubt: AtomicBool::new(false),
        }
    }

    pub fn leader_preference(&self) -> LeaderPreference {
        self.cluster.leader_preference()
    }

    pub fn topology(&self) -> &Topology {
        self.topology
    }

    /// Notes whether a quorum answers, and most members still don't give the same member list.
    pub fn set_member_list_in_doubt(&self, in_doubt: bool) {
        self.member_list_in_doubt.store(in_doubt, Ordering::Relaxed);
    }

    /// Whether that was so the last time. It is not the same as a lost quorum: nothing may start without a look at the list.
    pub fn is_member_list_in_doubt(&self) -> bool {
        self.member_list_in_doubt.load(Ordering::Relaxed)
    }

    /// For members whose peer URLs have the addresses of a translation, as in k3s.
    #[must_use]
    pub fn with_address_translation(mut self, translation: &AddressTranslation) -> Self {
        self.identity = MemberIdentity::Address;
        self.servers_by_peer_url = translation.servers_by_peer_url();
        self
    }

    /// With the certificate that lies on a server for this. `None` if the cluster has TLS, and the server no certificate of its authority for
    /// clients.
    pub fn with_borrowed_certificate(
        connections: &'a Connections,
        cluster: &'a ClusterModel,
        topology: &'a Topology,
        lent: Option<BorrowedCertificate>,
    ) -> Option<Self> {
        let tls = match &cluster.certificate_authorities {
            None => None,
            Some(authorities) => {
                let trusted = authorities.client.trusted_pem();
                let good = |lent: &BorrowedCertificate| {
                    Ca::has_signed_and_key_matches(trusted, &lent.certificate, lent.key.expose())
                };
                let BorrowedCertificate { certificate, key } = lent.filter(good)?;
                Some(TlsMaterial {
                    ca_pem: trusted.to_owned(),
                    cert_pem: certificate,
                    key_pem: key,
                })
            }
        };
        Some(Self::new(connections, cluster, topology, tls))
    }

    /// A connection to the member on this server; the one that there is, if there is one.
    ///
    /// # Errors
    /// If it does not answer within the time.
    pub async fn member_api(&self, name: &str, within: Duration) -> Result<MemberApi, EtcdClientError> {
        self.member_connections(name).previous_port_lookup.enable();
        self.connect(name, within).boxed().await
    }

    /// The status of the member on this server, and the connection for further questions. Connecting and asking may each take `within`.
    ///
    /// # Errors
    /// If it does not answer within the time.
    pub async fn query_status(&self, name: &str, within: Duration) -> Result<(MemberApi, Status), EtcdClientError> {
        self.query_status_with_limit(name, QueryTimeLimit::PerStep(within))
            .await
    }

    /// As [`Self::query_status`], with one deadline for both steps.
    ///
    /// # Errors
    /// If it does not answer by then.
    pub async fn query_status_until(
        &self,
        name: &str,
        deadline: Instant,
    ) -> Result<(MemberApi, Status), EtcdClientError> {
        self.query_status_with_limit(name, QueryTimeLimit::Deadline(deadline))
            .await
    }

    /// Asks the members on these servers at once, and leaves out those that don't answer.
    pub async fn query_statuses(&self, servers: &[String], within: Duration) -> Vec<(String, MemberApi, Status)> {
        let asked = servers.iter().map(|name| async move {
            let (api, status) = self.query_status(name, within).await.ok()?;
            Some((name.clone(), api, status))
        });
        join_all(asked).await.into_iter().flatten().collect()
    }

    async fn query_status_with_limit(
        &self,
        name: &str,
        patience: QueryTimeLimit,
    ) -> Result<(MemberApi, Status), EtcdClientError> {
        let asked = async {
            let api = self.member_api(name, patience.remaining()).await?;
            let status = api.status(patience.remaining()).await?;
            self.last_member_ids
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .insert(name.to_owned(), status.member_id);
            Ok((api, status))
        };
        match asked.await {
            Err(error @ EtcdClientError::Api(ApiError::Tls { .. })) => {
                let far_off = timeout(patience.remaining(), self.detect_clock_skew(name).boxed()).await;
                Err(far_off.ok().flatten().map_or(error, EtcdClientError::ClockSkew))
            }
            answer => answer,
        }
    }

    async fn detect_clock_skew(&self, name: &str) -> Option<SevereClockSkew> {
        let host = self.connect_to_server(name, EARLY_CONNECT_TIMEOUT).await.ok()?;
        if host.clock_offset().is_none() {
            host.measure_clock_offset().await.ok()?;
        }
        SevereClockSkew::detect(&host, name).await
    }

    async fn connect(&self, name: &str, within: Duration) -> Result<MemberApi, EtcdClientError> {
        let late = |_| ApiError::Timeout {
            member: name.to_owned(),
            call: "connect".to_owned(),
            waited: within,
        };
        let began = Instant::now();
        let open_apis = self.member_connections(name);
        let mut cached = timeout(within, open_apis.api.lock()).await.map_err(late)?;
        if let Some(api) = &*cached {
            return Ok(api.clone());
        }
        let within = within.saturating_sub(began.elapsed());
        let (host, target) = self
            .host_and_api_target(name, within, open_apis.previous_port_lookup.clone())
            .await?;
        let api = MemberApi::connect(&host, &target, within).await?;
        *cached = Some(api.clone());
        Ok(api)
    }

    fn member_connections(&self, name: &str) -> Arc<MemberConnections> {
        let mut open = self
            .connections_by_server
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let fresh = || {
            Arc::new(MemberConnections {
                previous_port_lookup: PreviousPortLookup::for_cluster(&self.cluster.name),
                api: tokio::sync::Mutex::default(),
                pages: tokio::sync::OnceCell::default(),
            })
        };
        Arc::clone(open.entry(name.to_owned()).or_insert_with(fresh))
    }

    /// Connects to a member as soon as its client port is open, and retries until cancelled. The handshake ends when the member serves, and the first
    /// question is answered a round trip later.
    pub async fn connect_early(&self, name: &str, api: bool) {
        loop {
            let connected = async {
                if api {
                    self.connect(name, EARLY_CONNECT_TIMEOUT).await?;
                } else {
                    let open_apis = self.member_connections(name);
                    self.http_page_client(&open_apis, name, EARLY_CONNECT_TIMEOUT)
                        .await?
                        .connect(EARLY_CONNECT_TIMEOUT)
                        .await?;
                }
                Ok::<_, EtcdClientError>(())
            };
            if connected.boxed().await.is_ok() {
                return;
            }
            sleep(REDIAL_INTERVAL).await;
        }
    }

    /// The server of this name.
    ///
    /// # Errors
    /// If it is not reached within the time.
    pub async fn connect_to_server(&self, name: &str, within: Duration) -> Result<Host, EtcdClientError> {
        Ok(self
            .connections
            .connect(self.cluster.server(name)?, within, false)
            .await?)
    }

    pub(super) async fn host_and_api_target(
        &self,
        name: &str,
        within: Duration,
        elsewhere: PreviousPortLookup,
    ) -> Result<(Host, ApiTarget), EtcdClientError> {
        let (server, place) = self.topology.find_server(name)?;
        let host = self.connect_to_server(name, within).await?;
        let target = ApiTarget {
            address: place.loopback_address(),
            port: place.client_port,
            previous_port_lookup: Some(elsewhere),
            tls: self.tls.clone(),
            server_name: self.topology.domain().stable_name(server),
            other_addresses: match self.identity {
                MemberIdentity::StableName => Vec::new(),
                MemberIdentity::StableNameOnceAdopted | MemberIdentity::Address => vec![place.private_address],
            },
        };
        Ok((host, target))
    }

    async fn http_page_client<'c>(
        &self,
        open_apis: &'c MemberConnections,
        name: &str,
        within: Duration,
    ) -> Result<&'c HttpPageClient, EtcdClientError> {
        let making = async {
            let (host, target) = self
                .host_and_api_target(name, within, open_apis.previous_port_lookup.clone())
                .await?;
            Ok(HttpPageClient::new(&host, &target)?)
        };
        open_apis.pages.get_or_try_init(|| making).await
    }

    /// The metrics of the member on this server. They use a separate connection, which answers even if the API does not.
    ///
    /// # Errors
    /// If it does not answer within the time.
    pub async fn metrics(&self, name: &str, within: Duration) -> Result<Metrics, EtcdClientError> {
        let began = Instant::now();
        let open_apis = self.member_connections(name);
        open_apis.previous_port_lookup.enable();
        let pages = self.http_page_client(&open_apis, name, within).await?;
        let left = within.saturating_sub(began.elapsed());
        Ok(Metrics::parse(&pages.get("/metrics", left).await?))
    }

    /// The metrics of each of these members that answers in time.
    pub async fn metrics_by_server(&self, members: &[String], within: Duration) -> BTreeMap<String, Metrics> {
        let asked = members
            .iter()
            .map(|name| async move { Some((name.clone(), self.metrics(name, within).await.ok()?)) });
        join_all(asked).await.into_iter().flatten().collect()
    }

    /// The names of the servers by the IDs of their members. A member that was made or started by other means may be listed at a peer URL that names
    /// no server. It is known by where it answers, or else by its name.
    pub fn servers_by_member_id(&self, members: &[Member]) -> BTreeMap<u64, String> {
        let mut names = match_members_by_peer_url(&self.servers_by_peer_url, members);
        let known = self.last_member_ids.lock().unwrap_or_else(PoisonError::into_inner);
        let by_answer = known.iter().filter(|(_, id)| members.iter().any(|one| one.id == **id));
        let by_name = members
            .iter()
            .filter(|one| self.topology.find_server(&one.name).is_ok())
            .map(|one| (&one.name, &one.id));
        for (server, id) in by_answer.chain(by_name) {
            if !names.values().any(|taken| taken == server) {
                names.entry(*id).or_insert_with(|| server.clone());
            }
        }
        names
    }

    /// Whether the members of this cluster dial each other by the provider's names alone.
    pub(super) fn dials_by_name(&self) -> bool {
        self.identity == MemberIdentity::StableName
    }
}

/// The names of the servers by the IDs of their members.
pub fn servers_by_member_id(topology: &Topology, members: &[Member]) -> BTreeMap<u64, String> {
    match_members_by_peer_url(&servers_by_peer_url(topology), members)
}

fn servers_by_peer_url(topology: &Topology) -> BTreeMap<String, String> {
    let servers = topology.servers().keys();
    let urls = servers.filter_map(|server| Some((topology.peer_url(server).ok()?, server.to_string())));
    urls.collect()
}

fn match_members_by_peer_url(urls: &BTreeMap<String, String>, members: &[Member]) -> BTreeMap<u64, String> {
    let names = members.iter().filter_map(|member| {
        let exact = member.peer_urls.iter().find_map(|url| urls.get(url));
        // A member whose port changes has its previous one in the list for a while. Its name is its own all the same.
        let by_name = || {
            let mut hosts = member.peer_urls.iter().filter_map(|url| dns_name_of_url(url));
            hosts.find_map(|host| {
                urls.iter()
                    .find(|(url, _)| dns_name_of_url(url) == Some(host))
                    .map(|(_, server)| server)
            })
        };
        Some((member.id, exact.or_else(by_name)?.clone()))
    });
    names.collect()
}

/// The host of a URL, if that is a name.
fn dns_name_of_url(url: &str) -> Option<&str> {
    let host = url.split_once("://")?.1.rsplit_once(':')?.0;
    (host.parse::<IpAddr>().is_err() && !host.starts_with('[')).then_some(host)
}

#[cfg(test)]
mod tests {
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD;
    use time::Duration;

    use super::*;
    use crate::core::topology::ClusterName;
    use crate::etcd::certificates::{Ca, CaPurpose, ETCD_ROOT_USER, LeafRequest};

    #[test]
    fn the_members_certificate_is_borrowed_when_roots_has_expired() {
        let cluster = ClusterName::parse("main").unwrap();
        let lent_after = |days: i64| {
            let began = clock::now() - Duration::days(days);
            let ca = Ca::generate(&cluster, CaPurpose::Clients, began).unwrap();
            let root = LeafRequest::for_client(ETCD_ROOT_USER).with_lifetime(Duration::days(120));
            let answers = [("operator", root), ("server", LeafRequest::for_client("a1"))].map(|(whose, request)| {
                let pem = ca.issue(&request, began).unwrap().cert_pem;
                let pem = STANDARD.encode(pem);
                format!("mark-lent-{whose}-certificate:={pem}\nmark-lent-{whose}-key:=a2V5\n")
            });
            let output = Output::new(&answers.concat(), String::new(), 0, "mark-");
            parse(&BorrowedCertificate::from_output(&output).unwrap().certificate)
                .unwrap()
                .common_name
        };
        assert_eq!(lent_after(119), ETCD_ROOT_USER);
        assert_eq!(lent_after(121), "a1");
    }
}
