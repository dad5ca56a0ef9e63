//! Tells the deletes of a cluster's keys, users and roles whether the run destroys the cluster too. Terraform plans
//! those deletes first, and perhaps in another process. So the cluster's plan leaves a note, and the delete reads the
//! notes of the whole plan.

use crate::config::model::private_state::{PrivateFlag, PrivateState};
use crate::config::schema::cluster::CLUSTER;
use crate::core::membership::leaving::ClusterPlan;
use crate::fleet::run_notes::{NoteSubject, PlanEvent, current_run_id, last_event_in_run, note};
use crate::fleet::servers::connections::Connections;
use crate::plugin::value::Value;

fn subject_by_token(cluster: &Value) -> NoteSubject {
    NoteSubject::ClusterWithToken(cluster.known(CLUSTER.token()).unwrap_or_default().to_owned())
}

fn successor_subject(cluster: &Value) -> NoteSubject {
    NoteSubject::SuccessorOfCluster(cluster.known(CLUSTER.name()).unwrap_or_default().to_owned())
}

/// Records in the run's notes that the plan destroys this cluster.
pub fn record_planned_destroy(cluster: &Value) {
    note(&subject_by_token(cluster), PlanEvent::Goes);
}

/// Records in the run's notes that the plan may replace the cluster of this name. Terraform does not tell the provider
/// which object a create replaces.
pub fn record_possible_replacement(cluster: &Value) {
    note(&successor_subject(cluster), PlanEvent::Comes);
}

pub fn record_created(cluster: &Value) {
    note(&successor_subject(cluster), PlanEvent::Done);
}

/// Extends the private state of a planned delete in this cluster with what [`planned_outcome`] needs during the apply.
pub fn private_state_for_delete(connections: &Connections, cluster: &Value, mut private: PrivateState) -> PrivateState {
    // Shows that the notes of the plan are still there.
    note(&NoteSubject::DeleteInCluster, PlanEvent::Goes);
    private.delete_run_id = current_run_id();
    let token = cluster.known(CLUSTER.token());
    let stays = token.is_some_and(|token| connections.session(token).plans.cluster_stays());
    private
        .with_flag_set_to(stays, PrivateFlag::ClusterStays)
        .with_flag_set_to(connections.allows_unreachable(), PrivateFlag::AllowsUnreachable)
}

/// Returns whether the plan that made this private state keeps or destroys the cluster, as far as its notes show.
pub fn planned_outcome(cluster: &Value, private: &PrivateState) -> ClusterPlan {
    let noted = |subject: &NoteSubject| last_event_in_run(private.delete_run_id.as_deref()?, subject);
    if noted(&subject_by_token(cluster)) == Some(PlanEvent::Goes) {
        ClusterPlan::MayBeDestroyed
    } else if noted(&successor_subject(cluster)) == Some(PlanEvent::Comes) {
        ClusterPlan::Unknown
    } else if private.has_flag(PrivateFlag::ClusterStays) || noted(&NoteSubject::DeleteInCluster).is_some() {
        ClusterPlan::Stays
    } else {
        ClusterPlan::Unknown
    }
}
