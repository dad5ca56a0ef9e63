//! The errors and warnings of a k3s server's create, update and delete.

use super::cluster_wide_options::option_attribute_path;
use super::warnings;
use crate::backend::k3s::server::config_files::K3sServerModel;
use crate::backend::k3s::server::errors::K3sApplyError;
use crate::backend::k3s::service_units;
use crate::config::distribution_wording::Distribution;
use crate::config::schema::k3s::K3S_SERVER;
use crate::fleet::members::removal_outcome::{RemovalOutcome, delete_error};
use crate::fleet::servers::mounts;
use crate::fleet::servers::warnings as server_fault_warnings;
use crate::plugin::diagnostics::Diagnostic;

pub(super) fn apply_error_diagnostic(server: &K3sServerModel, error: &K3sApplyError) -> Diagnostic {
    let path = match error {
        K3sApplyError::BinaryInstallFailed { .. }
        | K3sApplyError::BinaryFailedTrial(_)
        | K3sApplyError::VersionChangeRefused { .. }
        | K3sApplyError::VersionSkew { .. } => K3S_SERVER.install().to_path(),
        K3sApplyError::ClusterWideOptionsDiffer { differences, .. } => option_attribute_path(
            server.config.as_ref(),
            differences.first().map_or("", |difference| difference.option),
        ),
        _ => K3S_SERVER.server().to_path(),
    };
    let name = &server.server;
    let summary = match error {
        K3sApplyError::PrivateNetworkDown(servers) => {
            format!("The private network is down on server {}", servers.join(", "))
        }
        K3sApplyError::PeersNotConnected(_) | K3sApplyError::PeersRejected(_) => {
            "The etcd members of k3s are not all connected".to_owned()
        }
        K3sApplyError::BinaryFailedTrial(_)
        | K3sApplyError::StartRequirementMissing { .. }
        | K3sApplyError::ClusterTurnNotAcquired { .. } => {
            format!("k3s on server {name} was not changed")
        }
        _ => format!("k3s on server {name} is not up"),
    };
    Diagnostic::error(summary, error.to_string()).at(path).with_default_code(Some(error.code()))
}

pub(super) fn removal_diagnostic(model: &K3sServerModel, outcome: RemovalOutcome) -> Option<Diagnostic> {
    let server = &model.server;
    let cluster = &model.cluster;
    match outcome {
        RemovalOutcome::Removed | RemovalOutcome::LeftRunning | RemovalOutcome::LastMemberStoppedWithDataKept => None,
        RemovalOutcome::ServerUnreachable { error, .. } => {
            let cleanup_command = service_units::manual_cleanup_command(&cluster.name);
            Some(warnings::server_left_behind(server, cleanup_command, error))
        }
        RemovalOutcome::LeftOnFailedDisk(error) => Some(server_fault_warnings::member_left_on_failed_disk(
            server,
            &error,
            service_units::manual_cleanup_command(&cluster.name),
            None,
        )),
        RemovalOutcome::FileDeletionBlockedByMounts(mounts) => {
            let state = "k3s is stopped there, and has left its cluster. All its files are still there.";
            let detail = mounts::blocking_mounts_message(server, &mounts, state)?;
            Some(mounts::with_blocking_mounts_error_code(delete_error(Distribution::K3s, server, detail)))
        }
    }
}
