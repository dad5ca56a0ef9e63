//! The errors and warnings of taking a snapshot.

use super::errors::TakeSnapshotError;
use super::take::TakenSnapshot;
use crate::config::schema::snapshot::SNAPSHOT;
use crate::config::warnings;
use crate::core::membership::maintenance::snapshot::SnapshotRefusal;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::store::destination::SnapshotDestination;
use crate::store::store_selection::Stores;

/// Renders the error of a failed snapshot as a diagnostic: at `path` or `directory` if the file could not be written,
/// and else at `cluster`.
pub fn snapshot_failed_error(
    error: &TakeSnapshotError,
    cluster: &str,
    destination: &SnapshotDestination,
) -> Diagnostic {
    let path = match (error, destination) {
        (TakeSnapshotError::WriteFailed { .. }, SnapshotDestination::File(_)) => SNAPSHOT.path().to_path(),
        (TakeSnapshotError::WriteFailed { .. }, SnapshotDestination::Directory(_)) => SNAPSHOT.directory().to_path(),
        _ => SNAPSHOT.cluster().to_path(),
    };
    let detail = match destination {
        // The store may have accepted the upload, and then failed to confirm it.
        SnapshotDestination::File(file) if !Stores::default().store_for_path(file).is_on_local_disk() => {
            format!("{error}. Nothing was deleted.")
        }
        _ => format!("{error}. This step changed nothing: earlier snapshots are as they were."),
    };
    let code: Option<&'static str> = match error {
        TakeSnapshotError::NoSuitableMember(refusal) => Some(refusal.into()),
        TakeSnapshotError::NoMemberReachable(_) => Some(SnapshotRefusal::NoMemberResponds.into()),
        TakeSnapshotError::NotEnoughFreeSpace { .. } => Some("snapshot-no-room"),
        TakeSnapshotError::WouldFillDatabase { .. } => Some("snapshot-fills-database"),
        TakeSnapshotError::TimedOut { .. } => Some("snapshot-timeout"),
        _ => None,
    };
    Diagnostic::error(
        format!("No snapshot of the cluster {cluster} was taken"),
        // A message that begins with a path is not capitalized.
        if matches!(error, TakeSnapshotError::WriteFailed { .. }) { detail } else { capitalize(&detail) },
    )
    .at(path)
    .with_default_code(code)
}

fn capitalize(text: &str) -> String {
    let mut letters = text.chars();
    letters.next().map_or_else(String::new, |first| first.to_uppercase().collect::<String>() + letters.as_str())
}

/// The warnings after a snapshot was stored: that it may be stale or was streamed, that another file was kept, and that
/// old ones were not deleted. `prune_result` is the outcome of the retention.
pub fn stored_snapshot_warnings(snapshot: &TakenSnapshot, prune_result: &std::io::Result<Vec<String>>) -> Diagnostics {
    let stale_warning = snapshot
        .member_had_no_leader
        .then_some(warnings::snapshot_may_be_old(&snapshot.source_server, snapshot.snapshot_info.revision));
    let stream_warning = snapshot
        .why_not_saved
        .as_deref()
        .map(|why_not_saved| warnings::snapshot_streamed(&snapshot.source_server, why_not_saved));
    let new_snapshot_file = &snapshot.file;
    let kept_warning =
        snapshot.kept_file.as_deref().map(|kept_file| warnings::snapshot_file_kept(new_snapshot_file, kept_file));
    let retention_warning =
        prune_result.as_ref().err().map(|error| warnings::old_snapshots_not_deleted(new_snapshot_file, error));
    [stale_warning, stream_warning, kept_warning, retention_warning].into_iter().flatten().collect()
}
