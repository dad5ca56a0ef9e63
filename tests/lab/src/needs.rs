//! Parts of this machine that a test needs. None is skipped silently.

use std::io::Write as _;
use std::process::Command;

/// Whether a test may go on. `there` says whether this machine has the `part`.
///
/// # Panics
/// If the part is missing and `TESTS_NEED_ALL` is set, as `tests/run` does. Otherwise the skip is printed.
pub fn prerequisite(part: &str, there: bool) -> bool {
    if !there {
        assert!(
            std::env::var_os("TESTS_NEED_ALL").is_none(),
            "this test needs {part}: see tests/setup"
        );
        let test = std::thread::current().name().unwrap_or("a test").to_owned();
        // The harness hides what `eprintln!` prints in a test that passes.
        let _ = writeln!(std::io::stderr(), "SKIPPED in {test}: it needs {part}");
    }
    there
}

/// [`prerequisite`] for root's rights.
pub fn root_privileges() -> bool {
    prerequisite("root", rustix::process::geteuid().is_root())
}

/// [`prerequisite`] for a program on the PATH.
pub fn program(name: &str) -> bool {
    prerequisite(name, Command::new(name).arg("--help").output().is_ok())
}
