//! Finds the ports on a server at which other processes listen.

use crate::host::{ScriptOutput, ShellFragment};

/// The shell function `report_ports PORTS PID`; [`parse_ports_in_use`] parses what it reports.
pub const REPORT_PORTS_IN_USE_FUNCTION: ShellFragment = ShellFragment::functions(include_str!("ports.sh"), &[]);

/// Each port that the script reported as in use, with the process that listens there.
pub fn parse_ports_in_use(output: &ScriptOutput) -> Vec<(u16, String)> {
    let lines = output.values("port").filter_map(|line| {
        let (port, process) = line.split_once(' ')?;
        Some((port.parse().ok()?, process.to_owned()))
    });
    lines.collect()
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;
    use crate::host::installed_shells_for_tests;

    /// Linux gives no process an ID as high as this.
    const ENDED_PROCESS: u32 = 5_000_000;

    /// What `report_ports` reports if `ss` names `process` as the listener, and then runs `afterward`.
    fn report(shell: &[&str], process: u32, afterward: &str) -> String {
        let dir = tempfile::tempdir().unwrap();
        let listing = format!("LISTEN 0 4096 *:2380 *:* users:((\"etcd\",pid={process},fd=7))\n");
        std::fs::write(dir.path().join("listing"), listing).unwrap();
        let script = format!(
            "tell_each() {{ echo \"$2\"; }}\nss() {{ cat listing; if [ \"$1\" = -Hltnp ]; then {afterward}; fi; }}\n\
             {REPORT_PORTS_IN_USE_FUNCTION}\nreport_ports 2380 0"
        );
        let output =
            Command::new(shell[0]).args(&shell[1..]).args(["-euc", &script]).current_dir(&dir).output().unwrap();
        assert!(output.status.success() && output.stderr.is_empty(), "{shell:?}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    #[test]
    fn a_listener_that_has_just_ended_counts_only_if_its_port_stays_in_use() {
        for shell in installed_shells_for_tests() {
            assert_eq!(report(shell, ENDED_PROCESS, ": >listing"), "");
            assert_eq!(report(shell, ENDED_PROCESS, ":"), "2380 another process\n");
        }
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn a_running_listener_is_named() {
        for shell in installed_shells_for_tests() {
            let process = std::process::id();
            let reported = report(shell, process, ":");
            assert!(
                reported.starts_with("2380 ") && reported.ends_with(&format!(" (process {process})\n")),
                "{reported}"
            );
        }
    }
}
