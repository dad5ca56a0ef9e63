//! The init system of a server: systemd or OpenRC. PURE.
//!
//! A unit file of systemd describes each service, on both. Under OpenRC a supervisor reads that file (`init/openrc/supervisor.sh`). Every script has
//! these shell functions, and uses no program of an init system by itself (`tests/scripts.rs`).
//!
//! | Function | Purpose |
//! |---|---|
//! | `service_value PROPERTY UNIT`, `service_values A,B UNIT…` | properties, with systemd's names and values |
//! | `service_runs UNIT`, `service_processes UNIT` | whether it is active; its process IDs |
//! | `service_do VERB UNIT…`, `service_begin VERB UNIT` | `start`, `stop`, `restart` or `reload`. The second one need not wait |
//! | `service_kill UNIT`, `service_reset UNIT…` | kills its processes; forgets its failures |
//! | `service_enable UNIT…`, `service_enable_new UNIT…` | starts it at boot. The second one is faster, for a file that was not there before |
//! | `service_disable UNIT…`, `service_retire UNIT…` | does not start it at boot. The second one stops it too |
//! | `services_prepare`, `services_reload` | before the first unit file is written; after one was changed or removed |
//! | `services_stop_soon UNITS COMMAND` | stops them after the script has ended, and runs the command |
//! | `service_log UNIT LINES`, `service_output UNIT LINES` | its log, with and without the lines of the init system |
//! | `service_log_of_start UNIT LINES`, `service_log_since UNIT SECONDS` | parts of its log |
//! | `service_listen UNIT ADDRESS:PORT SCRIPT ENVIRONMENT_FILE` | answers connections for 45 s, without root |
//! | `unit_user UNIT`, `unit_command UNIT`, `unit_program UNIT` | from its file: the user, the main command, and the last argument of that |
//! | `unit_schedule TIMER`, `unit_precedes UNIT` | from its file: the calendar expression; the unit that it starts before |
//! | `schedule_fault EXPRESSION` | prints why a timer can't use it, or nothing |
//! | `sandbox_omits` | sets `omitted` to the settings of the sandbox that the machine lacks. Fails if it can't tell |

pub mod sandbox;
pub mod unit;

use std::sync::LazyLock;

use self::unit::MANAGED;
use super::output::Output;
use super::privilege::PRIVILEGE;
use super::shell::{quote, without_comments};

/// A script for systemd writes this on a server with OpenRC, and does nothing else.
const HAS_OPENRC: &str = "tpe:openrc";

/// The shell function `service_state UNIT`, for scripts that a server runs by itself.
pub const SERVICE_STATE: &str = "service_state() { if [ -d /run/etcd-services ]; then /bin/sh /etc/etcd-services state \"$1\"; \
    else systemctl is-active \"$1\" || true; fi; }\n";

/// The command with which a user stops these units for good. The init system of a server that was not reached is unknown.
pub fn retire_by_hand(units: &[String]) -> String {
    format!(
        "systemctl disable --now {0} || for u in {0}; do u=${{u%.service}}; rc-service $u stop && rc-update del $u && rm /etc/init.d/$u; done",
        units.join(" ")
    )
}

/// The init system that a script is rendered for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Init {
    #[default]
    Systemd,
    OpenRc,
}

impl Init {
    pub(super) fn functions(self) -> &'static str {
        static SYSTEMD: LazyLock<String> = LazyLock::new(|| {
            let functions = without_comments(concat!(
                include_str!("init/units.sh"),
                include_str!("init/systemd.sh"),
                include_str!("init/sandbox.sh")
            ));
            format!(
                "if [ ! -d /run/systemd/system ] && [ -f /run/openrc/softlevel ]; then echo {HAS_OPENRC} >&2; exit 1; fi\n{functions}"
            )
        });
        static OPENRC: LazyLock<String> = LazyLock::new(|| {
            let shared = concat!(
                include_str!("init/openrc/state.sh"),
                include_str!("init/openrc/calendar.sh")
            );
            let supervisor = format!(
                "#!/bin/sh\n{MANAGED}\n{}",
                without_comments(&[PRIVILEGE, shared, include_str!("init/openrc/supervisor.sh")].concat())
            );
            let functions =
                without_comments(&[shared, include_str!("init/units.sh"), include_str!("init/openrc.sh")].concat());
            format!("rc_supervisor={}\n{functions}", quote(supervisor.trim_end()))
        });
        match self {
            Self::Systemd => &SYSTEMD,
            Self::OpenRc => &OPENRC,
        }
    }

    /// The server's init system, if the script did not run because it was rendered for another one.
    pub(super) fn corrected_by(self, output: &Output) -> Option<Self> {
        (self == Self::Systemd && output.stderr.trim_end() == HAS_OPENRC).then_some(Self::OpenRc)
    }
}

#[cfg(test)]
mod tests;
