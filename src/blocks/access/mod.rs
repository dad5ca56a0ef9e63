//! The code that `etcd_role`, `etcd_user`, `etcd_auth` and `etcd_key` share: connecting to their cluster as root, and performing calls.

mod entering;
pub mod import;
pub mod objects;
mod responses;

use std::time::Duration;

use crate::config::model::cluster::{self as model, ClusterModel};
use crate::config::model::private_state::{Note, PrivateState};
use crate::config::refusals::{Code, SharedRefusal};
use crate::config::schema::access::{AUTH, name_of};
use crate::core::access::{AccessRefusal, Call};
use crate::core::membership::incarnation::Incarnation;
use crate::core::topology::Topology;
use crate::etcd::api::{Api, ApiError};
use crate::etcd::certificates::{ROOT, parse};
use crate::etcd::version::{Minor, Version};
use crate::fleet::members::borrowing::{borrow, lent};
use crate::fleet::servers::connections::Connections;
use crate::host::Secret;
use crate::plugin::block::{PlanRequest, PlanResponse};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::{Value, from_value};
use objects::Thing;
pub use responses::{changed, deleted, looked, unread};

/// How long a refresh waits for an answer.
pub const READ: Duration = Duration::from_secs(20);
/// How long a cluster that is only just being founded is waited for.
pub const CHANGE: Duration = Duration::from_secs(60);
const QUESTION: Duration = Duration::from_secs(5);

/// Why there is no way in, or a call failed.
#[derive(Debug, thiserror::Error)]
pub enum AccessError {
    /// The configuration of the cluster can't be used.
    #[error("{0}")]
    Cluster(String),
    /// No member of a quorum answers.
    #[error(
        "no member of a quorum answered ({0}). The cluster itself stores users, roles and keys, so its members have to run first: depends_on = \
         [etcd_member.<name>]"
    )]
    NoQuorum(String),
    /// No server has a certificate with which the provider is root.
    #[error("root's certificate on the servers has expired. `terraform apply` renews it, without a restart")]
    Expired,
    #[error(transparent)]
    Refused(#[from] AccessRefusal),
    #[error(transparent)]
    Api(#[from] ApiError),
    #[error("stopped on request; apply again")]
    Stopped,
}

impl AccessError {
    fn code(&self) -> Option<&'static str> {
        match self {
            Self::Refused(refusal) => Some(refusal.into()),
            Self::NoQuorum(_) => Some(Code::AccessNoQuorum.into()),
            Self::Expired => Some(Code::AccessCertificateExpired.into()),
            _ => None,
        }
    }
}

/// A cluster whose users and roles are looked at or changed.
pub struct Cluster<'a> {
    connections: &'a Connections,
    model: ClusterModel,
    topology: Topology,
}

impl<'a> Cluster<'a> {
    /// That of a block.
    ///
    /// # Errors
    /// If it is none.
    pub fn of(connections: &'a Connections, block: &Value) -> Result<Self, AccessError> {
        let mut diagnostics = Diagnostics::new();
        let cluster = block.get(AUTH.cluster());
        let topology = model::topology(cluster, &AUTH.cluster().to_path(), &mut diagnostics);
        let unusable = |text: String| AccessError::Cluster(format!("the cluster can't be read: {text}"));
        let model: ClusterModel = from_value(cluster).map_err(|error| unusable(error.to_string()))?;
        let said = || {
            diagnostics
                .iter()
                .map(|one| one.detail.clone())
                .collect::<Vec<_>>()
                .join(" ")
        };
        let topology = topology.ok_or_else(|| unusable(said()))?;
        Ok(Self {
            connections,
            model,
            topology,
        })
    }

    /// Refuses calls with a password while members of 3.4 and 3.5 run together.
    ///
    /// # Errors
    /// [`AccessRefusal::MixedVersions`].
    pub async fn check_passwords(&self, api: &Api, calls: &[Call]) -> Result<(), AccessError> {
        let has_password = |call: &Call| matches!(call, Call::AddUser { password: true, .. } | Call::ChangePassword(_));
        if !calls.iter().any(has_password) || api.is_past_3_4(QUESTION).await? {
            return Ok(());
        }
        let etcd_client = borrow(self.connections, &self.model, &self.topology, QUESTION * 3).await;
        let servers: Vec<String> = self.model.servers.keys().cloned().collect();
        let answers = etcd_client
            .map_err(AccessError::NoQuorum)?
            .ask_all(&servers, QUESTION)
            .await;
        let is_old = |version: &str| Version::parse(version).is_ok_and(|version| version.minor() == Minor::V3_4);
        let old = answers.iter().filter(|(.., status)| is_old(&status.version)).count();
        // A member that does not answer may be the last one of 3.4.
        match old == answers.len() || (old == 0 && answers.len() == servers.len()) {
            true => Ok(()),
            false => Err(AccessRefusal::MixedVersions.into()),
        }
    }

    /// The servers whose certificate to lend is not root's. The provider could not observe their members with it.
    pub async fn without_root(&self) -> Vec<String> {
        let asked = self.model.servers.keys().map(|name| async move {
            let lent = lent(self.connections, &self.model, name, QUESTION * 3).await.ok()?;
            let root = parse(&lent.certificate).is_ok_and(|certificate| certificate.common_name == ROOT);
            (!root).then(|| name.clone())
        });
        futures::future::join_all(asked).await.into_iter().flatten().collect()
    }
}

/// Performs what was decided, call by call.
///
/// # Errors
/// [`AccessError`].
pub async fn perform(api: &Api, calls: Vec<Call>, password: Option<&Secret>) -> Result<(), AccessError> {
    for call in calls {
        api.perform(&call, password, QUESTION).await?;
    }
    Ok(())
}

/// Whether access control is on.
///
/// # Errors
/// [`AccessError`].
pub async fn is_enabled(api: &Api) -> Result<bool, AccessError> {
    Ok(api.auth_enabled(QUESTION).await?)
}

/// The state of one that is created or changed, everything known.
pub fn known(planned: &Value) -> Value {
    let mut state = planned.unknown_as_null();
    let id = id_of(&state);
    state.set(AUTH.id(), id);
    state
}

fn id_of(block: &Value) -> Value {
    let cluster = block.known(AUTH.cluster().name());
    match (cluster, name_of(block)) {
        (None, _) | (_, Value::Unknown) => Value::Unknown,
        (Some(cluster), name) => name
            .as_str()
            .map_or_else(|| cluster.to_owned(), |name| format!("{cluster}/{name}"))
            .into(),
    }
}

/// Plans the ID of a block, and a replacement if its cluster changes. A recovered or restored cluster of the same name keeps its users and roles. So
/// they are observed there, and not deleted from the dead cluster.
pub fn plan(connections: &Connections, kind: &str, request: PlanRequest) -> PlanResponse {
    let mut planned = request.planned;
    let (before, now) = (Thing::of(kind, &request.prior), Thing::of(kind, &planned));
    let goes = !request.prior.is_null() && !name_of(&planned).is_unknown() && before.key() != now.key();
    let belongs_to_another = !request.prior.is_null() && !goes && before.stays(connections, &request.private);
    let id = if belongs_to_another {
        Value::Unknown
    } else {
        id_of(&planned)
    };
    planned.set(AUTH.id(), id);
    let mut diagnostics = Diagnostics::new();
    if !request.prior.is_null() && !goes {
        diagnostics.append(before.refuse_twice(connections, &request.private, false));
    }
    // A replacement, whose delete gets this, is no deposed object.
    if goes {
        let own = PrivateState::read(&request.private).object;
        diagnostics.append(refuse_moved(connections, (kind, &before), true, own.as_ref()));
    }
    let private = match request.prior.is_null() {
        true => {
            let thing = now;
            if planned.get(AUTH.id()).is_unknown() {
                PrivateState::of_create(&request.private).write()
            } else {
                let private = thing.of_create(&request.private);
                diagnostics.append(refuse_moved(
                    connections,
                    (kind, &thing),
                    false,
                    private.object.as_ref(),
                ));
                private.write()
            }
        }
        false => request.private,
    };
    let cluster = |block: &Value| block.get(AUTH.cluster().name()).clone();
    let other = !request.prior.is_null() && cluster(&request.prior) != cluster(&planned);
    PlanResponse {
        planned,
        requires_replace: other.then(|| AUTH.cluster().to_path()).into_iter().collect(),
        private,
        diagnostics,
    }
}

/// Refuses a plan that deletes one and creates the same again, since its block has another address. A delete in the middle would shut clients out,
/// or let everyone in.
fn refuse_moved(
    connections: &Connections,
    (kind, thing): (&str, &Thing),
    goes: bool,
    own: Option<&Incarnation>,
) -> Diagnostics {
    if !thing.moves(connections, goes, own) {
        return Diagnostics::new();
    }
    let thing = thing.to_string();
    Diagnostic::from(SharedRefusal::AccessBlockMoved { kind, thing }).into()
}

/// Plans a delete, and returns the private state for it.
pub fn plan_destroy(connections: &Connections, kind: &str, prior: &Value, private: &[u8]) -> (Vec<u8>, Diagnostics) {
    let token = prior.known(AUTH.cluster().token());
    let stays = token.is_some_and(|token| connections.session(token).plans.cluster_stays());
    let private_state = PrivateState::of(PrivateState::read(private).object).with_if(stays, Note::ClusterStays);
    let thing = Thing::of(kind, prior);
    let mut refused = refuse_moved(connections, (kind, &thing), true, private_state.object.as_ref());
    refused.append(thing.refuse_twice(connections, private, true));
    (private_state.write(), refused)
}

/// The first check of a delete: whether another Terraform object owns the thing now.
///
/// # Errors
/// [`AccessError`].
pub async fn belongs_to_another(
    connections: &Connections,
    thing: &Thing,
    api: &Api,
    private: &[u8],
) -> Result<bool, AccessError> {
    thing.done();
    let other =
        !PrivateState::read(private).has(Note::Created) && thing.is_superseded(connections, api, private).await?;
    if other {
        tracing::info!(
            "{} belongs to a newer object of Terraform's: it stays as it is",
            thing.key()
        );
    }
    Ok(other)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use futures::FutureExt as _;
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::plugin::block::ReadRequest;

    fn unreachable_role() -> Value {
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
    async fn one_refresh_waits_for_all() {
        let connections = Connections::default();
        let ssh = from_value(&Value::object([])).unwrap();
        connections.configure(ssh, BTreeMap::new(), true, CancellationToken::new());
        let cluster = Cluster::of(&connections, &unreachable_role()).unwrap();
        assert!(matches!(
            cluster.enter_to_refresh().await,
            Err(AccessError::NoQuorum(_))
        ));
        let next = cluster.enter_to_refresh().now_or_never();
        assert!(matches!(next, Some(Err(AccessError::NoQuorum(_)))), "{next:?}");
        connections.new_run();
        assert!(
            cluster.enter_to_refresh().now_or_never().is_none(),
            "another run asks again"
        );
    }

    #[tokio::test]
    async fn a_refresh_that_reaches_no_server_is_refused() {
        let state = unreachable_role();
        for allowed in [false, true] {
            let connections = Connections::default();
            let ssh = from_value(&Value::object([])).unwrap();
            connections.configure(ssh, BTreeMap::new(), allowed, CancellationToken::new());
            let request = ReadRequest {
                state: state.clone(),
                private: Vec::new(),
            };
            let found = Err(AccessError::NoQuorum("no answer".to_owned()));
            let response = looked(&connections, "The role writer", request, found).await;
            assert_eq!(response.diagnostics.has_errors(), !allowed);
            assert_eq!(response.state, state, "it is kept");
        }
    }

    #[test]
    fn users_and_roles_stay_with_a_cluster_that_comes_back() {
        let block = |name: &str, token: Value| {
            let cluster = Value::object([("name", name.into()), ("token", token)]);
            Value::object([("cluster", cluster), ("name", "writer".into())])
        };
        let replaced = |prior: Value, planned: Value| {
            let request = PlanRequest {
                prior,
                config: planned.clone(),
                planned,
                private: Vec::new(),
            };
            !plan(&Connections::default(), "user", request)
                .requires_replace
                .is_empty()
        };
        let before = || block("main", "t".into());
        assert!(!replaced(Value::Null, before()));
        // Recovered from a survivor, and founded from a snapshot.
        assert!(!replaced(before(), block("main", "u".into())));
        assert!(!replaced(before(), block("main", Value::Unknown)));
        assert!(replaced(before(), block("other", "u".into())));
    }
}
