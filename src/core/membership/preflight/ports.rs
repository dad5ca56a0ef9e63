//! No other process has the ports of a member.

use super::{Check, Judge, Note, Server, Severity, Verdict};
use crate::core::membership::bootstrap::port_taken;

/// Other code asks whether the user has switched it off.
pub const CHECK: Check = Check {
    name: "ports",
    description: "Whether the preflight checks that the peer port and the client port are free on each server. Default: true.",
    probe: None,
    judge: Judge::EachServer(judge),
};

fn judge(name: &str, server: &Server, verdict: &mut Verdict) {
    for (port, process) in &server.ports_taken {
        verdict.note(Finding::Taken(name, *port, process));
    }
}

enum Finding<'a> {
    /// A server, the port, and the process that has it.
    Taken(&'a str, u16, &'a str),
}

impl From<Finding<'_>> for Note {
    fn from(Finding::Taken(name, port, process): Finding<'_>) -> Self {
        Self::new(
            "port-taken",
            Severity::Error,
            format!("{name}: {}", port_taken(port, process)),
        )
    }
}
