//! `etcd_snapshot`: a snapshot of a cluster in a bucket, or on the machine that runs Terraform.

pub(crate) mod warnings;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use time::format_description::well_known::Rfc3339;

use crate::blocks::snapshot::diagnostics::{snapshot_failed_error, stored_snapshot_warnings};
use crate::blocks::snapshot::schema;
use crate::blocks::snapshot::schema::{ATTRIBUTES_COMPUTED_PER_SNAPSHOT, SnapshotModel};
use crate::blocks::snapshot::take::{SnapshotJob, TakenSnapshot};
use crate::config::model::cluster;
use crate::config::model::private_state::PrivateState;
use crate::config::schema::snapshot::SNAPSHOT;
use crate::config::schema::timeouts;
use crate::fleet::servers::connections::Connections;
use crate::plugin::block::{
    ApplyRequest, ApplyResponse, Context, PlanRequest, PlanResponse, ReadRequest, ReadResponse, Resource,
};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::schema::Schema;
use crate::plugin::value::{Value, from_value};
use warnings::Warning;

/// How long a snapshot may take, if `timeouts` does not set it.
const DEFAULT_SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(3600);

pub struct SnapshotResource {
    connections: Arc<Connections>,
}

impl SnapshotResource {
    pub fn new(connections: Arc<Connections>) -> Self {
        Self { connections }
    }

    /// Records a snapshot that was just written as the newest one at its path, and returns the resource's private
    /// state.
    fn record_written_snapshot(&self, taken: &TakenSnapshot) -> Vec<u8> {
        if let Some(newest) = self.connections.newest_terraform_objects() {
            newest.record_owner(&taken.file, taken.unique_write_id.clone());
        }
        PrivateState::with_only_object_id(taken.unique_write_id.clone()).encode()
    }

    /// Deletes the snapshot's `file`, unless a newer snapshot has overwritten it. In that case it returns a warning,
    /// except if this run took the newer snapshot.
    async fn delete_file_unless_overwritten(&self, file: &str, request: &ApplyRequest) -> std::io::Result<Diagnostics> {
        let store = self.connections.snapshot_stores().store_for_path(file);
        let own = PrivateState::decode(&request.private).terraform_object_id;
        let newest = self.connections.newest_terraform_objects();
        if newest.and_then(|newest| newest.has_newer_owner(file, own.as_ref())) == Some(true) {
            tracing::info!("{file} is a newer snapshot: it stays");
            return Ok(Diagnostics::new());
        }
        let is_another = store.metadata(file).await?.is_some_and(|stored| match own {
            Some(_) => stored.write_id != own,
            None => !file_matches_sha256(file.as_ref(), request.prior.get(SNAPSHOT.sha256())),
        });
        if is_another {
            return Ok(Diagnostic::from(Warning::OverwrittenFileNotDeleted { file }).into());
        }
        self.set_protected_from_pruning(&request.prior, false).await?;
        store.delete(file).await.map(|()| Diagnostics::new())
    }

    /// Sets whether the snapshot file of `state` is protected from the retention of other snapshots. Only snapshots
    /// with `directory` need that.
    async fn set_protected_from_pruning(&self, state: &Value, protected: bool) -> std::io::Result<()> {
        match (state.known(SNAPSHOT.file()), state.known(SNAPSHOT.directory())) {
            (Some(file), Some(_)) => {
                self.connections
                    .snapshot_stores()
                    .store_for_path(file)
                    .set_protected_from_pruning(file, protected)
                    .await
            }
            _ => Ok(()),
        }
    }

    async fn take_snapshot(&self, context: &Context, request: ApplyRequest, timeout: Duration) -> ApplyResponse {
        let keep = |diagnostics| ApplyResponse {
            state: request.prior.clone(),
            private: request.private.clone(),
            diagnostics,
        };
        let mut diagnostics = Diagnostics::new();
        let topology = cluster::topology_of_cluster_argument(&request.planned, SNAPSHOT.cluster(), &mut diagnostics);
        let model = from_value::<SnapshotModel>(&request.planned.unknown_as_null());
        let (topology, model, place) = match (topology, model) {
            (Some(topology), Ok(model)) => match model.destination() {
                Some(place) => (topology, model, place),
                None => return keep(unreadable_config_error("neither path nor directory is set").into()),
            },
            (_, Err(error)) => return keep(unreadable_config_error(&error.to_string()).into()),
            (None, _) => {
                if !diagnostics.has_errors() {
                    diagnostics.push(unreadable_config_error("its cluster is not known"));
                }
                return keep(diagnostics);
            }
        };
        let taking = SnapshotJob {
            connections: &self.connections,
            cluster: &model.cluster,
            topology: &topology,
            requested_source_server: request.config.known(SNAPSHOT.member()),
            destination: &place,
            age_recipients: model.age_recipients.clone(),
            stop_token: &context.stop,
            on_progress: &|_| {},
        };
        match tokio::time::timeout(timeout, taking.run()).await {
            Ok(Ok(taken)) => {
                let state = state_with_snapshot(request.planned, &taken);
                let released = self.set_protected_from_pruning(&request.prior, false).await;
                if let Err(error) = self.set_protected_from_pruning(&state, true).await {
                    let file = &taken.file;
                    diagnostics.push(Warning::FileNotProtectedFromPruning { file, error }.into());
                }
                let store = self.connections.snapshot_stores().store_for_path(&taken.file);
                let pruned = store
                    .prune(
                        &place,
                        model.cluster.name_and_empty_bootstrap_time(),
                        model.retention(),
                        &taken.file,
                    )
                    .await;
                diagnostics.append(stored_snapshot_warnings(&taken, &released.and(pruned)));
                ApplyResponse {
                    diagnostics,
                    private: self.record_written_snapshot(&taken),
                    state,
                }
            }
            Ok(Err(error)) => keep(snapshot_failed_error(&error, &model.cluster.name, &place).into()),
            Err(_) => {
                let text = format!(
                    "The snapshot did not finish within {}. Nothing was deleted. Raise timeouts.create and timeouts.update.",
                    humantime::format_duration(timeout)
                );
                keep(Diagnostic::error("The snapshot took too long", text).into())
            }
        }
    }
}

/// Whether the local `file` has the SHA-256 `sha256`. A state of an older provider version identifies its snapshot only
/// by that checksum.
fn file_matches_sha256(file: &std::path::Path, sha256: &Value) -> bool {
    use sha2::{Digest as _, Sha256};
    let mut hash = Sha256::new();
    let read = std::fs::File::open(file).and_then(|mut file| std::io::copy(&mut file, &mut hash));
    read.is_ok() && sha256.as_str() == Some(format!("{:x}", hash.finalize()).as_str())
}

fn unreadable_config_error(what: &str) -> Diagnostic {
    Diagnostic::error("The snapshot's configuration can't be read", what)
}

fn state_with_snapshot(mut state: Value, taken: &TakenSnapshot) -> Value {
    let file = taken.file.clone();
    state.set(SNAPSHOT.id(), file.as_str());
    state.set(SNAPSHOT.file(), file);
    state.set(SNAPSHOT.revision(), taken.snapshot_info.revision);
    state.set(
        SNAPSHOT.size(),
        i64::try_from(taken.snapshot_info.size).unwrap_or(i64::MAX),
    );
    state.set(SNAPSHOT.sha256(), taken.snapshot_info.sha256.as_str());
    state.set(SNAPSHOT.member(), taken.source_server.as_str());
    state.set(SNAPSHOT.cluster_id(), format!("{:x}", taken.cluster_id));
    state.set(SNAPSHOT.etcd_version(), taken.etcd_version.as_str());
    state.set(SNAPSHOT.taken_at(), taken.taken_at.format(&Rfc3339).unwrap_or_default());
    state
}

#[async_trait]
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
        let size = request
            .state
            .known(SNAPSHOT.size())
            .and_then(|size| u64::try_from(size).ok());
        let is_complete = |found| match request.state.get(SNAPSHOT.age_recipients()).is_null() {
            true => Some(found) == size,
            false => Some(found) > size,
        };
        let (there, diagnostics) = match self
            .connections
            .snapshot_stores()
            .store_for_path(file)
            .metadata(file)
            .await
        {
            Ok(found) => (found.is_some_and(|found| is_complete(found.size)), Diagnostics::new()),
            // An outage of the store must not block the repair of a cluster.
            Err(error) => (
                true,
                Diagnostic::from(Warning::FileUnreadableDuringRefresh { file, error }).into(),
            ),
        };
        ReadResponse {
            // A snapshot that is missing or incomplete is taken again.
            state: if there { request.state } else { Value::Null },
            private: request.private,
            diagnostics,
        }
    }

    async fn plan(&self, _context: &Context, request: PlanRequest) -> PlanResponse {
        let mut planned = request.planned;
        if !request.prior.is_null() && schema::needs_new_snapshot(&request.prior, &planned, &request.config) {
            ATTRIBUTES_COMPUTED_PER_SNAPSHOT
                .iter()
                .for_each(|name| planned.set(name, Value::Unknown));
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
        let warning =
            crate::blocks::snapshot::encryption_warning::snapshot_encryption_warning(&request.prior, &planned);
        PlanResponse {
            planned,
            requires_replace: Vec::new(),
            private: request.private,
            diagnostics: warning.into_iter().collect(),
        }
    }

    async fn create(&self, context: &Context, request: ApplyRequest) -> ApplyResponse {
        let timeout = timeouts::valid_timeout_or_default(
            &request.planned,
            SNAPSHOT.timeouts().create(),
            DEFAULT_SNAPSHOT_TIMEOUT,
        );
        self.take_snapshot(context, request, timeout).await
    }

    async fn update(&self, context: &Context, request: ApplyRequest) -> ApplyResponse {
        if request.planned.get(SNAPSHOT.revision()).is_unknown() {
            let timeout = timeouts::valid_timeout_or_default(
                &request.planned,
                SNAPSHOT.timeouts().update(),
                DEFAULT_SNAPSHOT_TIMEOUT,
            );
            return self.take_snapshot(context, request, timeout).await;
        }
        // Of the remaining changes, only the retention affects existing files.
        let changed = [SNAPSHOT.keep().untyped(), SNAPSHOT.max_age().untyped()]
            .iter()
            .any(|name| request.prior.get(name) != request.planned.get(name));
        let own = request.planned.known(SNAPSHOT.file()).unwrap_or_default();
        let store = self.connections.snapshot_stores().store_for_path(own);
        let mut diagnostics = Diagnostics::new();
        if changed
            && let Ok(model) = from_value::<SnapshotModel>(&request.planned.unknown_as_null())
            && let Some(place) = model.destination()
            && let Err(error) = store
                .prune(
                    &place,
                    model.cluster.name_and_empty_bootstrap_time(),
                    model.retention(),
                    own,
                )
                .await
        {
            let text = format!("Old snapshots in {} could not be deleted: {error}", place.path());
            diagnostics.push(Diagnostic::error("Old snapshots could not be deleted", text).at(SNAPSHOT.directory()));
        }
        ApplyResponse {
            state: if diagnostics.has_errors() {
                request.prior
            } else {
                request.planned
            },
            private: request.private,
            diagnostics,
        }
    }

    async fn delete(&self, _context: &Context, request: ApplyRequest) -> ApplyResponse {
        let file = request.prior.known(SNAPSHOT.file()).unwrap_or_default();
        let diagnostics = if request.prior.known(SNAPSHOT.on_destroy()) == Some("delete") {
            self.delete_file_unless_overwritten(file, &request)
                .await
                .unwrap_or_else(|error| {
                    let text = format!("{file} could not be deleted: {error}");
                    Diagnostic::error("The snapshot could not be deleted", text)
                        .at(SNAPSHOT.file())
                        .into()
                })
        } else {
            // If this fails, the snapshot only stays longer.
            self.set_protected_from_pruning(&request.prior, false).await.ok();
            Diagnostics::new()
        };
        ApplyResponse::for_delete(request.prior, request.private, diagnostics)
    }
}
