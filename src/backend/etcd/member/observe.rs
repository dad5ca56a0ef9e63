//! Observes a member's files and service on its server.

use std::time::Duration;

use super::model::MemberModel;
use super::observation::{ObservedMemberServer, Process, parse_observation};
use super::parts::PARTS;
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

const OBSERVE: Fragment = Fragment::commands(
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

/// The optional parts of an observation.
#[derive(Clone, Copy, Default)]
pub(crate) struct ObserveOptions<'a> {
    /// Where the binaries are to be; none of them is looked at where this is empty.
    pub binary: &'a str,
    /// Whether to skip the binary's checksum if the member has neither a process nor data.
    pub sum_can_wait: bool,
    /// Whether to take the checksums of the parts' files.
    pub files: bool,
    /// Whether other processes have the member's ports.
    pub ports: bool,
    /// A certificate to talk to etcd with, and its key.
    pub key: bool,
    /// Whether something on the server is in the way of what is wanted of it.
    pub checks_blockers: bool,
    /// The member ID in the log of a running member too. Without a quorum, etcd may not answer with it.
    pub data_id: bool,
    /// Whether any peer has a connection to the member.
    pub callers: bool,
}

/// Observes. Changes nothing.
///
/// # Errors
/// If the script can't run.
pub(crate) async fn observe(
    host: &Host,
    member: &MemberModel,
    layout: &Layout,
    look: ObserveOptions<'_>,
) -> Result<ObservedMemberServer, RunError> {
    let script = Script::new("observing the member");
    let script = append(script, member, layout, look);
    Ok(parse_observation(&host.run_checked(&script).await?))
}

/// A script that observes when it has done what it did before: a round trip less. [`parse_observation`] reads its output.
pub(crate) fn append(script: Script, member: &MemberModel, layout: &Layout, look: ObserveOptions<'_>) -> Script {
    let ports = member
        .server()
        .filter(|_| look.ports)
        .map(|server| format!("{} {}", server.peer_port, server.client_port))
        .map(|ports| match member.metrics {
            Some(metrics) => format!("{ports} {}", metrics.port),
            None => ports,
        })
        .unwrap_or_default();
    let dialled = member.server().filter(|_| look.callers);
    let hex_port = dialled.map(|server| format!("{:04X}", server.peer_port));
    let is_given = member.binary.as_ref().is_some_and(|binary| binary.host_path.is_some());
    let version = Version::parse(&member.version).ok().filter(|_| !is_given);
    let former = member.cluster.adopted_from.as_deref();
    let compared = PARTS.iter().filter(|_| look.files);
    let files: Vec<String> = compared.flat_map(|part| part.paths(member, layout)).collect();
    PARTS
        .iter()
        .fold(script, |script, part| {
            part.observe(script, member, layout, look.checks_blockers)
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
        .set("read_log", if look.data_id { "yes" } else { "" })
        .set("former", former.unwrap_or_default())
        .set("ports", ports)
        .set("hex_port", hex_port.unwrap_or_default())
        .set("binary", look.binary)
        .set("sum_can_wait", if look.sum_can_wait { "yes" } else { "" })
        .set("files", files.join(" "))
        .set("with_key", if look.key { "yes" } else { "no" })
        .include(LEND_CERTIFICATE_FUNCTION)
        .include(OBSERVE)
}

/// The member's process now.
pub(crate) async fn process(host: &Host, layout: &Layout, within: Duration) -> Result<Option<Process>, RunError> {
    let script = Script::new("checking that the member has not restarted")
        .timeout(within)
        .set("unit", layout.unit_name())
        .line("service_values MainPID,NRestarts \"$unit\" 2>/dev/null | tell_pairs unit.");
    Ok(Process::from_output(&host.run_checked(&script).await?))
}
