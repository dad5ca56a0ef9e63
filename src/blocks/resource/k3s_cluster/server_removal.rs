//! The refusals and warnings about servers that are removed from `servers`, or renamed.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use super::decode_cluster;
use super::refusals::K3sClusterRefusal;
use super::warnings::Warning;
use crate::backend::k3s::cluster::cleanup::{PriorK3sCluster, server_locations_and_machines};
use crate::backend::k3s::observe::observe;
use crate::backend::k3s::service_units;
use crate::blocks::ownership::bootstrap_status::is_bootstrapped_in_state;
use crate::config::distribution_wording::Distribution;
use crate::config::model::k3s::K3sClusterModel;
use crate::config::model::renamed_servers;
use crate::config::schema::k3s::K3S_CLUSTER;
use crate::core::membership::server_location::WrongMachineError;
use crate::core::membership::server_removal::ServerRemovalRefusal;
use crate::core::reconcile::cleanup::{CleanupOutcome, CleanupReport, CleanupSkipReason};
use crate::fleet::servers::connections::{ConnectMode, Connections};
use crate::fleet::servers::parallel::run_on_each_server;
use crate::fleet::servers::{machine_identity, mounts};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::Value;

/// How long a plan waits for a machine that may hold the k3s of another server name.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Decodes the k3s cluster in the prior state. `None` if there is no prior state, or it can't be decoded.
pub(super) fn decode_prior_state(prior: &Value) -> Option<PriorK3sCluster> {
    if prior.is_null() {
        return None;
    }
    Some(PriorK3sCluster {
        decoded_cluster: decode_cluster(prior, prior.get(K3S_CLUSTER.addresses()), &mut Diagnostics::new())?,
        is_bootstrapped: is_bootstrapped_in_state(prior),
    })
}

/// Refuses a plan that gives a server's name to a machine that holds the k3s of another name. That k3s would be deleted
/// before the cluster's update could refuse.
pub(super) async fn refuse_name_moved_to_used_machine(
    connections: &Connections,
    prior: &Value,
    planned: &Value,
) -> Option<Diagnostic> {
    let shifted = renamed_servers::names_moved_to_other_servers_machines(prior, planned);
    if shifted.is_empty() {
        return None;
    }
    let before = decode_prior_state(prior).filter(|before| before.is_bootstrapped)?;
    let cluster = &before.decoded_cluster.cluster;
    let mut asked = cluster.servers.clone();
    asked.retain(|name, _| shifted.values().any(|other| other == name));
    let observed = run_on_each_server(
        connections,
        &asked,
        CONNECT_TIMEOUT,
        ConnectMode::FailFast,
        |_, host| async move { observe(&host, cluster).await },
    )
    .await;
    let there = server_locations_and_machines(&before.decoded_cluster, Some(&before), &observed);
    let wrong = shifted.into_iter().filter(|(_, other)| {
        let machine = there.get(other).and_then(|server| server.responding_machine.as_ref());
        machine.is_some_and(|machine| machine.installed_member_name.as_ref() == Some(other))
    });
    let wrong: BTreeMap<_, _> = wrong
        .map(|(name, other)| (name, vec![WrongMachineError::HoldsOtherServersMember(other)]))
        .collect();
    (!wrong.is_empty()).then(|| {
        machine_identity::wrong_machine_at_address_error(
            &cluster.name,
            &wrong,
            &renamed_servers::planned_server_models(planned),
        )
    })
}

/// One error for all servers that can't be removed from `servers`, with the steps to resolve it. `None` if no removal
/// was refused.
pub(super) fn server_removal_error(
    cluster: &K3sClusterModel,
    refused: &BTreeMap<String, ServerRemovalRefusal>,
) -> Option<Diagnostic> {
    let refused: Vec<(&String, &ServerRemovalRefusal)> = refused.iter().collect();
    let &(first, reason) = refused.first()?;
    let mut detail = String::from("This step changed nothing on any server.\n\n");
    for (name, refusal) in &refused {
        let _ = writeln!(detail, "Server {name} can't be removed: {refusal}.");
    }
    let _ = write!(
        detail,
        "\nk3s has to leave the cluster before its server is removed. If the etcd_k3s_server has `create_before_destroy`, remove it in one apply, \
         and the server in the next.\n\nIf the etcd_k3s_server is no longer in any Terraform state, put server {first} back into `servers`, add an \
         etcd_k3s_server for it, and apply. That takes over the k3s that runs there. Then remove both, and apply."
    );
    let listed = refused.iter().find_map(|(name, refusal)| match refusal {
        ServerRemovalRefusal::MemberStillListed(id) => Some((name, id)),
        _ => None,
    });
    if let Some((name, id)) = listed {
        let etcdctl = Distribution::K3s.etcdctl_command();
        let other = cluster.servers.keys().next().map_or("another server", String::as_str);
        let _ = write!(
            detail,
            "\n\nIf the server can't be put back, remove the member of {name} by hand. Run as root on {other}:\n  {etcdctl} member remove {id:x}\nThen \
             apply again. That apply stops what is left of k3s on {name}, and keeps its data there."
        );
    }
    let summary = match refused.as_slice() {
        [(name, _)] => format!("The cluster is still in use on server {name}"),
        _ => "The cluster is still in use on servers that the plan removes".to_owned(),
    };
    let error = Diagnostic::error(summary, detail).at(K3S_CLUSTER.servers());
    Some(error.with_default_code(Some(reason.into())))
}

/// The errors and warnings from the cleanup of the servers that are removed from the cluster.
pub(super) fn cleanup_diagnostics(cluster: &K3sClusterModel, left: &[(String, CleanupOutcome)]) -> Diagnostics {
    let all = left.iter().flat_map(|(name, left)| match left {
        CleanupOutcome::Ran(cleared) => cleanup_report_diagnostics(name, cleared),
        CleanupOutcome::Unreachable(why) => vec![not_cleaned_up_warning(cluster, name, why)],
        CleanupOutcome::Failed(why) => vec![server_error(
            name,
            format!("Server {name} could not be cleaned up"),
            why.clone(),
        )],
        CleanupOutcome::Skipped(why) => vec![cleanup_skipped_error(name, why)],
    });
    all.collect()
}

fn cleanup_report_diagnostics(server: &str, cleared: &CleanupReport) -> Vec<Diagnostic> {
    let mut all = Vec::new();
    if cleared.blocked_by_running_member {
        all.push(K3sClusterRefusal::RemovedServerStillInUse { server }.into());
    }
    if let Some(detail) = mounts::blocking_mounts_message(server, &cleared.blocking_mounts, "k3s is stopped there.") {
        let summary = format!("Server {server} could not be cleaned up");
        all.push(mounts::with_blocking_mounts_error_code(server_error(
            server, summary, detail,
        )));
    }
    all.extend(
        cleared
            .unmounted_data_mount_point
            .as_ref()
            .map(|point| mounts::unmounted_disk_error(server, point)),
    );
    if cleared.blocking_member_data_dir.is_some() {
        all.push(K3sClusterRefusal::RemovedServerStillHoldsData { server }.into());
    }
    if let Some(path) = &cleared.preserved_data_path {
        all.push(Warning::K3sDataKeptOnServer { server, path }.into());
    }
    if let Some(other_cluster_id) = &cleared.other_cluster_token {
        all.push(
            Warning::ServerOfAnotherCluster {
                server,
                other_cluster_id,
            }
            .into(),
        );
    }
    all
}

fn server_error(server: &str, summary: String, detail: String) -> Diagnostic {
    Diagnostic::error(summary, detail).at(K3S_CLUSTER.servers().entry_path(server))
}

fn cleanup_skipped_error(name: &str, why: &CleanupSkipReason) -> Diagnostic {
    let detail = format!(
        "The leftover files of k3s on the server were not touched: {why}. Server {name} stays in the state. Apply again."
    );
    Diagnostic::error(format!("Server {name} could not be cleaned up"), detail)
        .at(K3S_CLUSTER.servers())
        .with_default_code(Some(why.into()))
}

fn not_cleaned_up_warning(cluster: &K3sClusterModel, server: &str, reason: &str) -> Diagnostic {
    let cleanup_command = service_units::manual_cleanup_command(&cluster.name);
    Warning::ServerNotCleanedUp {
        server,
        cleanup_command,
        reason,
    }
    .into()
}
