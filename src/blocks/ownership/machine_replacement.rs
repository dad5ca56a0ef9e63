//! Plans that replace the machines of a cluster. The decision is in [`crate::core::membership::servers::machine_replacement`].

pub(crate) mod warnings;

use std::collections::{BTreeMap, BTreeSet};

use super::bootstrap_status::is_bootstrapped_in_state;
use crate::config::model::server::{address_and_host_key_attributes, has_another_instance_id};
use crate::config::schema::cluster::CLUSTER;
use crate::config::schema::server::SERVER;
use crate::core::membership::servers::machine_replacement::{MachinePlan, UnavailableServers, find_quorum_risk};
use crate::core::reconcile::cluster_session::ClusterSession;
use crate::fleet::members::absent_members::AbsentMembers;
use crate::plugin::diagnostics::Diagnostics;
use crate::plugin::value::Value;

/// Warns of a plan that may replace too many machines of a bootstrapped cluster, or refuses it while the old machines
/// still work. A new `instance_id` that is known belongs to a machine that exists. `absent_members` queries
/// the members, and is awaited only if a machine may be replaced: Terraform plans a cluster before it refreshes the
/// members.
pub async fn check_replacements_keep_quorum(
    session: &ClusterSession,
    prior: &Value,
    planned: &Value,
    recovers: bool,
    absent_members: impl Future<Output = AbsentMembers>,
) -> Diagnostics {
    let after = planned.get(CLUSTER.servers());
    let machines = planned_machines(prior, planned);
    let cluster = prior.known(CLUSTER.name()).unwrap_or_default();
    let mut unavailable_servers = session.cluster_observations.unavailable_servers();
    let may_replace = machines.values().any(|plan| matches!(plan, MachinePlan::Replaced | MachinePlan::MayBeReplaced));
    // The plan within an apply has no refresh, and comes after the machines were replaced.
    if may_replace && let Some(unavailable_servers) = &mut unavailable_servers {
        let AbsentMembers { down, silent_voters, running } = absent_members.await;
        unavailable_servers.with_member_down = &down - &unavailable_servers.without_data;
        unavailable_servers.with_silent_voter = silent_voters;
        unavailable_servers.with_member_running = running;
    }

    let protection = planned.get(CLUSTER.deletion_protection());
    let has_unknown_id = |name: &String| after.entry(name).get(SERVER.instance_id()).is_unknown();
    let is_still_to_replace = |name: &String| {
        let has_new_machine = !has_unknown_id(name)
            && unavailable_servers.as_ref().is_none_or(|unavailable| unavailable.was_reached_without_member(name));
        machines[name] == MachinePlan::Replaced && !has_new_machine
    };
    let is_protected = matches!(protection, Value::Null | Value::Bool(true));
    let survivor = planned.known(CLUSTER.recovery().survivor()).filter(|_| recovers && is_protected);
    if let Some(survivor) = machines.keys().find(|name| survivor == Some(name.as_str()) && is_still_to_replace(name)) {
        return warnings::survivor_protected(cluster, survivor).into();
    }
    let can_prevent_loss = is_protected && !recovers && machines.keys().any(is_still_to_replace);
    let finding = find_quorum_risk(&machines, &unavailable_servers.unwrap_or_default()).map(|risk| {
        if risk.quorum_loss_is_certain && can_prevent_loss {
            let replaced = risk.replaced_servers.iter().filter(|name| machines[*name] == MachinePlan::Replaced);
            let (with_unknown_id, with_new_id) = replaced.cloned().partition(has_unknown_id);
            warnings::machines_protected(cluster, risk, with_new_id, with_unknown_id)
        } else {
            warnings::machines_may_be_replaced(cluster, risk)
        }
    });
    finding.into_iter().collect()
}

/// What the plan of a cluster does with the machine of each server in its state.
pub fn planned_machines(prior: &Value, planned: &Value) -> BTreeMap<String, MachinePlan> {
    let after = planned.get(CLUSTER.servers());
    let machines = prior.known(CLUSTER.servers()).into_iter().flatten().map(|(name, before)| {
        let machine = match after.is_unknown() {
            true => MachinePlan::MayBeReplaced,
            false => infer_machine_replacement(before, after.entry(name)),
        };
        (name.clone(), machine)
    });
    machines.collect()
}

fn infer_machine_replacement(before: &Value, after: &Value) -> MachinePlan {
    if after.is_null() {
        return MachinePlan::LeavesCluster;
    }
    if after.is_unknown() {
        return MachinePlan::MayBeReplaced;
    }
    if has_another_instance_id(before, after) {
        return MachinePlan::Replaced;
    }

    // A change that the user has written down explains why the server is looked at again.
    let has_known_change = |field| after.get(field).is_wholly_known() && after.get(field) != before.get(field);
    let addresses = [SERVER.private_address(), SERVER.public_address(), SERVER.ssh().host()];
    let has_unknown_address = addresses.iter().any(|address| after.get(address).is_unknown());
    // So does an `instance_id` that is added or removed. After an import, the state has no revision to compare with.
    let is_explained = has_known_change(SERVER.instance_id().untyped())
        || before.get(SERVER.machine_revision()).is_null()
        || address_and_host_key_attributes().into_iter().any(has_known_change);
    let has_unexplained_revision = after.get(SERVER.machine_revision()).is_unknown() && !is_explained;
    if has_unknown_address || has_unexplained_revision { MachinePlan::MayBeReplaced } else { MachinePlan::Stays }
}

/// How much of the cluster a refresh found on a server.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ServerContentsAtRefresh {
    /// The server was not reached.
    Unreachable,
    NoClusterFiles,
    /// Files of the cluster, and no data of a member.
    ClusterFilesWithoutData,
    MemberData,
}

/// Records for the plan which servers are unreachable or have no member data, and warns of new machines in a cluster
/// that still has data. Servers in `unwritten_servers` never got any files, and cause no warning.
pub fn record_unavailable_servers<'a>(
    session: &ClusterSession,
    state: &Value,
    unwritten_servers: &BTreeSet<String>,
    machines: impl Iterator<Item = (&'a str, ServerContentsAtRefresh)>,
) -> Diagnostics {
    let mut unavailable_servers = UnavailableServers::default();
    let mut new_machines = Vec::new();
    for (name, contents) in machines {
        match contents {
            ServerContentsAtRefresh::Unreachable => unavailable_servers.unreachable.insert(name.to_owned()),
            ServerContentsAtRefresh::NoClusterFiles | ServerContentsAtRefresh::ClusterFilesWithoutData => {
                unavailable_servers.without_data.insert(name.to_owned())
            }
            ServerContentsAtRefresh::MemberData => continue,
        };
        if contents == ServerContentsAtRefresh::NoClusterFiles && !unwritten_servers.contains(name) {
            new_machines.push(name);
        }
    }
    session.cluster_observations.record_unavailable_servers(unavailable_servers);
    if new_machines.is_empty()
        || !is_bootstrapped_in_state(state)
        || session.cluster_observations.bootstrapped_cluster_lost_all_data()
    {
        return Diagnostics::new();
    }

    let cluster = state.known(CLUSTER.name()).unwrap_or_default();
    warnings::machines_are_new(cluster, new_machines).into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fleet::servers::connections::Connections;
    use crate::plugin::diagnostics::Diagnostic;

    /// The code for a plan that gives all three servers this `instance_id`.
    async fn code(id: Value, protection: Value, recovers: bool, refresh: Option<&[&str]>) -> Option<&'static str> {
        let cluster = |id: Value| {
            let server = Value::object([("instance_id", id), ("machine_revision", "1".into())]);
            let servers = Value::object(["a1", "b1", "c1"].map(|name| (name, server.clone())));
            Value::object([("servers", servers), ("deletion_protection", protection.clone())])
        };
        let session = Connections::default().session_without_token("token");
        if let Some(unreachable) = refresh {
            let unreachable = unreachable.iter().map(ToString::to_string).collect();
            session
                .cluster_observations
                .record_unavailable_servers(UnavailableServers { unreachable, ..Default::default() });
        }
        let (prior, planned) = (cluster("old".into()), cluster(id));
        let reported =
            check_replacements_keep_quorum(&session, &prior, &planned, recovers, async { AbsentMembers::default() })
                .await;
        reported.iter().find_map(|one| one.code)
    }

    #[tokio::test]
    async fn a_certain_loss_is_refused_unless_the_user_or_an_emergency_says_otherwise() {
        let (refused, warned) = (Some("machines-protected"), Some("machines-may-be-replaced"));
        for protection in [Value::Null, true.into()] {
            let code = |id, recovers, refresh| code(id, protection.clone(), recovers, refresh);
            assert_eq!(code(Value::Unknown, false, Some(&[])).await, refused);
            assert_eq!(code(Value::Unknown, false, None).await, refused, "without a refresh");
            assert_eq!(code("new".into(), false, Some(&[])).await, refused, "the old machines still work");
            assert_eq!(code(Value::Unknown, true, Some(&[])).await, warned, "a recovery");
            assert_eq!(code("new".into(), false, None).await, warned, "the plan within an apply");
            for id in [Value::Unknown, "new".into()] {
                assert_eq!(
                    code(id.clone(), false, Some(&["a1", "b1", "c1"])).await,
                    refused,
                    "no login proves nothing"
                );
                assert_eq!(code(id, true, Some(&["a1", "b1", "c1"])).await, warned, "a rollback of a lost cluster");
            }
            assert_eq!(code("old".into(), false, Some(&[])).await, None);
        }
        assert_eq!(
            code(Value::Unknown, false.into(), false, Some(&["a1", "b1", "c1"])).await,
            warned,
            "a lost cluster"
        );
        assert_eq!(code(Value::Unknown, Value::Null, false, Some(&["a1", "b1"])).await, refused, "its last copy");
        assert_eq!(code(Value::Unknown, false.into(), false, Some(&[])).await, warned);
    }

    /// The finding for a plan that gives a1 this `instance_id`, while the servers in `unreachable` were not reached.
    async fn replace_a1(id: Value, unreachable: &[&str], absent: AbsentMembers, recovers: bool) -> Diagnostic {
        let cluster = |id: Value| {
            let server = |id: Value| Value::object([("instance_id", id), ("machine_revision", "1".into())]);
            let servers = [("a1", server(id)), ("b1", server("old".into())), ("c1", server("old".into()))];
            Value::object([("servers", Value::object(servers))])
        };
        let session = Connections::default().session_without_token("token");
        let unavailable = UnavailableServers { unreachable: names(unreachable), ..Default::default() };
        session.cluster_observations.record_unavailable_servers(unavailable);
        let (prior, planned) = (cluster("old".into()), cluster(id));
        let reported = check_replacements_keep_quorum(&session, &prior, &planned, recovers, async { absent }).await;
        reported.into_iter().next().expect("a finding")
    }

    fn names(names: &[&str]) -> BTreeSet<String> {
        names.iter().map(ToString::to_string).collect()
    }

    fn absent(down: &[&str], silent_voters: &[&str], running: &[&str]) -> AbsentMembers {
        AbsentMembers { down: names(down), silent_voters: names(silent_voters), running: names(running) }
    }

    #[tokio::test]
    async fn a_member_that_runs_still_has_its_old_machine() {
        let (refused, warned) = (Some("machines-protected"), Some("machines-may-be-replaced"));
        for id in [Value::Unknown, "new".into()] {
            let survivor = || absent(&["a1"], &["b1", "c1"], &["a1"]);
            assert_eq!(replace_a1(id.clone(), &["b1", "c1"], survivor(), false).await.code, refused);
            assert_eq!(replace_a1(id.clone(), &["b1", "c1"], survivor(), true).await.code, warned, "a recovery");
            let without_ssh = absent(&[], &["c1"], &["a1"]);
            assert_eq!(replace_a1(id.clone(), &["a1", "c1"], without_ssh, false).await.code, refused);
            let dead = absent(&["b1"], &["a1", "c1"], &["b1"]);
            assert_eq!(replace_a1(id, &["a1", "c1"], dead, false).await.code, refused);
        }
    }

    #[tokio::test]
    async fn only_the_refusal_of_unknown_ids_offers_a_target() {
        for (id, offers_target) in [(Value::Unknown, true), ("new".into(), false)] {
            let refusal = replace_a1(id, &["c1"], absent(&[], &["c1"], &[]), false).await;
            assert_eq!(refusal.code, Some("machines-protected"));
            assert_eq!(refusal.detail.contains("terraform apply -target="), offers_target, "{}", refusal.detail);
        }
    }

    #[tokio::test]
    async fn a_recovery_keeps_the_machine_of_its_survivor() {
        let code = async |survivor: &str, id: Value, protection: Value, absent: AbsentMembers| {
            let cluster = |id: Value| {
                let server = |id: Value| Value::object([("instance_id", id), ("machine_revision", "1".into())]);
                let servers = [("a1", server(id)), ("b1", server("old".into())), ("c1", server("old".into()))];
                let recovery = Value::object([("survivor", survivor.into())]);
                let protection = ("deletion_protection", protection.clone());
                Value::object([("servers", Value::object(servers)), ("recovery", recovery), protection])
            };
            let session = Connections::default().session_without_token("token");
            session.cluster_observations.record_unavailable_servers(UnavailableServers::default());
            let (prior, planned) = (cluster("old".into()), cluster(id));
            let reported = check_replacements_keep_quorum(&session, &prior, &planned, true, async { absent }).await;
            reported.iter().find_map(|one| one.code)
        };
        let (refused, warned) = (Some("recovery-survivor-replaced"), Some("machines-may-be-replaced"));
        let stopped = || absent(&["a1", "b1", "c1"], &[], &[]);
        assert_eq!(code("a1", Value::Unknown, Value::Null, stopped()).await, refused);
        assert_eq!(code("a1", "new".into(), Value::Null, absent(&["a1", "b1"], &[], &["a1"])).await, refused);
        assert_eq!(code("a1", "new".into(), Value::Null, stopped()).await, warned, "its volume has moved already");
        assert_eq!(code("a1", Value::Unknown, false.into(), stopped()).await, warned);
        assert_eq!(code("b1", Value::Unknown, Value::Null, stopped()).await, warned);
    }

    #[test]
    fn adding_or_removing_an_instance_id_replaces_no_machine() {
        let plan = |before: Option<&str>, after: Option<&str>| {
            let before = Value::object([("instance_id", before.into()), ("machine_revision", "1".into())]);
            let after = Value::object([("instance_id", after.into()), ("machine_revision", Value::Unknown)]);
            infer_machine_replacement(&before, &after)
        };
        assert_eq!(plan(None, Some("i-1")), MachinePlan::Stays);
        assert_eq!(plan(Some("i-1"), None), MachinePlan::Stays);
        assert_eq!(plan(Some("i-1"), Some("i-2")), MachinePlan::Replaced);
        assert_eq!(plan(Some("i-1"), Some("i-1")), MachinePlan::MayBeReplaced);
    }
}
