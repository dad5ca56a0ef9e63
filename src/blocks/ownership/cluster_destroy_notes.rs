//! Tells the deletes of a cluster's keys, users and roles whether the run destroys the cluster too. Terraform plans
//! those deletes first, and perhaps in another process. So the cluster's plan leaves a note, and the delete reads the
//! notes of the whole plan. A saved plan may be applied without them, so that of a whole destroy says it itself.

use crate::config::model::private_state::{PrivateFlag, PrivateState};
use crate::config::refusals;
use crate::config::schema::cluster::CLUSTER;
use crate::core::membership::leaving::PlannedClusterOutcome;
use crate::fleet::run_notes::{RunNoteEvent, RunNoteSubject, append_note, current_run_id, last_event_in_run};
use crate::fleet::run_phase::RunPhase;
use crate::fleet::servers::connections::Connections;
use crate::fleet::terraform_command;
use crate::plugin::diagnostics::Diagnostic;
use crate::plugin::value::Value;

fn note_subject_for_cluster_token(cluster: &Value) -> RunNoteSubject {
    RunNoteSubject::ClusterWithToken(cluster.known(CLUSTER.token()).unwrap_or_default().to_owned())
}

fn note_subject_for_cluster_name(cluster: &Value) -> RunNoteSubject {
    RunNoteSubject::ClusterWithName(cluster.known(CLUSTER.name()).unwrap_or_default().to_owned())
}

fn note_subject_for_successor_cluster(cluster: &Value) -> RunNoteSubject {
    RunNoteSubject::SuccessorOfCluster(cluster.known(CLUSTER.name()).unwrap_or_default().to_owned())
}

/// Records in the run's notes that the state has this cluster. It stays unless a plan then destroys it.
pub fn record_refresh(cluster: &Value) {
    append_note(&note_subject_for_cluster_token(cluster), RunNoteEvent::Comes);
}

/// Whether this run destroys everything in a state that has this cluster. A second state does not have it.
pub fn is_in_whole_destroy(cluster: &Value) -> bool {
    let last_event = |run: String| last_event_in_run(&run, &note_subject_for_cluster_token(cluster));
    terraform_command::is_whole_destroy() && current_run_id().and_then(last_event).is_some()
}

/// Records in the run's notes that the plan destroys this cluster.
pub fn record_planned_destroy(cluster: &Value) {
    if !RunPhase::current().precedes_destroy() {
        append_note(&note_subject_for_cluster_token(cluster), RunNoteEvent::Goes);
        append_note(&note_subject_for_cluster_name(cluster), RunNoteEvent::Goes);
    }
}

fn note_subject_for_targeted_member(cluster: &Value) -> RunNoteSubject {
    RunNoteSubject::TargetedMemberOf(cluster.known(CLUSTER.name()).unwrap_or_default().to_owned())
}

/// Records in the run's notes that a destroy with `-target` deletes a member of this cluster.
pub fn record_planned_member_delete(cluster: &Value) {
    if terraform_command::is_destroy()
        && !terraform_command::is_whole_destroy()
        && !RunPhase::current().precedes_destroy()
    {
        append_note(&note_subject_for_targeted_member(cluster), RunNoteEvent::Goes);
    }
}

/// Refuses a delete in a cluster that stays, if the destroy of one of its members has brought it along by `depends_on`.
/// The plan can't refuse, since it comes before the plans of both the member and the cluster.
pub fn refuse_delete_beside_targeted_member(cluster: &Value, private: &PrivateState) -> Option<Diagnostic> {
    last_event_in_run(private.run_id_of_delete_plan.as_deref()?, &note_subject_for_targeted_member(cluster))?;
    (!plan_destroys_cluster_of_name(cluster, private))
        .then(|| refusals::destroy_takes_dependents(cluster.known(CLUSTER.name()).unwrap_or_default()))
}

/// Whether the plan that made this private state destroys a cluster of this name, for a block that lacks its token.
pub fn plan_destroys_cluster_of_name(cluster: &Value, private: &PrivateState) -> bool {
    let run = private.run_id_of_delete_plan.as_deref();
    run.and_then(|run| last_event_in_run(run, &note_subject_for_cluster_name(cluster))) == Some(RunNoteEvent::Goes)
}

/// Records in the run's notes that the plan may replace the cluster of this name. Terraform does not tell the provider
/// which object a create replaces.
pub fn record_possible_replacement(cluster: &Value) {
    append_note(&note_subject_for_successor_cluster(cluster), RunNoteEvent::Comes);
}

pub fn record_cluster_created(cluster: &Value) {
    append_note(&note_subject_for_successor_cluster(cluster), RunNoteEvent::Done);
}

/// Extends the private state of a planned delete in this cluster with what [`planned_cluster_outcome`] needs during the
/// apply.
pub fn private_state_for_delete(connections: &Connections, cluster: &Value, mut private: PrivateState) -> PrivateState {
    // Shows that the notes of the plan are still there.
    append_note(&RunNoteSubject::DeleteInCluster, RunNoteEvent::Goes);
    private.run_id_of_delete_plan = current_run_id();
    let token = cluster.known(CLUSTER.token());
    let keeps_cluster =
        token.is_some_and(|token| connections.cluster_session(token).shared_plan_info.plan_keeps_cluster());
    private
        .with_flag_set_to(keeps_cluster, PrivateFlag::PlanKeepsCluster)
        .with_flag_set_to(connections.allows_unreachable(), PrivateFlag::DeletePlanAllowedUnreachable)
}

/// Returns whether the plan that made this private state keeps or destroys the cluster, as far as its notes show, or
/// else the plan itself. Here `MayBeDestroyed` is certain.
pub fn planned_cluster_outcome(cluster: &Value, private: &PrivateState) -> PlannedClusterOutcome {
    let last_event = |subject: &RunNoteSubject| last_event_in_run(private.run_id_of_delete_plan.as_deref()?, subject);
    if last_event(&note_subject_for_cluster_token(cluster)) == Some(RunNoteEvent::Goes) {
        PlannedClusterOutcome::MayBeDestroyed
    } else if last_event(&note_subject_for_successor_cluster(cluster)) == Some(RunNoteEvent::Comes) {
        PlannedClusterOutcome::Unknown
    } else if private.has_flag(PrivateFlag::PlanKeepsCluster) || last_event(&RunNoteSubject::DeleteInCluster).is_some()
    {
        PlannedClusterOutcome::Stays
    } else if private.has_flag(PrivateFlag::PlanDestroysCluster) {
        PlannedClusterOutcome::MayBeDestroyed
    } else {
        PlannedClusterOutcome::Unknown
    }
}
