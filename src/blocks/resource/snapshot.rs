//! `etcd_snapshot`: a snapshot of a cluster in a bucket, or on the machine that runs Terraform.

pub(crate) mod warnings;

use std::sync::Arc;
use std::time::Duration;

use time::format_description::well_known::Rfc3339;

use crate::blocks::snapshot::diagnostics::{snapshot_failed_error, stored_snapshot_warnings};
use crate::blocks::snapshot::encryption_check::check_snapshot_encryption;
use crate::blocks::snapshot::schema;
use crate::blocks::snapshot::schema::{ATTRIBUTES_COMPUTED_PER_SNAPSHOT, SnapshotModel};
use crate::blocks::snapshot::take::{SnapshotJob, TakenSnapshot};
use crate::config::model::cluster;
use crate::config::model::private_state::PrivateState;
use crate::config::schema::snapshot::SNAPSHOT;
use crate::config::schema::timeouts;
use crate::core::reconcile::deadline::TimeLimit;
use crate::fleet::servers::connections::Connections;
use crate::host::platform::local_path;
use crate::plugin::block::{
    ApplyRequest, ApplyResponse, Context, PlanRequest, PlanResponse, ReadRequest, ReadResponse, Resource,
};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::schema::Schema;
use crate::plugin::value::{Value, from_value};
use crate::store::checksum::local_checksum;
use crate::store::destination::SnapshotDestination;
use crate::store::fixed_path::series_file;

/// How long a snapshot may take, if `timeouts` does not set it.
const DEFAULT_SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(3600);

/// Whether the retention of other snapshots may delete a snapshot's file.
#[derive(PartialEq, Eq)]
enum Pruning {
    Allowed,
    Forbidden,
}

pub struct SnapshotResource {
    connections: Arc<Connections>,
}

impl SnapshotResource {
    pub fn new(connections: Arc<Connections>) -> Self {
        Self { connections }
    }

    /// Records a snapshot that was just written as the newest one at its path, and returns the resource's private
    /// state.
    fn record_written_snapshot(&self, snapshot: &TakenSnapshot) -> Vec<u8> {
        if let Some(newest_objects) = self.connections.newest_terraform_objects() {
            newest_objects.record_owner(&snapshot.file, snapshot.unique_write_id.clone());
        }
        PrivateState::with_only_object_id(snapshot.unique_write_id.clone()).encode()
    }

    /// Deletes the snapshot's `file`, unless a newer snapshot has overwritten it. In that case it returns a warning,
    /// except if this run took the newer snapshot.
    async fn delete_file_unless_overwritten(&self, file: &str, request: &ApplyRequest) -> std::io::Result<Diagnostics> {
        let store = self.connections.snapshot_stores().store_for_path(file);
        let own_id = PrivateState::decode(&request.private).terraform_object_id;
        let newest_objects = self.connections.newest_terraform_objects();
        if newest_objects.and_then(|newest_objects| newest_objects.has_newer_owner(file, own_id.as_ref())) == Some(true)
        {
            tracing::info!("{file} is a newer snapshot: it stays");
            return Ok(Diagnostics::new());
        }
        let is_overwritten = store.metadata(file).await?.is_some_and(|metadata| match own_id {
            Some(_) => metadata.write_id != own_id,
            None => !file_matches_sha256(&local_path(file), request.prior.get(SNAPSHOT.sha256())),
        });
        if is_overwritten {
            return Ok(warnings::snapshot_file_not_deleted(file).into());
        }
        self.set_pruning(&request.prior, Pruning::Allowed).await?;
        store.delete(file).await?;
        if !request.prior.get(SNAPSHOT.path()).is_null() {
            store.delete(&series_file(file)).await?;
        }
        Ok(Diagnostics::new())
    }

    /// Sets whether the snapshot file of `state` is protected from the retention of other snapshots. Only snapshots
    /// with `directory` need that.
    async fn set_pruning(&self, state: &Value, pruning: Pruning) -> std::io::Result<()> {
        match (state.known(SNAPSHOT.file()), state.known(SNAPSHOT.directory())) {
            (Some(file), Some(_)) => {
                self.connections
                    .snapshot_stores()
                    .store_for_path(file)
                    .set_protected_from_pruning(file, pruning == Pruning::Forbidden)
                    .await
            }
            _ => Ok(()),
        }
    }

    /// Deletes the old snapshots at `destination` that the retention does not keep. `current_file` always stays.
    async fn prune(
        &self,
        model: &SnapshotModel,
        destination: &SnapshotDestination,
        current_file: &str,
    ) -> std::io::Result<Vec<String>> {
        let store = self.connections.snapshot_stores().store_for_path(current_file);
        store.prune(destination, &model.cluster.name, model.cluster.series(), model.retention(), current_file).await
    }

    async fn take_snapshot(&self, context: &Context, request: ApplyRequest, time_limit: TimeLimit) -> ApplyResponse {
        let keep_prior_state =
            |diagnostics| ApplyResponse { state: request.prior.clone(), private: request.private.clone(), diagnostics };
        let mut diagnostics = Diagnostics::new();
        let topology = cluster::topology_of_cluster_argument(&request.planned, SNAPSHOT.cluster(), &mut diagnostics);
        let model = match from_value::<SnapshotModel>(&request.planned.unknown_as_null()) {
            Ok(model) => model,
            Err(error) => return keep_prior_state(unreadable_config_error(&error.to_string()).into()),
        };
        let Some(topology) = topology else {
            if !diagnostics.has_errors() {
                diagnostics.push(unreadable_config_error("its cluster is not known"));
            }
            return keep_prior_state(diagnostics);
        };
        let Some(destination) = model.destination() else {
            return keep_prior_state(unreadable_config_error("neither path nor directory is set").into());
        };

        let job = SnapshotJob {
            connections: &self.connections,
            cluster: &model.cluster,
            topology: &topology,
            requested_source_server: request.config.known(SNAPSHOT.member()),
            destination: &destination,
            age_recipients: model.age_recipients.clone(),
            stop_token: &context.stop,
            time_limit,
            time_limit_setting: "`timeouts.create` and `timeouts.update`",
            report: &|message| tracing::info!("{}: {message}", model.cluster.name),
        };
        match job.run().await {
            Ok(snapshot) => {
                let state = state_with_snapshot(request.planned, &snapshot);
                let release_result = self.set_pruning(&request.prior, Pruning::Allowed).await;
                if let Err(error) = self.set_pruning(&state, Pruning::Forbidden).await {
                    let file = &snapshot.file;
                    diagnostics.push(warnings::snapshot_not_protected(file, error));
                }

                let prune_result = self.prune(&model, &destination, &snapshot.file).await;
                diagnostics.append(stored_snapshot_warnings(&snapshot, &release_result.and(prune_result)));
                ApplyResponse { diagnostics, private: self.record_written_snapshot(&snapshot), state }
            }
            Err(error) => keep_prior_state(snapshot_failed_error(&error, &model.cluster.name, &destination).into()),
        }
    }
}

/// Whether the local `file` has the SHA-256 `sha256`. A state may identify its snapshot only by that checksum.
fn file_matches_sha256(file: &std::path::Path, sha256: &Value) -> bool {
    local_checksum(file).is_ok_and(|checksum| sha256.as_str() == Some(checksum.as_str()))
}

fn unreadable_config_error(detail: &str) -> Diagnostic {
    Diagnostic::error("The snapshot's configuration can't be read", detail)
}

fn state_with_snapshot(mut state: Value, snapshot: &TakenSnapshot) -> Value {
    let file = snapshot.file.clone();
    state.set(SNAPSHOT.id(), file.as_str());
    state.set(SNAPSHOT.file(), file);
    state.set(SNAPSHOT.revision(), snapshot.snapshot_info.revision);
    state.set(SNAPSHOT.size(), i64::try_from(snapshot.snapshot_info.size).unwrap_or(i64::MAX));
    state.set(SNAPSHOT.sha256(), snapshot.snapshot_info.sha256.as_str());
    state.set(SNAPSHOT.member(), snapshot.source_server.as_str());
    state.set(SNAPSHOT.cluster_id(), format!("{:x}", snapshot.cluster_id));
    state.set(SNAPSHOT.etcd_version(), snapshot.etcd_version.as_str());
    state.set(SNAPSHOT.taken_at(), snapshot.taken_at.format(&Rfc3339).unwrap_or_default());
    state
}

impl Resource for SnapshotResource {
    fn name(&self) -> &'static str {
        "etcd_snapshot"
    }

    fn schema(&self) -> Schema {
        schema::schema()
    }

    async fn validate(&self, config: &Value) -> Diagnostics {
        schema::validate(config)
    }

    async fn read(&self, _context: &Context, request: ReadRequest) -> ReadResponse {
        let file = request.state.known(SNAPSHOT.file()).unwrap_or_default();
        let size = request.state.known(SNAPSHOT.size()).and_then(|size| u64::try_from(size).ok());
        let is_encrypted = !request.state.get(SNAPSHOT.age_recipients()).is_null();

        let mut diagnostics = Diagnostics::new();
        let store = self.connections.snapshot_stores().store_for_path(file);
        let is_intact = match store.metadata(file).await {
            Ok(None) => false,
            // The state has the size before the encryption.
            Ok(Some(metadata)) if is_encrypted => Some(metadata.size) > size,
            Ok(Some(metadata)) => Some(metadata.size) == size,
            // An outage of the store must not block the repair of a cluster.
            Err(error) => {
                diagnostics.push(warnings::snapshot_not_checked(file, error));
                true
            }
        };
        ReadResponse {
            // A snapshot that is missing or incomplete is taken again.
            state: if is_intact { request.state } else { Value::Null },
            private: request.private,
            diagnostics,
        }
    }

    async fn plan(&self, _context: &Context, request: PlanRequest) -> PlanResponse {
        let mut planned = request.planned;
        if !request.prior.is_null() && schema::needs_new_snapshot(&request.prior, &planned, &request.config) {
            ATTRIBUTES_COMPUTED_PER_SNAPSHOT.iter().for_each(|field| planned.set(field, Value::Unknown));
            if request.config.get(SNAPSHOT.member()).is_null() {
                planned.set(SNAPSHOT.member(), Value::Unknown);
            }
        }
        if planned.get(SNAPSHOT.file()).is_unknown()
            && let Some(path) = planned.known(SNAPSHOT.path()).map(str::to_owned)
        {
            planned.set(SNAPSHOT.file(), path.as_str());
            planned.set(SNAPSHOT.id(), path);
        }

        let finding = check_snapshot_encryption(&request.prior, &planned);
        PlanResponse {
            planned,
            requires_replace: Vec::new(),
            private: request.private,
            diagnostics: finding.into_iter().collect(),
        }
    }

    async fn create(&self, context: &Context, request: ApplyRequest) -> ApplyResponse {
        let timeout = timeouts::time_limit(&request.planned, SNAPSHOT.timeouts().create(), DEFAULT_SNAPSHOT_TIMEOUT);
        self.take_snapshot(context, request, timeout).await
    }

    async fn update(&self, context: &Context, request: ApplyRequest) -> ApplyResponse {
        if request.planned.get(SNAPSHOT.revision()).is_unknown() {
            let timeout =
                timeouts::time_limit(&request.planned, SNAPSHOT.timeouts().update(), DEFAULT_SNAPSHOT_TIMEOUT);
            return self.take_snapshot(context, request, timeout).await;
        }

        // Of the remaining changes, only the retention affects existing files.
        let retention_changes = [SNAPSHOT.keep().untyped(), SNAPSHOT.max_age().untyped()]
            .iter()
            .any(|field| request.prior.get(field) != request.planned.get(field));
        let file = request.planned.known(SNAPSHOT.file()).unwrap_or_default();

        let mut diagnostics = Diagnostics::new();
        if retention_changes
            && let Ok(model) = from_value::<SnapshotModel>(&request.planned.unknown_as_null())
            && let Some(destination) = model.destination()
            && let Err(error) = self.prune(&model, &destination, file).await
        {
            let detail = format!("Old snapshots in {} could not be deleted: {error}", destination.path());
            diagnostics.push(Diagnostic::error("Old snapshots could not be deleted", detail).at(SNAPSHOT.directory()));
        }
        ApplyResponse {
            state: if diagnostics.has_errors() { request.prior } else { request.planned },
            private: request.private,
            diagnostics,
        }
    }

    async fn delete(&self, _context: &Context, request: ApplyRequest) -> ApplyResponse {
        let file = request.prior.known(SNAPSHOT.file()).unwrap_or_default();
        let diagnostics = if request.prior.known(SNAPSHOT.on_destroy()) == Some("delete") {
            self.delete_file_unless_overwritten(file, &request).await.unwrap_or_else(|error| {
                let detail = format!("{file} could not be deleted: {error}");
                Diagnostic::error("The snapshot could not be deleted", detail).at(SNAPSHOT.file()).into()
            })
        } else {
            // If this fails, the snapshot only stays longer.
            self.set_pruning(&request.prior, Pruning::Allowed).await.ok();
            Diagnostics::new()
        };
        ApplyResponse::for_delete(request.prior, request.private, diagnostics)
    }
}
