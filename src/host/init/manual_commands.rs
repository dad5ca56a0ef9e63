//! Commands that messages tell a user to run on a server.
//!
//! A message may be about a server that was not reached. So a command for a member tries each init system in turn. k3s
//! and adoption need only systemd's commands.

use super::unit_file_builder::unit_path;

/// The command that makes systemd reload its unit files.
pub const DAEMON_RELOAD: &str = "systemctl daemon-reload";

/// Returns the systemd command that stops a unit. The service starts again at the next boot.
pub fn stop(unit: &str) -> String {
    format!("systemctl stop {unit}")
}

/// Returns a command that stops a member's service under systemd or OpenRC. `service` has no `.service` suffix.
pub fn stop_on_any_init_system(service: &str) -> String {
    format!("{} || rc-service {service} stop", stop(service))
}

pub fn start(unit: &str) -> String {
    format!("systemctl start {unit}")
}

/// Returns a command that prints a unit's log, with systemd or OpenRC. OpenRC's logs are in `/var/log` or `/var/lib`
/// (`openrc/state.sh`). A wider pattern would match `/var/tmp`, where every user may write.
pub fn show_log(unit: &str) -> String {
    format!("journalctl -u {unit} || tail /var/l??/etcd-services/{unit}.log")
}

/// Returns the systemd command that restarts a unit, or starts it if it is stopped.
pub fn restart(unit: &str) -> String {
    format!("systemctl restart {unit}")
}

/// Like [`stop_on_any_init_system`], for a restart.
pub fn restart_on_any_init_system(service: &str) -> String {
    format!("{} || rc-service {service} restart", restart(service))
}

/// Returns the command that clears a unit's failed state. Otherwise systemd lists the unit as failed even after its
/// file is removed.
pub fn reset_failed(unit: &str) -> String {
    format!("systemctl reset-failed {unit}")
}

/// Returns the systemd command that prints a unit's properties.
pub fn show_properties(unit: &str) -> String {
    format!("systemctl show {unit}")
}

/// Returns the systemd command that stops and disables units. `units` is a list of names, separated by spaces.
pub fn stop_and_disable(units: &str) -> String {
    format!("systemctl disable --now {units}")
}

/// Returns a command that stops and disables units under systemd or OpenRC.
pub fn stop_and_disable_on_any_init_system(units: &[String]) -> String {
    let units = units.join(" ");
    format!(
        "{} || for u in {units}; do u=${{u%.service}}; rc-service $u stop && rc-update del $u && rm /etc/init.d/$u; done",
        stop_and_disable(&units)
    )
}

/// Returns a command that stops, disables and deletes the units that match `patterns`. It skips those that the server
/// does not have.
pub fn stop_and_delete_units(patterns: &[String]) -> String {
    format!(
        "(cd {} && for f in {}; do [ -e \"$f\" ] || continue; {}; rm -f \"$f\"; done)",
        unit_path(""),
        patterns.join(" "),
        stop_and_disable_on_any_init_system(&["$f".to_owned()])
    )
}

/// Returns a command that prints the part of a unit's `ExecStart` that follows `argument`.
pub fn print_exec_start_after_argument(argument: &str, unit: &str) -> String {
    format!("sed -n 's/^ExecStart=.* {argument} //p' {}", unit_path(unit))
}

/// Formats steps that a user pastes into a shell, one on each line. The caller indents the first line, and the others
/// are indented here, so that Terraform wraps none of them.
///
/// Terraform's margin is often copied too. A shell then takes `│` for a program, and would skip the first command of
/// each line but run the others. So each line begins with a command that does nothing.
pub fn steps_to_paste(steps: &[String]) -> String {
    let lines: Vec<String> = steps.iter().map(|step| format!("\n  :; {step}")).collect();
    format!(
        "# Paste all of these lines into one root shell, sh or bash. Ignore errors about missing files.{}",
        lines.concat()
    )
}
