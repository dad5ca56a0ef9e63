//! The warnings that several blocks give. `docs/guides/codes.md` lists their codes.

use std::collections::{BTreeMap, BTreeSet};

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::schema::cluster::CLUSTER;
use super::schema::member::MEMBER;
use super::schema::server::SERVER;
use super::schema::snapshot::SNAPSHOT;
use crate::config::distribution::Distribution;
use crate::core::membership::{lost_cluster, quorum};
use crate::core::topology::FailureDomainWarning;
use crate::etcd::certificates::CertificateInfo;
use crate::plugin::diagnostics::{Diagnostic, Severity};
use crate::plugin::path::Path;

#[derive(strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "kebab-case")]
pub(crate) enum Warning<'a> {
    /// `place` is the bucket, or a path in it.
    BucketNotEncrypted {
        place: &'a str,
    },
    #[strum(serialize = "plaintext-copies-stay")]
    PlaintextCopiesStay {
        place: &'a str,
    },
    LifetimeInMinutes {
        text: &'a str,
    },
    NoQuorum {
        distribution: Distribution,
        name: &'a str,
        voters: usize,
        well: usize,
        /// How many voters were only not reached.
        unreached: usize,
        down: String,
        way_out: String,
    },
    #[strum(serialize = "cluster-split")]
    Split {
        distribution: Distribution,
        name: &'a str,
        listed: BTreeSet<String>,
        apart: Vec<&'a str>,
    },
    #[strum(serialize = "alarm")]
    Alarm {
        distribution: Distribution,
        name: &'a str,
        raised: Vec<(u64, String)>,
        names: BTreeMap<u64, String>,
    },
    CertificatesExpired {
        distribution: Distribution,
        name: &'a str,
        server: &'a str,
        ended: &'a BTreeMap<&'static str, OffsetDateTime>,
    },
    #[strum(serialize = "member-crash-loop")]
    ProcessEnds {
        distribution: Distribution,
        server: &'a str,
        log: String,
        advice: Option<String>,
    },
    /// A member answers and knows no leader, and the others may have one.
    #[strum(serialize = "member-cut-off")]
    MemberCutOff {
        server: &'a str,
    },
    #[strum(serialize = "members-still-run")]
    MembersStillRun {
        what: &'a str,
        server: &'a str,
        cluster: &'a str,
    },
    #[strum(serialize = "owned-by-another-resource")]
    OwnedByAnother {
        what: &'a str,
        server: &'a str,
    },
    /// A delete found only servers with another token.
    NotDeletedFromOtherCluster {
        what: &'a str,
        servers: &'a [String],
    },
    #[strum(serialize = "cluster-lost")]
    ClusterLost {
        distribution: Distribution,
        name: &'a str,
    },
    #[strum(serialize = "founded-empty")]
    BootstrappedWithoutEarlierData {
        distribution: Distribution,
        cluster: &'a str,
        aside: &'a BTreeMap<String, Vec<String>>,
    },
    /// `leaving` and `coming` list the servers.
    #[strum(serialize = "few-servers-stay")]
    FewServersStay {
        cluster: &'a str,
        staying: usize,
        leaving: String,
        coming: String,
    },
    ServerNotObserved {
        name: &'a str,
        what: String,
        error: String,
    },
    #[strum(serialize = "server-unreached")]
    ServerUnreached {
        name: &'a str,
        what: String,
        error: String,
    },
    ServerClockFarOff {
        server: &'a str,
        what: String,
    },
    ProviderNotConfigured,
    LinkServicesStopped {
        server: &'a str,
        stopped: &'a [String],
    },
    #[strum(serialize = "link-keys-due")]
    LinkKeysDue {
        server: &'a str,
    },
    /// An error if the user has `given` the authority, since the provider can't replace that one.
    #[strum(serialize = "authority-expired")]
    CaExpired {
        subject: &'a str,
        role: String,
        end: String,
        at: &'a Path,
        given: bool,
        runs: bool,
    },
    #[strum(serialize = "authority-expires-soon")]
    CaExpiresSoon {
        subject: &'a str,
        role: String,
        end: String,
        at: &'a Path,
        given: bool,
        days: i64,
    },
    #[strum(serialize = "authority-shared")]
    PeersAndClientsShareCa {
        reason: String,
        severity: Severity,
    },
    #[strum(serialize = "authority-of-unknown-issuer")]
    ClientCaHasUnknownIssuer {
        client: &'a CertificateInfo,
        peer: &'a CertificateInfo,
    },
    SnapshotMayBeOld {
        member: &'a str,
        revision: i64,
    },
    BastionRelayMayChange {
        home: &'a str,
        relay: &'a str,
        way: String,
    },
    #[strum(serialize = "earlier-snapshots-stay")]
    EarlierSnapshotsStay {
        file: &'a str,
        count: usize,
    },
    /// `newest` has a lower revision than the older snapshot `before`. `taken`: the data source gives the newest all the same.
    SnapshotRevisionDropped {
        newest: &'a str,
        before: &'a str,
        taken: bool,
    },
    #[strum(serialize = "old-snapshots-not-deleted")]
    OldSnapshotsStay {
        file: &'a str,
        error: &'a std::io::Error,
    },
}

impl From<Warning<'_>> for Diagnostic {
    fn from(warning: Warning<'_>) -> Self {
        let code: &'static str = (&warning).into();
        match warning {
            Warning::BucketNotEncrypted { place } => {
                let detail = "The plan has no `age_recipients` for this bucket, so anyone who can read it gets all keys and values of the cluster. Set \
                    `age_recipients`, and check its spelling: Terraform drops an unknown name in a nested attribute. If the snapshots are meant to be \
                    unencrypted, set `plaintext = true`.";
                Diagnostic::warning(code, format!("Snapshots in {place} are not encrypted"), detail)
            }
            Warning::PlaintextCopiesStay { place } => {
                let detail = "Only new snapshots are encrypted. The earlier ones stay readable until `keep` or `max_age` deletes them. Once an encrypted \
                    snapshot is stored, delete the objects whose names end in `.db`, and their versions if the bucket keeps any.";
                Diagnostic::warning(code, format!("Earlier snapshots in {place} stay unencrypted"), detail)
            }
            Warning::LifetimeInMinutes { text } => {
                let detail = format!(
                    "In `lifetime = {text:?}`, the `m` means minutes, not months. Write months as days, such as `365d`. If you mean minutes, write `min`."
                );
                Diagnostic::warning(code, "The certificate is valid only for minutes", detail)
            }
            Warning::NoQuorum {
                distribution,
                name,
                voters,
                well,
                unreached,
                down,
                way_out,
            } => {
                let needed = quorum(voters);
                let (has, effect) = match unreached >= needed {
                    true => (
                        "may have",
                        "The members that were not reached may still form a quorum without the others",
                    ),
                    false => ("has", "The cluster accepts no writes"),
                };
                let detail = format!(
                    "{well} of its {voters} members are healthy, and a quorum needs {needed}. {effect}. These members are \
                     not healthy:{down}\n\n{way_out}"
                );
                let summary = format!(
                    "The {} {name} {has} no quorum at the time of this plan",
                    distribution.cluster()
                );
                Diagnostic::warning(code, summary, detail).at(MEMBER.cluster())
            }
            Warning::Split {
                distribution,
                name,
                listed,
                apart,
            } => {
                let detail = format!(
                    "One part of the cluster has {}, and the other part has {}. Each part has a leader and accepts writes, so their data differs. \
                     This happens after `--force-new-cluster` or a restore on one server. An apply can't merge the parts: you have to choose which \
                     part's data to keep. See \"Split brain\" in the guide \"Troubleshooting\".",
                    Vec::from_iter(listed).join(", "),
                    apart.join(", ")
                );
                Diagnostic::warning(
                    code,
                    format!("The {} {name} has a split brain", distribution.cluster()),
                    detail,
                )
                .at(MEMBER.cluster())
            }
            Warning::Alarm {
                distribution,
                name,
                raised,
                names,
            } => {
                let lines = raised.iter().map(|(id, alarm)| match names.get(id) {
                    Some(who) => format!("\n  {who}: {alarm}"),
                    None => format!("\n  the member with the ID {id:x}: {alarm}"),
                });
                let detail = format!(
                    "etcd has raised these alarms:{}\n\nWith NOSPACE, the cluster refuses writes: {} With CORRUPT, the members hold different data: \
                     see \"The CORRUPT alarm\" in the guide \"When the database is full\".",
                    lines.collect::<String>(),
                    distribution.full_database()
                );
                let summary = format!("The {} {name} has an alarm", distribution.cluster());
                Diagnostic::warning(code, summary, detail).at(MEMBER.cluster())
            }
            Warning::CertificatesExpired {
                distribution,
                name,
                server,
                ended,
            } => {
                let lines = ended.iter().map(|(purpose, end)| {
                    let end = end.format(&Rfc3339).unwrap_or_default();
                    format!("\n  its certificate for {purpose}: {end}")
                });
                let detail = format!(
                    "The member on server {server} has expired certificates, and other members may have too:{}\n\nUntil the certificates are \
                     renewed, new connections fail, including those of this provider. {}",
                    lines.collect::<String>(),
                    distribution.renews()
                );
                let summary = format!("Certificates of the {} {name} have expired", distribution.cluster());
                Diagnostic::warning(code, summary, detail).at(MEMBER.cluster())
            }
            Warning::ProcessEnds {
                distribution,
                server,
                log,
                advice,
            } => {
                let advice = advice.map_or_else(String::new, |advice| format!("\n{advice}"));
                let detail = format!(
                    "The process exits after each start, and its service keeps restarting it. The last lines of its log:\n{log}{advice}"
                );
                let summary = format!("{} on server {server} is in a crash loop", distribution.process());
                Diagnostic::warning(code, summary, detail).at(MEMBER.server())
            }
            Warning::MemberCutOff { server } => {
                let summary = format!("The member on server {server} has no leader");
                let detail = "The member runs but serves no clients, so the cluster tolerates one fewer failure. The member may be cut off from the \
                    other members. If a NAT has dropped its connections, the member reconnects by itself. Otherwise check the \
                    network and the firewalls. The data source `etcd_cluster_status` shows which members reach each other.";
                Diagnostic::warning(code, summary, detail).at(MEMBER.server())
            }
            Warning::MembersStillRun { what, server, cluster } => {
                let summary = format!("The last members of cluster {cluster} still run");
                let detail = format!(
                    "The plan deletes all members of the cluster, and the provider could not tell whether the cluster itself is destroyed too. So \
                     this delete left {what} on server {server} running, with its data. No action is needed if this run also destroys the \
                     cluster, which stops the member, or if a different block of your configuration manages the member and takes it over. Otherwise, \
                     destroy the cluster to stop the member."
                );
                Diagnostic::warning(code, summary, detail).at(MEMBER.server())
            }
            Warning::OwnedByAnother { what, server } => {
                let summary = format!("The {what} on server {server} was not removed");
                let detail = format!(
                    "A Terraform resource that was created later now owns the {what} on server {server}, so this delete changed nothing on the \
                     server. If your configuration still has that resource, no action is needed. Otherwise, add the resource again and apply: it \
                     takes over the running {what}. Then remove the resource."
                );
                Diagnostic::warning(code, summary, detail).at(MEMBER.server())
            }
            Warning::NotDeletedFromOtherCluster { what, servers } => {
                let detail = format!(
                    "{what} was only removed from the state, and this step changed nothing on these servers: {}. They have a different cluster token than \
                     the state, as after a recovery or a restore, so this state may be older than the cluster. To change or destroy the cluster that \
                     runs there, use its newest state, or import it.",
                    servers.join(", ")
                );
                Diagnostic::warning(code, "The servers run a different cluster", detail).at(MEMBER.cluster())
            }
            Warning::ClusterLost { distribution, name } => {
                let ways = match distribution {
                    Distribution::Etcd => lost_cluster::ETCD_DATA_LOST_ADVICE,
                    Distribution::K3s => lost_cluster::K3S_DATA_LOST_ADVICE,
                };
                // A server without a configuration is looked at in the default place.
                let unseen = match distribution {
                    Distribution::Etcd => {
                        " This check does not see a volume at a custom `data_dir` of a new machine: if that volume is mounted, an apply continues \
                         with its data."
                    }
                    Distribution::K3s => "",
                };
                let detail = format!(
                    "The provider reached all servers in the state, and none of them has member data.{unseen} If the configuration has further servers, \
                     apply first: an interrupted apply may have left the data there. A cluster that may have had a quorum \
                     is never bootstrapped again automatically. {ways}."
                );
                let summary = format!("No server has data of the {} {name}", distribution.cluster());
                Diagnostic::warning(code, summary, detail).at(CLUSTER.servers())
            }
            Warning::BootstrappedWithoutEarlierData {
                distribution,
                cluster,
                aside,
            } => {
                let places = aside
                    .iter()
                    .map(|(server, aside)| format!("on server {server}: {}", aside.join(", ")));
                let previous = match distribution {
                    Distribution::Etcd => "a previous cluster of this name",
                    Distribution::K3s => "a previous k3s",
                };
                let detail = format!(
                    "Data of {previous} was moved aside ({}). The new cluster does not have that data. To get it back, see \"Recover data that was \
                     moved aside\" in {}. If you don't need the data, delete it.",
                    places.collect::<Vec<_>>().join("; "),
                    distribution.recovery_guide()
                );
                let summary = format!("The cluster {cluster} is bootstrapped without the earlier data");
                Diagnostic::warning(code, summary, detail).at(CLUSTER.servers())
            }
            Warning::FewServersStay {
                cluster,
                staying,
                leaving,
                coming,
            } => {
                let members = if staying == 1 { "member" } else { "members" };
                let detail = format!(
                    "Terraform removes {leaving} before it adds {coming}, so the cluster shrinks to {staying} {members} on the way. If a new server can't \
                     join, the cluster stays that small. Two applies avoid that: add {coming} in the first, and remove {leaving} in the second."
                );
                let summary = format!("This plan shrinks the cluster {cluster} before it adds servers");
                Diagnostic::warning(code, summary, detail).at(CLUSTER.servers())
            }
            Warning::ServerNotObserved { name, what, error } => {
                let summary = format!("The state of server {name} could not be read");
                Diagnostic::warning(code, summary, format!("{what} {error}")).at(CLUSTER.servers().entry_path(name))
            }
            Warning::ServerUnreached { name, what, error } => {
                let detail = format!(
                    "{error}. {what} A refresh uses the addresses in the state. If the configuration has different addresses or `ssh` settings, \
                     the apply uses the new ones."
                );
                Diagnostic::warning(code, format!("Server {name} can't be reached"), detail).at(SERVER.ssh())
            }
            Warning::ServerClockFarOff { server, what } => {
                let summary = format!("The clock of server {server} is far off");
                let detail = format!(
                    "An apply changes the member on this server only if the member still responds. The cause of this warning is \
                    that {what}."
                );
                Diagnostic::warning(code, summary, detail).at(MEMBER.server())
            }
            Warning::ProviderNotConfigured => {
                let detail = "The provider's configuration depends on a value that is not known yet. So the plan relies on the state, and only the \
                    apply checks the servers. To check the servers in the plan, first apply the resources that the provider's configuration depends \
                    on (`-target`).";
                Diagnostic::warning(code, "The plan did not check any server", detail)
            }
            Warning::LinkServicesStopped { server, stopped } => {
                let summary = format!("Services of server {server} are stopped");
                let detail = format!(
                    "The members need these services to reach each other: {}. The services are not running, or one of their files is damaged. \
                     `terraform apply` repairs and starts them.",
                    stopped.join(", ")
                );
                Diagnostic::warning(code, summary, detail).at(CLUSTER.servers().entry_path(server))
            }
            Warning::LinkKeysDue { server } => {
                let summary = format!("The SSH link keys of server {server} are due for rotation");
                let detail = "The keys of the SSH links that `outbound_only` servers use are a year old, or their rotation was not finished. `terraform \
                    apply` rotates the keys if it reaches all servers that have links. No other action is needed.";
                Diagnostic::warning(code, summary, detail).at(CLUSTER.servers().entry_path(server))
            }
            Warning::CaExpired {
                subject,
                role: distribution,
                end,
                at,
                given,
                runs,
            } => {
                let way = match given {
                    true => format!("Put the certificate of a new CA into {at}, provide its private key, and apply."),
                    false => "Set `tls.ca_rotation` to a new value, and apply.".to_owned(),
                };
                let restart = match runs {
                    true => {
                        " That apply restarts all members at once, because they can't connect to each other until they have restarted."
                    }
                    false => "",
                };
                let detail = format!(
                    "The {distribution} CA {subject} expired at {end}. No member and no client trusts the certificates that it signed, and it can't sign new \
                     ones. {way}{restart}"
                );
                let severity = if given { Severity::Error } else { Severity::Warning };
                let said = Diagnostic::warning(code, "A CA has expired", detail).at(at.clone());
                Diagnostic { severity, ..said }
            }
            Warning::CaExpiresSoon {
                subject,
                role: distribution,
                end,
                at,
                given,
                days,
            } => {
                let what = match given {
                    true => format!(
                        "Put the certificate of a new CA into {at}. Append its private key to the key of the old CA, one PEM block after the other"
                    ),
                    false => "Set `tls.ca_rotation` to a new value".to_owned(),
                };
                let detail = format!(
                    "The {distribution} CA {subject} expires at {end}, in {days} days. All certificates that it signed expire with it. {what}, and apply \
                     three times. The first and the third apply each do a rolling restart of the members."
                );
                Diagnostic::warning(code, "A CA expires soon", detail).at(at.clone())
            }
            Warning::PeersAndClientsShareCa { reason, severity } => {
                let detail = format!(
                    "Peers and clients have a CA in common: {reason}. With a shared CA, every client could act as a member of the cluster. Use two \
                     unrelated CAs. Or configure only the two intermediate CAs, without the CA that signed them: members trust an intermediate CA \
                     directly."
                );
                let said = Diagnostic::warning(code, "Peers and clients need separate CAs", detail);
                Diagnostic { severity, ..said }.at(CLUSTER.tls().client_ca_certificate())
            }
            Warning::ClientCaHasUnknownIssuer { client, peer } => {
                let detail = format!(
                    "{} signed {}, the client CA. The configuration does not include the certificate of {}. If {}, the peer CA, signed that \
                     certificate, every client can act as a member of the cluster. If you know that the peer CA did not sign that certificate, directly \
                     or through other CAs, no action is needed. To rule it out and clear this warning, use a peer CA that can't sign other CAs \
                     (`pathlen:0`).",
                    client.issuer, client.subject, client.issuer, peer.subject
                );
                Diagnostic::warning(code, "Client certificates may chain to the peer CA", detail)
                    .at(CLUSTER.tls().peer_ca_certificate())
            }
            Warning::SnapshotMayBeOld { member, revision } => {
                let detail = format!(
                    "The member on {member} had no leader when the snapshot was taken. The snapshot holds that member's data, up to revision \
                     {revision}. Other members may have newer data. Keep this snapshot, and take a new one when the cluster has a leader again."
                );
                Diagnostic::warning(code, "The snapshot may be out of date", detail).at(SNAPSHOT.member())
            }
            Warning::BastionRelayMayChange { home, relay, way } => {
                let detail = format!(
                    "Terraform reaches server {home} through the SSH link that {home} keeps to server {relay}, and {relay} may be a new machine \
                     after this apply. A new machine has no link, so the apply would wait for {home} until it times out. {way}."
                );
                Diagnostic::warning(code, format!("Terraform may lose SSH access to server {home}"), detail)
            }
            Warning::EarlierSnapshotsStay { file, count } => {
                let detail = format!(
                    "The directory of {file} has {count} snapshots from before this cluster was bootstrapped empty. They belong to an earlier \
                     cluster with the same name, so `keep` and `max_age` do not apply to them. Move or delete them when you no longer need them."
                );
                Diagnostic::warning(code, "Snapshots of an earlier cluster are kept", detail)
            }
            Warning::SnapshotRevisionDropped { newest, before, taken } => {
                let choice = match taken {
                    true => {
                        "The attribute `newest` of this data source is the latest snapshot, with the lower revision. If you need the earlier data, \
                         write the path of the older snapshot into `restore.snapshot_file`."
                    }
                    false => {
                        "The latest snapshot is of an empty cluster, so this data source skips it: the attribute `newest` is the most recent snapshot \
                         that has data. No action is needed to restore that data."
                    }
                };
                let detail = format!(
                    "The latest snapshot, {newest}, has a lower revision than the older snapshot {before}. So the cluster was bootstrapped again or \
                     restored between the two. {choice}"
                );
                Diagnostic::warning(
                    code,
                    "The latest snapshot is from a different cluster than older snapshots",
                    detail,
                )
            }
            Warning::OldSnapshotsStay { file, error } => {
                let detail = format!(
                    "The new snapshot {file} is stored, but older snapshots next to it could not be deleted: {error}. The next snapshot tries again. If \
                     this warning repeats, correct that error, or the snapshots will pile up."
                );
                Diagnostic::warning(code, "Old snapshots could not be deleted", detail).at(SNAPSHOT.directory())
            }
        }
    }
}

pub(crate) fn failure_domain_warning(warning: &FailureDomainWarning) -> Diagnostic {
    let (code, detail) = (warning.into(), warning.to_string());
    match warning {
        FailureDomainWarning::EvenVoters { .. } => {
            Diagnostic::warning(code, "The cluster has an even number of members", detail)
        }
        FailureDomainWarning::CriticalNetwork { network, .. } => {
            Diagnostic::warning(code, format!("The quorum depends on the network {network}"), detail)
        }
        FailureDomainWarning::TooFewRelays { .. } => {
            Diagnostic::warning(code, "The quorum depends on few relays", detail)
        }
    }
}
