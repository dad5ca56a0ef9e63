//! Whether a run destroys a cluster, for the deletes of what the cluster stores. Terraform plans those deletes first, and perhaps in another process.
//! So the cluster's plan leaves a note, and the delete reads the notes of the whole plan.

use crate::config::model::private_state::{Note, PrivateState};
use crate::config::schema::cluster::CLUSTER;
use crate::core::membership::leaving::ClusterPlan;
use crate::fleet::other_aliases::{Event, tell, this_run, told};
use crate::fleet::servers::connections::Connections;
use crate::plugin::value::Value;

/// Shows that the notes of a plan are still there.
const PLANNED: &str = "a delete in a cluster";

fn by_token(cluster: &Value) -> String {
    format!(
        "cluster with the token {}",
        cluster.known(CLUSTER.token()).unwrap_or_default()
    )
}

fn by_name(cluster: &Value) -> String {
    format!(
        "cluster with the name {}",
        cluster.known(CLUSTER.name()).unwrap_or_default()
    )
}

/// The plan destroys this cluster.
pub fn note_destroy(cluster: &Value) {
    tell(&by_token(cluster), Event::Goes);
}

/// The plan may replace the cluster of this name. Terraform does not tell the provider which object a create replaces.
pub fn note_replacement(cluster: &Value) {
    tell(&by_name(cluster), Event::Comes);
}

pub fn note_created(cluster: &Value) {
    tell(&by_name(cluster), Event::Done);
}

/// The private state for a delete in this cluster, with what is needed to learn the cluster's fate.
pub fn remember(connections: &Connections, cluster: &Value, mut private: PrivateState) -> PrivateState {
    tell(PLANNED, Event::Goes);
    private.run = this_run();
    let token = cluster.known(CLUSTER.token());
    let stays = token.is_some_and(|token| connections.session(token).plans.cluster_stays());
    private.with_if(stays, Note::ClusterStays)
}

/// The fate of the cluster in the plan that made this private state.
pub fn of(cluster: &Value, private: &PrivateState) -> ClusterPlan {
    let noted = |subject: &str| told(private.run.as_deref()?, subject);
    if noted(&by_token(cluster)) == Some(Event::Goes) {
        ClusterPlan::Goes
    } else if noted(&by_name(cluster)) == Some(Event::Comes) {
        ClusterPlan::Unknown
    } else if private.has(Note::ClusterStays) || noted(PLANNED).is_some() {
        ClusterPlan::Stays
    } else {
        ClusterPlan::Unknown
    }
}
