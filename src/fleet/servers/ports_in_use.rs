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
