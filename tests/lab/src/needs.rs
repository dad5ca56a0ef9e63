//! Checks for the prerequisites of a test on this machine. No test is skipped silently.

use std::io::Write as _;
use std::process::Command;

/// Returns `there`, which is whether this machine has the prerequisite `part`. The test returns early if it is false.
///
/// # Panics
/// If the part is missing and `TESTS_NEED_ALL` is set, as `tests/run` does. Otherwise the skip is printed.
pub fn prerequisite(part: &str, there: bool) -> bool {
    if !there {
        assert!(std::env::var_os("TESTS_NEED_ALL").is_none(), "this test needs {part}: see tests/setup");
        let test = std::thread::current().name().unwrap_or("a test").to_owned();
        // The harness hides what `eprintln!` prints in a test that passes.
        let _ = std::io::stderr().write_all(format!("SKIPPED in {test}: it needs {part}\n").as_bytes());
    }
    there
}

/// Whether this process is root and may mount. Skips or panics like [`prerequisite`] otherwise.
pub fn root_privileges() -> bool {
    prerequisite("root's privileges", rustix::process::geteuid().is_root() && may_mount())
}

#[cfg(target_os = "linux")]
fn may_mount() -> bool {
    use rustix::thread::{CapabilitySet, capabilities};

    capabilities(None).is_ok_and(|sets| sets.effective.contains(CapabilitySet::SYS_ADMIN))
}

/// The tests mount in namespaces, which only Linux has.
#[cfg(not(target_os = "linux"))]
fn may_mount() -> bool {
    false
}

/// Whether the program `name` is on the PATH. Skips or panics like [`prerequisite`] if it is not.
pub fn program(name: &str) -> bool {
    prerequisite(name, Command::new(name).arg("--help").output().is_ok())
}
