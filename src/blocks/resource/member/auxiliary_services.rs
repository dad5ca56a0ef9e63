//! Warns if a server can't run a service next to its member. The member works without these services, so no apply fails
//! for them.

use super::snapshots::warnings::{copy_warnings, no_default_snapshots};
use super::warnings;
use super::{DecodedMember, REFRESH_TIMEOUT, download_checks};
use crate::backend::etcd::member::observation::ObservedMemberServer;
use crate::backend::etcd::member::observation::timers::SnapshotDriveFault;
use crate::backend::etcd::member::parts::leader_timer::{MissingTimerTools, missing_tools};
use crate::backend::etcd::member::parts::reconnect_service;
use crate::config::schema::member::{BINARY, MEMBER};
use crate::etcd::reconnect::{ObservedReconnectService, unit_name};
use crate::fleet::members::warnings as member_warnings;
use crate::fleet::run_phase::RunPhase;
use crate::fleet::servers::connections::Connections;
use crate::fleet::servers::warnings as server_fault_warnings;
use crate::host::platform::local_path;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::Value;

/// The warnings of a refresh or an apply about the services next to a member: the one for silent connections, and
/// the leader timer.
pub(super) fn auxiliary_service_warnings(
    decoded: &DecodedMember,
    observed: &ObservedReconnectService,
    lacks_etcdctl: bool,
) -> Diagnostics {
    let member = &decoded.member;
    let server = decoded.member.server.as_str();
    let service = reconnect_service::desired_reconnect_service(decoded);
    // With `tcp_retries2` the user has followed the warning's advice.
    let failure = service.failure_that_apply_cannot_fix(observed).filter(|_| member.tcp_retries2.is_none());
    let reconnect_warning = failure.map(|failure| {
        member_warnings::silent_connections_not_closed(
            server,
            unit_name(&service.unit_instance_name),
            failure,
            crate::config::distribution_wording::Distribution::Etcd,
        )
    });
    let missing = MissingTimerTools { lacks_ss_command: observed.lacks_ss_command, lacks_etcdctl };
    let timer_warning =
        missing_leader_timer_tools_warning(server, missing).filter(|_| !member.cluster.leader_networks().is_empty());
    [reconnect_warning, timer_warning].into_iter().flatten().collect()
}

/// The warning that the drive for snapshots is not mounted, or did not answer.
pub(super) fn snapshot_drive_warning(
    decoded: &DecodedMember,
    fault: &SnapshotDriveFault,
    blocked_write: bool,
) -> Option<Diagnostic> {
    let server = decoded.member.server.as_str();
    let directory = &decoded.member.configured_snapshots()?.directory(&decoded.layout);
    Some(match fault {
        SnapshotDriveFault::Unmounted(mount_point) => warnings::snapshot_disk_not_mounted(server, mount_point),
        SnapshotDriveFault::Silent => {
            server_fault_warnings::snapshot_directory_silent(server, directory, blocked_write)
        }
    })
}

/// The warnings that scheduled snapshots have stopped.
pub(super) fn scheduled_snapshot_warnings(
    connections: &Connections,
    decoded: &DecodedMember,
    observed: &ObservedMemberServer,
) -> Diagnostics {
    let (member, observed) = (&decoded.member, &observed.scheduled_snapshots);
    if member.snapshots.is_none() {
        let once = &connections.cluster_session(member.cluster.token()).once_per_run;
        let reason =
            observed.why_default_takes_none().filter(|_| once.mark_reported_if_first_in_run("default snapshots"));
        return reason.map(|reason| no_default_snapshots(&member.server, &reason)).into_iter().collect();
    }
    if let Some(fault) = &observed.drive_fault {
        return snapshot_drive_warning(decoded, fault, false).into_iter().collect();
    }
    let server = decoded.member.server.as_str();
    let cluster = decoded.member.cluster.name.as_str();
    let failure =
        observed.last_failure.as_deref().map(|reason| warnings::scheduled_snapshot_failed(server, cluster, reason));
    let copies = copy_warnings(decoded, &observed.copies);
    failure.into_iter().chain(copies).collect()
}

/// A warning if the plan gives a member the leader timer, and its server lacks `ss` or `etcdctl`. From then on, the
/// member's refresh warns.
pub(super) async fn check_server_has_leader_timer_tools(
    connections: &Connections,
    prior: &Value,
    planned: &Value,
) -> Option<Diagnostic> {
    let has_timer = |block: &Value| {
        let networks = block.known(MEMBER.cluster().leader_networks());
        networks.is_some_and(|networks| !networks.is_empty())
    };
    // Terraform plans again during the apply, which then observes the server anyway.
    let is_apply = |token| !RunPhase::of_cluster(&connections.cluster_session(token)).shows_member_plan();
    if has_timer(prior) || !has_timer(planned) || planned.known(MEMBER.cluster().token()).is_some_and(is_apply) {
        return None;
    }
    let server = download_checks::server_if_known_reachable(connections, planned)?;
    let host = connections.connect(&server, REFRESH_TIMEOUT).await.ok()?;
    let binary = planned.get(MEMBER.binary());
    let host_path = binary.known(BINARY.host_path()).unwrap_or_default();
    let mut missing = missing_tools(&host, host_path).await.ok()?;
    if let Some(upload) = binary.known(BINARY.upload()).map(local_path) {
        // The server will have what the local directory has.
        missing.lacks_etcdctl = upload.exists() && !upload.join("etcdctl").exists();
    }
    missing_leader_timer_tools_warning(&server.name, missing)
}

fn missing_leader_timer_tools_warning(server: &str, missing_tools: MissingTimerTools) -> Option<Diagnostic> {
    (missing_tools.lacks_ss_command || missing_tools.lacks_etcdctl)
        .then(|| warnings::leader_timer_tools_missing(server, missing_tools))
}
