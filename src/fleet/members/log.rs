//! Reads a member's log to find out why it exited.

use crate::core::membership::damage::Damage;
use crate::host::{Host, Script};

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

#[cfg(test)]
mod tests {
    use std::process::Command;

    use crate::host::{ANSWERS, Output, shells};

    const BEGUN: &str = r#"{"level":"warn","msg":"simple token is not cryptographically signed"}"#;
    const SET_BACK: &str = "panic: tocommit(30) is out of range [lastIndex(9)]";

    #[test]
    fn the_start_before_counts_only_after_a_restart_without_a_new_cause() {
        let script = format!(
            r#"service_value() {{ echo "$restarts"; }}
            service_log_of_start() {{ echo "$last"; }}
            service_log() {{ echo "$before"; echo "$last"; }}
            {ANSWERS}{}"#,
            include_str!("log.sh")
        );
        for (restarts, last, damage) in [
            ("4", BEGUN, Some("set-back")),
            ("0", BEGUN, None),
            ("4", r#"{"level":"fatal","msg":"address already in use"}"#, None),
        ] {
            for shell in shells() {
                let given = [
                    ("unit", "u"),
                    ("restarts", restarts),
                    ("before", SET_BACK),
                    ("last", last),
                ];
                let mut command = Command::new(shell[0]);
                let ran = command
                    .args(&shell[1..])
                    .args(["-euc", &script])
                    .envs(given)
                    .output()
                    .unwrap();
                assert!(ran.status.success(), "{shell:?}: {ran:?}");
                let output = Output::of_answers(&String::from_utf8_lossy(&ran.stdout));
                assert_eq!(output.value("damage"), damage, "{shell:?}: {restarts} {last}");
            }
        }
    }
}
