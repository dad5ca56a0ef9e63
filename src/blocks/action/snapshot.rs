//! The action `etcd_snapshot`: takes a snapshot on request, or when another change triggers it.

use std::sync::Arc;

use bytesize::ByteSize;

use super::invocation::{self, ActionInvocation, COMMON};
use crate::blocks::snapshot::diagnostics::{snapshot_failed_error, stored_snapshot_warnings};
use crate::blocks::snapshot::encryption_check::check_snapshot_encryption;
use crate::blocks::snapshot::schema::{self, SnapshotModel};
use crate::blocks::snapshot::take::SnapshotJob;
use crate::config::schema::snapshot::SNAPSHOT;
use crate::config::schema::timeouts;
use crate::fleet::servers::connections::Connections;
use crate::plugin::block::{Action, Context, ProgressReporter};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::schema::Schema;
use crate::plugin::value::{Value, from_value};

pub struct SnapshotAction {
    connections: Arc<Connections>,
}

impl SnapshotAction {
    pub fn new(connections: Arc<Connections>) -> Self {
        Self { connections }
    }

    async fn perform(
        &self,
        context: &Context,
        config: &Value,
        progress: &ProgressReporter,
    ) -> Result<Diagnostics, Diagnostics> {
        // The plan may not have known the path.
        let encryption = Diagnostics::from_iter(check_snapshot_encryption(&Value::Null, config));
        if encryption.has_errors() {
            return Err(encryption);
        }
        let invocation = ActionInvocation::from_config(&self.connections, config)?;
        let unreadable_error = |detail: String| Diagnostic::error("The snapshot's configuration can't be read", detail);
        let model = from_value::<SnapshotModel>(config).map_err(|error| unreadable_error(error.to_string()))?;
        let destination =
            model.destination().ok_or_else(|| unreadable_error("neither path nor directory is set".to_owned()))?;
        let job = SnapshotJob {
            connections: &self.connections,
            cluster: &invocation.cluster,
            topology: &invocation.topology,
            requested_source_server: config.known(SNAPSHOT.member()),
            destination: &destination,
            age_recipients: model.age_recipients.clone(),
            stop_token: &context.stop,
            time_limit: timeouts::time_limit(config, COMMON.timeout(), invocation::DEFAULT_TIMEOUT),
            time_limit_setting: "the action's `timeout`",
            report: &|message| progress.report(message),
        };
        let snapshot =
            job.run().await.map_err(|error| snapshot_failed_error(&error, &invocation.cluster.name, &destination))?;
        progress.report(format!(
            "{}: {}, revision {}, sha256 {}",
            snapshot.file,
            ByteSize(snapshot.snapshot_info.size),
            snapshot.snapshot_info.revision,
            snapshot.snapshot_info.sha256
        ));

        let store = self.connections.snapshot_stores().store_for_path(&snapshot.file);
        let prune_result = store
            .prune(
                &destination,
                &invocation.cluster.name,
                invocation.cluster.series(),
                model.retention(),
                &snapshot.file,
            )
            .await;
        for file in prune_result.iter().flatten() {
            progress.report(format!("deleted the old snapshot {file}"));
        }
        Ok(stored_snapshot_warnings(&snapshot, &prune_result))
    }
}

impl Action for SnapshotAction {
    fn name(&self) -> &'static str {
        "etcd_snapshot"
    }

    fn schema(&self) -> Schema {
        let timeout = "How long the whole action may take, from `1s` to `7d`. Without it, the action fails only if no data arrives for 10 minutes.";
        let attributes = invocation::with_timeout_described_as(
            timeout,
            vec![
                SNAPSHOT.path().attribute(),
                SNAPSHOT.directory().attribute(),
                SNAPSHOT.keep().attribute(),
                SNAPSHOT.max_age().attribute(),
                SNAPSHOT.age_recipients().attribute(),
                SNAPSHOT.plaintext().attribute(),
                SNAPSHOT.member().optional_input_schema(),
            ],
        );
        Schema {
            version: 0,
            description: "Saves a snapshot of a cluster in a bucket, or on the machine that runs Terraform.",
            attributes,
        }
    }

    async fn validate(&self, config: &Value) -> Diagnostics {
        let mut diagnostics = invocation::validate(config);
        schema::validate_destination(config, &mut diagnostics);
        if let (Some(servers), Some(member)) =
            (config.known(COMMON.cluster().servers()), config.known(SNAPSHOT.member()))
            && !servers.contains_key(member)
        {
            let detail = format!("The cluster has no server {member:?}.");
            diagnostics.push(Diagnostic::error("No such server in the cluster", detail).at(SNAPSHOT.member()));
        }
        diagnostics
    }

    async fn plan(&self, _context: &Context, config: Value) -> Diagnostics {
        check_snapshot_encryption(&Value::Null, &config).into_iter().collect()
    }

    async fn invoke(&self, context: &Context, config: Value, progress: &ProgressReporter) -> Diagnostics {
        self.perform(context, &config, progress).await.unwrap_or_else(|errors| errors)
    }
}
