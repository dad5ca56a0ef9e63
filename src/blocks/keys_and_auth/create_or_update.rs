//! Creates and updates of keys, users, roles and access control. An update does only what its plan showed.

use super::ownership_claims::{EntityOwnershipClaim, KeyOrAuthEntity};
use super::terraform_responses::apply_error;
use super::{AccessError, TargetCluster, state_from_plan};
use crate::config::model::private_state::{PrivateFlag, PrivateState};
use crate::config::model::write_only_cluster_argument::is_companion_of_cluster_argument;
use crate::config::schema::access::{AUTH, KEY};
use crate::fleet::servers::connections::Connections;
use crate::plugin::block::{ApplyRequest, ApplyResponse};
use crate::plugin::diagnostics::Diagnostics;
use crate::plugin::path::Path;
use crate::plugin::value::Value;

/// The reason why a key, user, role or access control is created or updated. If several apply, the first variant
/// counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ApplyReason {
    Create,
    /// An argument of the block itself changes.
    OwnArgumentsChanged,
    /// The cluster was replaced, restored or recovered.
    ClusterDataReplaced,
    /// The entity belongs to another object, or its ownership record came with a snapshot.
    OwnershipLost,
    /// Only the block's attribute `cluster` changes, so nothing is written to etcd.
    OnlyClusterAttributeChanged,
}

impl ApplyReason {
    /// Returns the strongest reason for the change from `prior` to `planned`. In a plan, an unknown value counts as a
    /// change.
    pub fn from_plan(prior: &Value, planned: &Value, private: &[u8]) -> Self {
        let ignored_attributes =
            [AUTH.cluster().attribute_name(), AUTH.id().attribute_name(), KEY.revision().attribute_name()];
        let attributes = planned.as_map().into_iter().flatten();
        let mut arguments = attributes.filter(|(name, _)| {
            !ignored_attributes.contains(&name.as_str()) && !is_companion_of_cluster_argument(name)
        });
        if prior.is_null() {
            Self::Create
        } else if arguments.any(|(name, value)| !are_equal_ignoring_list_order(prior.entry(name), value)) {
            Self::OwnArgumentsChanged
        } else if cluster_data_was_replaced(prior, planned) {
            Self::ClusterDataReplaced
        } else if PrivateState::decode(private).has_flag(PrivateFlag::OwnedByOtherTerraformObject) {
            Self::OwnershipLost
        } else {
            Self::OnlyClusterAttributeChanged
        }
    }
}

/// Compares two values, ignoring the order in lists, since the collections of these blocks are sets.
fn are_equal_ignoring_list_order(left: &Value, right: &Value) -> bool {
    let is_subset = |part: &[Value], whole: &[Value]| part.iter().all(|item| whole.contains(item));
    match (left, right) {
        (Value::List(left), Value::List(right)) => is_subset(left, right) && is_subset(right, left),
        _ => left == right,
    }
}

/// Whether the cluster was replaced, restored or recovered. A configuration may give the next cluster the same token.
pub fn cluster_data_was_replaced(prior: &Value, planned: &Value) -> bool {
    let cluster = AUTH.cluster();
    let origin = |block: &Value| {
        let origin_fields = [cluster.founded_empty_at(), cluster.restored().sha256()];
        origin_fields.into_iter().map(|part| block.get(part)).find(|part| !part.is_null()).cloned()
    };
    let origin_differs = origin(prior).zip(origin(planned)).is_some_and(|(before, after)| before != after);
    origin_differs || prior.get(cluster.token()) != planned.get(cluster.token())
}

/// Creates or updates an entity by running `work`, unless nothing changes in etcd. `description` names the entity in
/// errors, which are attached to the attribute at `path`.
pub async fn create_or_update<'a>(
    connections: &'a Connections,
    kind: &str,
    description: &str,
    path: Path,
    request: &ApplyRequest,
    work: impl AsyncFnOnce(&TargetCluster<'a>, &mut EntityOwnershipClaim<'a>) -> Result<(), AccessError>,
) -> ApplyResponse {
    let state = state_from_plan(&request.planned);
    let reason = ApplyReason::from_plan(&request.prior, &state, &request.private);
    if reason == ApplyReason::OnlyClusterAttributeChanged {
        let private = PrivateState::with_only_object_id(PrivateState::decode(&request.private).terraform_object_id);
        return ApplyResponse { state, private: private.encode(), diagnostics: Diagnostics::new() };
    }

    let is_create = reason == ApplyReason::Create;
    let entity = KeyOrAuthEntity::from_block(kind, &state);
    let claim = match EntityOwnershipClaim::new(connections, entity, is_create, &request.private) {
        Ok(claim) => claim,
        Err(error) => return ApplyResponse::unchanged(request.prior.clone(), request.private.clone(), error.into()),
    };
    let cluster = TargetCluster::from_block(connections, &state);
    let (private, outcome) = claim.run_with_claim(cluster, work).await;
    match outcome {
        Ok(()) => ApplyResponse { state, private, diagnostics: Diagnostics::new() },
        // After a failure the next apply completes a partial change.
        Err(error) => {
            let diagnostic = apply_error(description, path, is_create, &error);
            ApplyResponse::unchanged(request.prior.clone(), private, diagnostic.into())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn user_block(roles: &[&str], token: &str, bootstrapped: Option<&str>, snapshot: Option<&str>) -> Value {
        let cluster = Value::object([
            ("token", token.into()),
            ("founded_empty_at", bootstrapped.into()),
            ("restored", Value::object([("sha256", snapshot.into())])),
        ]);
        let roles: Vec<Value> = roles.iter().map(|role| (*role).into()).collect();
        Value::object([("cluster", cluster), ("roles", roles.into())])
    }

    #[test]
    fn each_kind_of_change_gets_its_apply_reason() {
        let prior = user_block(&["a", "b"], "t", Some("monday"), None);
        let cause = |planned: &Value| ApplyReason::from_plan(&prior, planned, &[]);
        let mut grown = user_block(&["b", "a"], "t", Some("monday"), None);
        grown.set("cluster_revision", "main, 4 servers");
        assert_eq!(cause(&grown), ApplyReason::OnlyClusterAttributeChanged);
        assert_eq!(cause(&user_block(&["a"], "u", None, None)), ApplyReason::OwnArgumentsChanged);
        assert_eq!(cause(&user_block(&["a", "b"], "u", Some("monday"), None)), ApplyReason::ClusterDataReplaced);
        assert_eq!(cause(&user_block(&["a", "b"], "t", None, Some("0a"))), ApplyReason::ClusterDataReplaced);
        let taken = PrivateState::default().with_flag(PrivateFlag::OwnedByOtherTerraformObject).encode();
        assert_eq!(ApplyReason::from_plan(&prior, &grown, &taken), ApplyReason::OwnershipLost);
        assert_eq!(ApplyReason::from_plan(&Value::Null, &grown, &[]), ApplyReason::Create);
    }

    #[test]
    fn a_state_without_the_snapshot_checksum_is_not_a_replaced_cluster() {
        let prior = user_block(&[], "t", None, None);
        let planned = user_block(&[], "t", None, Some("0a"));
        assert_eq!(ApplyReason::from_plan(&prior, &planned, &[]), ApplyReason::OnlyClusterAttributeChanged);
    }
}
