//! `etcd_compact`: drops old revisions.

use std::sync::Arc;

use super::invocation::{self, ActionInvocation, MaintenanceBackend};
use crate::config::declare::attributes;
use crate::config::field::Field;
use crate::core::membership::maintenance::{HistoryToKeep, compaction_revision};
use crate::fleet::members::survey::{QUERY_TIMEOUT, Survey};
use crate::fleet::servers::connections::Connections;
use crate::plugin::block::{Action, Context, ProgressReporter};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::schema::Schema;
use crate::plugin::value::Value;

attributes! {
    /// The attributes that only `etcd_compact` has.
    struct Arguments as COMPACT {
        /// The revision to compact to. Values that were replaced or deleted before this revision are removed.
        revision: i64,
        /// How many of the latest revisions to keep. Set either `keep` or `revision`.
        keep: i64,
        /// Whether to wait until the compacted values are physically removed from the database, so that a
        /// defragmentation frees their space. Default: true.
        physical: bool [default(true)],
    }
}

pub struct CompactAction {
    connections: Arc<Connections>,
}

impl CompactAction {
    pub fn new(connections: Arc<Connections>) -> Self {
        Self { connections }
    }

    async fn perform(&self, config: &Value, progress: &ProgressReporter) -> Result<(), Diagnostics> {
        let invocation = ActionInvocation::from_config(&self.connections, config)?;
        let history_to_keep = parse_history_to_keep(config)?;
        let physical = config.known(COMPACT.physical()) == Some(true);
        let backend = invocation.connect_maintenance_backend(progress).await?;

        let (turn, survey) = backend.take_turn().await?;
        let outcome = compact_history(&backend, &survey, history_to_keep, physical).await;
        turn.release().await;
        Ok(outcome?)
    }
}

async fn compact_history(
    backend: &MaintenanceBackend<'_>,
    survey: &Survey,
    history_to_keep: HistoryToKeep,
    physical: bool,
) -> Result<(), Diagnostic> {
    let invocation = backend.invocation;
    let progress = backend.progress;
    let current_revision = survey.responding_voter_api.revision(QUERY_TIMEOUT).await;
    let current_revision = current_revision
        .map_err(|error| invocation.error_at_cluster_attribute("can't be queried", format!("{error}.")))?;
    let refusal = |reason: String| {
        Diagnostic::refusal("action-revision-in-future", "Nothing was compacted", format!("{reason}."))
            .at(attribute_for_history_to_keep(history_to_keep))
    };
    let Some(revision) = compaction_revision(current_revision, history_to_keep).map_err(refusal)? else {
        progress.report(format!("the cluster is at revision {current_revision}: there is nothing to compact"));
        return Ok(());
    };

    match survey.responding_voter_api.compact(revision, physical, invocation.remaining_time()).await {
        Ok(()) => progress.report(format!(
            "compacted the history before revision {revision}. The cluster is at revision {current_revision}"
        )),
        // An earlier compaction, perhaps by this action, has reached this revision already.
        Err(error) if error.is_revision_compacted() => {
            progress.report(format!("revision {revision} was compacted already"));
        }
        Err(error) => return Err(invocation.error_at_cluster_attribute("was not compacted", format!("{error}."))),
    }
    Ok(())
}

/// The attribute that `history_to_keep` was parsed from: `revision` or `keep`.
fn attribute_for_history_to_keep(history_to_keep: HistoryToKeep) -> Field<i64> {
    match history_to_keep {
        HistoryToKeep::FromRevision(_) => COMPACT.revision(),
        HistoryToKeep::LastRevisions(_) => COMPACT.keep(),
    }
}

fn parse_history_to_keep(config: &Value) -> Result<HistoryToKeep, Diagnostic> {
    match (config.known(COMPACT.revision()), config.known(COMPACT.keep())) {
        (Some(revision), None) if revision > 0 => Ok(HistoryToKeep::FromRevision(revision)),
        (None, Some(keep)) if keep >= 0 => Ok(HistoryToKeep::LastRevisions(keep)),
        (Some(_), Some(_)) | (None, None) => Err(Diagnostic::error(
            "Set either revision or keep",
            "`revision` compacts the history before that revision. `keep` is the number of latest revisions to keep.",
        )
        .at(COMPACT.keep())),
        (Some(_), None) => Err(Diagnostic::error("Invalid revision", "Revisions begin at 1.").at(COMPACT.revision())),
        (None, Some(_)) => Err(Diagnostic::error("Invalid keep", "`keep` can't be negative.").at(COMPACT.keep())),
    }
}

impl Action for CompactAction {
    fn name(&self) -> &'static str {
        "etcd_compact"
    }

    fn schema(&self) -> Schema {
        Schema {
            version: 0,
            description: "Compacts the key history: removes values that were replaced or deleted before a revision.",
            attributes: invocation::with_common_attributes(COMPACT.attributes()),
        }
    }

    async fn validate(&self, config: &Value) -> Diagnostics {
        let mut diagnostics = invocation::validate(config);
        if !config.get(COMPACT.revision()).is_unknown() && !config.get(COMPACT.keep()).is_unknown() {
            diagnostics.extend(parse_history_to_keep(config).err());
        }
        diagnostics
    }

    async fn invoke(&self, _context: &Context, config: Value, progress: &ProgressReporter) -> Diagnostics {
        self.perform(&config, progress).await.err().unwrap_or_default()
    }
}
