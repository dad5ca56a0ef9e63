//! Refuses a plan in which a new cluster would replace a founded one. The decisions are in [`crate::core::membership::rebootstrap`].

use super::bootstrapped::{as_known, is_bootstrapped_in_state, is_lost, observed_bootstrapped};
use super::objects::refuse_twice;
use crate::config::model::private_state::PrivateState;
use crate::config::refusals::SharedRefusal;
use crate::config::schema::cluster::CLUSTER;
use crate::config::schema::k3s::K3S_CLUSTER;
use crate::config::schema::server::SERVER;
use crate::core::membership::rebootstrap::PlannedCluster;
use crate::fleet::run_notes::{self, NoteSubject, PlanEvent};
use crate::fleet::servers::connections::Connections;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::field::Field;
use crate::plugin::value::Value;

/// A plan can't refuse that: Terraform does not ask the provider about the delete of a tainted object.
pub const TAINTED: &str =
    " If Terraform replaces the cluster because it is tainted, run `terraform untaint` for this resource, and apply.";

fn subject(kind: ClusterResourceTypes, cluster: PlannedCluster) -> NoteSubject {
    let resource_type = kind.cluster.to_owned();
    NoteSubject::Cluster { resource_type, cluster }
}

/// Returns a cluster on the same servers to which another alias does the opposite.
fn note_and_find_opposite(
    kind: ClusterResourceTypes,
    event: PlanEvent,
    cluster: &PlannedCluster,
) -> Option<PlannedCluster> {
    match run_notes::note_and_find_opposite(&subject(kind, cluster.clone()), event)? {
        NoteSubject::Cluster { cluster, .. } => Some(cluster),
        _ => None,
    }
}

/// A cluster was made or taken away.
pub fn done(kind: ClusterResourceTypes, block: &Value) {
    run_notes::note(&subject(kind, planned(block)), PlanEvent::Done);
}

#[derive(Clone, Copy)]
pub struct ClusterResourceTypes {
    /// The block of the cluster.
    pub cluster: &'static str,
    /// The block of its members.
    pub member: &'static str,
    /// The attribute that sets it apart.
    pub token: Field<String>,
}

pub const ETCD: ClusterResourceTypes = ClusterResourceTypes {
    cluster: "etcd_cluster",
    member: "etcd_member",
    token: CLUSTER.token(),
};
pub const K3S: ClusterResourceTypes = ClusterResourceTypes {
    cluster: "etcd_k3s_cluster",
    member: "etcd_k3s_server",
    token: K3S_CLUSTER.id(),
};

fn planned(block: &Value) -> PlannedCluster {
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

/// The plan of a delete.
pub fn goes(connections: &Connections, kind: ClusterResourceTypes, prior: &Value) -> Diagnostics {
    let prior = &as_known(prior, observed_bootstrapped(connections, prior, kind.token));
    let mut diagnostics = refuse_twice_cluster(connections, kind, prior, true);
    let cluster = planned(prior);
    if prior.known(CLUSTER.deletion_protection()) == Some(true) {
        let (resource_type, cluster_name) = (kind.cluster, &cluster.name);
        diagnostics.push(
            SharedRefusal::ClusterDeletionProtected {
                resource_type,
                cluster_name,
            }
            .into(),
        );
    }
    if has_data(connections, kind, prior) {
        let new = connections.with_planned_clusters(kind.cluster, |clusters| {
            clusters.record_destroy(token(kind, prior), cluster.clone())
        });
        let elsewhere = note_and_find_opposite(kind, PlanEvent::Goes, &cluster);
        diagnostics.extend(new.flatten().or(elsewhere).map(|new| refusal(kind, &cluster, &new)));
    }
    if let Some(token) = prior.known(kind.token) {
        connections.session(token).plans.record_cluster_destroyed();
    }
    diagnostics
}

/// The plan of a create, or of a change. A replacement has both.
pub fn comes_or_stays(
    connections: &Connections,
    kind: ClusterResourceTypes,
    prior: &Value,
    planned_block: &Value,
) -> Diagnostics {
    if !prior.is_null() {
        if has_data(connections, kind, prior) {
            connections.with_planned_clusters(kind.cluster, |clusters| {
                clusters.record_retain(token(kind, prior), planned(prior))
            });
        }
        return refuse_twice_cluster(connections, kind, prior, false);
    }
    let new = planned(planned_block);
    let old = connections.with_planned_clusters(kind.cluster, |clusters| clusters.record_create(new.clone()));
    let elsewhere = note_and_find_opposite(kind, PlanEvent::Comes, &new);
    let old = old.flatten().or(elsewhere);
    old.map(|old| refusal(kind, &old, &new)).into_iter().collect()
}

fn has_data(connections: &Connections, kind: ClusterResourceTypes, prior: &Value) -> bool {
    is_bootstrapped_in_state(prior) && !is_lost(connections, prior, kind.token)
}

/// Refuses a plan that keeps the cluster, and deletes it at another address.
fn refuse_twice_cluster(
    connections: &Connections,
    kind: ClusterResourceTypes,
    prior: &Value,
    goes: bool,
) -> Diagnostics {
    let name = format!("cluster {}", planned(prior).name);
    let thing = format!("{} {}", kind.cluster, token(kind, prior));
    refuse_twice(
        connections,
        (kind.cluster, &name),
        (&thing, &PrivateState::default()),
        goes,
    )
}

fn token(kind: ClusterResourceTypes, block: &Value) -> &str {
    block.known(kind.token).unwrap_or_default()
}

fn refusal(kind: ClusterResourceTypes, old: &PlannedCluster, new: &PlannedCluster) -> Diagnostic {
    SharedRefusal::ClusterReplacedByEmpty {
        cluster_resource_type: kind.cluster,
        member_resource_type: kind.member,
        old_name: &old.name,
        new_name: &new.name,
    }
    .into()
}
