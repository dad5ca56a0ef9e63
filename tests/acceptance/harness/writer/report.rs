//! A writer's report, from the times and numbers of its acknowledged writes.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use anyhow::{Result, ensure};

/// A write that a member acknowledged.
#[derive(Clone, Debug)]
pub(super) struct AcknowledgedWrite {
    /// The number in the written key.
    pub key_number: u64,
    /// The host of the member that acknowledged the write.
    pub host: String,
    /// The time of the acknowledgment, from the writer's start.
    pub since_start: Duration,
}

/// The longest time without an acknowledged write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Pause {
    /// When the pause began, from the writer's start.
    pub began_at: Duration,
    pub length: Duration,
}

/// The writes through one member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct MemberWrites {
    /// How many writes the member acknowledged.
    pub acknowledged_count: usize,
    /// The longest time between two writes that the member acknowledged.
    pub longest_pause: Pause,
}

/// The summary of a writer's run.
#[derive(Debug)]
pub(crate) struct WriteReport {
    /// How many writes were acknowledged.
    pub acknowledged_count: usize,
    /// How many writes were sent, and not acknowledged.
    pub failed_count: u64,
    /// The numbers of the acknowledged keys that were not read back, by the host of the member that lacks them.
    pub lost_by_host: BTreeMap<String, Vec<u64>>,
    /// The longest time in which no member acknowledged a write: the cluster's own pause. The time to the writer's end
    /// counts.
    pub longest_pause: Pause,
    /// The count and the longest pause of each member's writes, by its host. The pause counts up to the member's last
    /// acknowledged write.
    pub writes_by_host: BTreeMap<String, MemberWrites>,
    /// Members through which nothing could be read back, and why.
    pub read_errors_by_host: BTreeMap<String, String>,
    /// The time from the writer's start to its end.
    pub duration: Duration,
}

/// Builds the report from the acknowledged writes, the writer's running time, and the keys that were read back from
/// each host.
pub(super) fn build_report(
    mut writes: Vec<AcknowledgedWrite>,
    duration: Duration,
    read: BTreeMap<String, Result<BTreeSet<u64>>>,
) -> Result<WriteReport> {
    writes.sort_by_key(|one| one.since_start);
    let numbers: BTreeSet<u64> = writes.iter().map(|one| one.key_number).collect();
    let (mut lost_by_host, mut read_errors_by_host) = (BTreeMap::new(), BTreeMap::new());
    let members = read.len();
    for (host, read) in read {
        match read {
            Ok(there) => {
                let missing: Vec<u64> = numbers.difference(&there).copied().collect();
                if !missing.is_empty() {
                    lost_by_host.insert(host, missing);
                }
            }
            Err(error) => {
                read_errors_by_host.insert(host, format!("{error:#}"));
            }
        }
    }
    ensure!(read_errors_by_host.len() < members, "nothing could be read back: {read_errors_by_host:?}");
    let times: Vec<Duration> = writes.iter().map(|one| one.since_start).chain([duration]).collect();
    let mut by_host: BTreeMap<String, Vec<Duration>> = BTreeMap::new();
    for one in &writes {
        by_host.entry(one.host.clone()).or_default().push(one.since_start);
    }
    let through = by_host.into_iter().map(|(host, times)| {
        let through = MemberWrites { acknowledged_count: times.len(), longest_pause: longest_pause(&times) };
        (host, through)
    });
    Ok(WriteReport {
        acknowledged_count: writes.len(),
        failed_count: 0,
        lost_by_host,
        longest_pause: longest_pause(&times),
        writes_by_host: through.collect(),
        read_errors_by_host,
        duration,
    })
}

fn longest_pause(times: &[Duration]) -> Pause {
    let pauses = times.windows(2).map(|pair| Pause { began_at: pair[0], length: pair[1].saturating_sub(pair[0]) });
    pauses.max_by_key(|pause| pause.length).unwrap_or_default()
}

impl WriteReport {
    /// An error when an acknowledged write was not read back, or nothing was written, or a member could not be read
    /// from.
    pub(crate) fn assert_nothing_lost(&self) -> Result<()> {
        ensure!(self.acknowledged_count > 0, "nothing was written");
        ensure!(self.lost_by_host.is_empty(), "acknowledged, and not there: {:?}", self.lost_by_host);
        ensure!(self.read_errors_by_host.is_empty(), "not read back: {:?}", self.read_errors_by_host);
        Ok(())
    }
}

impl fmt::Display for WriteReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lost: BTreeSet<&u64> = self.lost_by_host.values().flatten().collect();
        write!(
            f,
            "{} writes acknowledged in {:.1?}, {} lost; longest pause {:?} ms (at {:.1?})",
            self.acknowledged_count,
            self.duration,
            lost.len(),
            self.longest_pause.length.as_millis(),
            self.longest_pause.began_at
        )?;
        for (host, through) in &self.writes_by_host {
            let pause = through.longest_pause.length.as_millis();
            write!(f, "; through {host}: {} writes, {pause} ms", through.acknowledged_count)?;
        }
        Ok(())
    }
}

#[test]
fn pauses_and_losses_are_reported() {
    let at = |key_number, host: &str, millis| AcknowledgedWrite {
        key_number,
        host: host.into(),
        since_start: Duration::from_millis(millis),
    };
    let writes = vec![at(1, "a", 10), at(2, "b", 20), at(3, "a", 300), at(4, "b", 310)];
    let read = BTreeMap::from([
        ("a".to_owned(), Ok(BTreeSet::from([1, 2, 3, 4]))),
        ("b".to_owned(), Ok(BTreeSet::from([1, 2, 4]))),
    ]);
    let written = build_report(writes, Duration::from_millis(400), read).expect("read back");
    assert_eq!(written.longest_pause.length, Duration::from_millis(280));
    assert_eq!(written.writes_by_host["b"].longest_pause.length, Duration::from_millis(290));
    assert_eq!(written.lost_by_host, BTreeMap::from([("b".to_owned(), vec![3])]));
    assert!(written.assert_nothing_lost().is_err());
}
