//! The disk of the data is fast enough, and has enough space.

use super::{Check, Judge, Note, Probe, ProbeOutput, Server, Severity, Verdict};

pub(super) const CHECK: Check = Check {
    name: "disk",
    description: "Whether the preflight checks the disk of the data directory. Less than 256 MiB free or synchronous writes above 100 ms are errors. \
        Less than 2 GiB free or writes above 10 ms are warnings. Default: true.",
    probe: Some(Probe {
        script: include_str!("disk.sh"),
        function: "measure_disk",
        parse: |answers, server| server.disk = parse(answers),
    }),
    judge: Judge::EachServer(judge),
};

/// etcd's own measure for a disk that is quick enough (its FAQ): nearly all of its synchronous writes take less. Of a few dozen, some may be
/// late for other reasons, so it takes one of four to be warned of.
const WRITE_WARNS_MS: f64 = 10.0;
/// A disk on which every second write takes longer than a heartbeat loses the leadership again and again.
pub const WRITE_REFUSED_MS: f64 = 100.0;
/// etcd's default quota for its database (`quota-backend-bytes`).
const FREE_WARNS_MIB: u64 = 2048;
/// Two segments of the write-ahead log, which etcd allocates beforehand, and as much again.
const FREE_REFUSED_MIB: u64 = 256;
/// The most synchronous writes that are looked at. The script makes some twenty.
const MOST_WRITES: u16 = 1000;

#[derive(Clone, Debug, Default)]
pub struct Disk {
    /// The directory that was looked at.
    pub place: String,
    pub free_mib: Option<u64>,
    /// How long each synchronous write took, in ms.
    pub writes_ms: Vec<f64>,
}

/// The disk, if it was measured.
fn parse(answers: &dyn ProbeOutput) -> Option<Disk> {
    let free = answers.one("disk_free_kib").and_then(|kib| kib.parse::<u64>().ok());
    let writes = answers.each("write").into_iter().filter_map(|line| {
        let (seconds, count) = line.split_once(' ')?;
        let count = count
            .parse::<u16>()
            .ok()
            .filter(|count| (1..=MOST_WRITES).contains(count))?;
        let each = answers.seconds(seconds)? / f64::from(count);
        Some(std::iter::repeat_n(each, usize::from(count)))
    });
    Some(Disk {
        place: answers.one("disk")?.to_owned(),
        free_mib: free.map(|kib| kib / 1024),
        writes_ms: writes.flatten().take(usize::from(MOST_WRITES)).collect(),
    })
}

fn judge(name: &str, server: &Server, verdict: &mut Verdict) {
    let Some(disk) = &server.disk else { return };
    let (place, mut writes) = (&disk.place, disk.writes_ms.clone());
    writes.sort_by(f64::total_cmp);
    if let Some(ms) = writes.get(writes.len() / 2).filter(|ms| **ms > WRITE_REFUSED_MS) {
        verdict.note(Finding::TooSlow(name, place, *ms));
    } else if let Some(ms) = writes.get(writes.len() * 3 / 4).filter(|ms| **ms > WRITE_WARNS_MS) {
        verdict.note(Finding::Slow(name, place, *ms));
    }
    let Some(mib) = disk.free_mib else { return };
    if mib < FREE_REFUSED_MIB {
        verdict.note(Finding::Full(name, place, mib));
    } else if mib < FREE_WARNS_MIB {
        verdict.note(Finding::NearlyFull(name, place, mib));
    }
}

/// A server, its directory, and the ms of a write or the free MiB.
enum Finding<'a> {
    TooSlow(&'a str, &'a str, f64),
    Slow(&'a str, &'a str, f64),
    Full(&'a str, &'a str, u64),
    NearlyFull(&'a str, &'a str, u64),
}

impl From<Finding<'_>> for Note {
    fn from(finding: Finding<'_>) -> Self {
        match finding {
            Finding::TooSlow(name, place, ms) => {
                let text = format!(
                    "{name}: half of the synchronous writes to {place} take {ms:.0} ms or more, and etcd waits for such a write at each change. A write \
                     should take {WRITE_WARNS_MS:.0} ms or less. Put the data directory on a faster disk"
                );
                Self::new("disk-too-slow", Severity::Error, text)
            }
            Finding::Slow(name, place, ms) => {
                let text = format!(
                    "On {name} one in four synchronous writes to {place} takes {ms:.0} ms or more. A write should take {WRITE_WARNS_MS:.0} ms or less. \
                     This does not stop the apply, but etcd waits for such a write at each change. For production, put the data directory on a faster disk"
                );
                Self::new("disk-slow", Severity::Warning, text)
            }
            Finding::Full(name, place, mib) => {
                let text = format!(
                    "{name}: only {mib} MiB are free in {place}, and etcd needs at least {FREE_REFUSED_MIB} MiB to start reliably. Free up disk space there"
                );
                Self::new("disk-full", Severity::Error, text)
            }
            Finding::NearlyFull(name, place, mib) => {
                let text = format!(
                    "On {name} only {mib} MiB are free in {place}: less than the {FREE_WARNS_MIB} MiB that etcd's database may grow to. This does not stop \
                     the apply. Free up disk space there before the database grows"
                );
                Self::new("disk-nearly-full", Severity::Warning, text)
            }
        }
    }
}
