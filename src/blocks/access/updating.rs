//! Creates and updates of keys, users, roles and access control. An update does only what its plan showed.

use tokio::time::Instant;

use super::objects::{AccessEntity, Claim};
use super::responses::changed;
use super::{AccessError, CHANGE, Cluster, known};
use crate::config::model::cluster_reference::is_cluster_reference_attribute;
use crate::config::model::private_state::{PrivateFlag, PrivateState};
use crate::config::schema::access::{AUTH, KEY};
use crate::etcd::api::MemberApi;
use crate::fleet::servers::connections::Connections;
use crate::plugin::block::{ApplyRequest, ApplyResponse};
use crate::plugin::path::Path;
use crate::plugin::value::Value;

/// The strongest reason for a create or an update.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    Create,
    /// An argument of the block itself changes.
    Arguments,
    /// The cluster was replaced, restored or recovered.
    OtherData,
    /// The thing belongs to another object, or its record came with a snapshot.
    Claim,
    /// Only what the block remembers of its cluster changes.
    Cluster,
}

impl Cause {
    /// In a plan, an unknown value counts as a change.
    pub fn from_plan(prior: &Value, planned: &Value, private: &[u8]) -> Self {
        let others = [AUTH.cluster().as_str(), AUTH.id().as_str(), KEY.revision().as_str()];
        let attributes = planned.as_map().into_iter().flatten();
        let mut arguments =
            attributes.filter(|(name, _)| !others.contains(&name.as_str()) && !is_cluster_reference_attribute(name));
        if prior.is_null() {
            Self::Create
        } else if arguments.any(|(name, value)| !is_same(prior.entry(name), value)) {
            Self::Arguments
        } else if has_other_data(prior, planned) {
            Self::OtherData
        } else if PrivateState::decode(private).has_flag(PrivateFlag::OwnedByOtherObject) {
            Self::Claim
        } else {
            Self::Cluster
        }
    }
}

/// The collections of these blocks are sets.
fn is_same(one: &Value, other: &Value) -> bool {
    let within = |part: &[Value], whole: &[Value]| part.iter().all(|item| whole.contains(item));
    match (one, other) {
        (Value::List(one), Value::List(other)) => within(one, other) && within(other, one),
        _ => one == other,
    }
}

/// Whether the cluster was replaced, restored or recovered. A configuration may give the next cluster the same token.
pub fn has_other_data(prior: &Value, planned: &Value) -> bool {
    let cluster = AUTH.cluster();
    let origin = |block: &Value| {
        let both = [cluster.founded_empty_at(), cluster.restored().sha256()];
        both.into_iter()
            .map(|part| block.get(part))
            .find(|part| !part.is_null())
            .cloned()
    };
    let is_another = origin(prior)
        .zip(origin(planned))
        .is_some_and(|(before, now)| before != now);
    is_another || prior.get(cluster.token()) != planned.get(cluster.token())
}

/// Creates or updates a thing by `work`, unless etcd has nothing to learn. `what` names it in errors, which are about the attribute at `path`.
pub async fn apply<'a>(
    connections: &'a Connections,
    (kind, what, path): (&str, &str, Path),
    request: &ApplyRequest,
    work: impl AsyncFnOnce(&Cluster<'a>, &MemberApi, &mut Claim<'a>) -> Result<(), AccessError>,
) -> ApplyResponse {
    let state = known(&request.planned);
    let cause = Cause::from_plan(&request.prior, &state, &request.private);
    if cause == Cause::Cluster {
        let private = PrivateState::for_object(PrivateState::decode(&request.private).object_id);
        return changed((what, cause == Cause::Create), state, private.encode(), Ok(()));
    }
    let claim = match Claim::new(
        connections,
        AccessEntity::from_block(kind, &state),
        cause == Cause::Create,
        &request.private,
    ) {
        Ok(claim) => claim,
        Err(error) => return ApplyResponse::refused(request.prior.clone(), request.private.clone(), error.into()),
    };
    let cluster = Cluster::from_block(connections, &state);
    let (private, outcome) = claim.around(cluster, Instant::now() + CHANGE, work).await;
    // After a failure the next apply completes a partial change.
    let state = if outcome.is_ok() { state } else { request.prior.clone() };
    changed(
        (what, cause == Cause::Create),
        state,
        private,
        outcome.map_err(|error| (path, error)),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn user(roles: &[&str], token: &str, founded: Option<&str>, snapshot: Option<&str>) -> Value {
        let cluster = Value::object([
            ("token", token.into()),
            ("founded_empty_at", founded.into()),
            ("restored", Value::object([("sha256", snapshot.into())])),
        ]);
        let roles: Vec<Value> = roles.iter().map(|role| (*role).into()).collect();
        Value::object([("cluster", cluster), ("roles", roles.into())])
    }

    #[test]
    fn each_change_has_its_cause() {
        let prior = user(&["a", "b"], "t", Some("monday"), None);
        let cause = |planned: &Value| Cause::from_plan(&prior, planned, &[]);
        let mut grown = user(&["b", "a"], "t", Some("monday"), None);
        grown.set("cluster_revision", "main, 4 servers");
        assert_eq!(cause(&grown), Cause::Cluster);
        assert_eq!(cause(&user(&["a"], "u", None, None)), Cause::Arguments);
        assert_eq!(cause(&user(&["a", "b"], "u", Some("monday"), None)), Cause::OtherData);
        assert_eq!(cause(&user(&["a", "b"], "t", None, Some("0a"))), Cause::OtherData);
        let taken = PrivateState::default()
            .with_flag(PrivateFlag::OwnedByOtherObject)
            .encode();
        assert_eq!(Cause::from_plan(&prior, &grown, &taken), Cause::Claim);
        assert_eq!(Cause::from_plan(&Value::Null, &grown, &[]), Cause::Create);
    }

    #[test]
    fn a_state_that_lacks_the_snapshot_has_the_same_data() {
        let (prior, planned) = (user(&[], "t", None, None), user(&[], "t", None, Some("0a")));
        assert_eq!(Cause::from_plan(&prior, &planned, &[]), Cause::Cluster);
    }
}
