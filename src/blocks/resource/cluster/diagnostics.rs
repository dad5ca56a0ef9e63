//! The errors and warnings from creating, changing or deleting a cluster.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::SocketAddr;

use super::preflight_diagnostics;
use super::refusals;
use super::restore_plan::unusable_snapshot_error;
use super::warnings;
use crate::backend::etcd::cluster::cleanup::PriorCluster;
use crate::backend::etcd::cluster::reconcile::ClusterBackend;
use crate::backend::etcd::cluster::restore::BootstrapSnapshot;
use crate::blocks::ownership::address_change_refusals;
use crate::blocks::ownership::earlier_cluster_advice::{keep_existing_cluster_advice, moved_aside_data_warning};
use crate::blocks::ownership::server_removal;
use crate::config::distribution_wording::Distribution;
use crate::config::model::server::ServerModel;
use crate::config::schema::cluster::CLUSTER;
use crate::config::schema::server::SERVER;
use crate::core::membership::bootstrap;
use crate::core::membership::servers::location::WrongMachineError;
use crate::core::membership::servers::removal;
use crate::core::reconcile::cleanup::{CleanupOutcome, CleanupReport, CleanupSkipReason, FailureCause, ServerFailure};
use crate::core::reconcile::cluster::{ReconcileClusterError, ReconcileClusterOutcome};
use crate::core::topology::{ClusterName, Topology};
use crate::etcd::layout::Layout;
use crate::etcd::manual_cleanup;
use crate::fleet::members::removal_outcome::failed_disk_error;
use crate::fleet::servers::warnings as server_fault_warnings;
use crate::fleet::servers::{machine_identity, mounts};
use crate::host::manual_commands;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::path::Path;

/// The errors and warnings for the outcome of a cluster's create or update. For servers that are removed, see
/// [`cleanup_diagnostics`].
pub(super) fn reconcile_diagnostics(
    backend: &ClusterBackend<'_>,
    outcome: &ReconcileClusterOutcome<BootstrapSnapshot>,
) -> Diagnostics {
    let cluster = &backend.cluster.name;
    let mut diagnostics: Diagnostics =
        moved_aside_data_warning(Distribution::Etcd, cluster, &outcome.moved_aside_data_dirs).into_iter().collect();
    if let Some(loop_error) = &outcome.error {
        diagnostics.append(loop_errors(backend, loop_error).with_default_code(loop_error.into()));
    }
    diagnostics.append(preflight_diagnostics::report_to_diagnostics(cluster, &outcome.preflight_report));

    for (name, reason) in &outcome.failed_snapshot_uploads {
        let detail = format!(
            "The snapshot could not be copied to the server: {reason}. The cluster was not restored. Correct the cause, and apply again."
        );
        diagnostics
            .push(Diagnostic::error(format!("Server {name} is not ready"), detail).at(server_attribute_path(name)));
    }
    diagnostics
        .extend(outcome.unreachable_servers.iter().map(|(name, failure)| server_not_updated_warning(name, failure)));

    for (name, ServerFailure { message, .. }) in &outcome.write_failures_by_server {
        let detail = format!("The peer addresses could not be written to the server: {message}");
        diagnostics
            .push(Diagnostic::error(format!("Server {name} is not ready"), detail).at(server_attribute_path(name)));
    }
    diagnostics
}

/// Renders the error that ended the cluster loop. A failed preflight has its own report.
fn loop_errors(backend: &ClusterBackend<'_>, error: &ReconcileClusterError) -> Diagnostics {
    let ClusterBackend { cluster, topology, .. } = backend;
    let diagnostic = match error {
        ReconcileClusterError::BootstrapRefused(refusals) => {
            return bootstrap_refusal_errors(topology.cluster_name(), &cluster.servers, refusals);
        }
        ReconcileClusterError::PreflightFailed | ReconcileClusterError::ReplacedMachineMembersNotRemoved(_) => None,
        ReconcileClusterError::SnapshotUnusable(reason) => Some(unusable_snapshot_error(reason)),
        ReconcileClusterError::AddressesLeadToWrongMachines(errors) => Some(wrong_machines_error(backend, errors)),
        ReconcileClusterError::NewPeerAddressUnreachable(_)
        | ReconcileClusterError::NotListeningOnNewAddress(_)
        | ReconcileClusterError::WouldAbandonQuorumOnOldMachines(_) => backend.prior_cluster().and_then(|prior| {
            address_change_refusals::address_change_refusal(
                Distribution::Etcd,
                &cluster.name,
                error,
                &prior.cluster.servers,
                &cluster.servers,
            )
        }),
        ReconcileClusterError::ServerRemovalRefused(refusals) => {
            backend.prior_cluster().and_then(|prior| server_removal_error(prior, topology, refusals))
        }
    };
    diagnostic.into_iter().collect()
}

fn wrong_machines_error(backend: &ClusterBackend<'_>, errors: &BTreeMap<String, Vec<WrongMachineError>>) -> Diagnostic {
    let ClusterBackend { cluster, topology, .. } = backend;
    if let Some(tokens) = other_cluster_tokens(errors) {
        return other_cluster_files_error(topology.cluster_name(), &tokens);
    }
    machine_identity::cloned_machines_error(&cluster.name, errors, &manual_cleanup_command(topology.cluster_name()))
        .unwrap_or_else(|| machine_identity::wrong_machine_at_address_error(&cluster.name, errors, &cluster.servers))
}

fn manual_cleanup_command(cluster: &ClusterName) -> String {
    let command = Layout::new(cluster, None).map(|layout| manual_cleanup::cleanup_command(&layout));
    command.unwrap_or_default()
}

fn server_attribute_path(server: &str) -> Path {
    CLUSTER.servers().entry_path(server)
}

fn server_not_updated_warning(server: &str, failure: &ServerFailure) -> Diagnostic {
    // A script that was sent before the connection was lost may or may not have run.
    let may_have_been_written = matches!(failure.cause, FailureCause::ConnectionLost);
    warnings::server_not_written(server, may_have_been_written, &failure.message)
}

/// Each server's name with the token of the other cluster that it belongs to. `None` if any of the servers has a
/// different or a further location error.
fn other_cluster_tokens(errors: &BTreeMap<String, Vec<WrongMachineError>>) -> Option<Vec<(&str, &str)>> {
    let tokens = errors.iter().map(|(name, errors)| match errors.as_slice() {
        [WrongMachineError::BelongsToOtherCluster(token)] => Some((name.as_str(), token.as_str())),
        _ => None,
    });
    tokens.collect()
}

/// One error for all servers that are to be added to the cluster, but have the files of another cluster with the same
/// name. `tokens` pairs each server with that cluster's token.
fn other_cluster_files_error(cluster: &ClusterName, tokens: &[(&str, &str)]) -> Diagnostic {
    let mut detail = String::from("This step changed nothing on any server.\n\n");
    for (server, token) in tokens {
        let _ = writeln!(
            detail,
            "Server {server} has a member of a different cluster with the same name, whose token is {token:?}."
        );
    }
    let _ = write!(
        detail,
        "\nThat cluster may be this cluster as it was before a `recovery`. If that member is still in use, give the server the addresses of a \
         different machine. Otherwise, run this as root on the server:\n\n  {}\n\nThen apply again. The command moves the member's data aside, and \
         does not delete it.",
        manual_cleanup_command(cluster)
    );
    let summary = format!("Servers belong to a different cluster that is also named {cluster}");
    Diagnostic::error(summary, detail).at(CLUSTER.servers())
}

/// The errors of a refused bootstrap: one for each server that prevents it, with all reasons of that server.
fn bootstrap_refusal_errors(
    cluster: &ClusterName,
    servers: &BTreeMap<String, ServerModel>,
    reasons: &BTreeMap<String, Vec<bootstrap::BootstrapRefusal>>,
) -> Diagnostics {
    let mut diagnostics = Diagnostics::new();
    let shows_existing_cluster = |reason: &bootstrap::BootstrapRefusal| {
        matches!(
            reason,
            bootstrap::BootstrapRefusal::BelongsToOtherCluster(_) | bootstrap::BootstrapRefusal::HasMemberData(_)
        )
    };
    // Only the first error gets the advice.
    let mut needs_advice = reasons.values().flatten().any(shows_existing_cluster);
    for (server, reasons) in reasons {
        let mut detail = String::new();
        for reason in reasons {
            let _ = writeln!(detail, "Server {server} {reason}.");
        }
        detail.push_str(
            "A cluster is bootstrapped on all of its servers or on none, so this step changed nothing on any server.",
        );
        if std::mem::take(&mut needs_advice) {
            detail.push_str(&keep_existing_cluster_advice(Distribution::Etcd, cluster.as_str(), servers));
        }
        let path = CLUSTER.servers().entry_path(server);
        let path = match reasons.first() {
            Some(bootstrap::BootstrapRefusal::PortInUse(..)) => path.join(SERVER.peer_port()),
            _ => path,
        };
        let error = Diagnostic::error(format!("Cluster {cluster} can't be bootstrapped"), detail).at(path);
        diagnostics.push(error.with_default_code(reasons.first().map(Into::into)));
    }
    diagnostics
}

/// One error for all servers that can't be removed from `servers`, with the steps to resolve it. `None` if no removal
/// was refused.
fn server_removal_error(
    prior: &PriorCluster,
    topology: &Topology,
    refusals: &BTreeMap<String, removal::ServerRemovalRefusal>,
) -> Option<Diagnostic> {
    let cluster = &prior.cluster.name;
    let staying_server = topology.servers().iter().find(|(name, _)| prior.cluster.servers.contains_key(name.as_str()));
    let etcdctl = staying_server.map(|(name, server)| {
        let endpoint = SocketAddr::new(server.loopback_address(), server.client_port);
        let scheme = topology.scheme();
        let tls_flags = if prior.cluster.tls_enabled() {
            format!(
                " --cacert=/etc/etcd/{cluster}/pki/client-ca.crt --cert=/etc/etcd/{cluster}/pki/operator.crt \
                 --key=/etc/etcd/{cluster}/pki/operator.key"
            )
        } else {
            String::new()
        };
        let program = manual_commands::print_exec_start_after_argument("run", &format!("etcd-{cluster}.service"));
        (name.as_str(), format!("$(dirname $({program}))/etcdctl --endpoints={scheme}://{endpoint}{tls_flags}"))
    });
    server_removal::server_removal_error(Distribution::Etcd, cluster, refusals, etcdctl)
}

/// The errors and warnings from the cleanup of the servers that are removed from the cluster named `cluster`.
pub(super) fn cleanup_diagnostics<'a>(
    cluster: &str,
    cleanups: impl IntoIterator<Item = &'a (String, CleanupOutcome)>,
) -> Diagnostics {
    cleanups
        .into_iter()
        .flat_map(|(server, outcome)| match outcome {
            CleanupOutcome::Ran(report) => cleanup_report_diagnostics(server, report),
            CleanupOutcome::Unreachable(reason) => warnings::server_not_cleared(cluster, server, reason).into(),
            CleanupOutcome::DiskFailed(error) => failed_disk_error(server, error).into(),
            CleanupOutcome::LeftOnFailedDisk(error) => {
                server_fault_warnings::server_left_on_failed_disk(server, error).into()
            }
            CleanupOutcome::Failed(reason) => {
                let summary = format!("Server {server} could not be cleaned up");
                Diagnostic::error(summary, reason.as_str()).at(server_attribute_path(server)).into()
            }
            CleanupOutcome::Skipped(reason) => cleanup_skipped_error(server, reason).into(),
        })
        .collect()
}

fn cleanup_report_diagnostics(server: &str, report: &CleanupReport) -> Diagnostics {
    let mut diagnostics = Diagnostics::new();
    if let Some(directory) = &report.untouched_snapshot_dir {
        diagnostics.push(server_fault_warnings::snapshots_left(server, directory));
    }
    diagnostics.extend(server_fault_warnings::earlier_data_warning(server, &report.earlier_data_dirs));
    let mounts_message =
        mounts::blocking_mounts_message(server, &report.blocking_mounts, "This step changed nothing there.");
    if report.blocked_by_running_member {
        diagnostics.push(refusals::server_still_in_use(server));
    } else if let Some(directory) = &report.blocking_member_data_dir {
        diagnostics.push(refusals::server_still_holds_data(server, directory));
    } else if let Some(detail) = mounts_message {
        let error = Diagnostic::error(format!("Server {server} could not be cleaned up"), detail);
        diagnostics.push(mounts::with_blocking_mounts_error_code(error.at(server_attribute_path(server))));
    } else if let Some(mount_point) = &report.unmounted_data_mount_point {
        diagnostics.push(mounts::unmounted_disk_error(server, mount_point).at(server_attribute_path(server)));
    }
    if let Some(other_cluster_token) = &report.other_cluster_token {
        diagnostics.push(warnings::server_of_another_cluster(server, other_cluster_token));
    }
    if let Some(other_member_name) = &report.other_servers_member_name {
        diagnostics.push(warnings::server_of_another_member(server, other_member_name));
    }
    if let Some(directory) = &report.preserved_data_path {
        diagnostics.push(warnings::data_kept(server, directory));
    }
    diagnostics
}

fn cleanup_skipped_error(name: &str, reason: &CleanupSkipReason) -> Diagnostic {
    let detail = format!(
        "The leftover files of a member on the server were not touched: {reason}. Server {name} stays in the state. Apply again."
    );
    Diagnostic::error(format!("Server {name} could not be cleaned up"), detail)
        .at(CLUSTER.servers())
        .with_default_code(Some(reason.into()))
}
