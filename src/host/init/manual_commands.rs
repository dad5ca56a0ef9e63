//! Commands that messages tell a user to run on a server. PURE.
//!
//! A message may be about a server that was not reached. So a command for a member tries each init system in turn. k3s and adoption need only
//! systemd's commands.

use super::unit::unit_path;

/// Has systemd read its unit files again.
pub const DAEMON_RELOAD: &str = "systemctl daemon-reload";

/// With systemd. The service starts again at the next boot.
pub fn stop(unit: &str) -> String {
    format!("systemctl stop {unit}")
}

/// With systemd or OpenRC. The name has no `.service`.
pub fn stop_member(service: &str) -> String {
    format!("{} || rc-service {service} stop", stop(service))
}

pub fn start(unit: &str) -> String {
    format!("systemctl start {unit}")
}

/// Prints the log, with systemd or OpenRC. OpenRC's logs are in `/var/log` or `/var/lib` (`openrc/state.sh`).
/// A wider pattern would match `/var/tmp`, where every user may write.
pub fn show_log(unit: &str) -> String {
    format!("journalctl -u {unit} || tail /var/l??/etcd-services/{unit}.log")
}

/// Also starts a service that does not run.
pub fn restart(unit: &str) -> String {
    format!("systemctl restart {unit}")
}

/// Has systemd forget that a unit failed. It would list the unit as failed even without the unit's file.
pub fn reset_failed(unit: &str) -> String {
    format!("systemctl reset-failed {unit}")
}

/// Prints the properties of a unit.
pub fn show_properties(unit: &str) -> String {
    format!("systemctl show {unit}")
}

/// Stops units for good, with systemd. Spaces separate their names.
pub fn disable(units: &str) -> String {
    format!("systemctl disable --now {units}")
}

/// Stops units for good, with systemd or OpenRC.
pub fn disable_on_any_init_system(units: &[String]) -> String {
    let units = units.join(" ");
    format!(
        "{} || for u in {units}; do u=${{u%.service}}; rc-service $u stop && rc-update del $u && rm /etc/init.d/$u; done",
        disable(&units)
    )
}

/// Stops the units that match these patterns for good, and deletes their files. Those that a server does not have are passed over.
pub fn remove(patterns: &[String]) -> String {
    format!(
        "(cd {} && for f in {}; do [ -e \"$f\" ] || continue; {}; rm -f \"$f\"; done)",
        unit_path(""),
        patterns.join(" "),
        disable_on_any_init_system(&["$f".to_owned()])
    )
}

/// Prints the part of a service's main command that follows this argument.
pub fn print_arguments_after(argument: &str, unit: &str) -> String {
    format!("sed -n 's/^ExecStart=.* {argument} //p' {}", unit_path(unit))
}
