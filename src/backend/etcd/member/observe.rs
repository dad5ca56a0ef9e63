//! Observes a member's files and service on its server.

use std::time::Duration;

use super::model::MemberModel;
use super::observation::{ObservedMemberServer, ServiceProcess, parse_observation};
use super::parts::MEMBER_PARTS;
use crate::etcd::config::READ_CONFIG_FUNCTIONS;
use crate::etcd::layout::{Layout, fallback_binaries_dir};
use crate::etcd::restore::RESTORED_FOR_FUNCTIONS;
use crate::etcd::version::Version;
use crate::etcd::wal::{self, HAS_WAL_FUNCTION, REPORT_WAL_HEAD_FUNCTION};
use crate::etcd::{binary, etcdctl_wrapper};
use crate::fleet::members::certificates;
use crate::fleet::scripts::{AWAIT_START_FUNCTIONS, LEND_CERTIFICATE_FUNCTION, PERMIT_FUNCTION, TOKEN_FUNCTIONS};
use crate::fleet::servers::ports;
use crate::host::{
    ETCD_PACKAGE_CHECK_FUNCTION, Fragment, Host, MOUNT_FUNCTIONS, PATH_CHECK_FUNCTIONS, PRIVILEGE_FUNCTIONS, RunError,
    Script, missing_mount, tmpfiles,
};

const OBSERVE_SCRIPT: Fragment = Fragment::commands(
    include_str!("observe.sh"),
    &[
        missing_mount::SHELL_FUNCTIONS,
        MOUNT_FUNCTIONS,
        tmpfiles::REPORT_RULE_FUNCTION,
        ETCD_PACKAGE_CHECK_FUNCTION,
        PATH_CHECK_FUNCTIONS,
        PRIVILEGE_FUNCTIONS,
        etcdctl_wrapper::WRAPPER_LINK_FUNCTIONS,
        READ_CONFIG_FUNCTIONS,
        binary::BINARY_VERSION_FUNCTIONS,
        RESTORED_FOR_FUNCTIONS,
        HAS_WAL_FUNCTION,
        REPORT_WAL_HEAD_FUNCTION,
        certificates::REPORT_CERTIFICATES_FUNCTION,
        AWAIT_START_FUNCTIONS,
        PERMIT_FUNCTION,
        TOKEN_FUNCTIONS,
        ports::REPORT_PORTS_FUNCTION,
    ],
);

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
    pub borrow_certificate: bool,
    /// Whether to look for problems on the server that would prevent the install.
    pub checks_blockers: bool,
    /// Whether to read the member ID from the write-ahead log even if the member runs. Without a quorum, etcd may not
    /// report its ID.
    pub read_member_id_from_wal: bool,
    /// Whether to check if any peer has a connection to the member.
    pub check_incoming_peers: bool,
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
    look: ObserveOptions<'_>,
) -> Result<ObservedMemberServer, RunError> {
    let script = Script::new("observing the member");
    let script = add_observe_steps(script, member, layout, look);
    Ok(parse_observation(&host.run_checked(&script).await?))
}

/// Extends a script so that it observes the member after its other steps, which saves a round trip.
/// [`parse_observation`] reads the output.
pub(crate) fn add_observe_steps(
    script: Script,
    member: &MemberModel,
    layout: &Layout,
    look: ObserveOptions<'_>,
) -> Script {
    let ports = member
        .server()
        .filter(|_| look.check_ports_in_use)
        .map(|server| format!("{} {}", server.peer_port, server.client_port))
        .map(|ports| match member.metrics {
            Some(metrics) => format!("{ports} {}", metrics.port),
            None => ports,
        })
        .unwrap_or_default();
    let dialed = member.server().filter(|_| look.check_incoming_peers);
    let hex_port = dialed.map(|server| format!("{:04X}", server.peer_port));
    let is_given = member.binary.as_ref().is_some_and(|binary| binary.host_path.is_some());
    let version = Version::parse(&member.version).ok().filter(|_| !is_given);
    let former = member.cluster.adopted_from.as_deref();
    let compared = MEMBER_PARTS.iter().filter(|_| look.checksum_files);
    let files: Vec<String> = compared
        .flat_map(|part| part.compared_file_paths(member, layout))
        .collect();
    MEMBER_PARTS
        .iter()
        .fold(script, |script, part| {
            part.add_observe_steps(script, member, layout, look.checks_blockers)
        })
        .set(
            "other_place",
            version
                .map(|version| fallback_binaries_dir(&version).to_string())
                .unwrap_or_default(),
        )
        .set("obstacles", if look.checks_blockers { "yes" } else { "" })
        .set("cluster", &member.cluster.name)
        .set("data", layout.data_dir().as_str())
        .set("unit", layout.unit_name())
        .set("user", layout.user_name())
        .set("head", wal::HEAD_LEN.to_string())
        .set("read_log", if look.read_member_id_from_wal { "yes" } else { "" })
        .set("former", former.unwrap_or_default())
        .set("ports", ports)
        .set("hex_port", hex_port.unwrap_or_default())
        .set("binary", look.binary_location)
        .set("sum_can_wait", if look.may_skip_binary_checksum { "yes" } else { "" })
        .set("files", files.join(" "))
        .set("with_key", if look.borrow_certificate { "yes" } else { "no" })
        .include(LEND_CERTIFICATE_FUNCTION)
        .include(OBSERVE_SCRIPT)
}

/// Returns the member's current process, or `None` if it has none.
pub(crate) async fn observe_process(
    host: &Host,
    layout: &Layout,
    within: Duration,
) -> Result<Option<ServiceProcess>, RunError> {
    let script = Script::new("checking that the member has not restarted")
        .timeout(within)
        .set("unit", layout.unit_name())
        .line("service_values MainPID,NRestarts \"$unit\" 2>/dev/null | tell_pairs unit.");
    Ok(ServiceProcess::from_output(&host.run_checked(&script).await?))
}
