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

#[derive(strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "kebab-case")]
pub(crate) enum SharedWarning<'a> {
    DirectoryOfOtherUser {
        server: &'a str,
        directory: &'a str,
        advice: &'a str,
    },
    /// Snapshots go to a bucket without encryption. `bucket_location` is the bucket, or a path in it.
    #[strum(serialize = "bucket-not-encrypted")]
    BucketSnapshotsNotEncrypted {
        bucket_location: &'a str,
        severity: Severity,
    },
    #[strum(serialize = "plaintext-copies-stay")]
    UnencryptedSnapshotsRemain {
        bucket_location: &'a str,
    },
    #[strum(serialize = "lifetime-in-minutes")]
    CertificateLifetimeIsInMinutes {
        lifetime: &'a str,
    },
    NetworkNamesSimilar {
        names: BTreeSet<&'a str>,
    },
    NoQuorum {
        distribution: Distribution,
        cluster_name: &'a str,
        voters: usize,
        healthy_voters: usize,
        /// How many voters could not be reached, and so may be healthy.
        unreachable_voters: usize,
        down_members_text: String,
        advice: String,
    },
    #[strum(serialize = "cluster-split")]
    SplitBrain {
        distribution: Distribution,
        cluster_name: &'a str,
        first_partition_members: BTreeSet<String>,
        second_partition_members: Vec<&'a str>,
    },
    #[strum(serialize = "alarm")]
    AlarmRaised {
        distribution: Distribution,
        cluster_name: &'a str,
        member_ids_and_alarms: Vec<(u64, String)>,
        member_names: BTreeMap<u64, String>,
    },
    CertificatesExpired {
        distribution: Distribution,
        cluster_name: &'a str,
        server: &'a str,
        expiry_by_purpose: &'a BTreeMap<&'static str, OffsetDateTime>,
    },
    #[strum(serialize = "member-crash-loop")]
    CrashLoop {
        distribution: Distribution,
        server: &'a str,
        log: String,
        advice: Option<String>,
    },
    /// A member responds but knows no leader, while the other members may have one.
    #[strum(serialize = "member-cut-off")]
    MemberHasNoLeader {
        server: &'a str,
    },
    #[strum(serialize = "members-still-run")]
    DeleteLeftLastMembersRunning {
        member_noun: &'a str,
        server: &'a str,
        cluster: &'a str,
    },
    /// The plan deletes a member that it creates at another Terraform address.
    #[strum(serialize = "member-block-renamed")]
    MemberLacksMovedBlock {
        resource_type: &'a str,
        server: &'a str,
    },
    #[strum(serialize = "owned-by-another-resource")]
    DeleteSkippedMemberOfOtherOwner {
        member_noun: &'a str,
        server: &'a str,
    },
    /// A delete changed nothing, because every server that it reached belongs to a cluster with another token.
    #[strum(serialize = "not-deleted-from-other-cluster")]
    DeleteSkippedOtherClustersServers {
        resource_description: &'a str,
        servers: &'a [String],
    },
    #[strum(serialize = "cluster-lost")]
    ClusterDataLost {
        distribution: Distribution,
        cluster_name: &'a str,
    },
    #[strum(serialize = "founded-empty")]
    BootstrappedWithoutEarlierData {
        distribution: Distribution,
        cluster: &'a str,
        moved_aside_dirs_by_server: &'a BTreeMap<String, Vec<String>>,
    },
    /// The plan removes servers before it adds others, so that few members remain in between.
    #[strum(serialize = "few-servers-stay")]
    PlanShrinksClusterBeforeAdding {
        cluster: &'a str,
        smallest_member_count: usize,
        removed_servers: String,
        added_servers: String,
    },
    #[strum(serialize = "server-not-observed")]
    ServerStateUnreadable {
        server: &'a str,
        consequence: String,
        error: String,
    },
    #[strum(serialize = "server-unreached")]
    ServerUnreachable {
        server: &'a str,
        consequence: String,
        error: String,
    },
    ServerClockFarOff {
        server: &'a str,
        clock_description: String,
    },
    #[strum(serialize = "provider-not-configured")]
    ProviderConfigUnknownInPlan,
    #[strum(serialize = "link-services-stopped")]
    ConnectivityServicesStopped {
        server: &'a str,
        stopped_services: &'a [String],
    },
    #[strum(serialize = "link-keys-due")]
    SshLinkKeysDueForRotation {
        server: &'a str,
    },
    /// A CA has expired. This is an error if the user supplied the CA, since the provider can't replace that one.
    #[strum(serialize = "authority-expired")]
    CaExpired {
        subject: &'a str,
        peer_or_client: String,
        expiry: String,
        attribute_path: &'a Path,
        is_user_supplied: bool,
        is_used_by_cluster: bool,
    },
    #[strum(serialize = "authority-expires-soon")]
    CaExpiresSoon {
        subject: &'a str,
        peer_or_client: String,
        expiry: String,
        attribute_path: &'a Path,
        is_user_supplied: bool,
        days_left: i64,
        /// The step that a rotation of this CA has yet to finish.
        missing_step: Option<u8>,
    },
    #[strum(serialize = "authority-shared")]
    PeersAndClientsShareCa {
        reason: String,
        severity: Severity,
    },
    #[strum(serialize = "authority-of-unknown-issuer")]
    ClientCaHasUnknownIssuer {
        client_ca: &'a CertificateInfo,
        peer_ca: &'a CertificateInfo,
    },
    #[strum(serialize = "snapshot-streamed")]
    SnapshotStreamed {
        member: &'a str,
        why_not_saved: &'a str,
    },
    #[strum(serialize = "snapshot-may-be-old")]
    SnapshotFromMemberWithoutLeader {
        member: &'a str,
        revision: i64,
    },
    #[strum(serialize = "bastion-relay-may-change")]
    MayChangeRelayOfTerraformsSshLink {
        outbound_only_server: &'a str,
        relay_server: &'a str,
        advice: String,
    },
    #[strum(serialize = "snapshot-file-kept")]
    FileAtPathKept {
        new_snapshot_file: &'a str,
        kept_file: &'a str,
    },
    /// Each line describes one series.
    SnapshotsOfSeveralClusters {
        directory: &'a str,
        series_lines: Vec<String>,
    },
    #[strum(serialize = "old-snapshots-not-deleted")]
    PruningOldSnapshotsFailed {
        new_snapshot_file: &'a str,
        error: &'a std::io::Error,
    },
}

impl From<SharedWarning<'_>> for Diagnostic {
    fn from(warning: SharedWarning<'_>) -> Self {
        let code: &'static str = (&warning).into();
        match warning {
            SharedWarning::BucketSnapshotsNotEncrypted { bucket_location, severity } => {
                let detail = "The plan has no `age_recipients` for this bucket, so anyone who can read it gets all keys and values of the cluster. Set \
                    `age_recipients`, and check its spelling: Terraform drops an unknown name in a nested attribute. If the snapshots are meant to be \
                    unencrypted, set `plaintext = true`.";
                let diagnostic =
                    Diagnostic::warning(code, format!("Snapshots in {bucket_location} are not encrypted"), detail);
                Diagnostic { severity, ..diagnostic }
            }
            SharedWarning::UnencryptedSnapshotsRemain { bucket_location } => {
                let detail = "Only new snapshots are encrypted. The earlier ones stay readable until `keep` or `max_age` deletes them. Once an encrypted \
                    snapshot is stored, delete the objects whose names end in `.db`, and their versions if the bucket keeps any.";
                Diagnostic::warning(code, format!("Earlier snapshots in {bucket_location} stay unencrypted"), detail)
            }
            SharedWarning::CertificateLifetimeIsInMinutes { lifetime } => {
                let detail = format!(
                    "In `lifetime = {lifetime:?}`, the `m` means minutes, not months. Write months as days, such as `365d`. If you mean minutes, write `min`."
                );
                Diagnostic::warning(code, "The certificate is valid only for minutes", detail)
            }
            SharedWarning::NoQuorum {
                distribution,
                cluster_name,
                voters,
                healthy_voters,
                unreachable_voters,
                down_members_text,
                advice,
            } => {
                let needed = quorum(voters);
                let (verb, effect) = match unreachable_voters >= needed {
                    true => {
                        ("may have", "The members that were not reached may still form a quorum without the others")
                    }
                    false => ("has", "The cluster accepts no writes"),
                };
                let detail = format!(
                    "{healthy_voters} of its {voters} members are healthy, and a quorum needs {needed}. {effect}. These members are \
                     not healthy:{down_members_text}\n\n{advice}"
                );
                let summary = format!(
                    "The {} {cluster_name} {verb} no quorum at the time of this plan",
                    distribution.cluster_noun()
                );
                Diagnostic::warning(code, summary, detail).at(MEMBER.cluster())
            }
            SharedWarning::SplitBrain {
                distribution,
                cluster_name,
                first_partition_members,
                second_partition_members,
            } => {
                let detail = format!(
                    "One part of the cluster has {}, and the other part has {}. Each part has a leader and accepts writes, so their data differs. \
                     This happens after `--force-new-cluster` or a restore on one server. An apply can't merge the parts: you have to choose which \
                     part's data to keep. See \"Split brain\" in the guide \"Troubleshooting\".",
                    Vec::from_iter(first_partition_members).join(", "),
                    second_partition_members.join(", ")
                );
                Diagnostic::warning(
                    code,
                    format!("The {} {cluster_name} has a split brain", distribution.cluster_noun()),
                    detail,
                )
                .at(MEMBER.cluster())
            }
            SharedWarning::AlarmRaised { distribution, cluster_name, member_ids_and_alarms, member_names } => {
                let lines = member_ids_and_alarms.iter().map(|(id, alarm)| match member_names.get(id) {
                    Some(member) => format!("\n  {member}: {alarm}"),
                    None => format!("\n  no current member (ID {id:x}): {alarm}"),
                });
                let detail = format!(
                    "etcd has raised these alarms:{}\n\nWith NOSPACE, the cluster refuses writes: {} With CORRUPT, the members hold different data: \
                     see \"The CORRUPT alarm\" in the guide \"When the database is full\".",
                    lines.collect::<String>(),
                    distribution.full_database_advice()
                );
                let summary = format!("The {} {cluster_name} has an alarm", distribution.cluster_noun());
                Diagnostic::warning(code, summary, detail).at(MEMBER.cluster())
            }
            SharedWarning::CertificatesExpired { distribution, cluster_name, server, expiry_by_purpose } => {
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
                let summary =
                    format!("Certificates of the {} {cluster_name} have expired", distribution.cluster_noun());
                Diagnostic::warning(code, summary, detail).at(MEMBER.cluster())
            }
            SharedWarning::DirectoryOfOtherUser { server, directory, advice } => {
                let detail = format!(
                    "On server {server}, a user other than root can change what is in {directory} {advice}. Then run `terraform apply`, which \
                     repairs what is below. Until then, no apply repairs an owner or a mode there, and one that has to write there fails."
                );
                Diagnostic::warning(code, format!("Another user controls {directory} on {server}"), detail)
            }
            SharedWarning::CrashLoop { distribution, server, log, advice } => {
                let advice = advice.map_or_else(String::new, |advice| format!("\n{advice}"));
                let detail = format!(
                    "The process exits after each start, and its service keeps restarting it. The last lines of its log:\n{log}{advice}"
                );
                let summary =
                    format!("{} on server {server} is in a crash loop", distribution.sentence_subject_for_process());
                Diagnostic::warning(code, summary, detail).at(MEMBER.server())
            }
            SharedWarning::NetworkNamesSimilar { names } => {
                let names = names.iter().map(|name| format!("{name:?}")).collect::<Vec<_>>().join(" and ");
                let summary = format!("The network names {names} differ only in case or spaces");
                let detail = "The provider treats them as separate networks, so their servers don't use each other's private addresses. If the \
                    servers share one network, give them exactly the same `network`.";
                Diagnostic::warning(code, summary, detail).at(CLUSTER.servers())
            }
            SharedWarning::MemberHasNoLeader { server } => {
                let summary = format!("The member on server {server} has no leader");
                let detail = "The member runs but serves no clients, so the cluster tolerates one fewer failure. The member may be cut off from the \
                    other members. If a NAT has dropped its connections, the member reconnects by itself. Otherwise check the \
                    network and the firewalls. The data source `etcd_cluster_status` shows which members reach each other.";
                Diagnostic::warning(code, summary, detail).at(MEMBER.server())
            }
            SharedWarning::DeleteLeftLastMembersRunning { member_noun, server, cluster } => {
                let summary = format!("The last members of cluster {cluster} still run");
                let detail = format!(
                    "The plan deletes all members of the cluster, and the provider could not tell whether the cluster itself is destroyed too. So \
                     this delete left {member_noun} on server {server} running, with its data. No action is needed if this run also destroys the \
                     cluster, which stops the member, or if a different block of your configuration manages the member and takes it over. Otherwise, \
                     destroy the cluster to stop the member."
                );
                Diagnostic::warning(code, summary, detail).at(MEMBER.server())
            }
            SharedWarning::MemberLacksMovedBlock { resource_type, server } => {
                let summary = format!("The plan deletes the {resource_type} for server {server} and creates it again");
                let detail = format!(
                    "If the delete runs first, server {server} leaves the cluster and joins it again, and `on_destroy` applies to its data. If only the \
                     Terraform address of the resource has changed, write this block with the old and the new address, including any module, before you \
                     apply:\n\n  moved {{\n    from = {resource_type}.<old>\n    to   = {resource_type}.<new>\n  }}"
                );
                Diagnostic::warning(code, summary, detail)
            }
            SharedWarning::DeleteSkippedMemberOfOtherOwner { member_noun, server } => {
                let summary = format!("The {member_noun} on server {server} was not removed");
                let detail = format!(
                    "A Terraform resource that was created later now owns the {member_noun} on server {server}, so this delete changed nothing on the \
                     server. If your configuration still has that resource, no action is needed. Otherwise, add the resource again and apply: it \
                     takes over the running {member_noun}. Then remove the resource."
                );
                Diagnostic::warning(code, summary, detail).at(MEMBER.server())
            }
            SharedWarning::DeleteSkippedOtherClustersServers { resource_description, servers } => {
                let detail = format!(
                    "{resource_description} was only removed from the state, and this step changed nothing on these servers: {}. They have a different cluster token than \
                     the state, as after a recovery or a restore, so this state may be older than the cluster. To change or destroy the cluster that \
                     runs there, use its newest state, or import it. {RESTORED_MACHINES_ADVICE}.",
                    servers.join(", ")
                );
                Diagnostic::warning(code, "The servers run a different cluster", detail).at(MEMBER.cluster())
            }
            SharedWarning::ClusterDataLost { distribution, cluster_name } => {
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
                Diagnostic::warning(code, summary, detail).at(CLUSTER.servers())
            }
            SharedWarning::BootstrappedWithoutEarlierData { distribution, cluster, moved_aside_dirs_by_server } => {
                let places = moved_aside_dirs_by_server
                    .iter()
                    .map(|(server, dirs)| format!("on server {server}: {}", dirs.join(", ")));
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
                Diagnostic::warning(code, summary, detail).at(CLUSTER.servers())
            }
            SharedWarning::PlanShrinksClusterBeforeAdding {
                cluster,
                smallest_member_count,
                removed_servers,
                added_servers,
            } => {
                let members = if smallest_member_count == 1 { "member" } else { "members" };
                let detail = format!(
                    "Terraform removes {removed_servers} before it adds {added_servers}, so the cluster shrinks to {smallest_member_count} {members} on the way. If a new server can't \
                     join, the cluster stays that small. Two applies avoid that: add {added_servers} in the first, and remove {removed_servers} in the second."
                );
                let summary = format!("This plan shrinks the cluster {cluster} before it adds servers");
                Diagnostic::warning(code, summary, detail).at(CLUSTER.servers())
            }
            SharedWarning::ServerStateUnreadable { server, consequence, error } => {
                let summary = format!("The state of server {server} could not be read");
                Diagnostic::warning(code, summary, format!("{consequence} {error}"))
                    .at(CLUSTER.servers().entry_path(server))
            }
            SharedWarning::ServerUnreachable { server, consequence, error } => {
                let detail = format!(
                    "{error}. {consequence} A refresh uses the addresses in the state. If the configuration has different addresses or `ssh` settings, \
                     the apply uses the new ones."
                );
                Diagnostic::warning(code, format!("Server {server} can't be reached"), detail).at(SERVER.ssh())
            }
            SharedWarning::ServerClockFarOff { server, clock_description } => {
                let summary = format!("The clock of server {server} is far off");
                let detail = format!(
                    "An apply changes the member on this server only if the member still responds. The cause of this warning is \
                    that {clock_description}."
                );
                Diagnostic::warning(code, summary, detail).at(MEMBER.server())
            }
            SharedWarning::ProviderConfigUnknownInPlan => {
                let detail = "The provider's configuration depends on a value that is not known yet. So the plan relies on the state, and only the \
                    apply checks the servers. To check the servers in the plan, first apply the resources that the provider's configuration depends \
                    on (`-target`).";
                Diagnostic::warning(code, "The plan did not check any server", detail)
            }
            SharedWarning::ConnectivityServicesStopped { server, stopped_services } => {
                let summary = format!("Services of server {server} are stopped");
                let detail = format!(
                    "The members need these services to reach each other: {}. The services are not running, or one of their files is damaged. \
                     `terraform apply` repairs and starts them.",
                    stopped_services.join(", ")
                );
                Diagnostic::warning(code, summary, detail).at(CLUSTER.servers().entry_path(server))
            }
            SharedWarning::SshLinkKeysDueForRotation { server } => {
                let summary = format!("The SSH link keys of server {server} are due for rotation");
                let detail = "The keys of the SSH links that `outbound_only` servers use are a year old, or their rotation was not finished. `terraform \
                    apply` rotates the keys if it reaches all servers that have links. No other action is needed.";
                Diagnostic::warning(code, summary, detail).at(CLUSTER.servers().entry_path(server))
            }
            SharedWarning::CaExpired {
                subject,
                peer_or_client,
                expiry,
                attribute_path,
                is_user_supplied,
                is_used_by_cluster,
            } => {
                let advice = match is_user_supplied {
                    true => format!(
                        "Put the certificate of a new CA into {attribute_path}, provide its private key, and apply."
                    ),
                    false => "Set `tls.ca_rotation` to a new value, and apply.".to_owned(),
                };
                let restart = match is_used_by_cluster {
                    true => {
                        " That apply restarts all members at once, because they can't connect to each other until they have restarted."
                    }
                    false => "",
                };
                let detail = format!(
                    "The {peer_or_client} CA {subject} expired at {expiry}. No member and no client trusts the certificates that it signed, and it can't sign new \
                     ones. {advice}{restart}"
                );
                let severity = if is_user_supplied { Severity::Error } else { Severity::Warning };
                let diagnostic = Diagnostic::warning(code, "A CA has expired", detail).at(attribute_path.clone());
                Diagnostic { severity, ..diagnostic }
            }
            SharedWarning::CaExpiresSoon {
                subject,
                peer_or_client,
                expiry,
                attribute_path,
                is_user_supplied,
                days_left,
                missing_step,
            } => {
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
                Diagnostic::warning(code, "A CA expires soon", detail).at(attribute_path.clone())
            }
            SharedWarning::PeersAndClientsShareCa { reason, severity } => {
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
                let diagnostic = Diagnostic::warning(code, "Peers and clients need separate CAs", detail);
                Diagnostic { severity, ..diagnostic }.at(CLUSTER.tls().client_ca_certificate())
            }
            SharedWarning::ClientCaHasUnknownIssuer { client_ca, peer_ca } => {
                let detail = format!(
                    "{} signed {}, the client CA. The configuration does not include the certificate of {}. If {}, the peer CA, signed that \
                     certificate, every client can act as a member of the cluster. If you know that the peer CA did not sign that certificate, directly \
                     or through other CAs, no action is needed. To rule it out and clear this warning, use a peer CA that can't sign other CAs \
                     (`pathlen:0`).",
                    client_ca.issuer, client_ca.subject, client_ca.issuer, peer_ca.subject
                );
                Diagnostic::warning(code, "Client certificates may chain to the peer CA", detail)
                    .at(CLUSTER.tls().peer_ca_certificate())
            }
            SharedWarning::SnapshotStreamed { member, why_not_saved } => {
                let detail = format!(
                    "The snapshot is complete, but {member} could not save it on its own disk first: {why_not_saved}. So etcd sent it at the speed of \
                     the network. During such a stream the member's database may grow with each write, and a defragmentation would block the \
                     member. Correct the cause before the next snapshot, or name a different server in `member`."
                );
                Diagnostic::warning(code, "The snapshot was streamed from etcd", detail).at(SNAPSHOT.member())
            }
            SharedWarning::SnapshotFromMemberWithoutLeader { member, revision } => {
                let detail = format!(
                    "The member on {member} had no leader when the snapshot was taken. The snapshot holds that member's data, up to revision \
                     {revision}. Other members may have newer data. Keep this snapshot, and take a new one when the cluster has a leader again."
                );
                Diagnostic::warning(code, "The snapshot may be out of date", detail).at(SNAPSHOT.member())
            }
            SharedWarning::MayChangeRelayOfTerraformsSshLink { outbound_only_server, relay_server, advice } => {
                let detail = format!(
                    "Terraform reaches server {outbound_only_server} through the SSH link that {outbound_only_server} keeps to server {relay_server}, and {relay_server} may be a new machine \
                     after this apply. A new machine has no link, so the apply would wait for {outbound_only_server} until it times out. {advice}."
                );
                Diagnostic::warning(
                    code,
                    format!("Terraform may lose SSH access to server {outbound_only_server}"),
                    detail,
                )
            }
            SharedWarning::FileAtPathKept { new_snapshot_file, kept_file } => {
                let detail = format!(
                    "Nothing showed that the file at {new_snapshot_file} was a snapshot of this cluster. So it was kept as {kept_file}. Delete that \
                     copy when you no longer need it."
                );
                Diagnostic::warning(code, format!("The earlier file at {new_snapshot_file} was kept"), detail)
            }
            SharedWarning::SnapshotsOfSeveralClusters { directory, series_lines } => {
                let detail = format!(
                    "So `newest` is null. Each bootstrap and each restore begins a series:\n\n  {}\n\nSet `series` of this data source to the one \
                     that you need, for this apply only: the restored cluster gets a new series. With the example of the manual, add \
                     `-var series=<series>`. To finish an interrupted restore, choose the series that it began with.",
                    series_lines.join("\n  ")
                );
                Diagnostic::warning(code, format!("{directory} has the snapshots of several clusters"), detail)
            }
            SharedWarning::PruningOldSnapshotsFailed { new_snapshot_file, error } => {
                let detail = format!(
                    "The new snapshot {new_snapshot_file} is stored, but older snapshots next to it could not be deleted: {error}. The next snapshot tries again. If \
                     this warning repeats, correct that error, or the snapshots will pile up."
                );
                Diagnostic::warning(code, "Old snapshots could not be deleted", detail).at(SNAPSHOT.directory())
            }
        }
    }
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
