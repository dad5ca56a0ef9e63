//! The code that `etcd_role`, `etcd_user`, `etcd_auth`, `etcd_key` and `etcd_key_prefix` share: connecting to their
//! cluster as root, and performing calls.

mod connecting;
pub mod create_or_update;
pub mod import;
mod lost_access;
pub mod manual_commands;
pub mod ownership_claims;
mod planning;
pub mod prefix_records;
pub mod regrouping;
mod terraform_responses;
pub(crate) mod warnings;

use std::time::Duration;

use crate::config::model::cluster::{self as model, ClusterModel};
use crate::config::model::private_state::{PrivateFlag, PrivateState};
use crate::config::schema::access::AUTH;
use crate::config::schema::server::SERVER;
use crate::core::access::{AccessRefusal, AuthApiRequest};
use crate::core::topology::Topology;
use crate::etcd::api::{ApiError, MemberApi};
use crate::etcd::certificates::{ETCD_ROOT_USER, parse};
use crate::etcd::version::{MinorVersion, Version};
use crate::fleet::members::borrow_certificate::{borrow_from_server, client_with_borrowed_certificate};
use crate::fleet::members::survey::{CONNECT_TIMEOUT, QUERY_TIMEOUT};
use crate::fleet::servers::connections::Connections;
use crate::host::Secret;
use crate::plugin::diagnostics::Diagnostics;
use crate::plugin::value::{Value, from_value};
use crate::plugin::verbatim_user_data::UnsafeTextError;
use ownership_claims::{KeyOrAuthEntity, OwnerRecord};
pub use planning::{plan_destroy, plan_id_and_replacement, state_from_plan};
pub use terraform_responses::{data_source_error, delete_or_forget, error_diagnostic, refresh_response};

/// How long a refresh waits for a response from the cluster.
pub const REFRESH_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a create or update waits for a cluster that is still being bootstrapped.
pub const APPLY_TIMEOUT: Duration = Duration::from_secs(60);
/// How much of an unusable name its refusal shows.
const MAX_QUOTED_NAME_CHARS: usize = 200;
/// The revision that a transaction compares a key with, to require that it does not exist.
pub const ABSENT_REVISION: i64 = 0;

/// Why the provider could not connect to a cluster as root, or a call to it failed.
#[derive(Debug, thiserror::Error)]
pub enum AccessError {
    /// The configuration of the cluster can't be used.
    #[error("{0}")]
    InvalidCluster(String),
    /// No member responds as part of a quorum.
    #[error("no member of a quorum answered ({0})")]
    NoQuorum(String),
    /// No server has a valid client certificate for etcd's user root.
    #[error(
        "the certificate of etcd's user root on the servers has expired. `terraform apply` renews it, without a restart"
    )]
    RootCertificateExpired,
    /// Some servers have the token of a different cluster, and no other server has a member.
    #[error("the servers belong to a different cluster of the same name")]
    ServersOfOtherCluster,
    #[error(transparent)]
    RefusedByProvider(#[from] AccessRefusal),
    #[error(transparent)]
    EtcdApiFailed(#[from] ApiError),
    /// A later step failed, after the user's password had been set or removed.
    #[error(
        "the change of the password is in effect, and the old password no longer logs in. A later step failed: {0}. Correct that, and run \
         `terraform apply` again, which repeats the change with that run's `password_wo`"
    )]
    AfterPasswordChange(Box<Self>),
    #[error("stopped on request; apply again")]
    Interrupted,
}

impl AccessError {
    pub fn after_password_change(error: impl Into<Self>) -> Self {
        Self::AfterPasswordChange(Box::new(error.into()))
    }

    /// Whether the cluster could not be reached, or has lost its quorum.
    fn is_cluster_outage(&self) -> bool {
        matches!(
            self,
            Self::NoQuorum(_)
                | Self::RootCertificateExpired
                | Self::EtcdApiFailed(
                    ApiError::NoLeader { .. } | ApiError::Timeout { .. } | ApiError::Unreachable { .. }
                )
        )
    }

    fn code(&self) -> Option<&'static str> {
        match self {
            Self::RefusedByProvider(refusal) => Some(refusal.into()),
            Self::NoQuorum(_) => Some("access-no-quorum"),
            Self::ServersOfOtherCluster => Some("access-other-cluster"),
            Self::RootCertificateExpired => Some("access-certificate-expired"),
            _ => None,
        }
    }
}

/// Builds the refusal for a name in etcd that Terraform can't represent as text.
pub fn unrepresentable_name_refusal(name: &[u8], flaw: UnsafeTextError, advice: &'static str) -> AccessRefusal {
    AccessRefusal::NameInvalidForTerraform {
        name: name.escape_ascii().to_string().chars().take(MAX_QUOTED_NAME_CHARS).collect(),
        reason: flaw.to_string(),
        advice,
    }
}

/// Returns a text that identifies the block's cluster: its token, or else its name and its servers' addresses. A new
/// cluster has no token yet, and two clusters may have one name.
fn cluster_token_or_name_and_addresses(block: &Value) -> Option<String> {
    if let Some(token) = block.known(AUTH.cluster().token()) {
        return Some(token.to_string());
    }
    let mut parts = vec![block.known(AUTH.cluster().name())?];
    for server in block.known(AUTH.cluster().servers())?.values() {
        let public_address = server.get(SERVER.public_address());
        if public_address.is_unknown() {
            return None;
        }
        parts.extend([
            server.known(SERVER.network())?,
            server.known(SERVER.private_address())?,
            public_address.as_str().unwrap_or_default(),
        ]);
    }
    Some(parts.join(" "))
}

/// The members that run etcd 3.4. They store an empty password if a 3.5 member receives the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MembersOn34 {
    None,
    Some,
    All,
}

/// The cluster whose keys, users and roles a block reads or changes.
pub struct TargetCluster<'a> {
    connections: &'a Connections,
    model: ClusterModel,
    topology: Topology,
}

impl<'a> TargetCluster<'a> {
    /// Decodes the attribute `cluster` of a block.
    ///
    /// # Errors
    ///
    /// If it is not a valid cluster.
    pub fn from_block(connections: &'a Connections, block: &Value) -> Result<Self, AccessError> {
        let mut diagnostics = Diagnostics::new();
        let cluster = block.get(AUTH.cluster());
        let topology = model::topology(cluster, &AUTH.cluster().to_path(), &mut diagnostics);
        let invalid_cluster =
            |reason: String| AccessError::InvalidCluster(format!("the cluster can't be read: {reason}"));
        let model: ClusterModel = from_value(cluster).map_err(|error| invalid_cluster(error.to_string()))?;
        let Some(topology) = topology else {
            let details: Vec<String> = diagnostics.into_iter().map(|error| error.detail).collect();
            return Err(invalid_cluster(details.join(" ")));
        };
        Ok(Self { connections, model, topology })
    }

    /// Finds out which members run etcd 3.4.
    ///
    /// # Errors
    ///
    /// If no member responds.
    pub async fn members_on_3_4(&self, api: &MemberApi) -> Result<MembersOn34, AccessError> {
        if api.is_cluster_newer_than_3_4(QUERY_TIMEOUT).await? {
            return Ok(MembersOn34::None);
        }
        let etcd_client =
            client_with_borrowed_certificate(self.connections, &self.model, &self.topology, CONNECT_TIMEOUT).await;
        let servers: Vec<String> = self.model.servers.keys().cloned().collect();
        let responses = etcd_client
            .map_err(|error| AccessError::NoQuorum(error.to_string()))?
            .query_statuses(&servers, QUERY_TIMEOUT)
            .await;
        let is_3_4 = |version: &str| {
            Version::parse(version).is_ok_and(|version| version.nearest_known_minor() == MinorVersion::V3_4)
        };
        let count_on_3_4 = responses.iter().filter(|(.., status)| is_3_4(&status.version)).count();
        // A member that does not respond may be the last one of 3.4.
        Ok(match count_on_3_4 {
            0 if responses.len() == servers.len() => MembersOn34::None,
            1.. if count_on_3_4 == responses.len() => MembersOn34::All,
            _ => MembersOn34::Some,
        })
    }

    /// Returns the servers whose client certificate is not that of etcd's user root. With access control, the provider
    /// could not observe their members.
    pub async fn servers_without_root_user_cert(&self) -> Vec<String> {
        let queries = self.model.servers.keys().map(|name| async move {
            let credentials = borrow_from_server(self.connections, &self.model, name, CONNECT_TIMEOUT).await.ok()?;
            let is_root =
                parse(&credentials.certificate).is_ok_and(|certificate| certificate.common_name == ETCD_ROOT_USER);
            (!is_root).then(|| name.clone())
        });
        futures::future::join_all(queries).await.into_iter().flatten().collect()
    }
}

/// Sends these calls to etcd's auth API, one after the other.
pub async fn send_auth_calls(
    api: &MemberApi,
    calls: Vec<AuthApiRequest>,
    password: Option<&Secret>,
) -> Result<(), AccessError> {
    for call in calls {
        api.perform_auth_call(&call, password, QUERY_TIMEOUT).await?;
    }
    Ok(())
}

/// Whether access control is on.
pub async fn is_auth_enabled(api: &MemberApi) -> Result<bool, AccessError> {
    Ok(api.auth_enabled(QUERY_TIMEOUT).await?)
}

/// Whether a newer Terraform object owns this key, user or role, so that its delete must leave it alone. Every delete
/// checks this first.
pub fn is_owned_by_newer_terraform_object(
    connections: &Connections,
    entity: &KeyOrAuthEntity,
    record: Option<&OwnerRecord>,
    private: &[u8],
) -> bool {
    entity.mark_applied_in_run_notes();
    let has_newer_owner = !PrivateState::decode(private).has_flag(PrivateFlag::PlanCreatesResource)
        && entity.has_newer_owner(connections, record, private);
    if has_newer_owner {
        tracing::info!("{} belongs to a newer Terraform resource: it stays as it is", entity.owner_record_etcd_key());
    }
    has_newer_owner
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use futures::FutureExt as _;
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::plugin::block::{PlanRequest, ReadRequest};

    fn role_in_unreachable_cluster() -> Value {
        let server = Value::object([
            ("name", "a1".into()),
            ("network", "a".into()),
            ("private_address", "192.0.2.1".into()),
            ("peer_port", 2380.into()),
            ("client_port", 2379.into()),
            // Nothing listens there.
            ("ssh", Value::object([("host", "127.0.0.1".into()), ("port", 1.into())])),
        ]);
        let cluster = Value::object([("name", "main".into()), ("servers", Value::object([("a1", server)]))]);
        Value::object([("cluster", cluster), ("name", "writer".into())])
    }

    #[tokio::test]
    async fn only_one_refresh_waits_for_an_unreachable_cluster() {
        let connections = Connections::default();
        let ssh = from_value(&Value::object([])).unwrap();
        connections.configure(ssh, Some(BTreeMap::new()), true, CancellationToken::new());
        let cluster = TargetCluster::from_block(&connections, &role_in_unreachable_cluster()).unwrap();
        assert!(matches!(cluster.connect_for_refresh().await, Err(AccessError::NoQuorum(_))));
        let next = cluster.connect_for_refresh().now_or_never();
        assert!(matches!(next, Some(Err(AccessError::NoQuorum(_)))), "{next:?}");
        connections.reset_for_new_terraform_run();
        assert!(cluster.connect_for_refresh().now_or_never().is_none(), "another run asks again");
    }

    #[tokio::test]
    async fn a_refresh_that_reaches_no_server_is_refused() {
        let state = role_in_unreachable_cluster();
        for allowed in [false, true] {
            let connections = Connections::default();
            let ssh = from_value(&Value::object([])).unwrap();
            connections.configure(ssh, Some(BTreeMap::new()), allowed, CancellationToken::new());
            let request = ReadRequest { state: state.clone(), private: Vec::new() };
            let found = Err(AccessError::NoQuorum("no answer".to_owned()));
            let response = refresh_response(&connections, "The role writer", request, found).await;
            assert_eq!(response.diagnostics.has_errors(), !allowed);
            assert_eq!(response.state, state, "it is kept");
        }
    }

    #[test]
    fn users_and_roles_are_kept_when_their_cluster_is_recovered() {
        let block = |name: &str, token: Value| {
            let cluster = Value::object([("name", name.into()), ("token", token)]);
            Value::object([("cluster", cluster), ("name", "writer".into())])
        };
        let replaced = |prior: Value, planned: Value| {
            let request = PlanRequest { prior, config: planned.clone(), planned, private: Vec::new() };
            !plan_id_and_replacement(&Connections::default(), "user", request).requires_replace.is_empty()
        };
        let before = || block("main", "t".into());
        assert!(!replaced(Value::Null, before()));
        // Recovered from a survivor, and bootstrapped from a snapshot.
        assert!(!replaced(before(), block("main", "u".into())));
        assert!(!replaced(before(), block("main", Value::Unknown)));
        assert!(replaced(before(), block("other", "u".into())));
    }
}
