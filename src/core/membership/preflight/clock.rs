//! Checks that the clocks of the servers agree.

use super::{CheckEvaluator, PreflightCheck, PreflightIssue, PreflightMeasurements, PreflightReport, Severity};

pub(super) const CHECK: PreflightCheck = PreflightCheck {
    name: "clock",
    description: "Whether the preflight compares the servers' clocks. Default: true.",
    probe_script: None,
    evaluator: CheckEvaluator::WholeCluster(check_clocks),
};

/// The clock difference above which the preflight warns. etcd warns at the same value (`rafthttp/probing_status.go`).
const CLOCK_SKEW_WARNING_MS: i64 = 1000;
/// The clock difference above which a new server is refused. Only an unsynchronized clock is so far off.
const CLOCK_SKEW_ERROR_MS: i64 = 10_000;
/// How messages refer to the machine that runs Terraform, which has no server name.
const TERRAFORM_MACHINE_LABEL: &str = "the machine that runs Terraform";

/// Compares each clock with the median one. The clock of the machine that runs Terraform counts too, so that even with
/// two servers it is clear which one is off.
fn check_clocks(measurements: &PreflightMeasurements, report: &mut PreflightReport) {
    let servers = &measurements.servers;
    let server_clocks = servers.iter().filter_map(|(machine, server)| {
        let (offset_ms, uncertainty_ms) = server.clock_offset_and_uncertainty_ms?;
        Some(Clock { machine, offset_ms, uncertainty_ms })
    });
    let mut clocks: Vec<Clock> = server_clocks.collect();
    if clocks.is_empty() {
        return;
    }
    clocks.push(Clock { machine: TERRAFORM_MACHINE_LABEL, offset_ms: 0, uncertainty_ms: 0 });
    clocks.sort_by_key(|clock| clock.offset_ms);
    // Of two in the middle it is the one that is closer to ours.
    let median = std::cmp::min_by_key(&clocks[(clocks.len() - 1) / 2], &clocks[clocks.len() / 2], |clock| {
        clock.offset_ms.saturating_abs()
    });

    for clock in &clocks {
        let skew_ms = clock.offset_ms.saturating_sub(median.offset_ms);
        let certain_skew_ms =
            skew_ms.saturating_abs().saturating_sub(clock.uncertainty_ms).saturating_sub(median.uncertainty_ms);
        // The local clock only affects when certificates become valid, and those are backdated by an hour. The clock of
        // a running member is no new problem.
        let is_new_server = servers.get(clock.machine).is_some_and(|server| server.is_about_to_get_member);
        if certain_skew_ms > CLOCK_SKEW_ERROR_MS && is_new_server {
            report.add_issue(Finding::SevereSkew(clock.machine, skew_ms));
        } else if certain_skew_ms > CLOCK_SKEW_WARNING_MS {
            report.add_issue(Finding::MinorSkew(clock.machine, skew_ms));
        }
    }
}

/// A machine's clock, relative to that of the machine that runs Terraform.
struct Clock<'a> {
    machine: &'a str,
    offset_ms: i64,
    uncertainty_ms: i64,
}

/// A clock that is off. Each variant has the machine, and its clock minus the median one in ms.
enum Finding<'a> {
    SevereSkew(&'a str, i64),
    MinorSkew(&'a str, i64),
}

impl From<Finding<'_>> for PreflightIssue {
    fn from(finding: Finding<'_>) -> Self {
        match finding {
            Finding::SevereSkew(name, ms) => {
                let difference = describe_clock_difference(ms);
                let text = format!(
                    "{name}: its clock is {difference} the other clocks. Run a time service (chrony, systemd-timesyncd) to keep it synchronized"
                );
                Self::new("clock-far-off", Severity::Error, text)
            }
            Finding::MinorSkew(name, ms) => {
                let difference = describe_clock_difference(ms);
                let text = format!(
                    "The clock of {name} is {difference} the other clocks. Run a time service (chrony, systemd-timesyncd) to keep it synchronized"
                );
                Self::new("clock-off", Severity::Warning, text)
            }
        }
    }
}

/// How far a clock is from another one, such as `20.0 s behind` or `90 days ahead of`. `ms` is its time minus the
/// other's.
pub fn describe_clock_difference(ms: i64) -> String {
    const HOUR_MS: u64 = 3_600_000;
    let direction = if ms < 0 { "behind" } else { "ahead of" };
    match ms.unsigned_abs() {
        ms if ms >= 48 * HOUR_MS => format!("{} days {direction}", (ms + 12 * HOUR_MS) / (24 * HOUR_MS)),
        ms if ms >= HOUR_MS => format!("{} h {} min {direction}", ms / HOUR_MS, ms % HOUR_MS / 60_000),
        ms => format!("{}.{} s {direction}", ms / 1000, ms % 1000 / 100),
    }
}
