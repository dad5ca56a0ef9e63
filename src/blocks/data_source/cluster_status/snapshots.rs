//! The attribute `snapshots` of a member's status.

use super::schema::SNAPSHOTS_STATUS;
use crate::backend::etcd::status::snapshots::ScheduledSnapshotsStatus;
use crate::config::declare::object;
use crate::plugin::value::Value;

pub(super) fn status_value(probe: &ScheduledSnapshotsStatus) -> Value {
    let newest = probe.newest_snapshot.as_ref();
    object!(SNAPSHOTS_STATUS {
        directory: probe.directory.as_str(),
        count: i64::try_from(probe.snapshot_count).unwrap_or(i64::MAX),
        newest: newest.map(|file| file.path.as_str()),
        taken_at: newest.map(|file| file.taken_at.as_str()),
        revision: newest.map(|file| file.revision),
        size: newest.map(|file| file.size_bytes),
        copied_taken_at: probe.newest_in_bucket_taken_at.as_deref(),
        error: probe.error.as_deref()
    })
}
