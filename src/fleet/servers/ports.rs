//! Ports on a server that other processes have.

use crate::host::{Fragment, Output};

/// The function `report_ports PORTS PID` of scripts; [`parse_ports_in_use`] reads what it prints.
pub const REPORT_PORTS_FUNCTION: Fragment = Fragment::functions(include_str!("ports.sh"), &[]);

/// Port and process of each.
pub fn parse_ports_in_use(output: &Output) -> Vec<(u16, String)> {
    let lines = output.values("port").filter_map(|line| {
        let (port, process) = line.split_once(' ')?;
        Some((port.parse().ok()?, process.to_owned()))
    });
    lines.collect()
}
