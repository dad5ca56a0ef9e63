//! Whether a run destroys a cluster, for the deletes of what the cluster stores. Terraform plans those deletes first, and perhaps in another process.
//! So the cluster's plan leaves a note, and the delete reads the notes of the whole plan.

use crate::config::model::private_state::{Note, PrivateState};
use crate::config::schema::cluster::CLUSTER;
use crate::core::membership::leaving::ClusterPlan;
use crate::fleet::run_notes::{Event, Subject, last, note, this_run};
use crate::fleet::servers::connections::Connections;
use crate::plugin::value::Value;

fn by_token(cluster: &Value) -> Subject {
    Subject::ClusterWithToken(cluster.known(CLUSTER.token()).unwrap_or_default().to_owned())
}

fn successor(cluster: &Value) -> Subject {
    Subject::SuccessorOfCluster(cluster.known(CLUSTER.name()).unwrap_or_default().to_owned())
}

/// The plan destroys this cluster.
pub fn note_destroy(cluster: &Value) {
    note(&by_token(cluster), Event::Goes);
}

/// The plan may replace the cluster of this name. Terraform does not tell the provider which object a create replaces.
pub fn note_replacement(cluster: &Value) {
    note(&successor(cluster), Event::Comes);
}

pub fn note_created(cluster: &Value) {
    note(&successor(cluster), Event::Done);
}

/// The private state for a delete in this cluster, with what is needed to learn the cluster's fate.
pub fn remember(connections: &Connections, cluster: &Value, mut private: PrivateState) -> PrivateState {
    // Shows that the notes of the plan are still there.
    note(&Subject::DeleteInCluster, Event::Goes);
    private.run = this_run();
    let token = cluster.known(CLUSTER.token());
    let stays = token.is_some_and(|token| connections.session(token).plans.cluster_stays());
    private
        .with_if(stays, Note::ClusterStays)
        .with_if(connections.allows_unreachable(), Note::AllowsUnreachable)
}

/// The fate of the cluster in the plan that made this private state.
pub fn planned_outcome(cluster: &Value, private: &PrivateState) -> ClusterPlan {
    let noted = |subject: &Subject| last(private.run.as_deref()?, subject);
    if noted(&by_token(cluster)) == Some(Event::Goes) {
        ClusterPlan::MayBeDestroyed
    } else if noted(&successor(cluster)) == Some(Event::Comes) {
        ClusterPlan::Unknown
    } else if private.has(Note::ClusterStays) || noted(&Subject::DeleteInCluster).is_some() {
        ClusterPlan::Stays
    } else {
        ClusterPlan::Unknown
    }
}
