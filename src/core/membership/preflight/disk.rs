//! Checks that the disk of the data directory is fast enough, and has enough free space.

use super::{
    CheckEvaluator, PreflightCheck, PreflightIssue, PreflightReport, ProbeOutput, ProbeScript, ServerMeasurements,
    Severity,
};

pub const CHECK: PreflightCheck = PreflightCheck {
    name: "disk",
    description: "Whether the preflight checks the speed and the free space of the data directory's disk. Default: true.",
    probe_script: Some(ProbeScript {
        script: include_str!("disk.sh"),
        shell_function: "measure_disk",
        parse_output: |answers, server| server.disk = parse_disk_measurements(answers),
    }),
    evaluator: CheckEvaluator::EachServer(check_disk),
};

/// The duration of a synchronous write above which the preflight warns. By etcd's FAQ, nearly all writes to a suitable
/// disk take less. Of a few dozen writes some may be late for other reasons, so the warning needs one in four to be
/// slower.
const FSYNC_WARNING_MS: f64 = 10.0;
/// The median duration of a synchronous write above which a disk is refused. A member whose every second write takes
/// longer than a heartbeat loses the leadership again and again.
pub const FSYNC_ERROR_MS: f64 = 100.0;
/// The free space below which the preflight warns: etcd's default quota for its database (`quota-backend-bytes`).
const FREE_SPACE_WARNING_MIB: u64 = 2048;
/// The free space below which a disk is refused: twice the two segments of the write-ahead log that etcd preallocates.
const FREE_SPACE_ERROR_MIB: u64 = 256;
/// The maximum number of synchronous writes that are evaluated. The script makes about twenty.
const MAX_FSYNC_SAMPLES: u16 = 1000;

#[derive(Clone, Debug, Default)]
pub struct DiskMeasurements {
    /// The directory that was measured.
    pub directory: String,
    pub free_mib: Option<u64>,
    /// How long each synchronous write took, in ms.
    pub fsync_durations_ms: Vec<f64>,
}

/// Parses the disk's measurements from the probe's output; `None` if the disk was not measured.
fn parse_disk_measurements(output: &dyn ProbeOutput) -> Option<DiskMeasurements> {
    let free_kib = output.value("disk_free_kib").and_then(|kib| kib.parse::<u64>().ok());
    let writes = output.values("write").into_iter().filter_map(|line| {
        let (seconds, count) = line.split_once(' ')?;
        let count = count.parse::<u16>().ok().filter(|count| (1..=MAX_FSYNC_SAMPLES).contains(count))?;
        let write_ms = output.parse_seconds_as_ms(seconds)? / f64::from(count);
        Some(std::iter::repeat_n(write_ms, usize::from(count)))
    });
    Some(DiskMeasurements {
        directory: output.value("disk")?.to_owned(),
        free_mib: free_kib.map(|kib| kib / 1024),
        fsync_durations_ms: writes.flatten().take(usize::from(MAX_FSYNC_SAMPLES)).collect(),
    })
}

fn check_disk(name: &str, server: &ServerMeasurements, report: &mut PreflightReport) {
    let Some(disk) = &server.disk else { return };
    let directory = &disk.directory;
    let mut writes = disk.fsync_durations_ms.clone();
    writes.sort_by(f64::total_cmp);
    let median = writes.get(writes.len() / 2);
    let upper_quartile = writes.get(writes.len() * 3 / 4);
    if let Some(ms) = median.filter(|ms| **ms > FSYNC_ERROR_MS) {
        report.add_issue(Finding::TooSlowError { server: name, directory, write_ms: *ms });
    } else if let Some(ms) = upper_quartile.filter(|ms| **ms > FSYNC_WARNING_MS) {
        report.add_issue(Finding::SlowWarning { server: name, directory, write_ms: *ms });
    }

    let Some(mib) = disk.free_mib else { return };
    if mib < FREE_SPACE_ERROR_MIB {
        report.add_issue(Finding::FullError { server: name, directory, free_mib: mib });
    } else if mib < FREE_SPACE_WARNING_MIB {
        report.add_issue(Finding::NearlyFullWarning { server: name, directory, free_mib: mib });
    }
}

/// A problem of a disk.
enum Finding<'a> {
    TooSlowError { server: &'a str, directory: &'a str, write_ms: f64 },
    SlowWarning { server: &'a str, directory: &'a str, write_ms: f64 },
    FullError { server: &'a str, directory: &'a str, free_mib: u64 },
    NearlyFullWarning { server: &'a str, directory: &'a str, free_mib: u64 },
}

impl From<Finding<'_>> for PreflightIssue {
    fn from(finding: Finding<'_>) -> Self {
        match finding {
            Finding::TooSlowError { server, directory, write_ms } => {
                let text = format!(
                    "{server}: half of the synchronous writes to {directory} take {write_ms:.0} ms or more, and etcd waits for such a write at each change. A write \
                     should take {FSYNC_WARNING_MS:.0} ms or less. Put the data directory on a faster disk"
                );
                Self::new("disk-too-slow", Severity::Error, text)
            }
            Finding::SlowWarning { server, directory, write_ms } => {
                let text = format!(
                    "On {server} one in four synchronous writes to {directory} takes {write_ms:.0} ms or more. A write should take {FSYNC_WARNING_MS:.0} ms or less. \
                     This does not stop the apply, but etcd waits for such a write at each change. For production, put the data directory on a faster disk"
                );
                Self::new("disk-slow", Severity::Warning, text)
            }
            Finding::FullError { server, directory, free_mib } => {
                let text = format!(
                    "{server}: only {free_mib} MiB are free in {directory}, and etcd needs at least {FREE_SPACE_ERROR_MIB} MiB to start reliably. Free up disk space there"
                );
                Self::new("disk-full", Severity::Error, text)
            }
            Finding::NearlyFullWarning { server, directory, free_mib } => {
                let text = format!(
                    "On {server} only {free_mib} MiB are free in {directory}: less than the {FREE_SPACE_WARNING_MIB} MiB that etcd's database may grow to. This does not stop \
                     the apply. Free up disk space there before the database grows"
                );
                Self::new("disk-nearly-full", Severity::Warning, text)
            }
        }
    }
}
