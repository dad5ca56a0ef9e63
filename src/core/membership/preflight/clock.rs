//! The clocks of the servers agree.

use super::{Check, Findings, Judge, Note, Severity, Verdict};

pub(super) const CHECK: Check = Check {
    name: "clock",
    description: "Whether the preflight compares the servers' clocks. More than 1 s off is a warning, more than 10 s an error. Default: true.",
    probe: None,
    judge: Judge::Cluster(judge),
};

/// etcd itself warns from here on (`rafthttp/probing_status.go`).
const CLOCK_WARNS_MS: i64 = 1000;
/// Only an unsynchronized clock is so far off.
const CLOCK_REFUSED_MS: i64 = 10_000;
/// A machine that has no name among the servers.
const TERRAFORM: &str = "the machine that runs Terraform";

/// Each clock against the one in the middle, ours among them: so with two servers already it is plain which one is off.
fn judge(findings: &Findings, verdict: &mut Verdict) {
    let servers = &findings.servers;
    let mut clocks: Vec<(&str, i64, i64)> = servers
        .iter()
        .filter_map(|(name, server)| server.clock.map(|(ms, uncertain)| (name.as_str(), ms, uncertain)))
        .collect();
    if clocks.is_empty() {
        return;
    }
    clocks.push((TERRAFORM, 0, 0));
    clocks.sort_by_key(|(_, ms, _)| *ms);
    // Of two in the middle it is the one that is closer to ours.
    let middles = [clocks[(clocks.len() - 1) / 2], clocks[clocks.len() / 2]];
    let Some((_, middle, middle_uncertain)) = middles.into_iter().min_by_key(|(_, ms, _)| ms.saturating_abs()) else {
        return;
    };
    for (name, ms, uncertain) in clocks {
        let off = ms.saturating_sub(middle);
        let least = off
            .saturating_abs()
            .saturating_sub(uncertain)
            .saturating_sub(middle_uncertain);
        // Ours only has to do with when certificates begin, and these begin an hour before; one of a member that runs is old news.
        if least > CLOCK_REFUSED_MS && servers.get(name).is_some_and(|server| server.new) {
            verdict.note(Finding::FarOff(name, off));
        } else if least > CLOCK_WARNS_MS {
            verdict.note(Finding::Off(name, off));
        }
    }
}

/// A machine, and its clock minus the others' in ms.
enum Finding<'a> {
    FarOff(&'a str, i64),
    Off(&'a str, i64),
}

impl From<Finding<'_>> for Note {
    fn from(finding: Finding<'_>) -> Self {
        match finding {
            Finding::FarOff(name, ms) => {
                let off = clock_difference(ms);
                let text = format!(
                    "{name}: its clock is {off} the other clocks. Run a time service (chrony, systemd-timesyncd) to keep it synchronized"
                );
                Self::new("clock-far-off", Severity::Error, text)
            }
            Finding::Off(name, ms) => {
                let off = clock_difference(ms);
                let text = format!(
                    "The clock of {name} is {off} the other clocks. Run a time service (chrony, systemd-timesyncd) to keep it synchronized"
                );
                Self::new("clock-off", Severity::Warning, text)
            }
        }
    }
}

/// How far a clock is from another one, such as `20.0 s behind` or `90 days ahead of`. `ms` is its time minus the other's.
pub fn clock_difference(ms: i64) -> String {
    const HOUR: u64 = 3_600_000;
    let direction = if ms < 0 { "behind" } else { "ahead of" };
    match ms.unsigned_abs() {
        ms if ms >= 48 * HOUR => format!("{} days {direction}", (ms + 12 * HOUR) / (24 * HOUR)),
        ms if ms >= HOUR => format!("{} h {} min {direction}", ms / HOUR, ms % HOUR / 60_000),
        ms => format!("{}.{} s {direction}", ms / 1000, ms % 1000 / 100),
    }
}
