//! Plans that give a member another Terraform address without a `moved` block. The decision is in
//! [`crate::core::membership::terraform::missing_moved_block`].

use crate::config::field::Field;
use crate::config::model::server::has_another_instance_id;
use crate::config::refusals;
use crate::config::schema::cluster::CLUSTER;
use crate::config::schema::server::SERVER;
use crate::config::warnings;
use crate::core::membership::cluster_token::ClusterToken;
use crate::core::membership::servers::machine_replacement::MachinePlan;
use crate::core::membership::terraform::missing_moved_block::{MemberObjectPlan, MissingMovedBlock};
use crate::core::reconcile::cluster_session::ClusterSession;
use crate::fleet::run_phase::RunPhase;
use crate::fleet::servers::connections::Connections;
use crate::plugin::diagnostics::Diagnostic;
use crate::plugin::value::Value;

/// Records the finished plan of an existing cluster for the plans of its members.
pub fn record_cluster_plan(session: &ClusterSession, prior: &Value, planned: &Value) {
    let servers_in_update = prior.known(CLUSTER.servers()).filter(|_| prior != planned);
    let planned_servers = planned.get(CLUSTER.servers());
    let machines = servers_in_update.into_iter().flatten().map(|(name, before)| {
        let machine = if planned_servers.is_unknown() {
            MachinePlan::MayBeReplaced
        } else {
            machine_plan_from_arguments(before, planned_servers.entry(name))
        };
        (name.clone(), machine)
    });
    session.member_plans.record_cluster(machines.collect());
}

/// What the arguments of a server say about its machine. Computed attributes say nothing, since they are also unknown
/// if the `etcd_server` only lacks a `moved` block.
fn machine_plan_from_arguments(before: &Value, after: &Value) -> MachinePlan {
    let identity = [SERVER.private_address(), SERVER.public_address(), SERVER.ssh().host_key()];
    let has_other_value = |field: &Field<String>| {
        let (before, after) = (before.get(field), after.get(field));
        !before.is_null() && !after.is_null() && before != after
    };
    if after.is_null() {
        MachinePlan::LeavesCluster
    } else if after.is_unknown() {
        MachinePlan::MayBeReplaced
    } else if has_another_instance_id(before, after) {
        MachinePlan::Replaced
    } else if identity.iter().any(has_other_value) {
        MachinePlan::MayBeReplaced
    } else {
        MachinePlan::Stays
    }
}

/// Records the plan of a member's object, and returns a warning or a refusal if the member lacks a `moved` block.
pub(super) fn record_and_check_member_plan(
    connections: &Connections,
    resource_type: &str,
    token: &ClusterToken,
    server: &str,
    plan: MemberObjectPlan,
) -> Option<Diagnostic> {
    let token_in_state = connections.cluster_session(token).member_plans.token_before_recovery();
    let session = connections.cluster_session(token_in_state.as_deref().unwrap_or(token));
    let finding = session.member_plans.record_and_check(server, plan)?;
    // An apply plans creates and deposed objects again, without the calls that show which addresses stay.
    if !RunPhase::of_cluster(&session).shows_member_plan() {
        return None;
    }
    Some(match finding {
        MissingMovedBlock::MemberMayLeave => warnings::member_block_renamed(resource_type, server),
        MissingMovedBlock::MemberWouldLeave => refusals::member_block_moved(resource_type, server),
    })
}
