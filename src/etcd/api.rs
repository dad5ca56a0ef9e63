//! etcd's API, over an SSH tunnel to the member's own server.
//!
//! Every call has its own timeout, and goes to this one member. There is no load balancing, since it matters which
//! member responds.

mod auth;
mod auth_revision_retry;
mod cluster_version;
mod errors;
mod grpc_channel;
mod http_pages;
pub mod keys;
mod leases;
mod maintenance;
mod recent_read_proof;
mod rejection_reason;
mod response_limits;
mod running_client_port;
mod snapshots;
mod transport;

use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use etcd_client::{AlarmAction, AlarmType, Client, Error, GetOptions, MemberAddOptions};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use tonic::transport::Channel;

pub use errors::ApiError;
pub use http_pages::HttpPageClient;
pub use leases::CreateKeyOutcome;
pub use response_limits::MAX_AUTH_RESPONSE_BYTES;
pub use running_client_port::RunningClientPortLookup;
pub use snapshots::SnapshotStream;
pub use transport::{ApiTarget, ClientTlsCredentials};

use crate::host::{Host, Tunnel, server_text_sanitizing};
use transport::{AlpnProtocol, MemberDialer};

/// An entry of etcd's member list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    pub id: u64,
    /// The member's name; empty if it was added and has not started.
    pub name: String,
    pub peer_urls: Vec<String>,
    /// The member's client URLs; empty until it has started.
    pub client_urls: Vec<String>,
    pub is_learner: bool,
}

impl Member {
    pub fn has_started(&self) -> bool {
        // The name is no evidence: a member that was restored from a snapshot has one before its first start.
        !self.client_urls.is_empty()
    }
}

/// The status that a member reports about itself. This needs no quorum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    pub member_id: u64,
    pub cluster_id: u64,
    /// The leader's ID; 0 if the member knows no leader.
    pub leader_id: u64,
    pub raft_term: u64,
    pub raft_index: u64,
    pub raft_applied_index: u64,
    /// The revision of the member's key-value store.
    pub revision: i64,
    pub version: String,
    /// The minor version of the member's storage format. etcd reports it from 3.6 on.
    pub storage_minor: Option<u64>,
    /// The minor version that the cluster is being downgraded to, if any. etcd reports it from 3.6 on.
    pub downgrade_target_minor: Option<u64>,
    /// The size of the backend database in bytes. `None` if the reported size is negative.
    pub db_size: Option<u64>,
    /// The bytes of the backend database that are in use. `None` if the reported size is negative.
    pub db_size_in_use: Option<u64>,
    pub is_learner: bool,
    /// The errors that the member reports, such as no leader or alarms.
    pub errors: Vec<String>,
}

impl Status {
    pub fn has_leader(&self) -> bool {
        self.leader_id != 0
    }

    pub fn is_leader(&self) -> bool {
        self.leader_id == self.member_id
    }

    /// Whether the CORRUPT alarm is raised for this member.
    pub fn has_corrupt_alarm(&self) -> bool {
        let is_own_alarm = |error: &String| rejection_reason::is_corrupt_alarm_of_member(error, self.member_id);
        self.errors.iter().any(is_own_alarm)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Alarm {
    /// The backend's quota is used up, so the cluster accepts no writes.
    NoSpace,
    /// The member's data differs from that of the other members.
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

/// A client for one member's gRPC API. Cheap to clone.
#[derive(Clone)]
pub struct MemberApi {
    client: Client,
    /// The raw gRPC channel, for the calls that `client` lacks.
    channel: Channel,
    burst_channel: Channel,
    dialer: MemberDialer,
    member_name: String,
    /// Set once the cluster is known to have no member that runs etcd 3.4.
    cluster_known_newer_than_3_4: Arc<OnceLock<()>>,
    recent_read_proof: recent_read_proof::RecentReadProof,
}

impl MemberApi {
    /// Connects to a member, including the TLS handshake.
    ///
    /// # Errors
    ///
    /// Any [`ApiError`] except `NoLeader` and `Rejected`.
    pub async fn connect(host: &Host, target: &ApiTarget, timeout: Duration) -> Result<Self, ApiError> {
        Self::connect_over_tunnel(None, host, target, timeout).await
    }

    /// Connects to a member like [`Self::connect`], but reuses `tunnel` if one to its client port is already open.
    ///
    /// # Errors
    ///
    /// Any [`ApiError`] except `NoLeader` and `Rejected`.
    pub async fn connect_over_tunnel(
        tunnel: Option<Tunnel>,
        host: &Host,
        target: &ApiTarget,
        timeout: Duration,
    ) -> Result<Self, ApiError> {
        let member_name = target.tls_server_name.clone();
        let dialer = MemberDialer::new(host, target)?;
        let connecting = async {
            // The first connection is made here, where its errors can be told apart; tonic makes the later ones.
            let first_stream = match tunnel {
                Some(tunnel) => dialer.tls_handshake(tunnel, AlpnProtocol::Grpc).await?,
                None => dialer.dial(AlpnProtocol::Grpc).await?,
            };
            let channel = grpc_channel::open(first_stream, dialer.clone())
                .await
                .map_err(|error| errors::classify_connect_error(&member_name, &error))?;
            Ok::<_, ApiError>((client_over(&channel, &member_name).await?, channel))
        };
        let timeout_error =
            |_| ApiError::Timeout { member: member_name.clone(), call: "connect".to_owned(), waited: timeout };
        let (client, channel) = tokio::time::timeout(timeout, connecting.boxed()).await.map_err(timeout_error)??;
        Ok(Self {
            client,
            channel,
            burst_channel: grpc_channel::for_bursts(dialer.clone()),
            dialer,
            member_name,
            cluster_known_newer_than_3_4: Arc::default(),
            recent_read_proof: recent_read_proof::RecentReadProof::default(),
        })
    }

    /// The same client over a second connection, which takes thousands of small calls at once.
    pub async fn for_bursts(&self) -> Result<Self, ApiError> {
        let channel = self.burst_channel.clone();
        Ok(Self { client: client_over(&channel, &self.member_name).await?, channel, ..self.clone() })
    }

    /// The underlying `etcd_client` client, for calls that are not wrapped here (leases, locks, watches).
    pub fn raw_client(&self) -> Client {
        self.client.clone()
    }

    /// Returns the member list as this member knows it. This needs no quorum, so the list is stale if the member is cut
    /// off. Call [`Self::confirm_quorum`] first to get a current one.
    pub async fn members(&self, timeout: Duration) -> Result<Vec<Member>, ApiError> {
        let mut client = self.raw_client();
        let response = self.call_with_timeout("member list", timeout, client.member_list()).await?;
        Ok(response.members().iter().map(sanitized_member_from_proto).collect())
    }

    /// Queries the member's status.
    pub async fn status(&self, timeout: Duration) -> Result<Status, ApiError> {
        let mut client = self.raw_client();
        let response = self.call_with_timeout("status", timeout, client.status()).await?;
        let header = response.header();
        Ok(Status {
            member_id: header.map_or(0, etcd_client::ResponseHeader::member_id),
            cluster_id: header.map_or(0, etcd_client::ResponseHeader::cluster_id),
            leader_id: response.leader(),
            raft_term: response.raft_term(),
            raft_index: response.raft_index(),
            raft_applied_index: response.raft_applied_index(),
            revision: header.map_or(0, etcd_client::ResponseHeader::revision),
            version: server_text_sanitizing::sanitize_name(response.version()),
            storage_minor: cluster_version::parse_minor_version(response.storage_version()),
            downgrade_target_minor: response
                .downgrade_info()
                .filter(|info| info.enabled())
                .and_then(|info| cluster_version::parse_minor_version(info.target_version())),
            db_size: u64::try_from(response.db_size()).ok(),
            db_size_in_use: u64::try_from(response.raft_used_db_size()).ok(),
            is_learner: response.is_learner(),
            errors: server_text_sanitizing::sanitize_names(response.errors()),
        })
    }

    /// Confirms that the member has a leader and a quorum, by a linearizable read as in `etcdctl endpoint health`.
    /// Learners refuse that read.
    pub async fn confirm_quorum(&self, timeout: Duration) -> Result<(), ApiError> {
        let mut client = self.raw_client();
        // The value of that key, if there is one, stays on the server.
        let request = client.get("health", Some(GetOptions::new().with_count_only()));
        self.recent_read_proof.prove_by(self.call_with_timeout("get", timeout, request)).await.map(drop)
    }

    /// Whether the leader in this member's `status` may exist. A member that does not count itself as a voter holds no
    /// election, and names its last leader forever. Only a read that waits in vain for all of `timeout` disproves it.
    pub async fn may_have_leader(&self, status: &Status, timeout: Duration) -> bool {
        status.has_leader() && !matches!(self.confirm_quorum(timeout).await, Err(ApiError::Timeout { .. }))
    }

    /// Writes a key.
    pub async fn put(&self, key: &str, value: &[u8], timeout: Duration) -> Result<(), ApiError> {
        let mut client = self.raw_client();
        self.call_with_timeout("put", timeout, client.put(key, value, None)).await.map(drop)
    }

    /// Reads a key, linearizably.
    pub async fn get(&self, key: &str, timeout: Duration) -> Result<Option<Vec<u8>>, ApiError> {
        let mut client = self.raw_client();
        let response = self.call_with_timeout("get", timeout, client.get(key, None)).await?;
        Ok(response.kvs().first().map(|pair| pair.value().to_vec()))
    }

    /// Deletes a key.
    pub async fn delete(&self, key: &str, timeout: Duration) -> Result<(), ApiError> {
        let mut client = self.raw_client();
        self.call_with_timeout("delete", timeout, client.delete(key, None)).await.map(drop)
    }

    /// Adds a learner and returns it. After a timeout it may have been added anyway: list the members again and compare
    /// peer URLs.
    pub async fn member_add_learner(&self, peer_urls: &[String], timeout: Duration) -> Result<Member, ApiError> {
        let mut client = self.raw_client();
        let options = MemberAddOptions::new().with_is_learner();
        let response = self
            .call_with_timeout("member add --learner", timeout, client.member_add(peer_urls, Some(options)))
            .await?;
        response.member().map(sanitized_member_from_proto).ok_or_else(|| ApiError::Rejected {
            member: self.member_name.clone(),
            call: "member add --learner".to_owned(),
            grpc_or_http_status: "no member in the answer".to_owned(),
            message: String::new(),
        })
    }

    /// Promotes a learner to a voter. etcd refuses as long as the learner lags behind.
    pub async fn member_promote(&self, id: u64, timeout: Duration) -> Result<(), ApiError> {
        let mut client = self.raw_client();
        self.call_with_timeout("member promote", timeout, client.member_promote(id)).await.map(drop)
    }

    /// Removes a member.
    pub async fn member_remove(&self, id: u64, timeout: Duration) -> Result<(), ApiError> {
        let mut client = self.raw_client();
        self.call_with_timeout("member remove", timeout, client.member_remove(id)).await.map(drop)
    }

    /// Changes a member's peer URLs.
    pub async fn member_update(&self, id: u64, peer_urls: &[String], timeout: Duration) -> Result<(), ApiError> {
        let mut client = self.raw_client();
        self.call_with_timeout("member update", timeout, client.member_update(id, peer_urls.to_vec())).await.map(drop)
    }

    /// Hands the leadership to another voter. Only the leader can do it.
    pub async fn move_leader(&self, new_leader_id: u64, timeout: Duration) -> Result<(), ApiError> {
        let mut client = self.raw_client();
        self.call_with_timeout("move-leader", timeout, client.move_leader(new_leader_id)).await.map(drop)
    }

    /// The alarms that are raised, by member ID.
    pub async fn alarms(&self, timeout: Duration) -> Result<BTreeSet<(u64, Alarm)>, ApiError> {
        let mut client = self.raw_client();
        let response = self
            .call_with_timeout("alarm list", timeout, client.alarm(AlarmAction::Get, AlarmType::None, None))
            .await?;
        let to_alarm = |kind| match kind {
            AlarmType::Nospace => Some(Alarm::NoSpace),
            AlarmType::Corrupt => Some(Alarm::Corrupt),
            AlarmType::None => None,
        };
        Ok(response.alarms().iter().filter_map(|alarm| Some((alarm.member_id(), to_alarm(alarm.alarm())?))).collect())
    }

    fn call_with_timeout<'a, T>(
        &'a self,
        call: &'a str,
        timeout: Duration,
        request: impl Future<Output = Result<T, Error>> + Send + 'a,
    ) -> BoxFuture<'a, Result<T, ApiError>> {
        let response = async move {
            match tokio::time::timeout(timeout, request).await {
                Ok(Ok(response)) => Ok(response),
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
        response.boxed()
    }

    fn timeout_error(&self, call: &str, waited: Duration) -> ApiError {
        ApiError::Timeout { member: self.member_name.clone(), call: call.to_owned(), waited }
    }
}

impl fmt::Debug for MemberApi {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Api({})", self.member_name)
    }
}

async fn client_over(channel: &Channel, member: &str) -> Result<Client, ApiError> {
    let channel =
        response_limits::with_size_limits_and_auth_retries(channel.clone(), response_limits::MAX_RESPONSE_BYTES);
    let client = Client::from_channel(channel, None).await;
    client.map_err(|error| ApiError::Unreachable { member: member.to_owned(), detail: error.to_string() })
}

fn sanitized_member_from_proto(member: &etcd_client::Member) -> Member {
    Member {
        id: member.id(),
        name: server_text_sanitizing::sanitize_name(member.name()),
        peer_urls: server_text_sanitizing::sanitize_names(member.peer_urls()),
        client_urls: server_text_sanitizing::sanitize_names(member.client_urls()),
        is_learner: member.is_learner(),
    }
}
