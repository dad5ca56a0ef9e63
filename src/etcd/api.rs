//! etcd's API, over an SSH tunnel to the member's own server.
//!
//! Every call has its own time-out, and goes to this one member: there is no balancing, since which member says something matters here.

mod auth;
mod auth_revision;
mod errors;
mod http_pages;
pub mod keys;
mod leases;
mod maintenance;
mod previous_port;
mod rejection_reason;
mod response_limits;
mod snapshots;
mod transport;
mod versions;

use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use etcd_client::{AlarmAction, AlarmType, Client, Error, GetOptions, MemberAddOptions};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use hyper_util::rt::TokioIo;
use tonic::transport::Endpoint;

pub use errors::ApiError;
pub use http_pages::HttpPageClient;
pub use leases::CreateKeyOutcome;
pub use previous_port::PreviousPortLookup;
pub use snapshots::SnapshotStream;
pub use transport::{ApiTarget, TlsMaterial};

use crate::host::{Host, Tunnel, remote_text};
use transport::{AlpnProtocol, Dialer};

/// One member of the cluster, as another or itself lists it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    pub id: u64,
    /// Its name; empty for one that was added and has not started.
    pub name: String,
    pub peer_urls: Vec<String>,
    /// Its client URLs; none as long as it has not started.
    pub client_urls: Vec<String>,
    pub is_learner: bool,
}

impl Member {
    pub fn has_started(&self) -> bool {
        // Not the name: one that was restored from a snapshot has that before its first start.
        !self.client_urls.is_empty()
    }
}

/// A member's own status. It answers without a quorum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    pub member_id: u64,
    pub cluster_id: u64,
    /// The leader's ID; 0 when it knows none.
    pub leader_id: u64,
    pub raft_term: u64,
    pub raft_index: u64,
    pub raft_applied_index: u64,
    /// The revision of its keys.
    pub revision: i64,
    pub version: String,
    /// The minor version whose format its data has. etcd tells it from 3.6 on.
    pub storage_minor: Option<u64>,
    /// The minor version that the cluster is being downgraded to, likewise.
    pub downgrade_target_minor: Option<u64>,
    /// Size of the backend in bytes, if it says one that there can be.
    pub db_size: Option<u64>,
    /// Bytes of it that are in use, likewise.
    pub db_size_in_use: Option<u64>,
    pub is_learner: bool,
    /// The errors that it reports (no leader, alarms).
    pub errors: Vec<String>,
}

impl Status {
    pub fn has_leader(&self) -> bool {
        self.leader_id != 0
    }

    pub fn is_leader(&self) -> bool {
        self.leader_id == self.member_id
    }

    /// Whether the alarm CORRUPT names this member.
    pub fn is_corrupt(&self) -> bool {
        let names_it = |error: &String| rejection_reason::is_corrupt_alarm_of_member(error, self.member_id);
        self.errors.iter().any(names_it)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Alarm {
    /// The backend's quota is used up: no writes.
    NoSpace,
    /// Data differ from other members'.
    Corrupt,
}

impl std::fmt::Display for Alarm {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::NoSpace => "NOSPACE",
            Self::Corrupt => "CORRUPT",
        })
    }
}

/// One member's API. Cheap to clone.
#[derive(Clone)]
pub struct MemberApi {
    client: Client,
    /// For the calls that `client` lacks.
    channel: tonic::transport::Channel,
    dialer: Dialer,
    member_name: String,
    /// Set once the cluster was seen to have no member of 3.4.
    known_newer_than_3_4: Arc<OnceLock<()>>,
}

impl MemberApi {
    /// Connects to a member, TLS included.
    ///
    /// # Errors
    /// [`ApiError`] but `NoLeader` and `Rejected`.
    pub async fn connect(host: &Host, target: &ApiTarget, timeout: Duration) -> Result<Self, ApiError> {
        Self::connect_over_tunnel(None, host, target, timeout).await
    }

    /// The same over a tunnel to the member's client port, if one is open already.
    ///
    /// # Errors
    /// [`ApiError`] but `NoLeader` and `Rejected`.
    pub async fn connect_over_tunnel(
        tunnel: Option<Tunnel>,
        host: &Host,
        target: &ApiTarget,
        timeout: Duration,
    ) -> Result<Self, ApiError> {
        let member_name = target.server_name.clone();
        let dialer = Dialer::new(host, target)?;
        let connecting = async {
            // The first connection is made here, where its errors can be told apart; tonic makes the later ones.
            let first = match tunnel {
                Some(tunnel) => dialer.tls_handshake(tunnel, AlpnProtocol::Grpc).await?,
                None => dialer.dial(AlpnProtocol::Grpc).await?,
            };
            let first = Arc::new(Mutex::new(Some(first)));
            let again = dialer.clone();
            let connector = tower::service_fn(move |_| {
                let cached = first.lock().unwrap_or_else(PoisonError::into_inner).take();
                let again = again.clone();
                async move {
                    match cached {
                        Some(stream) => Ok::<_, ApiError>(TokioIo::new(stream)),
                        None => again.dial(AlpnProtocol::Grpc).await.map(TokioIo::new),
                    }
                }
            });
            let unusable = |error: &dyn fmt::Display| ApiError::Unreachable {
                member: member_name.clone(),
                detail: error.to_string(),
            };
            // The name only fills a header: the connector knows where to go, and does the encryption.
            let endpoint = Endpoint::from_static("http://member").http2_adaptive_window(true);
            let channel = endpoint
                .connect_with_connector(connector)
                .await
                .map_err(|error| errors::classify_connect_error(&member_name, &error))?;
            let client = Client::from_channel(
                response_limits::limited_channel(channel.clone(), response_limits::MAX_RESPONSE_BYTES),
                None,
            )
            .await;
            client.map(|client| (client, channel)).map_err(|error| unusable(&error))
        };
        let late = |_| ApiError::Timeout {
            member: member_name.clone(),
            call: "connect".to_owned(),
            waited: timeout,
        };
        let (client, channel) = tokio::time::timeout(timeout, connecting.boxed())
            .await
            .map_err(late)??;
        Ok(Self {
            client,
            channel,
            dialer,
            member_name,
            known_newer_than_3_4: Arc::default(),
        })
    }

    /// The client itself, for what is not wrapped here (leases, locks, watches).
    pub fn client(&self) -> Client {
        self.client.clone()
    }

    /// The members as this one knows them: its own view, answered without a quorum, and old when it is cut off. [`Self::confirm_quorum`]
    /// first makes it current.
    ///
    /// # Errors
    /// [`ApiError`].
    pub async fn members(&self, timeout: Duration) -> Result<Vec<Member>, ApiError> {
        let mut client = self.client();
        let answer = self
            .call_with_timeout("member list", timeout, client.member_list())
            .await?;
        Ok(answer.members().iter().map(convert_member).collect())
    }

    /// Asks the member for its status.
    ///
    /// # Errors
    /// [`ApiError`].
    pub async fn status(&self, timeout: Duration) -> Result<Status, ApiError> {
        let mut client = self.client();
        let answer = self.call_with_timeout("status", timeout, client.status()).await?;
        let header = answer.header();
        Ok(Status {
            member_id: header.map_or(0, etcd_client::ResponseHeader::member_id),
            cluster_id: header.map_or(0, etcd_client::ResponseHeader::cluster_id),
            leader_id: answer.leader(),
            raft_term: answer.raft_term(),
            raft_index: answer.raft_index(),
            raft_applied_index: answer.raft_applied_index(),
            revision: header.map_or(0, etcd_client::ResponseHeader::revision),
            version: remote_text::sanitize_name(answer.version()),
            storage_minor: versions::parse_minor_version(answer.storage_version()),
            downgrade_target_minor: answer
                .downgrade_info()
                .filter(|info| info.enabled())
                .and_then(|info| versions::parse_minor_version(info.target_version())),
            db_size: u64::try_from(answer.db_size()).ok(),
            db_size_in_use: u64::try_from(answer.raft_used_db_size()).ok(),
            is_learner: answer.is_learner(),
            errors: remote_text::sanitize_names(answer.errors()),
        })
    }

    /// A linearizable read, as `etcdctl endpoint health` does: it passes only with a leader and a quorum. Learners refuse it.
    ///
    /// # Errors
    /// [`ApiError`].
    pub async fn confirm_quorum(&self, timeout: Duration) -> Result<(), ApiError> {
        let mut client = self.client();
        // The value of that key, if there is one, stays on the server.
        let asked = client.get("health", Some(GetOptions::new().with_count_only()));
        self.call_with_timeout("get", timeout, asked).await.map(drop)
    }

    /// Writes a key.
    ///
    /// # Errors
    /// [`ApiError`].
    pub async fn put(&self, key: &str, value: &[u8], timeout: Duration) -> Result<(), ApiError> {
        let mut client = self.client();
        self.call_with_timeout("put", timeout, client.put(key, value, None))
            .await
            .map(drop)
    }

    /// Reads a key, linearizably.
    ///
    /// # Errors
    /// [`ApiError`].
    pub async fn get(&self, key: &str, timeout: Duration) -> Result<Option<Vec<u8>>, ApiError> {
        let mut client = self.client();
        let answer = self.call_with_timeout("get", timeout, client.get(key, None)).await?;
        Ok(answer.kvs().first().map(|pair| pair.value().to_vec()))
    }

    /// Deletes a key.
    ///
    /// # Errors
    /// [`ApiError`].
    pub async fn delete(&self, key: &str, timeout: Duration) -> Result<(), ApiError> {
        let mut client = self.client();
        self.call_with_timeout("delete", timeout, client.delete(key, None))
            .await
            .map(drop)
    }

    /// Adds a learner and returns it. A time-out may have added it all the same: list the members again and compare peer URLs.
    ///
    /// # Errors
    /// [`ApiError`].
    pub async fn member_add_learner(&self, peer_urls: &[String], timeout: Duration) -> Result<Member, ApiError> {
        let mut client = self.client();
        let options = MemberAddOptions::new().with_is_learner();
        let answer = self
            .call_with_timeout(
                "member add --learner",
                timeout,
                client.member_add(peer_urls, Some(options)),
            )
            .await?;
        answer.member().map(convert_member).ok_or_else(|| ApiError::Rejected {
            member: self.member_name.clone(),
            call: "member add --learner".to_owned(),
            code: "no member in the answer".to_owned(),
            message: String::new(),
        })
    }

    /// Gives a learner its vote. Refused as long as it lags behind.
    ///
    /// # Errors
    /// [`ApiError`].
    pub async fn member_promote(&self, id: u64, timeout: Duration) -> Result<(), ApiError> {
        let mut client = self.client();
        self.call_with_timeout("member promote", timeout, client.member_promote(id))
            .await
            .map(drop)
    }

    /// Removes a member.
    ///
    /// # Errors
    /// [`ApiError`].
    pub async fn member_remove(&self, id: u64, timeout: Duration) -> Result<(), ApiError> {
        let mut client = self.client();
        self.call_with_timeout("member remove", timeout, client.member_remove(id))
            .await
            .map(drop)
    }

    /// Changes a member's peer URLs.
    ///
    /// # Errors
    /// [`ApiError`].
    pub async fn member_update(&self, id: u64, peer_urls: &[String], timeout: Duration) -> Result<(), ApiError> {
        let mut client = self.client();
        self.call_with_timeout("member update", timeout, client.member_update(id, peer_urls.to_vec()))
            .await
            .map(drop)
    }

    /// Hands the leadership to another voter. Only the leader can do it.
    ///
    /// # Errors
    /// [`ApiError`].
    pub async fn move_leader(&self, to: u64, timeout: Duration) -> Result<(), ApiError> {
        let mut client = self.client();
        self.call_with_timeout("move-leader", timeout, client.move_leader(to))
            .await
            .map(drop)
    }

    /// The alarms that are raised, by member ID.
    ///
    /// # Errors
    /// [`ApiError`].
    pub async fn alarms(&self, timeout: Duration) -> Result<BTreeSet<(u64, Alarm)>, ApiError> {
        let mut client = self.client();
        let answer = self
            .call_with_timeout(
                "alarm list",
                timeout,
                client.alarm(AlarmAction::Get, AlarmType::None, None),
            )
            .await?;
        let alarm_of = |kind| match kind {
            AlarmType::Nospace => Some(Alarm::NoSpace),
            AlarmType::Corrupt => Some(Alarm::Corrupt),
            AlarmType::None => None,
        };
        Ok(answer
            .alarms()
            .iter()
            .filter_map(|alarm| Some((alarm.member_id(), alarm_of(alarm.alarm())?)))
            .collect())
    }

    fn call_with_timeout<'a, T>(
        &'a self,
        call: &'a str,
        timeout: Duration,
        asking: impl Future<Output = Result<T, Error>> + Send + 'a,
    ) -> BoxFuture<'a, Result<T, ApiError>> {
        let answer = async move {
            match tokio::time::timeout(timeout, asking).await {
                Ok(Ok(answer)) => Ok(answer),
                Ok(Err(error)) => Err(errors::classify_call_error(
                    self.member_name.clone(),
                    call,
                    timeout,
                    &error,
                    &self.dialer.last_tls_error,
                )),
                Err(_) => Err(self.timeout_error(call, timeout)),
            }
        };
        answer.boxed()
    }

    fn timeout_error(&self, call: &str, waited: Duration) -> ApiError {
        ApiError::Timeout {
            member: self.member_name.clone(),
            call: call.to_owned(),
            waited,
        }
    }
}

impl fmt::Debug for MemberApi {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Api({})", self.member_name)
    }
}

fn convert_member(member: &etcd_client::Member) -> Member {
    Member {
        id: member.id(),
        name: remote_text::sanitize_name(member.name()),
        peer_urls: remote_text::sanitize_names(member.peer_urls()),
        client_urls: remote_text::sanitize_names(member.client_urls()),
        is_learner: member.is_learner(),
    }
}
