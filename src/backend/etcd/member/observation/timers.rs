//! A member's timers, and the directory of its scheduled snapshots.

use crate::backend::etcd::member::drift_entry::DriftKind;
use crate::etcd::scheduled_snapshots::copy_marks::CopyMarks;
use crate::host::{ScriptOutput, UnitProperties, server_text_sanitizing};

/// The part of the attribute `snapshots` that an error is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FaultySnapshotSetting {
    WholeAttribute,
    Schedule,
    Directory,
    Bucket,
}

/// Why the snapshot directory is left alone for now. That is no drift.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SnapshotDriveFault {
    /// Nothing is mounted at this mount point.
    Unmounted(String),
    Silent,
}

/// The observed state of the timer and the directory for scheduled snapshots on a server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ObservedSnapshotSchedule {
    pub timer_drift: Option<DriftKind>,
    pub directory_exists: bool,
    /// Why the last run took no snapshot. It is empty if the log does not say.
    pub last_failure: Option<String>,
    pub copies: CopyMarks,
    pub drive_fault: Option<SnapshotDriveFault>,
    /// A problem that prevents scheduled snapshots on this server: the setting that it concerns, and the reason.
    pub blocking_problem: Option<(FaultySnapshotSetting, String)>,
}

impl ObservedSnapshotSchedule {
    pub(crate) fn why_default_takes_none(&self) -> Option<String> {
        match &self.drive_fault {
            Some(SnapshotDriveFault::Unmounted(point)) => Some(format!("nothing is mounted at {point}")),
            Some(SnapshotDriveFault::Silent) => Some("the directory for them does not respond".to_owned()),
            None => {
                let blocker =
                    self.blocking_problem.as_ref().map(|(_, why)| server_text_sanitizing::to_single_line(why));
                blocker.or_else(|| self.last_failure.clone())
            }
        }
    }

    /// Parses the output of the observing script.
    pub(crate) fn from_output(output: &ScriptOutput) -> Self {
        let error = |key, setting| Some((setting, output.value(key)?.to_owned()));
        let blocking_problem = error("snapshots.schedule", FaultySnapshotSetting::Schedule)
            .or_else(|| error("snapshots.directory", FaultySnapshotSetting::Directory))
            .or_else(|| error("snapshots.tools", FaultySnapshotSetting::WholeAttribute));
        Self {
            timer_drift: timer_drift(UnitProperties::for_snapshot_timer(output)),
            directory_exists: output.value("snapshots") == Some("there"),
            drive_fault: match output.value("snapshots.unmounted").filter(|point| !point.is_empty()) {
                Some(point) => Some(SnapshotDriveFault::Unmounted(server_text_sanitizing::to_single_line(point))),
                None => output.value("snapshots.silent").map(|_| SnapshotDriveFault::Silent),
            },
            blocking_problem,
            copies: CopyMarks::from_output(output),
            last_failure: output.value("snapshots.failed").map(server_text_sanitizing::to_single_line),
        }
    }
}

/// Returns the drift of a timer that is stopped or would not start at boot, or `None` if it is running and enabled.
pub(super) fn timer_drift(timer: UnitProperties<'_>) -> Option<DriftKind> {
    match timer.is_active() {
        true => (!timer.is_enabled()).then_some(DriftKind::UnitNotEnabled),
        false => Some(DriftKind::UnitStopped),
    }
}
