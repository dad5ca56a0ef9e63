//! Plans that change a cluster's servers and restart its members. The decisions are in
//! [`crate::core::membership::member::join_and_restart_order`].

use std::collections::BTreeSet;

use crate::config::model::server::has_another_instance_id;
use crate::config::schema::member::MEMBER;
use crate::core::membership::member::join_and_restart_order::{
    PriorAndPlannedClusterSize, too_few_servers_stay_for_safe_restart,
};
use crate::core::reconcile::cluster_session::ClusterSession;
use crate::etcd::version::Version;
use crate::plugin::diagnostics::Diagnostic;
use crate::plugin::value::Value;

fn cluster_server_names(member: &Value) -> BTreeSet<&String> {
    member.known(MEMBER.cluster().servers()).into_iter().flatten().map(|(name, _)| name).collect()
}

/// Returns the prior and the planned number of servers in the cluster of an `etcd_member` or an `etcd_k3s_server`.
pub(crate) fn prior_and_planned_cluster_size(prior: &Value, planned: &Value) -> PriorAndPlannedClusterSize {
    let planned = cluster_server_names(planned).len();
    let prior_servers = if prior.is_null() { planned } else { cluster_server_names(prior).len() };
    PriorAndPlannedClusterSize { prior_servers, planned_servers: planned }
}

/// Whether the members that stay in the cluster are too few to restart safely before the new ones have joined.
pub(crate) fn too_few_members_stay_to_restart(prior: &Value, planned: &Value) -> bool {
    too_few_servers_stay_for_safe_restart(&cluster_server_names(prior), &cluster_server_names(planned))
}

/// Refuses to swap servers of a small cluster while `change` restarts its members, if new members can join only after
/// that. Reported once for each cluster.
pub(crate) fn refuse_server_swap_with_restart(
    session: &ClusterSession,
    prior: &Value,
    planned: &Value,
    change: &str,
) -> Option<Diagnostic> {
    let before = cluster_server_names(prior);
    let after = cluster_server_names(planned);
    if !too_few_servers_stay_for_safe_restart(&before, &after)
        || !session.once_per_run.mark_reported_if_first_in_run("two applies")
    {
        return None;
    }

    let only_in = |names: &BTreeSet<&String>, other_names| {
        names.difference(other_names).map(|name| name.as_str()).collect::<Vec<_>>().join(", ")
    };
    let leaving_servers = only_in(&before, &after);
    let incoming_servers = only_in(&after, &before);
    let detail = format!(
        "This plan removes {leaving_servers}, adds {incoming_servers}, and changes {change}. Terraform removes members first. The remaining members are too few for a \
         rolling restart without quorum loss, and {incoming_servers} can't join until they have restarted. This step changed nothing. Change the servers in one apply, \
         and {change} in the next.\n\nIf the new server itself causes the change, add {incoming_servers} in one apply and remove {leaving_servers} in the next; if \
         {leaving_servers} is down, remove it first."
    );
    Some(needs_two_applies_error(detail))
}

/// Refuses to add or replace another server together with a `change` during which etcd lets no member join. Reported
/// once for each cluster.
pub(crate) fn refuse_join_with_blocking_change(
    session: &ClusterSession,
    prior: &Value,
    planned: &Value,
    change: &str,
) -> Option<Diagnostic> {
    let joins = |name: &&String| {
        let [before, after] = [prior, planned].map(|member| member.get(MEMBER.cluster().servers()).entry(name));
        planned.known(MEMBER.server()) != Some(name) && (before.is_null() || has_another_instance_id(before, after))
    };
    let joining_server = cluster_server_names(planned).into_iter().find(joins)?;
    let detail = format!(
        "A new member joins on {joining_server}, and the plan also changes {change}. etcd accepts no new member in the middle of that change. This step \
         changed nothing. Revert {change} and apply, so that {joining_server} joins. Then make the change in the next apply."
    );
    session.once_per_run.mark_reported_if_first_in_run("two applies").then(|| needs_two_applies_error(detail))
}

/// Refuses to replace a member with one of a minor version that no other member runs, if the others can't restart
/// without it. `other_minors` are their minor versions.
pub(crate) fn refuse_replace_with_new_minor_version(planned: &Value, other_minors: &[u64]) -> Option<Diagnostic> {
    let (_, minor) = Version::parse(planned.known(MEMBER.version())?).ok()?.major_minor();
    let size = prior_and_planned_cluster_size(&Value::Null, planned);
    let have_all_answered = other_minors.len() + 1 == size.planned_servers;
    let join_needs_restart = true;
    if !have_all_answered
        || other_minors.contains(&minor)
        || !size.restart_must_wait_for_join(other_minors.len(), join_needs_restart)
    {
        return None;
    }
    let server = planned.known(MEMBER.server())?;
    let other_minor = other_minors.first()?;
    Some(needs_two_applies_error(format!(
        "This plan replaces the member on {server} with one that runs etcd 3.{minor}, and the others run 3.{other_minor}. It can't join until they have restarted, and \
         without it they are too few for a rolling restart. This step changed nothing. Replace the member with `version` set to a release of 3.{other_minor}, and \
         change `version` in the next apply."
    )))
}

fn needs_two_applies_error(detail: String) -> Diagnostic {
    Diagnostic::refusal("changes-need-two-applies", "These changes need two applies", detail)
}
