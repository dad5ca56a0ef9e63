//! The warnings about members of etcd 3.6 that are not settled. `docs/guides/codes.md` lists their codes.

use std::collections::{BTreeMap, BTreeSet};

use crate::config::distribution_wording::Distribution;
use crate::core::membership::settling::{MAX_SNAPSHOT_COUNT, WrongMembersRepair};
use crate::fleet::members::etcd_client::EtcdClient;
use crate::host::server_text_sanitizing::to_single_line;
use crate::host::shell_quoting;
use crate::plugin::diagnostics::Diagnostic;

const GUIDE: &str = "See \"A member counts old voters\" in the guide \"Troubleshooting\".";

/// The raft snapshots that a member has saved since its last good one.
pub(crate) struct BadSnapshots {
    pub data_dir: String,
    pub names: Vec<String>,
}

pub(crate) fn member_wrong_voters(
    cluster: &str,
    wrong: BTreeSet<String>,
    repair: WrongMembersRepair,
    bad_snapshots: BTreeMap<String, BadSnapshots>,
) -> Diagnostic {
    let advice = match repair {
        WrongMembersRepair::Replace(servers) => format!(
            "The other members are a quorum, and have all data. Run as root on {}:\n\n  {}\n\nThen run `terraform apply` once, with \
             `-replace` for the etcd_member of each such server. {GUIDE}",
            servers.join(", then on "),
            Distribution::Etcd.stop_member_command(cluster)
        ),
        WrongMembersRepair::DropBadSnapshots => repair_without_loss(cluster, &bad_snapshots),
    };
    let detail = format!(
        "etcd on {} counts other voters than the member list has. That is a fault of etcd 3.6. The next restart or election may stop the \
         cluster, or split it. Until the repair, the provider restarts no other member, except for an upgrade to 3.7.3 or later, which \
         heals it too.\n\n{advice}",
        Vec::from_iter(wrong).join(", ")
    );
    let summary = format!("Members of the cluster {cluster} count the wrong voters");
    Diagnostic::warning("member-wrong-voters", summary, detail)
}

pub(crate) fn member_not_settled(cluster: &str, servers: Vec<String>) -> Diagnostic {
    let detail = format!(
        "etcd on {} saved no raft snapshot with the current members in time. Until it has one, two restarts of etcd 3.6 can bring old \
         voters back. Run `terraform apply` again once all members are healthy, and before you restart one. {GUIDE}",
        servers.join(", ")
    );
    let summary = format!("Members of the cluster {cluster} lack a current raft snapshot");
    Diagnostic::warning("member-not-settled", summary, detail)
}

pub(crate) fn snapshot_count_too_high(cluster: &str, server: &str, count: u64) -> Diagnostic {
    let detail = format!(
        "etcd on {server} has no raft snapshot with the current members. Until it has one, two restarts of etcd 3.6 can bring old voters \
         back. Its `snapshot-count` is {count}, and the provider causes a snapshot only up to {MAX_SNAPSHOT_COUNT}. Upgrade to 3.7.3 or \
         later, or restart no member before the cluster has taken {count} more writes. {GUIDE}"
    );
    let summary = format!("The snapshot-count of the cluster {cluster} is too high to settle it");
    Diagnostic::warning("snapshot-count-too-high", summary, detail)
}

/// The warning about a `snapshot-count` above the limit. `None` if this run has given it.
pub(crate) fn count_too_high(etcd_client: &EtcdClient<'_>, server: &str, count: u64) -> Option<Diagnostic> {
    let cluster = etcd_client.cluster;
    let session = etcd_client.connections.cluster_session(cluster.token());
    let is_first = session.once_per_run.mark_reported_if_first_in_run("snapshot count");
    is_first.then(|| snapshot_count_too_high(&cluster.name, server, count))
}

/// The steps that make all members start from their last good snapshots.
pub(super) fn repair_without_loss(cluster: &str, bad_snapshots: &BTreeMap<String, BadSnapshots>) -> String {
    let renames = bad_snapshots.iter().map(|(server, BadSnapshots { data_dir, names })| {
        let dir = shell_quoting::quote(&format!("{}/member/snap", to_single_line(data_dir)));
        format!("\n\nOn {server}:\n\n  cd {dir} && for f in {}; do mv -T $f $f.broken; done", names.join(" "))
    });
    format!(
        "This repair loses no data, and interrupts the cluster. First run as root on every server:\n\n  {}\n\nThen move the bad snapshots aside.{}\n\n\
         Then run `terraform apply`, which starts the members, and gives them good snapshots. {GUIDE}",
        Distribution::Etcd.stop_member_command(cluster),
        renames.collect::<String>()
    )
}
