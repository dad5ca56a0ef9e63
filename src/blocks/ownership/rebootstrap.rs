//! Refuses a plan in which a new cluster would replace a bootstrapped one. The decisions are in
//! [`crate::core::membership::rebootstrap`].

use super::bootstrapped::{
    is_all_data_lost, is_bootstrapped_in_state, observed_bootstrapped, with_known_bootstrap_phase,
};
use super::objects::refuse_if_at_two_addresses;
use crate::config::field::Field;
use crate::config::model::private_state::PrivateState;
use crate::config::refusals::SharedRefusal;
use crate::config::schema::cluster::CLUSTER;
use crate::config::schema::k3s::K3S_CLUSTER;
use crate::config::schema::server::SERVER;
use crate::core::membership::rebootstrap::PlannedCluster;
use crate::fleet::run_notes::{self, NoteSubject, PlanEvent};
use crate::fleet::servers::connections::Connections;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::Value;

/// The advice for a cluster that Terraform replaces because it is tainted. A plan can't refuse that: Terraform does not
/// ask the provider about the delete of a tainted object.
pub const UNTAINT_ADVICE: &str =
    " If Terraform replaces the cluster because it is tainted, run `terraform untaint` for this resource, and apply.";

fn run_note_subject(kind: ClusterResourceTypes, cluster: PlannedCluster) -> NoteSubject {
    let resource_type = kind.cluster_type.to_owned();
    NoteSubject::Cluster { resource_type, cluster }
}

/// Records that this plan creates or deletes `cluster`. Returns a cluster on the same servers to which another provider
/// alias does the opposite.
fn record_plan_and_find_opposite(
    kind: ClusterResourceTypes,
    event: PlanEvent,
    cluster: &PlannedCluster,
) -> Option<PlannedCluster> {
    match run_notes::note_and_find_opposite(&run_note_subject(kind, cluster.clone()), event)? {
        NoteSubject::Cluster { cluster, .. } => Some(cluster),
        _ => None,
    }
}

/// Records that the cluster was created or deleted, so that the notes of this run's plan no longer count.
pub fn record_applied(kind: ClusterResourceTypes, block: &Value) {
    run_notes::note(&run_note_subject(kind, to_planned_cluster(block)), PlanEvent::Done);
}

#[derive(Clone, Copy)]
pub struct ClusterResourceTypes {
    /// The resource type of the cluster.
    pub cluster_type: &'static str,
    /// The resource type of the cluster's members.
    pub member_type: &'static str,
    /// The attribute that identifies a cluster: its token or ID.
    pub token_field: Field<String>,
}

pub const ETCD_RESOURCE_TYPES: ClusterResourceTypes = ClusterResourceTypes {
    cluster_type: "etcd_cluster",
    member_type: "etcd_member",
    token_field: CLUSTER.token(),
};
pub const K3S_RESOURCE_TYPES: ClusterResourceTypes = ClusterResourceTypes {
    cluster_type: "etcd_k3s_cluster",
    member_type: "etcd_k3s_server",
    token_field: K3S_CLUSTER.id(),
};

fn to_planned_cluster(block: &Value) -> PlannedCluster {
    let text = |block: &Value, name: Field<String>| block.known(name).map(str::to_owned);
    let servers = block.known(CLUSTER.servers());
    let places = servers
        .into_iter()
        .flat_map(|servers| servers.values())
        .flat_map(|server| {
            let private = text(server, SERVER.network()).zip(text(server, SERVER.private_address()));
            let private = private.map(|(network, address)| format!("{network} {address}"));
            [private, text(server, SERVER.public_address())]
        });
    PlannedCluster {
        name: text(block, CLUSTER.name()).unwrap_or_default(),
        server_locations: places.flatten().collect(),
    }
}

/// Records the planned delete of a cluster, and returns its refusals: deletion protection, a replacement by an empty
/// cluster, or one cluster at two Terraform addresses.
pub fn plan_delete(connections: &Connections, kind: ClusterResourceTypes, prior: &Value) -> Diagnostics {
    let prior = &with_known_bootstrap_phase(prior, observed_bootstrapped(connections, prior, kind.token_field));
    let mut diagnostics = refuse_cluster_at_two_addresses(connections, kind, prior, true);
    let cluster = to_planned_cluster(prior);
    if prior.known(CLUSTER.deletion_protection()) == Some(true) {
        let (resource_type, cluster_name) = (kind.cluster_type, &cluster.name);
        diagnostics.push(
            SharedRefusal::ClusterDeletionProtected {
                resource_type,
                cluster_name,
            }
            .into(),
        );
    }
    if cluster_has_data(connections, kind, prior) {
        let new = connections.with_planned_clusters(kind.cluster_type, |clusters| {
            clusters.record_destroy(cluster_token(kind, prior), cluster.clone())
        });
        let elsewhere = record_plan_and_find_opposite(kind, PlanEvent::Goes, &cluster);
        diagnostics.extend(
            new.flatten()
                .or(elsewhere)
                .map(|new| replaced_by_empty_refusal(kind, &cluster, &new)),
        );
    }
    if let Some(token) = prior.known(kind.token_field) {
        connections.session(token).plans.record_cluster_destroyed();
    }
    diagnostics
}

/// Records that the plan creates or keeps a cluster, and returns its refusals. For a replacement, Terraform plans both.
pub fn plan_create_or_keep(
    connections: &Connections,
    kind: ClusterResourceTypes,
    prior: &Value,
    planned_block: &Value,
) -> Diagnostics {
    if !prior.is_null() {
        if cluster_has_data(connections, kind, prior) {
            connections.with_planned_clusters(kind.cluster_type, |clusters| {
                clusters.record_retain(cluster_token(kind, prior), to_planned_cluster(prior))
            });
        }
        return refuse_cluster_at_two_addresses(connections, kind, prior, false);
    }
    let new = to_planned_cluster(planned_block);
    let old = connections.with_planned_clusters(kind.cluster_type, |clusters| clusters.record_create(new.clone()));
    let elsewhere = record_plan_and_find_opposite(kind, PlanEvent::Comes, &new);
    let old = old.flatten().or(elsewhere);
    old.map(|old| replaced_by_empty_refusal(kind, &old, &new))
        .into_iter()
        .collect()
}

fn cluster_has_data(connections: &Connections, kind: ClusterResourceTypes, prior: &Value) -> bool {
    is_bootstrapped_in_state(prior) && !is_all_data_lost(connections, prior, kind.token_field)
}

/// Refuses a plan that keeps the cluster, and deletes it at another address.
fn refuse_cluster_at_two_addresses(
    connections: &Connections,
    kind: ClusterResourceTypes,
    prior: &Value,
    is_delete: bool,
) -> Diagnostics {
    let name = format!("cluster {}", to_planned_cluster(prior).name);
    let resource = format!("{} {}", kind.cluster_type, cluster_token(kind, prior));
    refuse_if_at_two_addresses(
        connections,
        (kind.cluster_type, &name),
        (&resource, &PrivateState::default()),
        is_delete,
    )
}

fn cluster_token(kind: ClusterResourceTypes, block: &Value) -> &str {
    block.known(kind.token_field).unwrap_or_default()
}

fn replaced_by_empty_refusal(kind: ClusterResourceTypes, old: &PlannedCluster, new: &PlannedCluster) -> Diagnostic {
    SharedRefusal::ClusterReplacedByEmpty {
        cluster_resource_type: kind.cluster_type,
        member_resource_type: kind.member_type,
        old_name: &old.name,
        new_name: &new.name,
    }
    .into()
}
