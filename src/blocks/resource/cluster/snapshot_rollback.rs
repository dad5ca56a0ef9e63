//! Plans and runs a `recovery` whose source is a snapshot.

use std::collections::{BTreeMap, BTreeSet};

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::recovery::{self, PlannedRecovery, RecoverySource};
use super::refusals::ClusterRefusal;
use super::restore_plan;
use super::warnings::Warning;
use crate::backend::etcd::cluster::snapshot_rollback::SnapshotRollbackBackend;
use crate::backend::etcd::cluster::survivor_rebuild::QuorumRecoveryBackend;
use crate::config::model::cluster::ClusterModel;
use crate::config::model::server::{ServerModel, servers_with_changed_ssh_route};
use crate::config::schema::cluster::CLUSTER;
use crate::core::membership::data_loss_acknowledgement::{
    required_rollback_acknowledgement, token_in_rollback_acknowledgement,
};
use crate::core::membership::quorum;
use crate::core::membership::snapshot_rollback::{RollbackRecordOnServer, RollbackRequest, SnapshotInfo};
use crate::core::reconcile::cluster_session::PlannedRestore;
use crate::core::reconcile::snapshot_rollback::roll_back_to_snapshot;
use crate::core::topology::Topology;
use crate::etcd::snapshot::name::SnapshotName;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::{Value, from_value};
use crate::store::store_selection::Stores;

/// Adds the snapshot to the plan of a rollback, and returns it with the rollback's warnings. `None` if no rollback is
/// configured. `Err` is a refusal, or the warning that `recovery.snapshot_file` has no effect.
pub(super) async fn plan_rollback(
    stores: &Stores,
    prior: &Value,
    planned: &mut Value,
) -> Result<Option<(PlannedRestore, Diagnostics)>, Diagnostic> {
    let (recovery, snapshot_file) = (CLUSTER.recovery(), CLUSTER.recovery().snapshot_file());
    let (Some(cluster), Some(current_token)) = (prior.known(CLUSTER.name()), prior.known(CLUSTER.token())) else {
        return Ok(None);
    };
    if planned.get(recovery).is_unknown() || planned.get(snapshot_file).is_null() {
        return Ok(None);
    }
    let consent = planned.known(recovery.accept_data_loss());
    match consent.map(|text| token_in_rollback_acknowledgement(text, cluster)) {
        Some(Some(acknowledged_token)) if acknowledged_token != current_token => {
            return Err(Warning::RollbackHasNoEffect {
                acknowledged_token,
                current_token,
            }
            .into());
        }
        Some(None) => {
            let required_phrase = &required_rollback_acknowledgement(cluster, current_token);
            return Err(ClusterRefusal::RollbackLossNotAccepted { required_phrase }.into());
        }
        _ => {}
    }
    let (file, lost) = match recovery::pending_recovery(prior, planned) {
        Some(PlannedRecovery {
            source: RecoverySource::SnapshotFile(file),
            servers_declared_lost: lost,
            ..
        }) if stores.is_config_known_for(&file) => (file, lost),
        _ => return Err(ClusterRefusal::RollbackValuesUnknown.into()),
    };
    let fetched = stores.fetch_decrypt_and_verify(&file).await;
    let facts = fetched
        .map_err(|why| unusable_snapshot_error(&why.to_string()))?
        .snapshot_info;
    planned.set(CLUSTER.restored(), restore_plan::restored_attribute_value(&facts));
    let mut warnings = Diagnostics::from(Diagnostic::from(Warning::RollbackPlanned {
        cluster,
        snapshot_file: &file,
        snapshot_time_phrase: describe_snapshot_time(cluster, &file),
        snapshot_revision: facts.revision,
    }));
    let servers = |block: &Value| from_value(&block.get(CLUSTER.servers()).unknown_as_null()).ok();
    let before: BTreeMap<String, ServerModel> = servers(prior).unwrap_or_default();
    // A machine that is still to be created has no address yet.
    let moved = servers(planned).map_or_else(
        || before.keys().cloned().collect(),
        |after| servers_with_changed_ssh_route(&before, &after),
    );
    let unseen: BTreeSet<&str> = lost.union(&moved).map(String::as_str).collect();
    let needed = quorum(before.keys().chain(&lost).collect::<BTreeSet<_>>().len());
    if unseen.len() >= needed {
        let lost = (lost.len() >= needed).then(|| lost.iter().map(String::as_str).collect());
        warnings.push(
            Warning::OldMachinesMayFormQuorum {
                cluster,
                lost_servers: lost,
            }
            .into(),
        );
    }
    let restore = PlannedRestore {
        size_bytes: facts.size,
        min_etcd_minor_version: facts.min_etcd_minor_version(),
        is_rollback: true,
    };
    Ok(Some((restore, warnings)))
}

/// A phrase for messages that states when a snapshot was taken. The database records no time, so it comes from the
/// file's name or modification time.
fn describe_snapshot_time(cluster: &str, file: &str) -> String {
    if let Some(name) = file
        .rsplit(['/', '\\'])
        .next()
        .and_then(|name| SnapshotName::parse(cluster, name))
    {
        return format!("was taken at {}", name.taken_at_rfc3339());
    }
    let modified = std::fs::metadata(file).and_then(|file| file.modified()).ok();
    let modified = modified.and_then(|time| {
        OffsetDateTime::from(time)
            .replace_nanosecond(0)
            .ok()?
            .format(&Rfc3339)
            .ok()
    });
    modified.map_or_else(
        || "has no time in its name".to_owned(),
        |time| format!("was last modified at {time}"),
    )
}

fn unusable_snapshot_error(why: &str) -> Diagnostic {
    restore_plan::unusable_snapshot_error(why).at(CLUSTER.recovery().snapshot_file())
}

/// The cluster that a rollback creates.
pub(super) struct RollbackTargetCluster<'a> {
    pub cluster: &'a ClusterModel,
    pub topology: &'a Topology,
    /// A revision that the old cluster is known to have reached, according to its state.
    pub known_revision_of_old_cluster: i64,
}

/// Stops the old cluster, and starts the new one from the snapshot `file`. Returns the record of the rollback, or
/// `None` if it failed. Safe to repeat.
pub(super) async fn run_rollback(
    old: &QuorumRecoveryBackend<'_>,
    planned: &PlannedRecovery,
    file: &str,
    target: &RollbackTargetCluster<'_>,
) -> (Option<RollbackRecordOnServer>, Diagnostics) {
    let sha256 = target
        .cluster
        .restored
        .as_ref()
        .and_then(|planned| planned.sha256.as_deref());
    let snapshot = match old.connections.snapshot_stores().fetch_decrypt_and_verify(file).await {
        Ok(snapshot) if Some(snapshot.snapshot_info.sha256.as_str()) == sha256 => snapshot,
        Ok(_) => {
            return (
                None,
                unusable_snapshot_error(&format!("{file} has changed since the plan. Plan again")).into(),
            );
        }
        Err(why) => return (None, unusable_snapshot_error(&why.to_string()).into()),
    };
    let mut servers_at_old_addresses = old.prior_cluster.servers.clone();
    let moved = servers_with_changed_ssh_route(&servers_at_old_addresses, &target.cluster.servers);
    servers_at_old_addresses.retain(|name, _| moved.contains(name));
    let mut both = old.prior_cluster.clone();
    both.servers.extend(target.cluster.servers.clone());
    let backend = SnapshotRollbackBackend {
        recovery_backend: QuorumRecoveryBackend {
            prior_cluster: &both,
            revision_was_not_bumped: std::sync::OnceLock::new(),
            ..*old
        },
        servers_at_old_addresses,
        planned_topology: target.topology,
        snapshot: &snapshot,
    };
    let rollback = RollbackRequest {
        old_token: planned.old_token.clone(),
        new_token: planned.new_token.clone(),
        servers_declared_lost: planned.servers_declared_lost.clone(),
        snapshot: SnapshotInfo {
            sha256: snapshot.snapshot_info.sha256.clone(),
            size_bytes: snapshot.snapshot_info.size,
            revision: snapshot.snapshot_info.revision,
            min_etcd_minor_version: snapshot.snapshot_info.min_etcd_minor_version(),
        },
        revision_in_terraform_state: target.known_revision_of_old_cluster,
    };
    let outcome = roll_back_to_snapshot(&backend, &rollback).await;
    let diagnostics = recovery::outcome_diagnostics(&backend.recovery_backend, planned, outcome.as_ref().err());
    (outcome.ok(), diagnostics)
}
