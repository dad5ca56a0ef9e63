//! Reads a member's log to find out why it exited.

use crate::core::membership::damage::Damage;
use crate::core::membership::standing::Cause;
use crate::host::{Fragment, Host, Output, Script};

pub(super) const CAUSE: Fragment = Fragment::functions(include_str!("cause.sh"), &[]);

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
        .include(CAUSE)
        .line(include_str!("log.sh"));
    match host.run(&script).await {
        Ok(output) => {
            let log = output.text("log").unwrap_or_default();
            let lines: String = log.lines().map(|line| format!("  {line}\n")).collect();
            let (lines, damage) = match cause(&output) {
                Some(Cause::Damaged(damage)) => (lines, Some(damage)),
                Some(cause) => (format!("{lines}{cause}\n"), None),
                None => (lines, None),
            };
            Found { lines, damage }
        }
        Err(error) => Found {
            lines: format!("  (the log could not be read: {error})"),
            damage: None,
        },
    }
}

/// Reads the answers of [`CAUSE`].
pub(super) fn cause(output: &Output) -> Option<Cause> {
    match output.value("cause") {
        Some("full") => Some(Cause::DiskFull),
        Some(code) => Damage::of_log(code).map(Cause::Damaged),
        None => output.value("signal")?.parse().ok().map(Cause::Killed),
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
            {ANSWERS}{}{}"#,
            include_str!("cause.sh"),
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
                assert_eq!(output.value("cause"), damage, "{shell:?}: {restarts} {last}");
            }
        }
    }
}
