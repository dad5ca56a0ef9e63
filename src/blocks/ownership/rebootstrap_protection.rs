//! Refuses a plan in which a new cluster would replace a bootstrapped one. The decisions are in
//! [`crate::core::membership::bootstrap::accidental_rebootstrap`].

use super::bootstrap_status::{
    bootstrapped_per_state_or_refresh, is_bootstrapped_in_state, refresh_found_all_data_lost,
    with_known_bootstrap_phase,
};
use super::terraform_objects::{ObjectPlan, refuse_if_at_two_terraform_addresses};
use crate::config::field::Field;
use crate::config::model::private_state::PrivateState;
use crate::config::refusals;
use crate::config::schema::cluster::CLUSTER;
use crate::config::schema::k3s::K3S_CLUSTER;
use crate::config::schema::server::SERVER;
use crate::config::token_attribute::TokenAttribute;
use crate::core::membership::bootstrap::accidental_rebootstrap::PlannedCluster;
use crate::core::membership::cluster_token::ClusterToken;
use crate::fleet::run_notes::{self, RunNoteEvent, RunNoteSubject};
use crate::fleet::servers::connections::Connections;
use crate::fleet::terraform_command;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::Value;

/// The advice for a cluster that Terraform replaces because it is tainted. A plan can't refuse that: Terraform does not
/// ask the provider about the delete of a tainted object.
pub const UNTAINT_ADVICE: &str =
    " If Terraform replaces the cluster because it is tainted, run `terraform untaint` for this resource, and apply.";

fn run_note_subject(types: ClusterResourceTypes, cluster: PlannedCluster) -> RunNoteSubject {
    let resource_type = types.cluster_resource_type.to_owned();
    RunNoteSubject::Cluster { resource_type, cluster }
}

/// Records that this plan creates or deletes `cluster`. Returns a cluster on the same servers to which another provider
/// alias does the opposite.
fn record_plan_and_find_alias_conflict(
    types: ClusterResourceTypes,
    event: RunNoteEvent,
    cluster: &PlannedCluster,
) -> Option<PlannedCluster> {
    match run_notes::append_note_and_find_opposite_plan(&run_note_subject(types, cluster.clone()), event)? {
        RunNoteSubject::Cluster { cluster, .. } => Some(cluster),
        _ => None,
    }
}

/// Records that the cluster was created or deleted, so that the notes of this run's plan no longer count.
pub fn mark_applied_in_run_notes(types: ClusterResourceTypes, block: &Value) {
    run_notes::append_note(&run_note_subject(types, to_planned_cluster(block)), RunNoteEvent::Done);
}

#[derive(Clone, Copy)]
pub struct ClusterResourceTypes {
    /// The resource type of the cluster.
    pub cluster_resource_type: &'static str,
    /// The resource type of the cluster's members.
    pub member_resource_type: &'static str,
    /// The attribute that identifies a cluster: its token or ID.
    pub token_or_id_attribute: Field<TokenAttribute>,
}

pub const ETCD_RESOURCE_TYPES: ClusterResourceTypes = ClusterResourceTypes {
    cluster_resource_type: "etcd_cluster",
    member_resource_type: "etcd_member",
    token_or_id_attribute: CLUSTER.token(),
};
pub const K3S_RESOURCE_TYPES: ClusterResourceTypes = ClusterResourceTypes {
    cluster_resource_type: "etcd_k3s_cluster",
    member_resource_type: "etcd_k3s_server",
    token_or_id_attribute: K3S_CLUSTER.id(),
};

pub fn to_planned_cluster(block: &Value) -> PlannedCluster {
    let text = |block: &Value, field: Field<String>| block.known(field).map(str::to_owned);
    let servers = block.known(CLUSTER.servers());
    let locations = servers.into_iter().flat_map(|servers| servers.values()).flat_map(|server| {
        let private_location = text(server, SERVER.network()).zip(text(server, SERVER.private_address()));
        let private_location = private_location.map(|(network, address)| format!("{network} {address}"));
        [private_location, text(server, SERVER.public_address())]
    });
    PlannedCluster {
        name: text(block, CLUSTER.name()).unwrap_or_default(),
        server_locations: locations.flatten().collect(),
    }
}

/// Records the planned delete of a cluster, and returns its refusals: deletion protection, a replacement by an empty
/// cluster, or one cluster at two Terraform addresses.
pub fn record_and_check_planned_delete(
    connections: &Connections,
    types: ClusterResourceTypes,
    prior: &Value,
) -> Diagnostics {
    let prior = &with_known_bootstrap_phase(
        prior,
        bootstrapped_per_state_or_refresh(connections, prior, types.token_or_id_attribute),
    );
    let mut diagnostics = refuse_cluster_at_two_addresses(connections, types, prior, ObjectPlan::Delete);
    let cluster = to_planned_cluster(prior);
    if prior.known(CLUSTER.deletion_protection()) == Some(true) {
        let resource_type = types.cluster_resource_type;
        let cluster_name = &cluster.name;
        diagnostics.push(refusals::cluster_deletion_protected(resource_type, cluster_name));
    }
    if cluster_has_data(connections, types, prior) {
        let successor = connections.with_planned_clusters(types.cluster_resource_type, |clusters| {
            clusters.record_destroy_and_find_successor(cluster_token(types, prior), cluster.clone())
        });
        let alias_conflict = record_plan_and_find_alias_conflict(types, RunNoteEvent::Goes, &cluster);
        diagnostics.extend(
            successor
                .flatten()
                .or(alias_conflict)
                .map(|successor| replaced_by_empty_cluster_refusal(types, &cluster, &successor)),
        );
    }
    if let Some(token) = prior.known(types.token_or_id_attribute) {
        connections.cluster_session(token).shared_plan_info.record_plan_destroys_cluster();
    }
    diagnostics
}

/// Records that the plan creates or keeps a cluster, and returns its refusals. For a replacement, Terraform plans both.
pub fn record_and_check_create_or_keep(
    connections: &Connections,
    types: ClusterResourceTypes,
    prior: &Value,
    planned_block: &Value,
) -> Diagnostics {
    if !prior.is_null() {
        if cluster_has_data(connections, types, prior) {
            connections.with_planned_clusters(types.cluster_resource_type, |clusters| {
                let token = cluster_token(types, prior);
                let is_second_plan = terraform_command::has_minimal_refresh_option() && clusters.retains(token);
                if !is_second_plan {
                    clusters.record_retained_cluster(token, to_planned_cluster(prior));
                }
            });
        }
        return refuse_cluster_at_two_addresses(connections, types, prior, ObjectPlan::CreateOrKeep);
    }
    let cluster = to_planned_cluster(planned_block);
    let predecessor = connections.with_planned_clusters(types.cluster_resource_type, |clusters| {
        clusters.record_create_and_find_predecessor(cluster.clone())
    });
    let alias_conflict = record_plan_and_find_alias_conflict(types, RunNoteEvent::Comes, &cluster);
    let predecessor = predecessor.flatten().or(alias_conflict);
    predecessor
        .map(|predecessor| replaced_by_empty_cluster_refusal(types, &predecessor, &cluster))
        .into_iter()
        .collect()
}

fn cluster_has_data(connections: &Connections, types: ClusterResourceTypes, prior: &Value) -> bool {
    is_bootstrapped_in_state(prior) && !refresh_found_all_data_lost(connections, prior, types.token_or_id_attribute)
}

/// Refuses a plan that keeps the cluster, and deletes it at another address.
fn refuse_cluster_at_two_addresses(
    connections: &Connections,
    types: ClusterResourceTypes,
    prior: &Value,
    plan: ObjectPlan,
) -> Diagnostics {
    let description = format!("cluster {}", to_planned_cluster(prior).name);
    let resource_key = format!("{} {}", types.cluster_resource_type, cluster_token(types, prior));
    refuse_if_at_two_terraform_addresses(
        connections,
        types.cluster_resource_type,
        &description,
        &resource_key,
        &PrivateState::default(),
        plan,
    )
}

fn cluster_token(types: ClusterResourceTypes, block: &Value) -> &ClusterToken {
    block.known(types.token_or_id_attribute).unwrap_or_default()
}

fn replaced_by_empty_cluster_refusal(
    types: ClusterResourceTypes,
    old: &PlannedCluster,
    new: &PlannedCluster,
) -> Diagnostic {
    refusals::cluster_replaced_by_empty(types.cluster_resource_type, types.member_resource_type, &old.name, &new.name)
}
