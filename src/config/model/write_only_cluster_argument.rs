//! The write-only `cluster` argument of resources that belong to a cluster. Terraform does not store it, so
//! `cluster_revision` shows its changes.
//!
//! A delete gets no configuration, so it contacts only the servers that the cluster had at the resource's last update.

use crate::config::declare::attributes;
use crate::config::schema::cluster::{CLUSTER, K3S_MARKS};
use crate::config::schema::member::MEMBER;
use crate::plugin::schema::{Attribute, AttributeKind, CompanionAttributeNames};
use crate::plugin::value::Value;

attributes! {
    /// The computed attributes that accompany a write-only `cluster` argument.
    pub struct ClusterArgumentCompanions as REFERENCE {
        /// A
        /// [digest of the cluster](https://github.com/crossnet/terraform-provider-etcd/blob/main/docs/guides/how-it-works.md#what-a-member-shows-of-its-cluster),
        /// which plans show in place of the write-only `cluster`.
        cluster_revision: String [computed, use_state_for_unknown],
        /// Internal. Null after a refresh.
        cluster_carried_over: String [computed, sensitive, verbatim],
    }
}

const CLUSTER_ARGUMENT_COMPANION_NAMES: CompanionAttributeNames = CompanionAttributeNames {
    revision_label_attribute: CLUSTER.name().attribute_name(),
    revision_text_attribute: REFERENCE.cluster_revision().attribute_name(),
    state_upgrade_carry_over_attribute: REFERENCE.cluster_carried_over().attribute_name(),
    attribute_whose_changes_are_ignored: CLUSTER.measured().attribute_name(),
    renewed_map_attribute: None,
};

/// Marks `cluster` among a resource's attributes as remembered in private state, and adds the attributes of
/// [`ClusterArgumentCompanions`].
pub fn with_cluster_kept_in_private_state(attributes: Vec<Attribute>) -> Vec<Attribute> {
    let mark_cluster = |attribute: Attribute| {
        if attribute.name == MEMBER.cluster().attribute_name() {
            without_stored_marks(attribute).write_only_kept_in_private_state(CLUSTER_ARGUMENT_COMPANION_NAMES)
        } else {
            attribute
        }
    };
    let companions = REFERENCE.attributes();
    attributes.into_iter().map(mark_cluster).chain(companions).collect()
}

/// Like [`with_cluster_kept_in_private_state`], for a resource that needs the servers only to reach etcd. Its refresh
/// renews them, so their changes don't show in its plan.
///
/// A client certificate is no such resource: its delete has to reach every server, and Terraform refreshes a removed
/// block before the cluster.
pub fn with_cluster_whose_servers_are_renewed(attributes: Vec<Attribute>) -> Vec<Attribute> {
    let mut attributes = with_cluster_kept_in_private_state(attributes);
    for companions in attributes.iter_mut().filter_map(|attribute| attribute.kept_in_private_state.as_mut()) {
        companions.renewed_map_attribute = Some(CLUSTER.servers().attribute_name());
    }
    attributes
}

/// Like [`with_cluster_whose_servers_are_renewed`], for a resource of which no state has the value of `cluster`.
pub fn with_cluster_only_in_private_state(attributes: Vec<Attribute>) -> Vec<Attribute> {
    let mut attributes = with_cluster_whose_servers_are_renewed(attributes);
    attributes.retain(|attribute| attribute.name != REFERENCE.cluster_carried_over().attribute_name());
    attributes
}

/// Only the checks of an etcd resource's configuration read `recovery` and the marks of a k3s cluster, so they are no
/// part of its revision.
fn without_stored_marks(mut cluster: Attribute) -> Attribute {
    if let AttributeKind::SingleNested(nested) = &mut cluster.kind
        && nested.iter().any(|attribute| attribute.name == CLUSTER.tls().attribute_name())
    {
        let marks = K3S_MARKS.attributes();
        for attribute in nested {
            attribute.write_only |= marks.iter().any(|mark| mark.name == attribute.name)
                || attribute.name == CLUSTER.recovery().attribute_name();
        }
    }
    cluster
}

/// Whether Terraform has dropped the private state, as it does when the provider is killed. Then nothing was refreshed,
/// and the `cluster` of `prior` is only a copy of the configured one.
pub fn was_lost(prior: &Value) -> bool {
    prior.get(REFERENCE.cluster_revision()).is_null()
}

/// Whether this attribute is one of [`ClusterArgumentCompanions`], which only accompany `cluster`.
pub fn is_companion_of_cluster_argument(attribute: &str) -> bool {
    [
        CLUSTER_ARGUMENT_COMPANION_NAMES.revision_text_attribute,
        CLUSTER_ARGUMENT_COMPANION_NAMES.state_upgrade_carry_over_attribute,
    ]
    .contains(&attribute)
}
