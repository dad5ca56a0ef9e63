//! The warnings about members that contradict each other or the state, or commit no write. `docs/guides/codes.md` lists
//! their codes.

use std::collections::BTreeMap;

use super::closed_peer_ports::{self, ClosedPeerPort};
use crate::config::distribution_wording::Distribution;
use crate::core::membership::data::hash_coverage::HashGap;
use crate::core::membership::data::loss_advice::RESTORED_MACHINES_ADVICE;
use crate::core::membership::health::WriteStall;
use crate::core::membership::member::MemberRefusal;
use crate::core::membership::peers::cuts::Rescue;
use crate::etcd::api::Member;
use crate::etcd::reconnect::ReconnectServiceFailure;
use crate::host::manual_commands;
use crate::plugin::diagnostics::Diagnostic;

/// The advice for a Terraform state that is older than its cluster.
pub(crate) const OUTDATED_STATE_ADVICE: &str = "Use the newest state and configuration. If that state is lost, import the cluster into an empty state: see the guide \
    \"Replace an outdated state\".";

pub(crate) fn data_not_compared(
    cluster_name: &str,
    gaps: BTreeMap<String, HashGap>,
    distribution: Distribution,
) -> Diagnostic {
    let voters: String = gaps.iter().map(|(server, gap)| format!("  {server}: {gap}\n")).collect();
    let advice = match distribution {
        Distribution::Etcd => format!(
            "To compare them at a quiet time, run `etcdctl-{cluster_name} endpoint hashkv --command-timeout=30m --rev=N` as root on one \
             server at a time. N is one recent revision for all, from `etcdctl-{cluster_name} endpoint status -w fields`."
        ),
        Distribution::K3s => "The next apply that restarts, adds or removes a server compares them again.".to_owned(),
    };
    let detail = format!(
        "The provider did not compare the hashes of these voters, and did not stop for that:\n\n{voters}\n\
         Damage to their data may be unnoticed. {advice}"
    );
    let summary = format!("Not all members of the cluster {cluster_name} were compared");
    Diagnostic::warning("data-not-compared", summary, detail)
}

pub(crate) fn member_wal_deleted(server: &str) -> Diagnostic {
    let detail = format!("On server {server}, {}.", MemberRefusal::WalDeleted);
    Diagnostic::warning("member-wal-deleted", format!("The running member on {server} has lost its WAL"), detail)
}

pub(crate) fn member_unstarted_voter(cluster_name: &str, member_id: u64) -> Diagnostic {
    let detail =
        format!("In the cluster {cluster_name}, {}.", MemberRefusal::ManuallyAddedVoterNeverStarted(member_id));
    Diagnostic::warning("member-unstarted-voter", "A voting member has never started", detail)
}

pub(crate) fn connections_not_verified(servers: &[String]) -> Diagnostic {
    let detail = format!(
        "etcd gave no metrics on these servers, so the provider could not verify that it is connected to all other members: {}. Run \
         `terraform plan`, which warns of a member that is cut off.",
        servers.join(", ")
    );
    Diagnostic::warning("connections-not-verified", "Some connections were not verified", detail)
}

pub(crate) fn members_differ(cluster_name: &str, divergence_description: String) -> Diagnostic {
    let detail = format!("An apply neither restarts nor adds a member while {divergence_description}.");
    let summary = format!("The members of the cluster {cluster_name} hold different data");
    Diagnostic::warning("members-differ", summary, detail)
}

pub(crate) fn peer_port_closed(server: &str, closed_ports: Vec<ClosedPeerPort>) -> Diagnostic {
    let detail = format!(
        "The member takes part in the cluster only through the connections that it opens itself. A restart of any member can't be verified \
         until that is fixed.{}",
        closed_peer_ports::describe_closed_ports_with_advice(&closed_ports)
    );
    let summary = format!("The other members can't connect to the member on {server}");
    Diagnostic::warning("peer-port-closed", summary, detail)
}

pub(crate) fn silent_connections_not_closed(
    server: &str,
    reconnect_unit_name: String,
    reconnect_service_failure: ReconnectServiceFailure,
    distribution: Distribution,
) -> Diagnostic {
    let cause = match reconnect_service_failure {
        ReconnectServiceFailure::SsCommandNotInstalled => {
            "lacks `ss`. Install the package iproute2 or iproute there.".to_owned()
        }
        ReconnectServiceFailure::ServiceFailed => format!(
            "can't run {reconnect_unit_name}, which needs CAP_NET_ADMIN and a kernel with INET_DIAG_DESTROY. Containers often lack the first. \
             Raspberry Pi OS, Oracle Linux with UEK, and the RHEL family up to 9.2 lack the second. To see the \
             cause, run there:\n\n  {}\n\nOnce the cause is fixed, restart that service.",
            manual_commands::show_log(&reconnect_unit_name)
        ),
    };
    let retries = match distribution {
        Distribution::Etcd => "set `tcp_retries2 = 5` in every etcd_member, which also ends this warning",
        Distribution::K3s => "set the sysctl `net.ipv4.tcp_retries2` to 5 on all servers",
    };
    let detail = format!(
        "The member works. If a NAT forgets its connections, it depends on its peers to close them. Server {server} {cause}\n\nIf that is not \
         possible, and only one server has this warning, its peers are enough. Between two such servers, reconnecting takes minutes. Then \
         {retries}. That setting affects all TCP connections of a server. To remove the service from all servers, \
         set `close_silent_connections = false` in the cluster."
    );
    let summary = format!("Silent connections are not closed on {server}");
    Diagnostic::warning("silent-connections-not-closed", summary, detail)
}

pub(crate) fn route_broken(rescue: Rescue) -> Diagnostic {
    let summary = format!("A broken route keeps {} from the leader", rescue.stranded);
    Diagnostic::warning("route-broken", summary, format!("The member on {rescue}."))
}

pub(crate) fn unknown_learner(cluster_name: &str, learner: &Member) -> Diagnostic {
    let detail = format!(
        "The learner {} is not in the cluster's `servers`. etcd allows one learner at a time, so no member can join, and a replaced member \
         could not come back. Add the learner's server to `servers`, or remove the learner. To remove it, run as root on a server:\n\n  \
         etcdctl-{cluster_name} member remove {:x}",
        match learner.has_started() {
            true => learner.name.clone(),
            false => format!("at {}", learner.peer_urls.join(", ")),
        },
        learner.id
    );
    let summary = format!("An unknown learner blocks joins to the cluster {cluster_name}");
    Diagnostic::warning("unknown-learner", summary, detail)
}

pub(crate) fn unknown_voters(cluster_name: &str, voters: Vec<&Member>, distribution: Distribution) -> Diagnostic {
    let detail = format!(
        "These members are voters in the cluster, but their servers are neither in the Terraform state nor in the configuration: {}. The \
         provider keeps their addresses on the other servers, but does not manage these members. Do not add or replace any member with this \
         state: a new server would lack these addresses. {RESTORED_MACHINES_ADVICE}. {OUTDATED_STATE_ADVICE}\n\nIf the members were added by hand, add their servers to `servers`. \
         {}",
        voters.iter().map(|voter| voter.name.as_str()).collect::<Vec<_>>().join(", "),
        lost_voter_advice(distribution, cluster_name, &voters)
    );
    Diagnostic::warning("unknown-voters", format!("This state may be older than the cluster {cluster_name}"), detail)
}

pub(crate) fn writes_stalled(cluster_name: &str, stall: WriteStall) -> Diagnostic {
    let detail = format!("In the cluster {cluster_name}, {stall}.");
    Diagnostic::warning("writes-stalled", format!("The cluster {cluster_name} accepts no writes"), detail)
}

/// How to remove voters whose servers are in no state, with one command for each.
pub(crate) fn lost_voter_advice(distribution: Distribution, cluster_name: &str, voters: &[&Member]) -> String {
    let (etcdctl, place) = match distribution {
        Distribution::Etcd => (format!("etcdctl-{cluster_name}"), "a healthy server"),
        Distribution::K3s => (distribution.etcdctl_command().to_owned(), "a healthy server that has etcdctl"),
    };
    let commands = voters.iter().map(|Member { name, id, .. }| {
        format!("\n\nOnly if {name:?} is permanently lost, run on {place}:\n\n  sudo {etcdctl} member remove {id:x}")
    });
    format!("A voter that is not in `servers` counts as down, and no apply removes it.{}", commands.collect::<String>())
}
