//! A server's scheduled snapshots, as the cluster status shows them.

use crate::core::topology::ClusterName;
use crate::etcd::scheduled_snapshots::copy_marks::CopyMarks;
use crate::etcd::snapshot::name::SnapshotName;
use crate::host::{ScriptOutput, UnitProperties};

/// The observed state of a server's scheduled snapshots.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ScheduledSnapshotsStatus {
    pub directory: String,
    /// Whether the member has no `snapshots`, so that no error of these is a problem of the cluster.
    pub is_default: bool,
    pub snapshot_count: usize,
    pub newest_snapshot: Option<NewestSnapshot>,
    /// When the newest snapshot in the bucket was taken.
    pub newest_in_bucket_taken_at: Option<String>,
    /// Why the timer is not running, or why its last run did not take, copy or delete a snapshot.
    pub error: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NewestSnapshot {
    pub path: String,
    pub size_bytes: i64,
    pub taken_at: String,
    pub revision: i64,
}

impl ScheduledSnapshotsStatus {
    /// Reads the output of `look.sh`; `None` if the server takes no snapshots.
    pub(crate) fn from_output(output: &ScriptOutput, cluster: &ClusterName) -> Option<Self> {
        let directory = output.value("snapshots.directory")?.to_owned();
        let file = |line: &str| {
            let (size, path) = line.split_once(' ')?;
            let name = path.strip_prefix(&directory)?.strip_prefix('/')?;
            let name = SnapshotName::parse(cluster.as_str(), name)?;
            Some(NewestSnapshot {
                path: path.to_owned(),
                size_bytes: size.parse().ok()?,
                taken_at: name.taken_at_rfc3339(),
                revision: name.revision,
            })
        };
        let mut snapshot_count = 0;
        let mut newest = None::<NewestSnapshot>;
        for file in output.values("snapshot").filter_map(file) {
            snapshot_count += 1;
            if newest.as_ref().is_none_or(|newest| newest.path < file.path) {
                newest = Some(file);
            }
        }
        let run_error = output.value("snapshots.failed").map(|why| match why {
            "" => "the last run failed, and the snapshot service's log says why".to_owned(),
            why => format!("the last run took no snapshot: {why}"),
        });
        let marks = CopyMarks::from_output(output);
        let copy_error = marks
            .upload_failure
            .map(|failure| format!("the last snapshot was not copied to the bucket: {}", failure.cause));
        let delete_error = marks
            .delete_failure
            .map(|failure| format!("old snapshots could not be deleted from the bucket: {}", failure.cause));
        let copied = marks.last_copied.and_then(|name| SnapshotName::parse(cluster.as_str(), &name));
        let timer = UnitProperties::for_snapshot_timer(output);
        let timer_error = (!timer.is_active()).then(|| "the snapshot timer is not running".to_owned());
        let silence = output.value("snapshots.silent").map(|_| format!("{directory} does not respond"));
        Some(Self {
            directory,
            is_default: output.value("snapshots.is-default") == Some("yes"),
            snapshot_count,
            newest_snapshot: newest,
            newest_in_bucket_taken_at: copied.map(|name| name.taken_at_rfc3339()),
            error: silence.or(timer_error).or(run_error).or(copy_error).or(delete_error),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_status(stdout: &str) -> Option<ScheduledSnapshotsStatus> {
        ScheduledSnapshotsStatus::from_output(
            &ScriptOutput::from_reported_lines(stdout),
            &ClusterName::parse("main").unwrap(),
        )
    }

    #[test]
    fn the_newest_snapshot_is_found_among_other_files() {
        let stdout = "snapshots.directory=/snapshots\nsnapshot[]=100 /snapshots/main-20260102T030405Z-r9.db\n\
            snapshot[]=90 /snapshots/main-20260101T030405Z-r80.db\nsnapshot[]=1 /snapshots/main-20270101T030405Z-rx.db\n\
            timer.ActiveState=active\nsnapshots.failed=the member is a learner\n";
        let observed = parse_status(stdout).unwrap();
        let newest = observed.newest_snapshot.unwrap();
        assert_eq!((observed.snapshot_count, newest.revision, newest.size_bytes), (2, 9, 100));
        assert_eq!(newest.taken_at, "2026-01-02T03:04:05Z");
        assert_eq!(observed.error.unwrap(), "the last run took no snapshot: the member is a learner");
    }

    #[test]
    fn a_snapshot_that_was_not_copied_to_the_bucket_is_reported() {
        let stdout = "snapshots.directory=/snapshots\ntimer.ActiveState=active\nsnapshots.copied=main-20260102T030405Z-r9.db\n\
            snapshots.uncopied=the store answers 403 AccessDenied\n";
        let observed = parse_status(stdout).unwrap();
        assert_eq!(observed.newest_in_bucket_taken_at.unwrap(), "2026-01-02T03:04:05Z");
        let said = "the last snapshot was not copied to the bucket: the store answers 403 AccessDenied";
        assert_eq!(observed.error.unwrap(), said);
    }

    #[test]
    fn a_stopped_snapshot_timer_is_reported() {
        let observed = parse_status("snapshots.directory=/snapshots\ntimer.ActiveState=inactive\n").unwrap();
        assert_eq!((observed.snapshot_count, observed.newest_snapshot), (0, None));
        assert_eq!(observed.error.unwrap(), "the snapshot timer is not running");
        assert_eq!(parse_status(""), None);
    }
}
