//! Plans that replace the machines of a cluster. The decision is in [`crate::core::membership::servers::machine_replacement`].

pub(crate) mod warnings;

use std::collections::{BTreeMap, BTreeSet};

use super::bootstrap_status::is_bootstrapped_in_state;
use crate::config::model::server::{address_and_host_key_attributes, has_another_instance_id};
use crate::config::schema::cluster::CLUSTER;
use crate::config::schema::server::SERVER;
use crate::core::membership::member_state::MemberState;
use crate::core::membership::servers::machine_replacement::{MachinePlan, UnavailableServers, find_quorum_risk};
use crate::core::reconcile::cluster_session::ClusterSession;
use crate::fleet::members::member_states::DownMember;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::Value;
use warnings::MachineReplacementDiagnostic;

/// Warns of a plan that may replace too many machines of a bootstrapped cluster, or refuses it. `down_members` queries
/// the members, and is awaited only if a machine may be replaced: Terraform plans a cluster before it refreshes the
/// members.
pub async fn check_replacements_keep_quorum(
    session: &ClusterSession,
    prior: &Value,
    planned: &Value,
    down_members: impl Future<Output = Vec<DownMember>>,
) -> Diagnostics {
    let after = planned.get(CLUSTER.servers());
    let machines: BTreeMap<String, MachinePlan> = prior
        .known(CLUSTER.servers())
        .into_iter()
        .flatten()
        .map(|(name, before)| {
            if after.is_unknown() {
                (name.clone(), MachinePlan::MayBeReplaced)
            } else {
                (name.clone(), infer_machine_replacement(before, after.entry(name)))
            }
        })
        .collect();
    let cluster = prior.known(CLUSTER.name()).unwrap_or_default();
    let is_protected = planned.known(CLUSTER.deletion_protection()) == Some(true);
    let mut unavailable_servers = session.cluster_observations.unavailable_servers();
    let may_replace = machines.values().any(|plan| matches!(plan, MachinePlan::Replaced | MachinePlan::MayBeReplaced));
    // The plan within an apply has no refresh, and comes after the machines were replaced.
    if may_replace && let Some(unavailable_servers) = &mut unavailable_servers {
        let reachable_members =
            down_members.await.into_iter().filter(|member| member.state != MemberState::Unreachable);
        unavailable_servers.with_member_down = reachable_members
            .map(|member| member.server)
            .filter(|name| !unavailable_servers.without_data.contains(name))
            .collect();
    }

    let finding = find_quorum_risk(&machines, &unavailable_servers.unwrap_or_default()).map(|risk| {
        if risk.quorum_loss_is_certain && is_protected {
            MachineReplacementDiagnostic::QuorumLossRefused { cluster, risk }
        } else {
            MachineReplacementDiagnostic::MayLoseQuorum { cluster, risk }
        }
    });
    finding.into_iter().map(Diagnostic::from).collect()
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
    Diagnostic::from(MachineReplacementDiagnostic::MachinesAreNew { cluster, servers: new_machines }).into()
}

#[cfg(test)]
mod tests {
    use super::*;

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
