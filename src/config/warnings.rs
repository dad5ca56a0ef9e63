//! The warnings that several blocks give. `docs/guides/codes.md` lists their codes.

use std::collections::{BTreeMap, BTreeSet};

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::schema::cluster::CLUSTER;
use super::schema::member::MEMBER;
use super::schema::server::SERVER;
use super::schema::snapshot::SNAPSHOT;
use crate::config::distribution_wording::Distribution;
use crate::core::membership::data::loss_advice;
use crate::core::membership::data::loss_advice::RESTORED_MACHINES_ADVICE;
use crate::core::membership::quorum;
use crate::core::topology::FailureDomainWarning;
use crate::etcd::certificates::CertificateInfo;
use crate::plugin::diagnostics::{Diagnostic, Severity};
use crate::plugin::path::Path;

pub(crate) fn plaintext_copies_stay(bucket_location: &str) -> Diagnostic {
    let detail = "Only new snapshots are encrypted. The earlier ones stay readable until `keep` or `max_age` deletes them. Once an encrypted \
        snapshot is stored, delete the objects whose names end in `.db`, and their versions if the bucket keeps any.";
    let summary = format!("Earlier snapshots in {bucket_location} stay unencrypted");
    Diagnostic::warning("plaintext-copies-stay", summary, detail)
}

pub(crate) fn lifetime_in_minutes(lifetime: &str) -> Diagnostic {
    let detail = format!(
        "In `lifetime = {lifetime:?}`, the `m` means minutes, not months. Write months as days, such as `365d`. If you mean minutes, write `min`."
    );
    Diagnostic::warning("lifetime-in-minutes", "The certificate is valid only for minutes", detail)
}

/// `unreachable_voters`: how many voters could not be reached, and so may be healthy.
pub(crate) fn no_quorum(
    distribution: Distribution,
    cluster_name: &str,
    voters: usize,
    healthy_voters: usize,
    unreachable_voters: usize,
    down_members_text: String,
    advice: String,
) -> Diagnostic {
    let needed = quorum(voters);
    let (verb, effect) = match unreachable_voters >= needed {
        true => ("may have", "The members that were not reached may still form a quorum without the others"),
        false => ("has", "The cluster accepts no writes"),
    };
    let detail = format!(
        "{healthy_voters} of its {voters} members are healthy, and a quorum needs {needed}. {effect}. These members are \
         not healthy:{down_members_text}\n\n{advice}"
    );
    let summary =
        format!("The {} {cluster_name} {verb} no quorum at the time of this plan", distribution.cluster_noun());
    Diagnostic::warning("no-quorum", summary, detail).at(MEMBER.cluster())
}

pub(crate) fn cluster_split(
    distribution: Distribution,
    cluster_name: &str,
    first_partition_members: BTreeSet<String>,
    second_partition_members: Vec<&str>,
) -> Diagnostic {
    let detail = format!(
        "One part of the cluster has {}, and the other part has {}. Each part has a leader and accepts writes, so their data differs. \
         This happens after `--force-new-cluster` or a restore on one server. An apply can't merge the parts: you have to choose which \
         part's data to keep. See \"Split brain\" in the guide \"Troubleshooting\".",
        Vec::from_iter(first_partition_members).join(", "),
        second_partition_members.join(", ")
    );
    let summary = format!("The {} {cluster_name} has a split brain", distribution.cluster_noun());
    Diagnostic::warning("cluster-split", summary, detail).at(MEMBER.cluster())
}

pub(crate) fn alarm(
    distribution: Distribution,
    cluster_name: &str,
    member_ids_and_alarms: Vec<(u64, String)>,
    member_names: BTreeMap<u64, String>,
) -> Diagnostic {
    let lines = member_ids_and_alarms.iter().map(|(id, alarm)| match member_names.get(id) {
        Some(member) => format!("\n  {member}: {alarm}"),
        None => format!("\n  no current member (ID {id:x}): {alarm}"),
    });
    let detail = format!(
        "etcd has raised these alarms:{}\n\nWith NOSPACE, the cluster refuses writes: {} With CORRUPT, the members hold different data: \
         see \"The CORRUPT alarm\" in the guide \"Repair a full or corrupt database\".",
        lines.collect::<String>(),
        distribution.full_database_advice()
    );
    let summary = format!("The {} {cluster_name} has an alarm", distribution.cluster_noun());
    Diagnostic::warning("alarm", summary, detail).at(MEMBER.cluster())
}

pub(crate) fn certificates_expired(
    distribution: Distribution,
    cluster_name: &str,
    server: &str,
    expiry_by_purpose: &BTreeMap<&'static str, OffsetDateTime>,
) -> Diagnostic {
    let lines = expiry_by_purpose.iter().map(|(purpose, expiry)| {
        let expiry = expiry.format(&Rfc3339).unwrap_or_default();
        format!("\n  its certificate for {purpose}: {expiry}")
    });
    let detail = format!(
        "The member on server {server} has expired certificates, and other members may have too:{}\n\nUntil the certificates are \
         renewed, new connections fail, including those of this provider. {}",
        lines.collect::<String>(),
        distribution.certificate_renewal_advice()
    );
    let summary = format!("Certificates of the {} {cluster_name} have expired", distribution.cluster_noun());
    Diagnostic::warning("certificates-expired", summary, detail).at(MEMBER.cluster())
}

pub(crate) fn directory_of_other_user(server: &str, directory: &str, advice: &str) -> Diagnostic {
    let detail = format!(
        "On server {server}, a user other than root can change what is in {directory} {advice}. Then run `terraform apply`, which \
         repairs what is below. Until then, no apply repairs an owner or a mode there, and one that has to write there fails."
    );
    Diagnostic::warning("directory-of-other-user", format!("Another user controls {directory} on {server}"), detail)
}

pub(crate) fn member_crash_loop(
    distribution: Distribution,
    server: &str,
    log: String,
    advice: Option<String>,
) -> Diagnostic {
    let advice = advice.map_or_else(String::new, |advice| format!("\n{advice}"));
    let detail = format!(
        "The process exits after each start, and its service keeps restarting it. The last lines of its log:\n{log}{advice}"
    );
    let summary = format!("{} on server {server} is in a crash loop", distribution.sentence_subject_for_process());
    Diagnostic::warning("member-crash-loop", summary, detail).at(MEMBER.server())
}

pub(crate) fn network_names_similar(names: BTreeSet<&str>) -> Diagnostic {
    let names = names.iter().map(|name| format!("{name:?}")).collect::<Vec<_>>().join(" and ");
    let summary = format!("The network names {names} differ only in case or spaces");
    let detail = "The provider treats them as separate networks, so their servers don't use each other's private addresses. If the \
        servers share one network, give them exactly the same `network`.";
    Diagnostic::warning("network-names-similar", summary, detail).at(CLUSTER.servers())
}

/// A member responds but knows no leader, while the other members may have one.
pub(crate) fn member_cut_off(server: &str) -> Diagnostic {
    let summary = format!("The member on server {server} has no leader");
    let detail = "The member runs but serves no clients, so the cluster tolerates one fewer failure. The member may be cut off from the \
        other members. If a NAT has dropped its connections, the member reconnects by itself. Otherwise check the \
        network and the firewalls. The data source `etcd_cluster_status` shows which members reach each other.";
    Diagnostic::warning("member-cut-off", summary, detail).at(MEMBER.server())
}

pub(crate) fn members_still_run(member_noun: &str, server: &str, cluster: &str) -> Diagnostic {
    let summary = format!("The last members of cluster {cluster} still run");
    let detail = format!(
        "The plan deletes all members of the cluster, and the provider could not tell whether the cluster itself is destroyed too. So \
         this delete left {member_noun} on server {server} running, with its data. No action is needed if this run also destroys the \
         cluster, which stops the member, or if a different block of your configuration manages the member and takes it over. Otherwise, \
         destroy the cluster to stop the member."
    );
    Diagnostic::warning("members-still-run", summary, detail).at(MEMBER.server())
}

/// The plan deletes a member that it creates at another Terraform address.
pub(crate) fn member_block_renamed(resource_type: &str, server: &str) -> Diagnostic {
    let summary = format!("The plan deletes the {resource_type} for server {server} and creates it again");
    let detail = format!(
        "If the delete runs first, server {server} leaves the cluster and joins it again, and `on_destroy` applies to its data. If only the \
         Terraform address of the resource has changed, write this block with the old and the new address, including any module, before you \
         apply:\n\n  moved {{\n    from = {resource_type}.<old>\n    to   = {resource_type}.<new>\n  }}"
    );
    Diagnostic::warning("member-block-renamed", summary, detail)
}

pub(crate) fn owned_by_another_resource(member_noun: &str, server: &str) -> Diagnostic {
    let summary = format!("The {member_noun} on server {server} was not removed");
    let detail = format!(
        "A Terraform resource that was created later now owns the {member_noun} on server {server}, so this delete changed nothing on the \
         server. If your configuration still has that resource, no action is needed. Otherwise, add the resource again and apply: it \
         takes over the running {member_noun}. Then remove the resource."
    );
    Diagnostic::warning("owned-by-another-resource", summary, detail).at(MEMBER.server())
}

/// A delete changed nothing, because every server that it reached belongs to a cluster with another token.
pub(crate) fn not_deleted_from_other_cluster(resource_description: &str, servers: &[String]) -> Diagnostic {
    let detail = format!(
        "{resource_description} was only removed from the state, and this step changed nothing on these servers: {}. They have a different cluster token than \
         the state, as after a recovery or a restore, so this state may be older than the cluster. To change or destroy the cluster that \
         runs there, use its newest state, or import it. {RESTORED_MACHINES_ADVICE}.",
        servers.join(", ")
    );
    Diagnostic::warning("not-deleted-from-other-cluster", "The servers run a different cluster", detail)
        .at(MEMBER.cluster())
}

pub(crate) fn cluster_lost(distribution: Distribution, cluster_name: &str) -> Diagnostic {
    let advice = match distribution {
        Distribution::Etcd => loss_advice::ETCD_DATA_LOST_ADVICE,
        Distribution::K3s => loss_advice::K3S_DATA_LOST_ADVICE,
    };
    // On a server without a configuration, only the default data directory is checked.
    let caveat = match distribution {
        Distribution::Etcd => {
            " This check does not see a volume at a custom `data_dir` of a new machine: if that volume is mounted, an apply continues \
             with its data."
        }
        Distribution::K3s => "",
    };
    let detail = format!(
        "The provider reached all servers in the state, and none of them has member data.{caveat} If the configuration has further servers, \
         apply first: an interrupted apply may have left the data there. A cluster that may have had a quorum \
         is never bootstrapped again automatically. {advice}."
    );
    let summary = format!("No server has data of the {} {cluster_name}", distribution.cluster_noun());
    Diagnostic::warning("cluster-lost", summary, detail).at(CLUSTER.servers())
}

pub(crate) fn founded_empty(
    distribution: Distribution,
    cluster: &str,
    moved_aside_dirs_by_server: &BTreeMap<String, Vec<String>>,
) -> Diagnostic {
    let places =
        moved_aside_dirs_by_server.iter().map(|(server, dirs)| format!("on server {server}: {}", dirs.join(", ")));
    let predecessor = match distribution {
        Distribution::Etcd => "a previous cluster of this name",
        Distribution::K3s => "a previous k3s",
    };
    let detail = format!(
        "Data of {predecessor} was moved aside ({}). The new cluster does not have that data. To get it back, see \"Recover data that was \
         moved aside\" in {}. If you don't need the data, delete it.",
        places.collect::<Vec<_>>().join("; "),
        distribution.recovery_guide_reference()
    );
    let summary = format!("The cluster {cluster} is bootstrapped without the earlier data");
    Diagnostic::warning("founded-empty", summary, detail).at(CLUSTER.servers())
}

/// The plan removes servers before it adds others, so that few members remain in between.
pub(crate) fn few_servers_stay(
    cluster: &str,
    smallest_member_count: usize,
    removed_servers: String,
    added_servers: String,
) -> Diagnostic {
    let members = if smallest_member_count == 1 { "member" } else { "members" };
    let detail = format!(
        "Terraform removes {removed_servers} before it adds {added_servers}, so the cluster shrinks to {smallest_member_count} {members} on the way. If a new server can't \
         join, the cluster stays that small. Two applies avoid that: add {added_servers} in the first, and remove {removed_servers} in the second."
    );
    let summary = format!("This plan shrinks the cluster {cluster} before it adds servers");
    Diagnostic::warning("few-servers-stay", summary, detail).at(CLUSTER.servers())
}

pub(crate) fn server_not_observed(server: &str, consequence: String, error: String) -> Diagnostic {
    let summary = format!("The state of server {server} could not be read");
    Diagnostic::warning("server-not-observed", summary, format!("{consequence} {error}"))
        .at(CLUSTER.servers().entry_path(server))
}

pub(crate) fn server_unreached(server: &str, consequence: String, error: String) -> Diagnostic {
    let detail = format!(
        "{error}. {consequence} A refresh uses the addresses in the state. If the configuration has different addresses or `ssh` settings, \
         the apply uses the new ones."
    );
    Diagnostic::warning("server-unreached", format!("Server {server} can't be reached"), detail).at(SERVER.ssh())
}

pub(crate) fn server_clock_far_off(server: &str, clock_description: String) -> Diagnostic {
    let summary = format!("The clock of server {server} is far off");
    let detail = format!(
        "An apply changes the member on this server only if the member still responds. The cause of this warning is \
        that {clock_description}."
    );
    Diagnostic::warning("server-clock-far-off", summary, detail).at(MEMBER.server())
}

pub(crate) fn provider_not_configured() -> Diagnostic {
    let detail = "The provider's configuration depends on a value that is not known yet. So the plan relies on the state, and only the \
        apply checks the servers. To check the servers in the plan, first apply the resources that the provider's configuration depends \
        on (`-target`).";
    Diagnostic::warning("provider-not-configured", "The plan did not check any server", detail)
}

pub(crate) fn link_services_stopped(server: &str, stopped_services: &[String]) -> Diagnostic {
    let summary = format!("Services of server {server} are stopped");
    let detail = format!(
        "The members need these services to reach each other: {}. The services are not running, or one of their files is damaged. \
         `terraform apply` repairs and starts them.",
        stopped_services.join(", ")
    );
    Diagnostic::warning("link-services-stopped", summary, detail).at(CLUSTER.servers().entry_path(server))
}

pub(crate) fn link_keys_due(server: &str) -> Diagnostic {
    let summary = format!("The SSH link keys of server {server} are due for rotation");
    let detail = "The keys of the SSH links that `outbound_only` servers use are a year old, or their rotation was not finished. `terraform \
        apply` rotates the keys if it reaches all servers that have links. No other action is needed.";
    Diagnostic::warning("link-keys-due", summary, detail).at(CLUSTER.servers().entry_path(server))
}

/// A CA has expired. This is an error if the user supplied the CA, since the provider can't replace that one.
pub(crate) fn authority_expired(
    subject: &str,
    peer_or_client: String,
    expiry: String,
    attribute_path: &Path,
    is_user_supplied: bool,
    is_used_by_cluster: bool,
) -> Diagnostic {
    let advice = match is_user_supplied {
        true => format!("Put the certificate of a new CA into {attribute_path}, provide its private key, and apply."),
        false => "Set `tls.ca_rotation` to a new value, and apply.".to_owned(),
    };
    let restart = match is_used_by_cluster {
        true => " That apply restarts all members at once.",
        false => "",
    };
    let detail = format!(
        "The {peer_or_client} CA {subject} expired at {expiry}. No member and no client trusts the certificates that it signed, and it can't sign new \
         ones. {advice}{restart}"
    );
    let severity = if is_user_supplied { Severity::Error } else { Severity::Warning };
    let diagnostic = Diagnostic::warning("authority-expired", "A CA has expired", detail).at(attribute_path.clone());
    Diagnostic { severity, ..diagnostic }
}

/// `missing_step`: the step that a rotation of this CA has yet to finish.
pub(crate) fn authority_expires_soon(
    subject: &str,
    peer_or_client: String,
    expiry: String,
    attribute_path: &Path,
    is_user_supplied: bool,
    days_left: i64,
    missing_step: Option<u8>,
) -> Diagnostic {
    let first_step = match is_user_supplied {
        true => format!(
            "Put the certificate of a new CA into {attribute_path}. Append its private key to the key of the old CA, one PEM block after the other"
        ),
        false => "Set `tls.ca_rotation` to a new value".to_owned(),
    };
    let advice = match missing_step {
        Some(step) => format!(
            "Its rotation has yet to finish step {step} of 3. Run `terraform apply`. If the plan says that the rotation waits, first do \
             what that warning says."
        ),
        None => format!(
            "{first_step}, and apply. Apply twice more, each time with a new value in `tls.ca_rotation`. The first and the third apply \
             each do a rolling restart of the members."
        ),
    };
    let detail = format!(
        "The {peer_or_client} CA {subject} expires at {expiry}, in {days_left} days. All certificates that it signed expire with it. {advice}"
    );
    Diagnostic::warning("authority-expires-soon", "A CA expires soon", detail).at(attribute_path.clone())
}

pub(crate) fn authority_shared(reason: String, severity: Severity) -> Diagnostic {
    let cure = match severity {
        Severity::Error => "",
        _ => {
            " To have the cluster create two CAs, remove `peer_ca_certificate` and `client_ca_certificate` from `tls`, set \
             `tls.ca_rotation` to a new value, and apply. \"Rotate the CAs\" in the guide \"TLS\" has the further steps."
        }
    };
    let detail = format!(
        "Peers and clients have a CA in common: {reason}. With a shared CA, every client could act as a member of the cluster. Use two \
         unrelated CAs. Or configure only the two intermediate CAs, without the CA that signed them: members trust an intermediate CA \
         directly.{cure}"
    );
    let diagnostic = Diagnostic::warning("authority-shared", "Peers and clients need separate CAs", detail);
    Diagnostic { severity, ..diagnostic }.at(CLUSTER.tls().client_ca_certificate())
}

pub(crate) fn authority_with_issuer(ca: &CertificateInfo, issuer: &CertificateInfo, severity: Severity) -> Diagnostic {
    let rotation =
        if severity == Severity::Error { "" } else { " On a running cluster, that begins a rotation of the CA." };
    let detail = format!(
        "The CA {} comes with its issuer {}, so the members accept every certificate that leads to that issuer. Remove the issuer's \
         certificate from this attribute, and apply.{rotation} Clients that use OpenSSL need the root in their own CA file.",
        ca.subject, issuer.subject
    );
    let diagnostic =
        Diagnostic::warning("authority-with-issuer", "The members would trust the issuer of your CA", detail);
    Diagnostic { severity, ..diagnostic }
}

pub(crate) fn authority_is_intermediate(ca: &CertificateInfo) -> Diagnostic {
    let detail = format!(
        "The client CA {} was signed by {}. Clients that use OpenSSL, such as Patroni and Node.js, verify a member only up to a root. Append \
         the rest of the chain to `ca_pem` in their own CA file. Don't add it to `client_ca_certificate`.",
        ca.subject, ca.issuer
    );
    Diagnostic::warning("authority-is-intermediate", "Some clients need the root of your client CA", detail)
}

/// `days_left` is `None` once the CA has expired. It is never an error, since the cluster does not need this CA.
pub(crate) fn extra_client_ca_expires(subject: &str, expiry: &str, days_left: Option<i64>) -> Diagnostic {
    let advice = "List its successor in `tls.extra_client_cas`, and apply. Remove this CA once its clients have new certificates.";
    let warning = match days_left {
        Some(days) => {
            let detail = format!(
                "The CA {subject} expires at {expiry}, in {days} days. Its clients are locked out then. {advice}"
            );
            Diagnostic::warning("authority-expires-soon", "A CA expires soon", detail)
        }
        None => {
            let detail = format!("The CA {subject} expired at {expiry}. Its clients are locked out. {advice}");
            Diagnostic::warning("authority-expired", "A CA has expired", detail)
        }
    };
    warning.at(CLUSTER.tls().extra_client_cas())
}

pub(crate) fn authority_of_unknown_issuer(client_ca: &CertificateInfo, peer_ca: &CertificateInfo) -> Diagnostic {
    let detail = format!(
        "{} signed {}, the client CA. The configuration does not include the certificate of {}. If {}, the peer CA, signed that \
         certificate, every client can act as a member of the cluster. If you know that the peer CA did not sign that certificate, directly \
         or through other CAs, no action is needed. To rule it out and clear this warning, use a peer CA that can't sign other CAs \
         (`pathlen:0`).",
        client_ca.issuer, client_ca.subject, client_ca.issuer, peer_ca.subject
    );
    Diagnostic::warning("authority-of-unknown-issuer", "Client certificates may chain to the peer CA", detail)
        .at(CLUSTER.tls().peer_ca_certificate())
}

pub(crate) fn snapshot_streamed(member: &str, why_not_saved: &str) -> Diagnostic {
    let detail = format!(
        "The snapshot is complete, but {member} could not save it on its own disk first: {why_not_saved}. So etcd sent it at the speed of \
         the network. During such a stream the member's database may grow with each write, and a defragmentation would block the \
         member. Correct the cause before the next snapshot, or name a different server in `member`."
    );
    Diagnostic::warning("snapshot-streamed", "The snapshot was streamed from etcd", detail).at(SNAPSHOT.member())
}

pub(crate) fn snapshot_may_be_old(member: &str, revision: i64) -> Diagnostic {
    let detail = format!(
        "The member on {member} had no leader when the snapshot was taken. The snapshot holds that member's data, up to revision \
         {revision}. Other members may have newer data. Keep this snapshot, and take a new one when the cluster has a leader again."
    );
    Diagnostic::warning("snapshot-may-be-old", "The snapshot may be out of date", detail).at(SNAPSHOT.member())
}

pub(crate) fn bastion_relay_may_change(outbound_only_server: &str, relay_server: &str, advice: String) -> Diagnostic {
    let detail = format!(
        "Terraform reaches server {outbound_only_server} through the SSH link that {outbound_only_server} keeps to server {relay_server}, and {relay_server} may be a new machine \
         after this apply. A new machine has no link, so the apply would wait for {outbound_only_server} until it times out. {advice}."
    );
    let summary = format!("Terraform may lose SSH access to server {outbound_only_server}");
    Diagnostic::warning("bastion-relay-may-change", summary, detail)
}

pub(crate) fn snapshot_file_kept(new_snapshot_file: &str, kept_file: &str) -> Diagnostic {
    let detail = format!(
        "Nothing showed that the file at {new_snapshot_file} was a snapshot of this cluster. So it was kept as {kept_file}. Delete that \
         copy when you no longer need it."
    );
    Diagnostic::warning("snapshot-file-kept", format!("The earlier file at {new_snapshot_file} was kept"), detail)
}

/// Each line describes one series.
pub(crate) fn snapshots_of_several_clusters(directory: &str, series_lines: Vec<String>) -> Diagnostic {
    let detail = format!(
        "So `newest` is null. Each bootstrap and each restore begins a series:\n\n  {}\n\nSet `series` of this data source to the one \
         that you need, for this apply only: the restored cluster gets a new series. With the example of the manual, add \
         `-var series=<series>`. To finish an interrupted restore, choose the series that it began with.",
        series_lines.join("\n  ")
    );
    let summary = format!("{directory} has the snapshots of several clusters");
    Diagnostic::warning("snapshots-of-several-clusters", summary, detail)
}

pub(crate) fn old_snapshots_not_deleted(new_snapshot_file: &str, error: &std::io::Error) -> Diagnostic {
    let detail = format!(
        "The new snapshot {new_snapshot_file} is stored, but older snapshots next to it could not be deleted: {error}. The next snapshot tries again. If \
         this warning repeats, correct that error, or the snapshots will pile up."
    );
    Diagnostic::warning("old-snapshots-not-deleted", "Old snapshots could not be deleted", detail)
        .at(SNAPSHOT.directory())
}

pub(crate) fn failure_domain_warning(warning: &FailureDomainWarning) -> Diagnostic {
    let code = warning.into();
    let detail = warning.to_string();
    match warning {
        FailureDomainWarning::EvenVoters { .. } => {
            Diagnostic::warning(code, "The cluster has an even number of members", detail)
        }
        FailureDomainWarning::NetworkLossBreaksQuorum { network, .. } => {
            Diagnostic::warning(code, format!("The quorum depends on the network {network}"), detail)
        }
        FailureDomainWarning::TooFewSshRelays { .. } => {
            Diagnostic::warning(code, "The quorum depends on few relays", detail)
        }
    }
}
