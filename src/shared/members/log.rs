//! Reads a member's log to find out why it exited.

use crate::host::{Host, Script};
use crate::membership::damage::Damage;

pub(crate) struct Found {
    /// The lines that say most.
    pub lines: String,
    /// The damage to the data, if that made it exit.
    pub damage: Option<Damage>,
}

/// Reads the log of the last start of this service.
pub(crate) async fn read(host: &Host, unit: &str) -> Found {
    let script = Script::new("reading the member's log")
        .set("unit", unit)
        .line(include_str!("log.sh"));
    match host.run(&script).await {
        Ok(output) => Found {
            lines: { output.text("log").into_iter().flat_map(str::lines) }
                .map(|line| format!("  {line}\n"))
                .collect(),
            damage: output.value("damage").and_then(Damage::of_log),
        },
        Err(error) => Found {
            lines: format!("  (the log could not be read: {error})"),
            damage: None,
        },
    }
}
