//! Plans the attributes `restore` and `restored`.

use time::format_description::well_known::Rfc3339;

use super::refusals;
use super::warnings;
use crate::ambient::clock;
use crate::config::declare::object;
use crate::config::model::bootstrap_phase::PHASE_BOOTSTRAPPED;
use crate::config::model::cluster::RestoreModel;
use crate::config::schema::cluster::{CLUSTER, RESTORED};
use crate::core::membership::terraform::run_intent::RunIntent;
use crate::core::reconcile::cluster::ReconcileClusterError;
use crate::core::reconcile::cluster_session::PlannedRestore;
use crate::etcd::snapshot::SnapshotInfo;
use crate::etcd::snapshot::name::SnapshotName;
use crate::fleet::servers::connections::Connections;
use crate::fleet::terraform_command;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::{Value, from_value};
use crate::store::store_selection::Stores;

/// The value of the attribute `restored` for a snapshot: its checksum, revision and size.
pub(super) fn restored_attribute_value(info: &SnapshotInfo) -> Value {
    object!(RESTORED {
        sha256: info.sha256.as_str(),
        revision: info.revision,
        size: i64::try_from(info.size).unwrap_or(i64::MAX)
    })
}

#[derive(Default)]
pub(super) struct RestorePlan {
    /// The snapshot that the members start from.
    pub snapshot: Option<PlannedRestore>,
    /// Whether `restore` changes while no server has data yet, so that the bootstrap starts over.
    pub replaces_cluster: bool,
}

/// Adds the snapshot's properties to the plan of a new cluster. For an existing cluster, reports that a snapshot has no
/// effect.
pub(super) async fn plan_restore(
    connections: &Connections,
    intent: RunIntent,
    prior: &Value,
    planned: &mut Value,
    diagnostics: &mut Diagnostics,
) -> RestorePlan {
    if !prior.is_null() {
        return plan_for_existing_cluster(connections, intent, prior, planned, diagnostics);
    }
    RestorePlan {
        snapshot: plan_for_new_cluster(&connections.snapshot_stores(), intent, planned, diagnostics).await,
        replaces_cluster: false,
    }
}

async fn plan_for_new_cluster(
    stores: &Stores,
    intent: RunIntent,
    planned: &mut Value,
    diagnostics: &mut Diagnostics,
) -> Option<PlannedRestore> {
    let restore = planned.get(CLUSTER.restore()).clone();
    let unknown_if = |condition: bool| if condition { Value::Unknown } else { Value::Null };
    planned.set(CLUSTER.founded_empty_at(), unknown_if(restore.is_null() || restore.is_unknown()));
    planned.set(CLUSTER.restored(), unknown_if(!restore.is_null()));

    let model = from_value::<RestoreModel>(&restore).ok()?;
    if planned.known(CLUSTER.tls().client_ca_certificate()).is_some() {
        diagnostics.push(warnings::old_certificates_stay_valid(true));
    }
    if intent != RunIntent::RestoreFromSnapshot
        || !restore.is_wholly_known()
        || !stores.is_config_known_for(&model.snapshot_file)
    {
        return None;
    }

    let info = match stores.fetch_decrypt_and_verify(&model.snapshot_file).await {
        Ok(snapshot) => snapshot.snapshot_info,
        Err(error) => {
            diagnostics.push(unusable_snapshot_error(&error.to_string()));
            return None;
        }
    };
    planned.set(CLUSTER.restored(), restored_attribute_value(&info));
    if let Some(cluster) = planned.known(CLUSTER.name()) {
        diagnostics.append(snapshot_warnings(cluster, &model.snapshot_file, &info));
    }
    Some(PlannedRestore {
        size_bytes: info.size,
        min_etcd_minor_version: info.min_etcd_minor_version(),
        needs_revision_bump: model.revision_bump() > 0,
        is_rollback: false,
    })
}

/// The warnings about a snapshot that a cluster is to start from.
pub(super) fn snapshot_warnings(cluster: &str, file: &str, info: &SnapshotInfo) -> Diagnostics {
    let foreign_name = SnapshotName::from_path(file).filter(|name| name.cluster != cluster);
    let warnings = [
        foreign_name.as_ref().map(|name| warnings::snapshot_of_other_cluster(cluster, &name.cluster)),
        info.has_corrupt_alarm.then_some(warnings::snapshot_has_alarm(cluster)),
    ];
    warnings.into_iter().flatten().collect()
}

fn plan_for_existing_cluster(
    connections: &Connections,
    intent: RunIntent,
    prior: &Value,
    planned: &mut Value,
    diagnostics: &mut Diagnostics,
) -> RestorePlan {
    for field in [CLUSTER.restored().untyped(), CLUSTER.founded_empty_at().untyped()] {
        planned.set(field, prior.get(field).clone());
    }
    let prior_restore = prior.get(CLUSTER.restore());
    let planned_restore = planned.get(CLUSTER.restore());
    if prior.known(CLUSTER.founding()) == Some(PHASE_BOOTSTRAPPED) {
        // Terraform plans a replacement as a change first. Only a cluster whose data is lost may be replaced.
        let cluster_data_is_lost = intent == RunIntent::MayReplaceClusterWithoutData;
        let is_replaced = cluster_data_is_lost
            && (terraform_command::has_replace_option_for_cluster()
                || prior.get(CLUSTER.token()) != planned.get(CLUSTER.token()));
        if prior_restore != planned_restore && !planned_restore.is_null() && !is_replaced {
            diagnostics.push(warnings::restore_ignored(cluster_data_is_lost));
        }
        return RestorePlan::default();
    }
    if prior_restore == planned_restore {
        // Each server has recorded what its snapshot needs of etcd, and checks that.
        let size = prior.known(CLUSTER.restored().size()).and_then(|size| u64::try_from(size).ok());
        return RestorePlan {
            snapshot: size.map(|size| PlannedRestore {
                size_bytes: size,
                min_etcd_minor_version: None,
                needs_revision_bump: false,
                is_rollback: false,
            }),
            replaces_cluster: false,
        };
    }

    let has_no_data = connections
        .cluster_session(prior.known(CLUSTER.token()).unwrap_or_default())
        .cluster_observations
        .no_server_has_data();
    if !has_no_data {
        diagnostics.push(refusals::cluster_restore_changed());
    }
    RestorePlan { snapshot: None, replaces_cluster: has_no_data }
}

/// The revision at which a restored cluster began, by its state: the snapshot's revision plus `bump_revision`. `None`
/// if the cluster was not restored.
pub(super) fn revision_after_restore(state: &Value) -> Option<i64> {
    let bump = state.get(CLUSTER.restore().bump_revision()).as_i64();
    Some(state.known(CLUSTER.restored().revision())?.saturating_add(bump.unwrap_or_default()))
}

/// Sets `founded_empty_at` if the plan left it unknown: to the current time for a bootstrap without a snapshot, and
/// else to null.
pub(super) fn record_empty_bootstrap_time(state: &mut Value) {
    if state.get(CLUSTER.founded_empty_at()).is_unknown() {
        let now = clock::now().replace_nanosecond(0).ok().and_then(|now| now.format(&Rfc3339).ok());
        let is_empty = state.get(CLUSTER.restore()).is_null();
        state.set(CLUSTER.founded_empty_at(), now.filter(|_| is_empty));
    }
}

/// The error for a snapshot that can't be restored, at the attribute `restore.snapshot_file`.
pub(super) fn unusable_snapshot_error(reason: &str) -> Diagnostic {
    let detail = format!("{reason}. This step changed nothing on any server.");
    let code: &'static str = ReconcileClusterError::SnapshotUnusable(reason.to_owned()).into();
    Diagnostic::error("This snapshot can't be restored", detail)
        .at(CLUSTER.restore().snapshot_file())
        .with_default_code(Some(code))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_restore_does_not_rebootstrap_an_existing_cluster() {
        let block = |bootstrap_phase: &str, file: Option<&str>| {
            let restore = file.map_or(Value::Null, |file| Value::object([("snapshot_file", file.into())]));
            Value::object([("founding", bootstrap_phase.into()), ("restore", restore)])
        };
        let reported = |bootstrap_phase, before, after| {
            let prior = block(bootstrap_phase, before);
            let mut reported = Diagnostics::new();
            plan_for_existing_cluster(
                &Connections::default(),
                RunIntent::UpdateExisting,
                &prior,
                &mut block(bootstrap_phase, after),
                &mut reported,
            );
            (!reported.is_empty()).then(|| reported.has_errors())
        };
        assert_eq!(reported("founded", Some("a.db"), Some("b.db")), Some(false));
        assert_eq!(reported("founded", None, Some("b.db")), Some(false));
        assert_eq!(reported("founded", Some("a.db"), None), None);
        assert_eq!(reported("prepared", None, Some("b.db")), Some(true));
        assert_eq!(reported("prepared", Some("a.db"), None), Some(true));
        assert_eq!(reported("stranded", Some("a.db"), Some("a.db")), None);
    }
}
