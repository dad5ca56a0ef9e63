//! Observes a member's files and service on its server.

use std::time::Duration;

use super::derived_settings::MemberModel;
use super::observation::service::ServiceProcess;
use super::observation::{ObservedMemberServer, parse_observation};
use super::parts::MEMBER_PARTS;
use super::permissions;
use crate::etcd::config::READ_CONFIG_FUNCTIONS;
use crate::etcd::layout::{Layout, fallback_binaries_dir, other_default_data_dir};
use crate::etcd::restore::RESTORED_CLUSTER_TOKEN_FUNCTIONS;
use crate::etcd::scheduled_snapshots::copy_marks::REPORT_COPY_MARKS_FUNCTION;
use crate::etcd::version::Version;
use crate::etcd::wal::{self, HAS_WAL_FUNCTION, REPORT_FIRST_WAL_BYTES_FUNCTION};
use crate::etcd::{binary_version, etcdctl_wrapper, raft_snapshot};
use crate::fleet::members::certificates;
use crate::fleet::members::revocation::files::REVOCATION_FUNCTIONS;
use crate::fleet::servers::ports_in_use;
use crate::fleet::shell_fragments::{
    AWAIT_FIRST_START_FUNCTIONS, CLUSTER_TOKEN_FILE_FUNCTIONS, REPORT_BOOTSTRAP_PERMIT_FUNCTION,
    REPORT_CLIENT_CERT_AND_KEY_FUNCTION,
};
use crate::host::file_system::{access, faults, missing_mount, tmpfiles_lockout};
use crate::host::{
    ETCD_PACKAGE_CHECK_FUNCTION, Host, MOUNT_FUNCTIONS, PATH_USABILITY_SHELL_FUNCTIONS, PRIVILEGE_FUNCTIONS, RunError,
    Script, ShellFragment,
};

const OBSERVE_SCRIPT: ShellFragment = ShellFragment::commands(
    include_str!("observe.sh"),
    &[
        missing_mount::SHELL_FUNCTIONS,
        faults::SHELL_FUNCTIONS,
        REPORT_COPY_MARKS_FUNCTION,
        MOUNT_FUNCTIONS,
        tmpfiles_lockout::REPORT_LOCKOUT_RULE_FUNCTION,
        ETCD_PACKAGE_CHECK_FUNCTION,
        PATH_USABILITY_SHELL_FUNCTIONS,
        PRIVILEGE_FUNCTIONS,
        access::REPORT_FUNCTION,
        etcdctl_wrapper::WRAPPER_SYMLINK_SHELL_FUNCTIONS,
        READ_CONFIG_FUNCTIONS,
        binary_version::BINARY_VERSION_FUNCTIONS,
        RESTORED_CLUSTER_TOKEN_FUNCTIONS,
        HAS_WAL_FUNCTION,
        REPORT_FIRST_WAL_BYTES_FUNCTION,
        certificates::REPORT_CERTIFICATES_FUNCTION,
        REVOCATION_FUNCTIONS,
        AWAIT_FIRST_START_FUNCTIONS,
        REPORT_BOOTSTRAP_PERMIT_FUNCTION,
        CLUSTER_TOKEN_FILE_FUNCTIONS,
        ports_in_use::REPORT_PORTS_IN_USE_FUNCTION,
    ],
);

const REPORT_UNUSED_DISK_SCRIPT: ShellFragment =
    ShellFragment::commands(include_str!("unused_disk.sh"), &[HAS_WAL_FUNCTION]);

/// Selects the optional parts of a member's observation.
#[derive(Clone, Copy, Default)]
pub(crate) struct ObserveOptions<'a> {
    /// The file or directory of the binaries to inspect. If it is empty, no binary is inspected.
    pub binary_location: &'a str,
    /// Whether to skip the binary's checksum if the member has neither a process nor data.
    pub may_skip_binary_checksum: bool,
    /// Whether to take the checksums of the parts' files.
    pub checksum_files: bool,
    /// Whether to look for other processes on the member's ports.
    pub check_ports_in_use: bool,
    /// Whether to read the server's client certificate and key for connecting to etcd.
    pub borrow_client_certificate: bool,
    /// Whether to look for problems on the server that would prevent the install.
    pub check_install_blockers: bool,
    /// Whether to check that a new member's disk is not at the other default data directory.
    pub check_other_data_dir: bool,
    /// Whether to check that the member's data is not on the root file system beside a disk for the other default data
    /// directory.
    pub check_unused_disk: bool,
    /// Whether to read the member ID from the write-ahead log even if the member runs. Without a quorum, etcd may not
    /// report its ID.
    pub read_member_id_from_wal: bool,
    /// Whether to check if any peer has a connection to the member.
    pub check_incoming_peer_connections: bool,
    /// Whether to read the newest raft snapshot of a running member.
    pub read_raft_snapshot: bool,
    /// Whether to give the drive of the snapshot directory the time to wake.
    pub wake_snapshot_drive: bool,
}

/// Observes a member's files, data and service on its server. Changes nothing.
///
/// # Errors
///
/// If the script can't run.
pub(crate) async fn observe(
    host: &Host,
    member: &MemberModel,
    layout: &Layout,
    options: ObserveOptions<'_>,
) -> Result<ObservedMemberServer, RunError> {
    let script = Script::new("observing the member");
    let script = add_observe_steps(script, member, layout, options);
    let mut observed = parse_observation(&host.run_checked(&script).await?);
    Box::pin(permissions::ask_open_questions(host, member, layout, &mut observed.access)).await?;
    Ok(observed)
}

/// Extends a script so that it observes the member after its other steps, which saves a round trip.
/// [`parse_observation`] reads the output.
pub(crate) fn add_observe_steps(
    script: Script,
    member: &MemberModel,
    layout: &Layout,
    options: ObserveOptions<'_>,
) -> Script {
    let ports = member
        .server_model()
        .filter(|_| options.check_ports_in_use)
        .map(|server| format!("{} {}", server.peer_port, server.client_port))
        .map(|ports| match member.metrics {
            Some(metrics) => format!("{ports} {}", metrics.port),
            None => ports,
        })
        .unwrap_or_default();
    let server_to_check = member.server_model().filter(|_| options.check_incoming_peer_connections);
    let hex_port = server_to_check.map(|server| format!("{:04X}", server.peer_port));
    let has_host_path = member.binary.as_ref().is_some_and(|binary| binary.host_path.is_some());
    let version = Version::parse(&member.version).ok().filter(|_| !has_host_path);
    let other_data_dir = other_default_data_dir(&member.cluster.name, layout.data_dir().as_str());
    let old_service = member.cluster.adopted_from.as_deref();
    let checksummed_parts = MEMBER_PARTS.iter().filter(|_| options.checksum_files);
    let files: Vec<String> =
        checksummed_parts.flat_map(|part| part.managed_files(member, layout)).map(|file| file.path).collect();
    let mut other_paths = permissions::paths_to_observe(member, layout);
    other_paths.retain(|path| options.checksum_files && !files.contains(path));
    let script = MEMBER_PARTS
        .iter()
        .fold(script, |script, part| part.add_observe_steps(script, member, layout, options.check_install_blockers))
        .set("other_place", version.map(|version| fallback_binaries_dir(&version).to_string()).unwrap_or_default())
        .set_flag("obstacles", options.check_install_blockers)
        .set("cluster", &member.cluster.name)
        .set("data", layout.data_dir().as_str())
        .set("other_data", other_data_dir.as_deref().filter(|_| options.check_other_data_dir).unwrap_or_default())
        .set("unit", layout.unit_name())
        .set("user", layout.system_user_name())
        .set("head", wal::METADATA_PREFIX_BYTES.to_string())
        .set_flag("wakes_drive", options.wake_snapshot_drive)
        .set_flag("read_log", options.read_member_id_from_wal)
        .set("former", old_service.unwrap_or_default())
        .set("ports", ports)
        .set("hex_port", hex_port.unwrap_or_default())
        .set("binary", options.binary_location)
        .set_flag("sum_can_wait", options.may_skip_binary_checksum)
        .set("files", files.join(" "))
        .set("other_paths", Vec::from_iter(other_paths).join(" "))
        .set("with_key", if options.borrow_client_certificate { "yes" } else { "no" })
        .include(REPORT_CLIENT_CERT_AND_KEY_FUNCTION)
        .include(OBSERVE_SCRIPT);
    let script = match other_data_dir.filter(|_| options.check_unused_disk) {
        Some(dir) => script.set("other_default", dir).include(REPORT_UNUSED_DISK_SCRIPT),
        None => script,
    };
    if !options.read_raft_snapshot {
        return script;
    }
    script
        .set("bytes", raft_snapshot::METADATA_BYTES.to_string())
        .include(raft_snapshot::REPORT_FUNCTION)
        .line(r#"if [ "$main" != 0 ]; then tell_raft_snapshots "$cluster" "$main" "$data" 1 "$bytes"; fi"#)
}

/// Returns the member's current process, or `None` if it has none.
pub(crate) async fn observe_process(
    host: &Host,
    layout: &Layout,
    time_limit: Duration,
) -> Result<Option<ServiceProcess>, RunError> {
    let script = Script::new("checking that the member has not restarted")
        .with_fixed_timeout(time_limit)
        .set("unit", layout.unit_name())
        .line("service_values MainPID,NRestarts \"$unit\" 2>/dev/null | tell_pairs unit.");
    Ok(ServiceProcess::from_output(&host.run_checked(&script).await?))
}
