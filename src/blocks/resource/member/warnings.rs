//! The warnings of a member. `docs/guides/codes.md` lists their codes.

mod versions;

use std::collections::BTreeSet;

pub(super) use versions::*;

use crate::backend::etcd::member::parts::leader_timer::MissingTimerTools;
use crate::config::restart_impact::RestartImpact;
use crate::config::schema::member::MEMBER;
use crate::core::membership::health::HealthWarning;
use crate::host::manual_commands;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};

pub(crate) fn member_locked_out(server: &str, reason: String) -> Diagnostic {
    let detail = format!(
        "On server {server}, {reason}\n\nUntil then the member can't start, and it may exit while it runs. An upgrade of an etcd package or a run of \
         Puppet, Chef or Salt can do this again: see \"Retire the old installation\" in the guide \"Import and adoption\"."
    );
    Diagnostic::warning("member-locked-out", format!("The member on {server} can't reach its files"), detail)
}

pub(crate) fn member_ids_changed(server: &str, advice: String) -> Diagnostic {
    let detail = format!("On server {server}, {advice}. Until then, the provider writes no file of this member.");
    let summary = format!("The member on {server} runs with an old user or group ID");
    Diagnostic::warning("member-ids-changed", summary, detail)
}

pub(crate) fn member_files_unreadable(server: &str, paths: Vec<String>) -> Diagnostic {
    let detail = format!(
        "The owner or mode of {} keeps etcd out, so the member may refuse new connections, and can't start. Run `terraform apply`, \
         which repairs that without a restart. Then exempt these files from the tool that changed them.",
        paths.join(", ")
    );
    Diagnostic::warning("member-files-unreadable", format!("etcd on {server} can't read its files"), detail)
}

pub(crate) fn key_exposed(server: &str, paths: Vec<String>) -> Diagnostic {
    let detail = format!(
        "The owner or mode of {} lets other users read it. `terraform apply` repairs that, but can't take back a copy. Unless you \
         trust every user who could enter that directory, replace the key. For a TLS key, the quick way is to note the serial \
         number in the member's `certificate_serials`, delete the `.crt` file next to the key, apply, and then add the old serial \
         number to `tls.revoked`. See \"Owners and modes\" in the guide \"Troubleshooting\", or \"Rotate the CAs\" in the guide \"TLS\".",
        paths.join(", ")
    );
    Diagnostic::warning("key-exposed", format!("A secret key on {server} is exposed"), detail)
}

pub(crate) fn key_shared(server: &str, paths: Vec<String>) -> Diagnostic {
    let detail = format!(
        "A group or an ACL gives read access to {}. That stays until the provider writes the file again, as it does at a renewal. \
         If a program needs to reach etcd, the better way is an `etcd_client_certificate` of its own.",
        paths.join(", ")
    );
    Diagnostic::warning("key-shared", format!("A secret key on {server} is shared"), detail)
}

pub(crate) fn data_in_kubeadm_directory(
    server: &str,
    cluster: &str,
    has_data: bool,
    has_snapshots: bool,
) -> Diagnostic {
    let mut detail =
        format!("kubeadm is installed on {server}, and `kubeadm reset` deletes everything in /var/lib/etcd.");
    if has_data {
        detail += &format!(
            " The member's data is there. Set `data_dir` of one member at a time to \"/var/lib/etcd-members/{cluster}\", and run \
             `terraform taint` for that member and `terraform apply`. A single-member cluster needs a second server first."
        );
    }
    if has_snapshots {
        detail += &format!(
            " The snapshots are there. Set `snapshots.directory` to \"/var/lib/etcd-snapshots/{cluster}\", apply, and move the existing \
             snapshots into that directory."
        );
    }
    Diagnostic::warning("data-in-kubeadm-directory", format!("kubeadm can delete etcd's data on {server}"), detail)
}

pub(crate) fn v2_keys_lost() -> Diagnostic {
    let detail = "`enable-v2` is on. A recovery or a restore keeps only the keys of the v3 API. If clients use the v2 API, first save \
        `/v2/keys/?recursive=true` of a running member, which needs no quorum. Write those keys again afterwards.";
    Diagnostic::warning("v2-keys-lost", "A recovery or a restore loses the keys of the v2 API", detail)
}

pub(crate) fn folder_reset_at_boot(
    server: &str,
    tmpfiles_rule: crate::host::file_system::tmpfiles_lockout::DirLockoutRule,
) -> Diagnostic {
    Diagnostic::warning(
        "folder-reset-at-boot",
        format!("A reboot may lock the member on {server} out of its directories"),
        format!("On server {server}, {tmpfiles_rule}"),
    )
}

pub(crate) fn leader_timer_tools_missing(server: &str, missing_tools: MissingTimerTools) -> Diagnostic {
    let steps = [
        (missing_tools.lacks_ss_command, "It lacks `ss`: install the package iproute2 or iproute. "),
        (
            missing_tools.lacks_etcdctl,
            "It lacks `etcdctl` next to etcd: put it into the directory that `binary` names. ",
        ),
    ];
    let steps: String = steps.iter().filter(|(is_due, _)| *is_due).map(|(_, step)| *step).collect();
    let detail = format!(
        "The member works, but the leadership does not return to `leader_networks` while {server} can't run the timer. {steps}Or remove \
         `leader_networks` from the cluster."
    );
    Diagnostic::warning("leader-timer-tools-missing", format!("The leader timer can't work on {server}"), detail)
}

pub(crate) fn cipher_suites_only_rsa(suggested_config_line: String) -> Diagnostic {
    let detail = format!(
        "`cipher-suites` has only suites for RSA keys, but the provider's certificates have ECDSA keys. A client that does not speak TLS \
         1.3 can't connect. Put this line into `config`:\n\n  {suggested_config_line}"
    );
    Diagnostic::warning("cipher-suites-only-rsa", "No cipher suite of TLS 1.2 fits the member's certificates", detail)
        .at(MEMBER.config())
}

pub(crate) fn download_tools_missing(server: &str, missing_tools: Vec<&str>) -> Diagnostic {
    let detail = format!(
        "The server needs these programs to download and unpack etcd: {}. Unless another resource installs them first, the apply fails at \
         this member. Install the programs there, or set `binary.upload` or `binary.host_path`.",
        missing_tools.join(", ")
    );
    Diagnostic::warning("download-tools-missing", format!("Server {server} can't download etcd yet"), detail)
        .at(MEMBER.version())
}

pub(crate) fn scheduled_snapshot_failed(server: &str, cluster: &str, reason: &str) -> Diagnostic {
    let unit = format!("etcd-snapshot@{cluster}");
    let reason =
        if reason.is_empty() { format!("see `{}`", manual_commands::show_log(&unit)) } else { reason.to_owned() };
    let detail = format!(
        "The last run took no snapshot: {reason}. The newest snapshot stays. Correct the cause, and wait for the next run. With \
         systemd, `{}` on the server takes a snapshot at once.",
        manual_commands::start(&unit)
    );
    let summary = format!("The last scheduled snapshot on server {server} failed");
    Diagnostic::warning("scheduled-snapshot-failed", summary, detail).at(MEMBER.snapshots())
}

pub(crate) fn snapshot_disk_not_mounted(server: &str, mount_point: &str) -> Diagnostic {
    let detail = format!(
        "Nothing is mounted at {mount_point}, where /etc/fstab or a mount unit expects the disk of `snapshots.directory`. The provider creates \
         nothing below it, and scheduled snapshots fail. etcd is not affected. Attach the disk, run `mount {mount_point}` on the server as root, \
         and apply."
    );
    let summary = format!("The disk for snapshots on server {server} is not mounted");
    Diagnostic::warning("snapshot-disk-not-mounted", summary, detail).at(MEMBER.snapshots().directory())
}

pub(crate) fn compaction_begins(cluster: &str) -> Diagnostic {
    let detail = "The members restart one at a time, and then keep 8 hours of history, so that the database does not grow until it is \
        full. The current keys stay. To keep all history, or if a client such as Kubernetes compacts, put this into `config` of every \
        etcd_member:\n\n  \"auto-compaction-retention\" = \"0\"";
    Diagnostic::warning("compaction-begins", format!("Cluster {cluster} begins to compact its history"), detail)
        .at(MEMBER.config())
}

/// The member is gone from its server, but its certificates are still valid. `suggested_tls_config_lines` has the lines
/// for the cluster's `tls` that revoke them.
pub(crate) fn certificates_left_behind(server: &str, suggested_tls_config_lines: String) -> Diagnostic {
    let detail = format!(
        "The server has no member anymore, but its certificates are still valid. If others may have access to its old disk, add the \
         certificates to `tls` of the cluster now, to revoke them, since the state will no longer list them:{suggested_tls_config_lines}The guide \"A server \
         that was stolen\" has the steps."
    );
    let summary = format!("Certificates of server {server} may still exist elsewhere");
    Diagnostic::warning("certificates-left-behind", summary, detail)
}

/// The member's database file has more than 80% of the size of its quota.
pub(crate) fn database_nearly_full(
    cluster: &str,
    server: &str,
    size_bytes: u64,
    in_use_bytes: u64,
    quota_bytes: u64,
) -> Diagnostic {
    let advice = match in_use_bytes < size_bytes / 2 {
        true => "Most of the file is free space.".to_owned(),
        false => format!(
            "If etcd does not compact yet, set `auto-compaction-retention = \"8h\"` in `config`, or invoke the action etcd_compact. \
             If the data itself is that large, set `quota-backend-bytes` to {}.",
            quota_bytes.saturating_mul(2)
        ),
    };
    let detail = format!(
        "On server {server} the database file has {size_bytes} bytes of a quota of {quota_bytes}, and {in_use_bytes} bytes are in use. At the quota the \
         cluster refuses writes. {advice} To shrink the file, invoke the action etcd_defragment, or run `etcdctl-{cluster} defrag` on one \
         server at a time. Do that before you add or replace a member: the leader's file grows with each write while it is sent, so a \
         join can raise NOSPACE."
    );
    Diagnostic::warning("database-nearly-full", format!("The database of cluster {cluster} is nearly full"), detail)
        .at(MEMBER.config())
}

/// Another member is much nearer to a majority than the leader. Both are given by server name and round trip to a
/// majority in ms. `suggested_leader_networks` is `None` if the cluster has `leader_networks` already.
pub(crate) fn leader_far(
    cluster: &str,
    (leader, leader_ms): (&str, u32),
    (nearer, nearer_ms): (&str, u32),
    nearer_member_id: u64,
    networks: Option<BTreeSet<&str>>,
) -> Diagnostic {
    let lasting_fix = match networks {
        Some(networks) => format!(
            "To have the leadership return by itself after reboots and crashes, set this in the etcd_cluster:\n\n  leader_networks = {:?}",
            Vec::from_iter(networks)
        ),
        None => format!(
            "Once `leader_networks` is applied, a timer moves the leadership while all members are healthy, at most once in five minutes. \
             The log of etcd-leader@{cluster}.service on {leader} says what it waits for."
        ),
    };
    let detail = format!(
        "Every write waits for the leader's round trip to a majority. That takes {leader_ms} ms from {leader}, which leads, and {nearer_ms} ms from \
         {nearer}. A move fails the writes in flight. To move the leadership now, run as root on {leader}:\n\n  \
         etcdctl-{cluster} move-leader {nearer_member_id:x}\n\n{lasting_fix}"
    );
    Diagnostic::warning("leader-far", format!("The leader of cluster {cluster} is far from the majority"), detail)
}

pub(crate) fn founded_beside_snapshots(cluster: &str, snapshot_file: &str) -> Diagnostic {
    let detail = format!(
        "The bucket has snapshots of another cluster with this name, such as {snapshot_file}. Nothing was restored from them, and this \
         cluster deletes none of them. If you meant to restore, run `terraform destroy`, set `restore` of the etcd_cluster, and apply \
         again. See \"Restore from a bucket\" in the guide \"Rebuild after losing all servers\"."
    );
    Diagnostic::warning("founded-beside-snapshots", format!("Cluster {cluster} was bootstrapped empty"), detail)
        .at(MEMBER.snapshots().s3())
}

pub(crate) fn member_restarts(server: &str, reasons: Vec<&'static str>, impact: RestartImpact) -> Diagnostic {
    let detail = format!("Reason: {}. The members restart one at a time.{}", reasons.join(", "), impact.outage_note());
    Diagnostic::warning("member-restarts", format!("The member on {server} restarts in this apply"), detail)
}

pub(crate) fn member_not_observed(server: &str, error: String) -> Diagnostic {
    let detail = format!("Keeping the last known state. {error}");
    Diagnostic::warning("member-not-observed", format!("The state of member {server} could not be read"), detail)
}

pub(crate) fn member_unresponsive(
    server: &str,
    is_voter: bool,
    others_have_quorum: bool,
    log_tail: String,
) -> Diagnostic {
    let others = match others_have_quorum {
        true => "The other members have a quorum without this member.",
        false => "The member may be waiting for a quorum: too few of the other servers were reached to tell.",
    };
    let detail = format!(
        "{others} `terraform apply` waits for the member and reports more details.{} The last lines of its log:\n{log_tail}",
        restored_voter_advice(is_voter)
    );
    let summary = format!("The member on server {server} is running but does not respond");
    Diagnostic::warning("member-unresponsive", summary, detail).at(MEMBER.server())
}

pub(crate) fn member_receiving_database(server: &str, is_voter: bool, received_bytes: u64) -> Diagnostic {
    let detail = format!(
        "{} MB have arrived, and the member responds when it has the rest. Don't restart the member or the leader: the transfer would \
         start again. The transfer continues without Terraform, and `terraform apply` waits for it.{}",
        received_bytes / 1_000_000,
        restored_voter_advice(is_voter)
    );
    let summary = format!("The member on server {server} is still receiving the leader's database");
    Diagnostic::warning("member-receiving-database", summary, detail).at(MEMBER.server())
}

pub(crate) fn member_data_invalid(server: &str, repair_advice: String) -> Diagnostic {
    let summary = format!("The member on server {server} has damaged or wrong data");
    Diagnostic::warning("member-data-invalid", summary, repair_advice).at(MEMBER.server())
}

pub(crate) fn member_data_unconfirmed(server: &str, revision: Option<i64>) -> Diagnostic {
    let revision_note = match revision {
        Some(revision) => format!("The data is at revision {revision}."),
        None => "The revision of the data could not be read: `etcdctl-<cluster> endpoint status -w json` on a server prints the \
            cluster's revision."
            .to_owned(),
    };
    let detail = format!(
        "The member's data volume was on the server, but its configuration and certificates were not, as on a new machine with the old \
         volume. No quorum responded that could confirm that the data is up to date. {revision_note} If the volume is an older copy, later writes may \
         be lost, and clients that have seen a higher revision have to be restarted. If the volume is the member's original volume, no \
         action is needed."
    );
    let summary = format!("The member on server {server} continues with data that no quorum has confirmed");
    Diagnostic::warning("member-data-unconfirmed", summary, detail).at(MEMBER.data_dir())
}

pub(crate) fn member_not_verified(server: &str, error: String) -> Diagnostic {
    Diagnostic::warning("member-not-verified", format!("Member {server} is not verified"), error)
}

pub(crate) fn member_not_changed(server: &str, error: String) -> Diagnostic {
    let detail = format!(
        "The server could not be reached, so the member's configuration does not list the cluster's current members yet. The member needs \
         that list only to start without data. Apply again when the server responds, to bring the configuration up to date. {error}"
    );
    Diagnostic::warning("member-not-changed", format!("Member {server} was not changed"), detail).at(MEMBER.server())
}

pub(crate) fn others_not_verified(server: &str, unverified_members: &[String]) -> Diagnostic {
    let detail = format!(
        "These members of the cluster did not answer before {server} was changed: {}. So the provider could not verify that they and \
         {server} reach each other. The cluster has a quorum without them, but tolerates fewer failures. Run `terraform plan` to see the \
         state of these members, and bring them back.",
        unverified_members.join(", ")
    );
    let summary = format!("Some members did not answer before {server} was changed");
    Diagnostic::warning("others-not-verified", summary, detail)
}

pub(crate) fn peers_not_connected(server: &str, undialed_peer_descriptions: &[String]) -> Diagnostic {
    let summary = format!("Member {server} is not connected to all peers at their new addresses");
    let detail = format!("Addresses have changed, and {}.", undialed_peer_descriptions.join("; "));
    Diagnostic::warning("peers-not-connected", summary, detail).at(MEMBER.cluster().servers())
}

pub(crate) fn member_forgotten(server: &str, lines_for_tls: &str) -> Diagnostic {
    let detail = format!(
        "The cluster's `recovery` lists the server as permanently lost. If others may have access to its machine, add these certificates, which \
         no server has revoked, to `tls` of the cluster:{}",
        lines_for_tls.trim_end()
    );
    Diagnostic::warning("member-forgotten", format!("Member {server} was only removed from the state"), detail)
        .at(MEMBER.server())
}

pub(crate) fn server_left_behind(
    server: &str,
    was_last_member: bool,
    suggested_tls_config_lines: Option<String>,
    cleanup_command: String,
    data_dir: String,
    error: String,
) -> Diagnostic {
    let outcome = if was_last_member {
        "The member was the last of its cluster. If etcd is running on the server, it was not stopped."
    } else {
        "The member was removed from the cluster. If etcd is still running on the server, it exits when it reaches the other members. The \
         removal itself needs no further action."
    };
    let revoke = match suggested_tls_config_lines {
        Some(listed) => format!(
            " If others may have access to the machine or its disk, add the certificates that are not revoked to `tls` of the cluster:{listed}Then rotate the \
             CAs (`tls.ca_rotation`). The guide \"A server that was stolen\" has the steps."
        ),
        None => String::new(),
    };
    let detail = format!(
        "{outcome}{revoke} If the machine ever comes back, run there as root:\n\n  {cleanup_command}\n\nNever run that on a new machine at its \
         address. The member's data stays in {data_dir}. The server could not be reached: {error}"
    );
    Diagnostic::warning("server-left-behind", format!("The member's files stay on server {server}"), detail)
        .at(MEMBER.server())
}

pub(crate) fn last_member_stopped(server: &str, cluster: &str, data_dir: String) -> Diagnostic {
    let detail = format!(
        "This was the last member of the cluster {cluster}. It was stopped, and its data stays in {data_dir} until the cluster is destroyed. If \
         you are destroying the cluster, no action is needed. To keep the cluster, put the member on {server} back into the configuration: it \
         then continues with its data. Until then no other member can join."
    );
    let summary = format!("The last member of cluster {cluster} is stopped on server {server}");
    Diagnostic::warning("last-member-stopped", summary, detail).at(MEMBER.server())
}

/// One warning for a member whose disk, clock or network has become poor since the preflight. It has the code of the
/// first of the given warnings, and is empty if there are none.
pub(super) fn degraded_health_warning(server: &str, warnings: &[HealthWarning]) -> Diagnostics {
    let Some(first) = warnings.first() else {
        return Diagnostics::new();
    };
    let sentences: Vec<String> = warnings.iter().map(|warning| format!("Server {server} {warning}.")).collect();
    let summary = format!("Member {server} is up, with warnings");
    Diagnostic::warning(first.into(), summary, sentences.join("\n\n")).at(MEMBER.server()).into()
}

/// A learner has no data of its own to lose.
fn restored_voter_advice(is_voter: bool) -> &'static str {
    match is_voter {
        true => {
            " If these machines were restored from backups, don't wait: the leader may overwrite the newest data. See the guide \
             \"Start machines restored from backups\"."
        }
        false => "",
    }
}
