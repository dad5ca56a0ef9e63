//! The member's service unit, and the guard that decides how the member may start.
//!
//! A start is a decision: a member whose data directory holds a write-ahead log continues with it, whatever else is
//! there. Without one it may start only with a permit, and only once: the guard removes the permit durably before etcd
//! is executed. A member that has lost its data directory would otherwise bootstrap a second cluster, or vote twice.
//!
//! The guard runs twice at each start: as root, to decide and to remove permits (`prepare`), and as the member's main
//! process, which becomes etcd (`run`). So a refusal is the main process's exit status, 78. Only that process's status
//! can tell systemd not to restart. As root it also restores the cluster's names in `/etc/hosts`: see
//! [`hosts_file::restore_watcher`].
//!
//! The start script detects a configuration file that a power failure has emptied, but not one that it has truncated.

use super::layout::{Layout, ServerPath};
use super::release::Arch;
use super::version::{MinorVersion, Version};
use super::wal::HAS_WAL_FUNCTION;
use crate::host::sandbox::{AllowedPrograms, Sandbox, WritablePaths};
use crate::host::unit_file_builder::{
    MANAGED_BY_TERRAFORM_HEADER, NETWORK_ONLINE_TARGET, RestartPolicy, StartedWhen, TIME_SYNC_TARGET, Unit,
};
use crate::host::{DISK_SYNC_FUNCTIONS, PRIVILEGE_FUNCTIONS, hosts_file};

/// The exit status of a refused start (`EX_CONFIG`).
pub const REFUSED_START_EXIT_STATUS: u8 = 78;

const FIRST_UNPRIVILEGED_PORT: u16 = 1024;

/// The inputs of a service unit, apart from the layout.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnitSpec {
    pub binary: ServerPath,
    pub version: Version,
    pub arch: Arch,
    /// The lowest port that the member listens on; below 1024 it needs a capability for that.
    pub lowest_listen_port: u16,
}

#[must_use]
pub fn render(layout: &Layout, spec: &UnitSpec) -> String {
    let cluster = layout.cluster();
    let user = layout.system_user_name();
    let guard = layout.start_guard_script_file();
    let data_dir = layout.data_dir();
    let run_dir = layout.run_dir();
    let binary = &spec.binary;
    let capabilities = if spec.lowest_listen_port < FIRST_UNPRIVILEGED_PORT { "CAP_NET_BIND_SERVICE" } else { "" };
    let mut unit = Unit::service(format!("etcd member of the cluster {cluster}"), StartedWhen::Executed)
        .documentation("https://etcd.io/docs/")
        .wants(&[NETWORK_ONLINE_TARGET])
        .after(&[NETWORK_ONLINE_TARGET, TIME_SYNC_TARGET])
        .requires_mounts_for(data_dir.as_str())
        .without_start_limit()
        .user(&user)
        .group(&user)
        .exec_start_pre_as_root(format!("/bin/sh {guard} prepare"))
        .exec_start(format!("/bin/sh {guard} run {binary}"))
        .runtime_directory(format!("etcd-{cluster}"))
        .restart(RestartPolicy::OnFailure, "2")
        .no_restart_on_exit_status(REFUSED_START_EXIT_STATUS)
        .stop_timeout("30")
        .max_open_files(65536)
        .comment("# Peers are dialled directly: a proxy would make every view the proxy's.")
        .unset_proxy_variables();
    // etcd 3.4 starts on another architecture only if this variable confirms it.
    if spec.version.nearest_known_minor() == MinorVersion::V3_4 && spec.arch != Arch::Amd64 {
        unit = unit.environment("ETCD_UNSUPPORTED_ARCH", spec.arch);
    }
    let writable_dirs = [data_dir.as_str()];
    let no_exec_dirs = [data_dir.as_str(), run_dir.as_str()];
    let sandbox = Sandbox {
        capabilities,
        sees_other_processes: false,
        inaccessible_dir: None,
        writable_paths: WritablePaths::Dirs(&writable_dirs),
        allowed_programs: Some(AllowedPrograms {
            unit_file_comment: Some(
                "# The shell becomes etcd, which may need libraries: nothing else is run here, and above all nothing that etcd wrote itself.",
            ),
            allows_system_programs: false,
            extra_program_or_dir: Some(binary.as_str()),
            no_exec_dirs: &no_exec_dirs,
        }),
        removes_ipc_objects_on_stop: true,
        address_families: "AF_INET AF_INET6 AF_UNIX AF_NETLINK",
    };
    unit.blank_line().ambient_capabilities(capabilities).sandbox(&sandbox).start_at_boot().to_string()
}

/// The text of the guard script. `prepare` (as root) chooses the configuration file and links to it in the runtime
/// directory; `run BINARY` executes etcd, or refuses with [`REFUSED_START_EXIT_STATUS`].
#[must_use]
pub fn render_start_guard_script(layout: &Layout) -> String {
    format!(
        "#!/bin/sh
{MANAGED_BY_TERRAFORM_HEADER}
cluster={}
etc={}
run={}
data={}
user={}
refused={REFUSED_START_EXIT_STATUS}
hosts_file={}
rest=5
{DISK_SYNC_FUNCTIONS}{PRIVILEGE_FUNCTIONS}{HAS_WAL_FUNCTION}{}{}",
        layout.cluster(),
        layout.etc_dir(),
        layout.run_dir(),
        layout.data_dir(),
        layout.system_user_name(),
        hosts_file::PATH,
        hosts_file::EDIT_HOSTS_FUNCTION,
        include_str!("service_unit/guard.sh")
    )
}

#[cfg(target_os = "linux")]
#[cfg(test)]
#[path = "service_unit/tests.rs"]
mod tests;
#[cfg(target_os = "linux")]
#[cfg(test)]
pub(crate) use tests::assert_exposure_at_most;
