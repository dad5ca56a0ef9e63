//! The round trips that a server's kernel measures on the connections that it has dialled.

use std::collections::BTreeMap;

use crate::core::topology::measurements::parse_milliseconds;
use crate::host::{Output, Script};

/// Appends the function `report_round_trips PORTS` to a script; [`parse_current_ms`] reads what it prints.
pub fn add_report_function(script: Script) -> Script {
    script.line(include_str!("round_trips.sh"))
}

/// The round trips now, in milliseconds, by the address and port that was dialled.
pub fn parse_current_ms(output: &Output) -> BTreeMap<String, f64> {
    parse_column_ms(output, 1)
}

/// The least ones of the last minutes: those of the line alone, however busy the servers are.
pub fn parse_minimum_ms(output: &Output) -> BTreeMap<String, f64> {
    parse_column_ms(output, 2)
}

fn parse_column_ms(output: &Output, at: usize) -> BTreeMap<String, f64> {
    let lines = output.values("rtt").filter_map(|line| {
        let mut words = line.split(' ');
        let peer = words.next()?.to_owned();
        Some((peer, parse_milliseconds(words.nth(at - 1)?.split('/').next()?)?))
    });
    lines.collect()
}
