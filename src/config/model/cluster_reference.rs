//! The write-only `cluster` argument of resources that belong to a cluster. Terraform does not store it, so
//! `cluster_revision` shows its changes.

use crate::config::declare::attributes;
use crate::config::schema::cluster::CLUSTER;
use crate::config::schema::member::MEMBER;
use crate::plugin::schema::{Attribute, RememberedSpec};

attributes! {
    /// The computed attributes that accompany a write-only `cluster` argument.
    pub struct ClusterReference as REFERENCE {
        /// A summary of the write-only `cluster` that plans can show: the cluster's name, its number of servers, and a
        /// digest of the object.
        cluster_revision: String [computed, use_state_for_unknown],
        /// The value of `cluster` from a state that an older provider version wrote, until the next refresh. Null
        /// otherwise.
        cluster_carried_over: String [computed, sensitive, verbatim],
    }
}

const REMEMBERED_CLUSTER_SPEC: RememberedSpec = RememberedSpec {
    title_attribute: CLUSTER.name().as_str(),
    revision_attribute: REFERENCE.cluster_revision().as_str(),
    carry_over_attribute: REFERENCE.cluster_carried_over().as_str(),
    change_ignored_attribute: CLUSTER.measured().as_str(),
};

/// Marks `cluster` among a resource's attributes as remembered in private state, and adds the attributes of
/// [`ClusterReference`].
pub fn with_remembered_cluster(attributes: Vec<Attribute>) -> Vec<Attribute> {
    let remember = |one: Attribute| {
        if one.name == MEMBER.cluster().as_str() {
            one.remembered_in_private_state(REMEMBERED_CLUSTER_SPEC)
        } else {
            one
        }
    };
    let next = REFERENCE.attributes();
    attributes.into_iter().map(remember).chain(next).collect()
}

/// Whether this attribute is one of [`ClusterReference`], which only accompany `cluster`.
pub fn is_cluster_reference_attribute(attribute: &str) -> bool {
    [
        REMEMBERED_CLUSTER_SPEC.revision_attribute,
        REMEMBERED_CLUSTER_SPEC.carry_over_attribute,
    ]
    .contains(&attribute)
}
