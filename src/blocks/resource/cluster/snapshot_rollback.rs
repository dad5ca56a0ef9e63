//! Plans and runs a `recovery` whose source is a snapshot.

use std::collections::{BTreeMap, BTreeSet};

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::certificate_revocation;
use super::recovery::{self, PlannedRecovery, RecoverySource};
use super::refusals;
use super::restore_plan;
use super::warnings;
use crate::backend::etcd::cluster::snapshot_rollback::SnapshotRollbackBackend;
use crate::backend::etcd::cluster::survivor_rebuild::QuorumRecoveryBackend;
use crate::config::model::cluster::ClusterModel;
use crate::config::model::cluster::topology;
use crate::config::model::server::{ServerModel, servers_with_changed_ssh_route};
use crate::config::schema::cluster::CLUSTER;
use crate::core::membership::cluster_token::ClusterToken;
use crate::core::membership::data::loss_acknowledgement::{
    required_rollback_acknowledgement, token_in_rollback_acknowledgement,
};
use crate::core::membership::quorum;
use crate::core::membership::recovery::snapshot_rollback::{RollbackRecordOnServer, RollbackRequest, SnapshotInfo};
use crate::core::reconcile::cluster_session::PlannedRestore;
use crate::core::reconcile::snapshot_rollback::roll_back_to_snapshot;
use crate::core::topology::Topology;
use crate::etcd::snapshot::name::SnapshotName;
use crate::fleet::members::borrow_certificate::client_with_borrowed_certificate;
use crate::fleet::members::survey::QUERY_TIMEOUT;
use crate::fleet::servers::connections::Connections;
use crate::host::platform::local_path;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::path::Path;
use crate::plugin::value::{Value, from_value};
use crate::store::store_selection::VerifiedLocalSnapshot;

/// Adds the snapshot to the plan of a rollback, and returns it with the rollback's warnings. `None` if no rollback is
/// configured. `Err` is a refusal, or the warning that `recovery.snapshot_file` has no effect.
pub(super) async fn plan_rollback(
    connections: &Connections,
    prior: &Value,
    planned: &mut Value,
) -> Result<Option<(PlannedRestore, Diagnostics)>, Diagnostic> {
    let recovery = CLUSTER.recovery();
    let snapshot_file = CLUSTER.recovery().snapshot_file();
    let (Some(cluster), Some(current_token)) = (prior.known(CLUSTER.name()), prior.known(CLUSTER.token())) else {
        return Ok(None);
    };
    if planned.get(recovery).is_unknown() || planned.get(snapshot_file).is_null() {
        return Ok(None);
    }
    if let Some(acknowledgement) = planned.known(recovery.accept_data_loss()) {
        check_acknowledgement(acknowledgement, cluster, current_token)?;
    }

    let stores = connections.snapshot_stores();
    let (file, lost) =
        match recovery::pending_recovery(prior, planned) {
            Some(PlannedRecovery {
                source: RecoverySource::SnapshotFile(file), servers_declared_lost: lost, ..
            }) if stores.is_config_known_for(&file) => (file, lost),
            _ => return Err(refusals::rollback_unknown()),
        };
    let snapshot = stores.fetch_decrypt_and_verify(&file).await;
    let info = snapshot.map_err(|error| unusable_snapshot_error(&error.to_string()))?.snapshot_info;
    planned.set(CLUSTER.restored(), restore_plan::restored_attribute_value(&info));

    let is_continued = connections.cluster_session(current_token).cluster_observations.is_rolling_back();
    let headline = if is_continued {
        warnings::rollback_continues()
    } else {
        warnings::rollback_planned(cluster, &file, describe_snapshot_time(&file), info.revision)
    };
    let mut warnings = Diagnostics::from(headline);
    warnings.append(restore_plan::snapshot_warnings(cluster, &file, &info));
    if !info.is_auth_enabled && !is_continued && Box::pin(is_auth_enabled(connections, prior)).await == Some(true) {
        warnings.push(warnings::rollback_disables_auth());
    }
    warnings.extend(old_quorum_warning(cluster, prior, planned, &lost));

    let restore = PlannedRestore {
        size_bytes: info.size,
        min_etcd_minor_version: info.min_etcd_minor_version(),
        needs_revision_bump: false,
        is_rollback: true,
    };
    Ok(Some((restore, warnings)))
}

/// Checks that `accept_data_loss` names the cluster's current token.
fn check_acknowledgement(text: &str, cluster: &str, current_token: &ClusterToken) -> Result<(), Diagnostic> {
    match token_in_rollback_acknowledgement(text, cluster).map(ClusterToken::new) {
        Some(token) if token == current_token => Ok(()),
        Some(acknowledged_token) => Err(warnings::rollback_inert(acknowledged_token, current_token)),
        None => {
            let required_phrase = &required_rollback_acknowledgement(cluster, current_token);
            Err(refusals::rollback_loss_not_accepted(required_phrase))
        }
    }
}

/// Warns if the machines that the rollback can't stop, the lost and the replaced ones, are a quorum of the old cluster.
fn old_quorum_warning(cluster: &str, prior: &Value, planned: &Value, lost: &BTreeSet<String>) -> Option<Diagnostic> {
    let servers = |block: &Value| from_value(&block.get(CLUSTER.servers()).unknown_as_null()).ok();
    let prior_servers: BTreeMap<String, ServerModel> = servers(prior).unwrap_or_default();
    // A machine that is still to be created has no address yet.
    let moved_servers = servers(planned).map_or_else(
        || prior_servers.keys().cloned().collect(),
        |planned_servers| servers_with_changed_ssh_route(&prior_servers, &planned_servers),
    );
    let unstoppable: BTreeSet<&str> = lost.union(&moved_servers).map(String::as_str).collect();
    let quorum_size = quorum(prior_servers.keys().chain(lost).collect::<BTreeSet<_>>().len());
    if unstoppable.len() < quorum_size {
        return None;
    }
    let lost_servers = (lost.len() >= quorum_size).then(|| lost.iter().map(String::as_str).collect());
    Some(warnings::recovery_leaves_quorum(cluster, lost_servers))
}

/// Whether the running cluster has authentication enabled. `None` if it has no quorum to say so.
async fn is_auth_enabled(connections: &Connections, state: &Value) -> Option<bool> {
    let cluster: ClusterModel = from_value(state).ok()?;
    let topology = topology(state, &Path::root(), &mut Diagnostics::new())?;
    let client = client_with_borrowed_certificate(connections, &cluster, &topology, QUERY_TIMEOUT).await.ok()?;
    let servers: Vec<String> = cluster.servers.keys().cloned().collect();
    let members = client.query_statuses(&servers, QUERY_TIMEOUT).await;
    let (_, api, _) = members.iter().find(|(.., status)| status.has_leader() && !status.is_learner)?;
    api.auth_enabled(QUERY_TIMEOUT).await.ok()
}

/// A phrase for messages that states when a snapshot was taken. The database records no time, so it comes from the
/// file's name or modification time.
fn describe_snapshot_time(file: &str) -> String {
    if let Some(name) = SnapshotName::from_path(file) {
        return format!("was taken at {}", name.taken_at_rfc3339());
    }
    let modified = std::fs::metadata(local_path(file)).and_then(|file| file.modified()).ok();
    let modified =
        modified.and_then(|time| OffsetDateTime::from(time).replace_nanosecond(0).ok()?.format(&Rfc3339).ok());
    modified.map_or_else(|| "has no time in its name".to_owned(), |time| format!("was last modified at {time}"))
}

fn unusable_snapshot_error(reason: &str) -> Diagnostic {
    restore_plan::unusable_snapshot_error(reason).at(CLUSTER.recovery().snapshot_file())
}

/// The cluster that a rollback creates.
pub(super) struct RollbackTargetCluster<'a> {
    pub cluster: &'a ClusterModel,
    pub topology: &'a Topology,
    pub state: &'a Value,
    /// A revision that the old cluster is known to have reached, according to its state.
    pub known_revision_of_old_cluster: i64,
}

/// Stops the old cluster, and starts the new one from the snapshot `file`. Returns the record of the rollback, or
/// `None` if it failed. Safe to repeat.
pub(super) async fn run_rollback(
    old_backend: &QuorumRecoveryBackend<'_>,
    planned: &PlannedRecovery,
    file: &str,
    target: &RollbackTargetCluster<'_>,
) -> (Option<RollbackRecordOnServer>, Diagnostics) {
    let snapshot = match fetch_planned_snapshot(old_backend.connections, file, target.cluster).await {
        Ok(snapshot) => snapshot,
        Err(error) => return (None, error.into()),
    };
    certificate_revocation::hand_over_from_snapshot(old_backend.connections, target.state, &snapshot).await;

    let mut servers_at_old_addresses = old_backend.prior_cluster.servers.clone();
    let moved_servers = servers_with_changed_ssh_route(&servers_at_old_addresses, &target.cluster.servers);
    servers_at_old_addresses.retain(|name, _| moved_servers.contains(name));
    let mut merged_cluster = old_backend.prior_cluster.clone();
    merged_cluster.servers.extend(target.cluster.servers.clone());
    let backend = SnapshotRollbackBackend {
        recovery_backend: QuorumRecoveryBackend {
            prior_cluster: &merged_cluster,
            revision_was_not_bumped: std::sync::OnceLock::new(),
            ..*old_backend
        },
        servers_at_old_addresses,
        planned_topology: target.topology,
        snapshot: &snapshot,
    };
    let request = rollback_request(planned, target, &snapshot);

    let session = old_backend.connections.cluster_session(&request.old_token);
    let outcome = roll_back_to_snapshot(&backend, &request, &session.pauses).await;
    let diagnostics = match &outcome {
        Ok(_) => recovery::success_warnings(&backend.recovery_backend),
        Err(failure) => {
            let attempt = if failure.had_begun { recovery::Attempt::Continued } else { recovery::Attempt::First };
            recovery::errors(&merged_cluster.name, planned, &failure.error, attempt)
        }
    };
    (outcome.ok(), diagnostics)
}

/// Fetches the snapshot, and checks that it is the one that the plan has seen.
async fn fetch_planned_snapshot(
    connections: &Connections,
    file: &str,
    cluster: &ClusterModel,
) -> Result<VerifiedLocalSnapshot, Diagnostic> {
    let planned_sha256 = cluster.restored.as_ref().and_then(|restored| restored.sha256.as_deref());
    match connections.snapshot_stores().fetch_decrypt_and_verify(file).await {
        Ok(snapshot) if Some(snapshot.snapshot_info.sha256.as_str()) == planned_sha256 => Ok(snapshot),
        Ok(_) => Err(unusable_snapshot_error(&format!("{file} has changed since the plan. Plan again"))),
        Err(error) => Err(unusable_snapshot_error(&error.to_string())),
    }
}

fn rollback_request(
    planned: &PlannedRecovery,
    target: &RollbackTargetCluster<'_>,
    snapshot: &VerifiedLocalSnapshot,
) -> RollbackRequest {
    let outbound_servers = target.cluster.servers.values().filter(|server| server.outbound_only == Some(true));
    RollbackRequest {
        old_token: planned.old_token.clone(),
        new_token: planned.new_token.clone(),
        servers_declared_lost: planned.servers_declared_lost.clone(),
        preferred_servers: target.cluster.leader_preference().preferred_servers,
        outbound_servers: outbound_servers.map(|server| server.name.clone()).collect(),
        snapshot: SnapshotInfo {
            sha256: snapshot.snapshot_info.sha256.clone(),
            size_bytes: snapshot.snapshot_info.size,
            revision: snapshot.snapshot_info.revision,
            min_etcd_minor_version: snapshot.snapshot_info.min_etcd_minor_version(),
        },
        revision_in_terraform_state: target.known_revision_of_old_cluster,
    }
}
