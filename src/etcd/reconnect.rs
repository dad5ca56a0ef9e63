//! The service that closes a member's silent connections to its peers, so that etcd dials again.
//!
//! Most releases of etcd set no read deadline on the streams that they dial (etcd#18052), and no option reaches their
//! sockets. If a NAT forgets such a stream, only TCP keepalive ends it, minutes later. The service has no key, and
//! neither it nor etcd's service depends on the other.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use data_encoding::HEXLOWER;
use sha2::{Digest as _, Sha256};

use super::service_unit::REFUSED_START_EXIT_STATUS;
use crate::host::sandbox::Sandbox;
use crate::host::shell_quoting::quote;
use crate::host::unit_file_builder::{MANAGED_BY_TERRAFORM_HEADER, RestartPolicy, StartedWhen, Unit, unit_path};
use crate::host::{FileToWrite, PRIVILEGE_FUNCTIONS, Script, ScriptOutput, ShellFragment, UnitProperties};

/// The shell variable `silence`: the definition of a silent connection, for awk.
pub const SILENT_CONNECTION_AWK_CODE: ShellFragment =
    ShellFragment::functions(include_str!("reconnect/silence.sh"), &[]);
/// The shell function `has_ss`, which tests whether the server has the `ss` command.
pub const HAS_SS_COMMAND_SHELL_FUNCTION: ShellFragment =
    ShellFragment::functions(include_str!("reconnect/has_ss.sh"), &[]);
/// The shell function `remove_reconnect NAME`, which removes a cluster's reconnect service.
pub const REMOVE_SERVICE_SHELL_FUNCTION: ShellFragment =
    ShellFragment::functions(include_str!("reconnect/remove.sh"), &[]);
const INSTALL_SERVICE_SHELL_FUNCTIONS: ShellFragment =
    ShellFragment::functions(include_str!("reconnect/install.sh"), &[PRIVILEGE_FUNCTIONS]);
const OBSERVE_SCRIPT: ShellFragment =
    ShellFragment::commands(include_str!("reconnect/observe.sh"), &[HAS_SS_COMMAND_SHELL_FUNCTION]);

/// The system user of the reconnect service. No cluster's name has an underscore, so it can't collide with a member's
/// user.
const SERVICE_USER: &str = "etcd_reconnect";
/// The directory for the service's scripts. It is separate because [`SERVICE_USER`] has no access to the members'
/// directories.
const SCRIPT_DIR: &str = "/etc/etcd-reconnect";

/// The unit name of the reconnect service. `instance_name` is that of the cluster, with `k3s_` in front for k3s.
pub fn unit_name(instance_name: &str) -> String {
    format!("etcd-reconnect@{instance_name}.service")
}

fn script_file(instance_name: &str) -> String {
    format!("{SCRIPT_DIR}/{instance_name}")
}

/// The part of a command for users that removes the script, and the user if no other cluster needs it. The unit has to
/// be removed first.
pub fn manual_removal_command(instance_name: &str) -> String {
    format!("rm -f {}; rmdir {SCRIPT_DIR} 2>/dev/null && userdel {SERVICE_USER}", script_file(instance_name))
}

/// The peer connections that one reconnect service watches, and how long they may be silent.
pub struct WatchedConnections {
    /// The `ss` filter expression that selects the connections.
    ss_filter: String,
    own_peer_port: u16,
    socket_owner_user: Option<String>,
    idle_timeout_ms: u32,
}

impl WatchedConnections {
    /// Watches the connections of the user `owner` to these ports, and from its own peer port. Those at its client port
    /// are excluded, since a NAT may choose a watched port as the source of an incoming connection.
    pub fn from_user_to_peer_ports(
        ports: &BTreeSet<u16>,
        own_peer_port: u16,
        client_port: u16,
        owner: String,
        idle_timeout_ms: u32,
    ) -> Self {
        let conditions: Vec<String> = ports.iter().map(|port| format!("dport = :{port}")).collect();
        Self {
            ss_filter: format!(
                "( {} or sport = :{own_peer_port} ) and sport != :{client_port}",
                conditions.join(" or ")
            ),
            own_peer_port,
            socket_owner_user: Some(owner),
            idle_timeout_ms,
        }
    }

    /// Watches the connections to and from these peer addresses, for an etcd that runs as root.
    pub fn to_peer_addresses(
        peers: impl Iterator<Item = SocketAddr>,
        own_peer_port: u16,
        idle_timeout_ms: u32,
    ) -> Self {
        let conditions: Vec<String> = peers.map(|peer| format!("dst {peer} or src {peer}")).collect();
        Self {
            ss_filter: format!("( {} )", conditions.join(" or ")),
            own_peer_port,
            socket_owner_user: None,
            idle_timeout_ms,
        }
    }
}

/// The desired state of one cluster's reconnect service on one server.
pub struct DesiredReconnectService {
    pub unit_instance_name: String,
    /// The connections to watch. `None` if the server should not have the service.
    pub watched_connections: Option<WatchedConnections>,
}

/// How a server's reconnect service differs from the desired one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReconnectServiceDrift {
    Missing,
    FilesDiffer,
    InstalledButNotDesired,
    Stopped,
    NotEnabled,
}

/// Why an installed reconnect service can't work. No apply can change that, so it does not count as drift.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReconnectServiceFailure {
    SsCommandNotInstalled,
    /// The service can't start, or has found that it is not permitted to close connections.
    ServiceFailed,
}

/// The observed state of the reconnect service on a server.
#[derive(Clone, Debug, Default)]
pub struct ObservedReconnectService {
    /// The SHA-256 of the service's script and unit together. `None` if the server has neither.
    files_sha256: Option<String>,
    is_enabled: bool,
    is_stopped: bool,
    has_failed: bool,
    pub lacks_ss_command: bool,
}

impl ObservedReconnectService {
    /// Parses the values that [`add_observe_steps`] makes a script report.
    pub fn from_output(output: &ScriptOutput) -> Self {
        let state = UnitProperties::for_reconnect_service(output);
        let sum = output.value("reconnect-sum").and_then(|line| line.split(' ').next());
        Self {
            files_sha256: sum.map(str::to_owned),
            is_enabled: state.is_enabled(),
            is_stopped: state.is_stopped(),
            has_failed: state.has_failed() || (state.is_starting() && state.was_restarted_often()),
            lacks_ss_command: output.value("lacks-ss").is_some(),
        }
    }
}

/// Extends a script so that it reports the state of the reconnect service.
pub fn add_observe_steps(script: Script, instance_name: &str) -> Script {
    script
        .set("reconnect_unit", unit_name(instance_name))
        .set("reconnect_script", script_file(instance_name))
        .include(OBSERVE_SCRIPT)
}

impl DesiredReconnectService {
    /// The texts of the service's script and of its unit, in that order.
    fn render_script_and_unit(&self, connections: &WatchedConnections) -> [String; 2] {
        let script = format!(
            "#!/bin/sh\n{MANAGED_BY_TERRAFORM_HEADER}\nfilter={}\nuser={}\nown_port={}\nlimit={}\n{SILENT_CONNECTION_AWK_CODE}{}",
            quote(&connections.ss_filter),
            quote(connections.socket_owner_user.as_deref().unwrap_or_default()),
            connections.own_peer_port,
            connections.idle_timeout_ms,
            include_str!("reconnect/service.sh")
        );
        let description = format!("Closes silent connections of the etcd cluster {}", self.unit_instance_name);
        // SELinux denies a sandboxed service the change of domain that /bin/sh has.
        let unit = Unit::service(description, StartedWhen::Forked)
            .user(SERVICE_USER)
            .exec_start(format!("/usr/bin/env sh {}", script_file(&self.unit_instance_name)))
            .restart(RestartPolicy::Always, "1")
            .no_restart_on_exit_status(REFUSED_START_EXIT_STATUS)
            .syslog_identifier("etcd-reconnect")
            .in_system_slice()
            .ambient_capabilities("CAP_NET_ADMIN")
            .sandbox(&Sandbox {
                capabilities: "CAP_NET_ADMIN",
                address_families: "AF_NETLINK AF_UNIX",
                ..Sandbox::default()
            })
            .start_at_boot();
        [script, unit.to_string()]
    }

    pub fn drift(&self, observed: &ObservedReconnectService) -> Option<ReconnectServiceDrift> {
        let Some(connections) = &self.watched_connections else {
            return observed.files_sha256.as_ref().map(|_| ReconnectServiceDrift::InstalledButNotDesired);
        };
        match &observed.files_sha256 {
            None => Some(ReconnectServiceDrift::Missing),
            Some(sum)
                if *sum != HEXLOWER.encode(&Sha256::digest(self.render_script_and_unit(connections).concat())) =>
            {
                Some(ReconnectServiceDrift::FilesDiffer)
            }
            Some(_) if !observed.is_enabled => Some(ReconnectServiceDrift::NotEnabled),
            Some(_) if observed.is_stopped && !observed.has_failed => Some(ReconnectServiceDrift::Stopped),
            Some(_) => None,
        }
    }

    /// Why the installed service can't work. `None` if it works, is not desired, or has drift, since the apply that
    /// repairs the drift observes again.
    pub fn failure_that_apply_cannot_fix(
        &self,
        observed: &ObservedReconnectService,
    ) -> Option<ReconnectServiceFailure> {
        if self.watched_connections.is_none() || self.drift(observed).is_some() {
            None
        } else if observed.lacks_ss_command {
            Some(ReconnectServiceFailure::SsCommandNotInstalled)
        } else {
            observed.has_failed.then_some(ReconnectServiceFailure::ServiceFailed)
        }
    }

    /// Extends a script so that it installs and starts the reconnect service, or removes it if it is not desired.
    pub fn add_install_or_remove_steps(&self, script: Script) -> Script {
        let script = script.set("reconnect", &self.unit_instance_name);
        let Some(connections) = &self.watched_connections else {
            return script.include(REMOVE_SERVICE_SHELL_FUNCTION).line("remove_reconnect \"$reconnect\"");
        };
        let [service_script, unit] = self.render_script_and_unit(connections);
        script
            .include(INSTALL_SERVICE_SHELL_FUNCTIONS)
            .line("prepare_reconnect \"$reconnect\"")
            .write_file(&FileToWrite::owned_by_root(script_file(&self.unit_instance_name), 0o644, service_script))
            .write_file(&FileToWrite::owned_by_root(unit_path(&unit_name(&self.unit_instance_name)), 0o644, unit))
            .line("start_reconnect \"$reconnect\"")
    }
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests;
