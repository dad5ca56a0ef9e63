//! The init system of a server: systemd or OpenRC.
//!
//! A unit file of systemd describes each service, on both. Under OpenRC a supervisor reads that file
//! (`init/openrc/supervisor.sh`). Every script has these shell functions, and uses no program and no path of an init
//! system by itself (`tests/scripts.rs`).
//!
//! | Function | Purpose |
//! |---|---|
//! | `service_value PROPERTY UNIT`, `service_values A,B UNIT…` | properties, with systemd's names and values |
//! | `service_runs UNIT`, `service_processes UNIT` | whether it is active; its process IDs |
//! | `service_do VERB UNIT…`, `service_begin VERB UNIT` | `start`, `stop`, `restart` or `reload`. The second one need not wait |
//! | `service_kill UNIT`, `service_reset UNIT…` | kills its processes; forgets its failures |
//! | `service_enable UNIT…`, `service_enable_new UNIT…` | starts it at boot. The second one is faster, for a file that was not there before |
//! | `service_disable UNIT…`, `service_retire UNIT…` | does not start it at boot. The second one stops it too |
//! | `service_disable_old UNIT…` | a faster `service_disable`, for a unit whose file is removed later |
//! | `services_prepare`, `services_reload` | before the first unit file is written; after one was changed or removed |
//! | `services_stop_soon UNITS COMMAND` | stops them after the script has ended, and runs the command |
//! | `reboot_soon` | reboots the machine after the script has ended |
//! | `service_log UNIT LINES`, `service_output UNIT LINES` | its log, with and without the lines of the init system |
//! | `service_log_of_start UNIT LINES`, `service_log_since UNIT SECONDS` | parts of its log |
//! | `service_listen UNIT ADDRESS:PORT SCRIPT ENVIRONMENT_FILE` | accepts connections for 45 s, without root |
//! | `service_renew UNIT` | begins those 45 s again |
//! | `unit_user UNIT`, `unit_command UNIT`, `unit_program UNIT` | from its file: the user, the main command, and the last argument of that |
//! | `unit_schedule TIMER`, `unit_precedes UNIT` | from its file: the calendar expression; the unit that it starts before |
//! | `has_unit UNIT`, `has_unit_or_mask UNIT` | whether it has a file. The second one also counts a link that masks it |
//! | `unit_is_managed UNIT`, `services_mention TEXT` | whether the provider wrote its file; whether a service of the provider has this text |
//! | `unit_path UNIT`, `units_named PATTERN…` | prints the path of its file; the names of the files that match |
//! | `tell_unit KEY UNIT`, `unit_remove UNIT…` | reports its file; deletes its file |
//! | `mount_units` | prints the mount points of the mount units that an administrator has made |
//! | `timer_forget TIMER` | forgets when it ran last |
//! | `runs_systemd` | for k3s, which the provider runs only with systemd |
//! | `schedule_fault EXPRESSION` | prints why a timer can't use it, or nothing |
//! | `sandbox_omits` | sets `omitted` to the settings of the sandbox that the machine lacks. Fails if it can't tell |

pub mod calendar_expression;
pub mod cron_schedule;
pub mod manual_commands;
pub mod sandbox;
pub mod unit_file_builder;
pub(super) mod unit_properties;

use std::sync::LazyLock;

use self::unit_file_builder::MANAGED_BY_TERRAFORM_HEADER;
use super::ShellFragment;
use super::file_system::privilege_safety::PRIVILEGE_FUNCTIONS;
use super::output::ScriptOutput;
use super::server_text_sanitizing;
use super::shell_quoting::{quote, without_comments};

/// The text that a script rendered for systemd prints on a server with OpenRC, instead of running.
const SERVER_RUNS_OPENRC_MARKER: &str = "tpe:openrc";

/// Defines the shell function `has_package_of_etcd`, which checks whether a distribution's etcd package is installed.
pub const ETCD_PACKAGE_CHECK_FUNCTION: ShellFragment = ShellFragment::functions(include_str!("init/packaged.sh"), &[]);

/// The shell function `service_state UNIT`, for scripts that a server runs by itself.
pub const SERVICE_STATE_FUNCTION: &str = "service_state() { if [ -d /run/etcd-services ]; then /bin/sh /etc/etcd-services state \"$1\"; \
    else systemctl is-active \"$1\" || true; fi; }\n";

/// The shell function `try_as_service UNIT SETTINGS FOLDER`.
pub const RUN_IN_SERVICE_SANDBOX_FUNCTION: super::ShellFragment =
    super::ShellFragment::functions(include_str!("init/trial.sh"), &[]);

/// The oldest supported systemd version. The units filter system calls by the group `@system-service`, which came with
/// this version (systemd's NEWS).
const MIN_SYSTEMD_VERSION: u32 = 239;

/// The script that reports the server's init system, for [`InitSystem::from_output`].
pub(super) const DETECT_INIT_SYSTEM_SCRIPT: &str = r#"read -r init </proc/1/comm && tell init "$init"
if [ -d /run/systemd/system ]; then tell systemd "$(systemctl --version 2>/dev/null | { read -r _ version _; echo "$version"; })"
elif [ -f /run/openrc/softlevel ]; then
  tell openrc yes
  setpriv --reuid=65534 --ambient-caps=-all true 2>/dev/null && ! flock 2>&1 | grep -q BusyBox || tell_each lacks util-linux
  command -v useradd >/dev/null || tell_each lacks shadow
  command -v ss >/dev/null || tell_each lacks iproute2
fi
"#;

/// The script that reports the server's unsupported sandbox settings as `sandbox_omits`, if they can be tested.
pub(super) const PROBE_SANDBOX_SUPPORT_SCRIPT: &str = r#"if sandbox_omits; then
  for old in /etc/systemd/system/etcd-*.service.d/terraform-sandbox.conf; do
    if [ -z "$omitted" ] && [ -f "$old" ]; then omitted=$(sed -n 's/=.*//p' "$old" | tr '\n' ' '); fi
  done
  tell sandbox_omits "$omitted"
fi
"#;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum InitSystem {
    Systemd {
        /// The first number that `systemctl --version` prints; 0 when it prints none.
        version: u32,
    },
    OpenRc {
        /// Packages that the server needs and lacks, by Alpine's names. A server with systemd has them all.
        missing_packages: Vec<String>,
    },
    /// An unsupported init system, with the name of process 1.
    Unsupported(String),
}

impl InitSystem {
    pub(super) fn from_output(output: &ScriptOutput) -> Self {
        match output.value("systemd") {
            Some(version) => Self::Systemd { version: version.trim().parse().unwrap_or(0) },
            None if output.value("openrc").is_some() => Self::OpenRc {
                missing_packages: output.values("lacks").map(server_text_sanitizing::sanitize_name).collect(),
            },
            None => Self::Unsupported(output.value("init").unwrap_or_default().trim().to_owned()),
        }
    }

    /// The init system's name in Terraform's state.
    pub fn name(&self) -> &str {
        match self {
            Self::Systemd { .. } => "systemd",
            Self::OpenRc { .. } => "openrc",
            Self::Unsupported(name) => name,
        }
    }

    /// The summary and the detail of an error, if this server can't run the provider's services.
    pub fn summary_and_detail_if_unsupported(&self, server: &str) -> Option<(String, String)> {
        match self {
            Self::Systemd { version: version @ 1..MIN_SYSTEMD_VERSION } => Some((
                format!("The systemd of server {server} is too old"),
                format!(
                    "The server has systemd {version}, and the provider needs {MIN_SYSTEMD_VERSION} or later. This step changed nothing. Use a newer system, such \
                     as RHEL 8, Amazon Linux 2023 or Debian 12."
                ),
            )),
            Self::OpenRc { missing_packages } if !missing_packages.is_empty() => Some((
                format!("Server {server} lacks programs"),
                format!(
                    "This step changed nothing. Install these packages on the server, and apply again. On Alpine, run: apk add {}",
                    missing_packages.join(" ")
                ),
            )),
            Self::Unsupported(name) => Some((
                format!("Server {server} runs neither systemd nor OpenRC"),
                format!(
                    "The server's init process (PID 1) is {name}. Members run as services, so a server needs systemd or OpenRC. Use a machine or an image \
                     that has one of them."
                ),
            )),
            Self::Systemd { .. } | Self::OpenRc { .. } => None,
        }
    }
}

/// The init system that a script is rendered for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum ScriptInitSystem {
    #[default]
    Systemd,
    OpenRc,
}

impl ScriptInitSystem {
    pub(super) fn shell_functions(self) -> &'static str {
        static SYSTEMD_FUNCTIONS: LazyLock<String> = LazyLock::new(|| {
            let functions = without_comments(concat!(
                include_str!("init/units.sh"),
                include_str!("init/renewable.sh"),
                include_str!("init/systemd.sh"),
                include_str!("init/sandbox.sh")
            ));
            format!(
                "if [ ! -d /run/systemd/system ] && [ -f /run/openrc/softlevel ]; then echo {SERVER_RUNS_OPENRC_MARKER} >&2; exit 1; fi\n{functions}"
            )
        });
        static OPENRC_FUNCTIONS: LazyLock<String> = LazyLock::new(|| {
            let shared_functions =
                concat!(include_str!("init/openrc/state.sh"), include_str!("init/openrc/calendar.sh"));
            let supervisor = format!(
                "#!/bin/sh\n{MANAGED_BY_TERRAFORM_HEADER}\n{}",
                without_comments(
                    &[PRIVILEGE_FUNCTIONS.text(), shared_functions, include_str!("init/openrc/supervisor.sh")].concat()
                )
            );
            let functions = without_comments(
                &[
                    shared_functions,
                    include_str!("init/units.sh"),
                    include_str!("init/renewable.sh"),
                    include_str!("init/openrc.sh"),
                ]
                .concat(),
            );
            format!("rc_supervisor={}\n{functions}", quote(supervisor.trim_end()))
        });
        match self {
            Self::Systemd => &SYSTEMD_FUNCTIONS,
            Self::OpenRc => &OPENRC_FUNCTIONS,
        }
    }

    /// The server's init system, if the script did not run because it was rendered for another one.
    pub(super) fn actual_init_system_if_different(self, output: &ScriptOutput) -> Option<Self> {
        (self == Self::Systemd && output.stderr.trim_end() == SERVER_RUNS_OPENRC_MARKER).then_some(Self::OpenRc)
    }
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests;
