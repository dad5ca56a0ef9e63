//! Warns if a server can't run a service next to its member. The member works without these services, so no apply fails
//! for them.

use std::path::Path;

use super::warnings::Warning;
use super::{DecodedMember, READ_TIMEOUT, download};
use crate::backend::etcd::member::parts::leader_timer::{MissingTimerTools, missing_tools};
use crate::backend::etcd::member::parts::reconnect;
use crate::config::schema::member::{BINARY, MEMBER};
use crate::etcd::reconnect::{ObservedReconnect, unit_name};
use crate::fleet::members::warnings::MemberWarning;
use crate::fleet::servers::connections::Connections;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::Value;

/// The warnings of a refresh or an apply about the services next to a member: the one for silent connections, the
/// leader timer, and scheduled snapshots. `unmounted` is the mount point for snapshots, if nothing is mounted there.
pub(super) fn side_service_warnings(
    decoded: &DecodedMember,
    observed: &ObservedReconnect,
    lacks_etcdctl: bool,
    unmounted: Option<&str>,
) -> Diagnostics {
    let (member, server) = (&decoded.member, decoded.member.server.as_str());
    let service = reconnect::desired_service(decoded);
    // With `tcp_retries2` the user has followed the warning's advice.
    let fault = service.failure(observed).filter(|_| member.tcp_retries2.is_none());
    let not_closed = fault.map(|fault| MemberWarning::SilentConnectionsNotClosed {
        server,
        unit: unit_name(&service.name),
        failure: fault,
        distribution: crate::config::distribution::Distribution::Etcd,
    });
    let missing = MissingTimerTools {
        lacks_ss: observed.lacks_ss,
        lacks_etcdctl,
    };
    let of_timer = leader_timer_warning(server, missing).filter(|_| !member.cluster.leader_networks().is_empty());
    let of_snapshots = unmounted.map(|mount_point| Warning::SnapshotDiskNotMounted { server, mount_point }.into());
    [not_closed.map(Diagnostic::from), of_timer, of_snapshots]
        .into_iter()
        .flatten()
        .collect()
}

/// A warning if the plan gives a member the leader timer, and its server lacks `ss` or `etcdctl`. From then on, the
/// member's refresh warns.
pub(super) async fn check_leader_timer(
    connections: &Connections,
    prior: &Value,
    planned: &Value,
) -> Option<Diagnostic> {
    let has_timer = |block: &Value| {
        let networks = block.known(MEMBER.cluster().leader_networks());
        networks.is_some_and(|networks| !networks.is_empty())
    };
    // Terraform plans again during the apply, which then observes the server anyway.
    let is_apply = |token| !connections.session(token).plans.has_refreshed_members();
    if has_timer(prior) || !has_timer(planned) || planned.known(MEMBER.cluster().token()).is_some_and(is_apply) {
        return None;
    }
    let server = download::responding_server(connections, planned)?;
    let host = connections.connect(&server, READ_TIMEOUT, false).await.ok()?;
    let binary = planned.get(MEMBER.binary());
    let host_path = binary.known(BINARY.host_path()).unwrap_or_default();
    let mut missing = missing_tools(&host, host_path).await.ok()?;
    if let Some(upload) = binary.known(BINARY.upload()).map(Path::new) {
        missing.lacks_etcdctl = upload.exists() && !upload.join("etcdctl").exists();
    }
    leader_timer_warning(&server.name, missing)
}

fn leader_timer_warning(server: &str, missing: MissingTimerTools) -> Option<Diagnostic> {
    (missing.lacks_ss || missing.lacks_etcdctl).then(|| Warning::LeaderTimerToolsMissing { server, missing }.into())
}
