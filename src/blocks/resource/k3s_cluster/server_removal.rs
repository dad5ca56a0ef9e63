//! The refusals and warnings about servers that are removed from `servers`, or renamed.

use std::collections::BTreeMap;

use super::decode_cluster;
use super::refusals;
use super::warnings;
use crate::backend::k3s::cluster::cleanup::{PriorK3sCluster, server_locations_and_machines};
use crate::backend::k3s::observe::observe;
use crate::backend::k3s::service_units;
use crate::blocks::ownership::bootstrap_status::is_bootstrapped_in_state;
use crate::blocks::ownership::server_removal;
use crate::config::distribution_wording::Distribution;
use crate::config::model::k3s::K3sClusterModel;
use crate::config::model::renamed_servers;
use crate::config::model::renamed_servers::RENAMED_SERVER_CONNECT_TIMEOUT;
use crate::config::schema::k3s::K3S_CLUSTER;
use crate::core::membership::servers::location::WrongMachineError;
use crate::core::membership::servers::removal::ServerRemovalRefusal;
use crate::core::reconcile::cleanup::{CleanupOutcome, CleanupReport, CleanupSkipReason};
use crate::fleet::members::removal_outcome::failed_disk_error;
use crate::fleet::servers::connections::Connections;
use crate::fleet::servers::parallel::run_on_each_server;
use crate::fleet::servers::warnings as server_fault_warnings;
use crate::fleet::servers::{machine_identity, mounts};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::Value;

/// Decodes the k3s cluster in the prior state. `None` if there is no prior state.
pub(super) fn decode_prior_state(prior: &Value) -> Result<Option<PriorK3sCluster>, Diagnostics> {
    server_removal::decode_prior(prior, |causes| {
        Some(PriorK3sCluster {
            decoded_cluster: decode_cluster(prior, prior.get(K3S_CLUSTER.addresses()), causes)?,
            is_bootstrapped: is_bootstrapped_in_state(prior),
        })
    })
}

/// Refuses a plan that gives a server's name to a machine that holds the k3s of another name. That k3s would be deleted
/// before the cluster's update could refuse.
pub(super) async fn refuse_name_moved_to_used_machine(
    connections: &Connections,
    prior: &Value,
    planned: &Value,
) -> Option<Diagnostic> {
    let moved_names = renamed_servers::names_moved_to_other_servers_machines(prior, planned);
    if moved_names.is_empty() {
        return None;
    }
    let prior_cluster = decode_prior_state(prior).ok()?.filter(|prior_cluster| prior_cluster.is_bootstrapped)?;
    let cluster = &prior_cluster.decoded_cluster.cluster;
    let mut servers = cluster.servers.clone();
    servers.retain(|name, _| moved_names.values().any(|previous_name| previous_name == name));

    let observations =
        run_on_each_server(connections, &servers, RENAMED_SERVER_CONNECT_TIMEOUT, |_, host| async move {
            observe(&host, cluster).await
        })
        .await;
    let locations = server_locations_and_machines(&prior_cluster.decoded_cluster, Some(&prior_cluster), &observations);
    let conflicts = moved_names.into_iter().filter(|(_, previous_name)| {
        let machine = locations.get(previous_name).and_then(|server| server.responding_machine.as_ref());
        machine.is_some_and(|machine| machine.installed_member_name.as_ref() == Some(previous_name))
    });
    let conflicts: BTreeMap<_, _> = conflicts
        .map(|(name, previous_name)| (name, vec![WrongMachineError::HoldsOtherServersMember(previous_name)]))
        .collect();
    (!conflicts.is_empty()).then(|| {
        machine_identity::wrong_machine_at_address_error(
            &cluster.name,
            &conflicts,
            &renamed_servers::planned_server_models(planned),
        )
    })
}

/// One error for all servers that can't be removed from `servers`, with the steps to resolve it. `None` if no removal
/// was refused.
pub(super) fn server_removal_error(
    cluster: &K3sClusterModel,
    refusals: &BTreeMap<String, ServerRemovalRefusal>,
) -> Option<Diagnostic> {
    let staying_server = cluster.servers.keys().next();
    let etcdctl = staying_server.map(|name| (name.as_str(), Distribution::K3s.etcdctl_command().to_owned()));
    server_removal::server_removal_error(Distribution::K3s, &cluster.name, refusals, etcdctl)
}

/// The errors and warnings from the cleanup of the servers that are removed from the cluster.
pub(super) fn cleanup_diagnostics(cluster: &K3sClusterModel, cleanups: &[(String, CleanupOutcome)]) -> Diagnostics {
    let diagnostics = cleanups.iter().flat_map(|(name, outcome)| match outcome {
        CleanupOutcome::Ran(report) => cleanup_report_diagnostics(name, report),
        CleanupOutcome::Unreachable(reason) => vec![not_cleaned_up_warning(cluster, name, reason)],
        CleanupOutcome::DiskFailed(error) => vec![failed_disk_error(name, error)],
        CleanupOutcome::LeftOnFailedDisk(error) => {
            vec![server_fault_warnings::server_left_on_failed_disk(name, error)]
        }
        CleanupOutcome::Failed(reason) => {
            vec![server_error(name, format!("Server {name} could not be cleaned up"), reason.clone())]
        }
        CleanupOutcome::Skipped(reason) => vec![cleanup_skipped_error(name, reason)],
    });
    diagnostics.collect()
}

fn cleanup_report_diagnostics(server: &str, report: &CleanupReport) -> Vec<Diagnostic> {
    let mut diagnostics = Vec::new();
    if report.blocked_by_running_member {
        diagnostics.push(refusals::server_still_in_use(server));
    }
    if let Some(detail) = mounts::blocking_mounts_message(server, &report.blocking_mounts, "k3s is stopped there.") {
        let summary = format!("Server {server} could not be cleaned up");
        diagnostics.push(mounts::with_blocking_mounts_error_code(server_error(server, summary, detail)));
    }
    diagnostics.extend(
        report.unmounted_data_mount_point.as_ref().map(|mount_point| mounts::unmounted_disk_error(server, mount_point)),
    );
    if report.blocking_member_data_dir.is_some() {
        diagnostics.push(refusals::server_still_holds_data(server));
    }
    if let Some(path) = &report.preserved_data_path {
        diagnostics.push(warnings::data_kept(server, path));
    }
    if let Some(other_cluster_id) = &report.other_cluster_token {
        diagnostics.push(warnings::server_of_another_cluster(server, other_cluster_id));
    }
    diagnostics
}

fn server_error(server: &str, summary: String, detail: String) -> Diagnostic {
    Diagnostic::error(summary, detail).at(K3S_CLUSTER.servers().entry_path(server))
}

fn cleanup_skipped_error(name: &str, reason: &CleanupSkipReason) -> Diagnostic {
    let detail = format!(
        "The leftover files of k3s on the server were not touched: {reason}. Server {name} stays in the state. Apply again."
    );
    Diagnostic::error(format!("Server {name} could not be cleaned up"), detail)
        .at(K3S_CLUSTER.servers())
        .with_default_code(Some(reason.into()))
}

fn not_cleaned_up_warning(cluster: &K3sClusterModel, server: &str, reason: &str) -> Diagnostic {
    let cleanup_command = service_units::manual_cleanup_command(&cluster.name);
    warnings::server_not_cleared(server, cleanup_command, reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unreadable_state_is_not_taken_for_none() {
        assert!(matches!(decode_prior_state(&Value::Null), Ok(None)));
        let damaged = Value::object([("name", "main".into()), ("servers", Value::object([]))]);
        let codes = Vec::from_iter(decode_prior_state(&damaged).err().unwrap().into_iter().map(|error| error.code));
        assert_eq!(codes, [Some("state-unreadable")]);
    }
}
