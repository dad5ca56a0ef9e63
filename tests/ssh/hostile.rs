//! Servers that respond badly: with too much, too slowly, or without end. Each is tested in a separate process, whose
//! memory and time are measured.

mod etcd;
mod handshake;
mod shell;

use std::process::Command;
use std::time::{Duration, Instant};

/// The memory and time that one hostile server cost.
pub(crate) struct Cost {
    /// How much the memory of the process grew at its highest, in MiB.
    memory_growth_mib: u64,
    /// How long it took until the client gave an error.
    time_to_error: Duration,
    /// The error that the client gave.
    error: String,
}

/// The most that a hostile server may cost, in MiB. The whole process is to stay below 100, of which it has some 20 by
/// itself.
const MAX_GROWTH_MIB: u64 = 20;
const MAX_GROWTH_OF_NINE_MIB: u64 = 70;

impl Cost {
    fn measure(began: Instant, before: u64, error: String) -> Self {
        let memory_growth_mib = process_memory_mib("VmHWM").saturating_sub(before);
        let time_to_error = began.elapsed();
        Self { memory_growth_mib, time_to_error, error }
    }

    fn print(&self) {
        let error = self.error.replace('\n', "⏎");
        eprintln!("cost {} {} {error}", self.memory_growth_mib, self.time_to_error.as_millis());
    }
}

/// The value of the field `line` of `/proc/self/status`, in MiB.
fn process_memory_mib(line: &str) -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").expect("Linux");
    let text = status.lines().find_map(|all| all.strip_prefix(line)?.strip_prefix(':'));
    let text = text.expect("a line").trim().trim_end_matches(" kB");
    text.parse::<u64>().expect("a number") / 1024
}

/// The process's current memory. Also resets its peak.
fn reset_peak_and_read_memory() -> u64 {
    std::fs::write("/proc/self/clear_refs", "5").expect("Linux");
    process_memory_mib("VmRSS")
}

/// Runs the ignored `test` in a separate process against one server with the behavior `what`. Checks the memory limit,
/// and returns the cost.
fn cost_of_one_server(test: &str, what: &str) -> Cost {
    let cost = run_in_subprocess(test, what, 1);
    assert!(cost.memory_growth_mib < MAX_GROWTH_MIB, "{what}: {} MiB", cost.memory_growth_mib);
    cost
}

/// Like [`cost_of_one_server`], with nine hostile servers at once, which is the most that a cluster has.
fn cost_of_nine_servers(test: &str, what: &str) -> Cost {
    let cost = run_in_subprocess(test, what, 9);
    assert!(cost.memory_growth_mib < MAX_GROWTH_OF_NINE_MIB, "nine of {what}: {} MiB", cost.memory_growth_mib);
    cost
}

fn run_in_subprocess(test: &str, what: &str, count: usize) -> Cost {
    let this = std::env::current_exe().expect("this test");
    let ran = Command::new(this)
        .args(["--ignored", "--exact", "--nocapture", test])
        .env("HOSTILE", what)
        .env("HOSTILE_COUNT", count.to_string())
        .output()
        .expect("it runs");
    let output = String::from_utf8_lossy(&ran.stdout).into_owned();
    let errors = String::from_utf8_lossy(&ran.stderr);
    let told = errors.lines().find_map(|line| line.split_once("cost ")).map(|(_, told)| told);
    let told = told.unwrap_or_else(|| panic!("{what}: {output}{errors}"));
    let mut words = told.splitn(3, ' ');
    let mut word = || words.next().expect("a word");
    let cost = Cost {
        memory_growth_mib: word().parse().expect("MiB"),
        time_to_error: Duration::from_millis(word().parse().expect("ms")),
        error: word().to_owned(),
    };
    eprintln!("{count} of {what}: {} MiB, {:?}: {}", cost.memory_growth_mib, cost.time_to_error, cost.error);
    assert!(ran.status.success(), "{what}: {output}{errors}");
    cost
}

/// How many hostile servers there are at once.
fn hostile_server_count() -> usize {
    std::env::var("HOSTILE_COUNT").map_or(1, |count| count.parse().expect("a number"))
}

fn hostile_behavior() -> String {
    std::env::var("HOSTILE").expect("cost_of sets it")
}
