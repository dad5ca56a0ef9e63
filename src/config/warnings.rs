//! The warnings that several blocks give. `docs/guides/codes.md` says what each means.

use std::collections::{BTreeMap, BTreeSet};

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::schema::cluster::CLUSTER;
use super::schema::member::MEMBER;
use super::schema::server::SERVER;
use super::schema::snapshot::SNAPSHOT;
use crate::config::kind::Kind;
use crate::core::membership::{lost, quorum};
use crate::core::topology::FailureDomainWarning;
use crate::etcd::certificates::CertificateInfo;
use crate::plugin::diagnostics::{Diagnostic, Severity};
use crate::plugin::path::Path;

#[derive(strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "kebab-case")]
pub(crate) enum Warning<'a> {
    NoQuorum {
        kind: Kind,
        name: &'a str,
        voters: usize,
        well: usize,
        down: String,
    },
    #[strum(serialize = "cluster-split")]
    Split {
        kind: Kind,
        name: &'a str,
        listed: BTreeSet<String>,
        apart: Vec<&'a str>,
    },
    Alarm {
        kind: Kind,
        name: &'a str,
        raised: Vec<(u64, String)>,
        names: BTreeMap<u64, String>,
    },
    CertificatesExpired {
        kind: Kind,
        name: &'a str,
        server: &'a str,
        ended: &'a BTreeMap<&'static str, OffsetDateTime>,
    },
    #[strum(serialize = "member-crash-loop")]
    ProcessEnds {
        kind: Kind,
        server: &'a str,
        log: String,
        advice: Option<String>,
    },
    /// A member answers and knows no leader, and the others may have one.
    MemberCutOff {
        server: &'a str,
    },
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
    ClusterLost {
        kind: Kind,
        name: &'a str,
    },
    FoundedEmpty {
        kind: Kind,
        cluster: &'a str,
        aside: &'a BTreeMap<String, Vec<String>>,
    },
    ServerNotObserved {
        name: &'a str,
        what: String,
        error: String,
    },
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
    LinkKeysDue {
        server: &'a str,
    },
    /// An error if the user has `given` the authority, since the provider can't replace that one.
    #[strum(serialize = "authority-expired")]
    AuthorityEnded {
        subject: &'a str,
        kind: String,
        end: String,
        at: &'a Path,
        given: bool,
        runs: bool,
    },
    #[strum(serialize = "authority-expires-soon")]
    AuthorityEndsSoon {
        subject: &'a str,
        kind: String,
        end: String,
        at: &'a Path,
        given: bool,
        days: i64,
    },
    #[strum(serialize = "authority-shared")]
    AuthorityInCommon {
        reason: String,
        severity: Severity,
    },
    AuthorityOfUnknownIssuer {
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
            Warning::NoQuorum {
                kind,
                name,
                voters,
                well,
                down,
            } => {
                let needed = quorum(voters);
                let detail = format!(
                    "{well} of its {voters} members are healthy, and {needed} are needed. Nothing can be written. \
                     Bring these back:{down}\n\n`terraform apply` starts members that were stopped. {}",
                    kind.lost_for_good()
                );
                let summary = format!("The {} {name} has no quorum", kind.cluster());
                Diagnostic::warning(code, summary, detail).at(MEMBER.cluster())
            }
            Warning::Split {
                kind,
                name,
                listed,
                apart,
            } => {
                let detail = format!(
                    "One part has {}, and the other part has {}. Each has a leader and accepts writes, so their data \
                     differs. That happens after `--force-new-cluster` or a restore on one server. No apply joins \
                     them: you have to choose whose data stays. Follow \"A cluster that is split\" in the guide on \
                     troubleshooting.",
                    Vec::from_iter(listed).join(", "),
                    apart.join(", ")
                );
                Diagnostic::warning(code, format!("The {} {name} is split", kind.cluster()), detail)
                    .at(MEMBER.cluster())
            }
            Warning::Alarm {
                kind,
                name,
                raised,
                names,
            } => {
                let lines = raised.iter().map(|(id, alarm)| match names.get(id) {
                    Some(who) => format!("\n  {who}: {alarm}"),
                    None => format!("\n  the member with the ID {id:x}: {alarm}"),
                });
                let detail = format!(
                    "etcd has raised:{}\n\nWith NOSPACE the cluster refuses writes: {} With CORRUPT the data of \
                     members differ: see the guide on troubleshooting.",
                    lines.collect::<String>(),
                    kind.full_database()
                );
                let summary = format!("The {} {name} has an alarm", kind.cluster());
                Diagnostic::warning(code, summary, detail).at(MEMBER.cluster())
            }
            Warning::CertificatesExpired {
                kind,
                name,
                server,
                ended,
            } => {
                let lines = ended.iter().map(|(purpose, end)| {
                    let end = end.format(&Rfc3339).unwrap_or_default();
                    format!("\n  its certificate for {purpose}: {end}")
                });
                let detail = format!(
                    "The member on server {server} has expired certificates, and others of the cluster may have them \
                     too:{}\n\nNew connections fail until they are renewed, also those of this provider. {}",
                    lines.collect::<String>(),
                    kind.renews()
                );
                let summary = format!("Certificates of the {} {name} have expired", kind.cluster());
                Diagnostic::warning(code, summary, detail).at(MEMBER.cluster())
            }
            Warning::ProcessEnds {
                kind,
                server,
                log,
                advice,
            } => {
                let advice = advice.map_or_else(String::new, |advice| format!("\n{advice}"));
                let detail =
                    format!("Its service starts it again and again. The last lines of its log:\n{log}{advice}");
                let summary = format!("{} on server {server} ends again and again", kind.process());
                Diagnostic::warning(code, summary, detail).at(MEMBER.server())
            }
            Warning::MemberCutOff { server } => {
                let summary = format!("The member on server {server} knows no leader");
                let detail = "It runs, but serves no clients, and the cluster tolerates one failure less. It may not reach the other \
                     members. If a NAT has lost its connections, it comes back by itself within about 90 s. Otherwise check the \
                     network and the firewalls. The data source `etcd_cluster_status` shows which members reach each other.";
                Diagnostic::warning(code, summary, detail).at(MEMBER.server())
            }
            Warning::MembersStillRun { what, server, cluster } => {
                let summary = format!("The last members of cluster {cluster} still run");
                let detail = format!(
                    "The plan deletes all members of the cluster. It did not know whether the cluster stays. So this \
                     delete left {what} on server {server} running, with its data. If this run destroys the cluster \
                     too, that stops it. If another block of your configuration has the member, that block takes it \
                     over. In both cases you need to do nothing. If not, destroy the cluster."
                );
                Diagnostic::warning(code, summary, detail).at(MEMBER.server())
            }
            Warning::OwnedByAnother { what, server } => {
                let summary = format!("The {what} on server {server} was not removed");
                let detail = format!(
                    "The {what} on server {server} belongs to another resource object, which a later create made. So \
                     this delete changed nothing on the server. If your configuration still has the resource, you \
                     need to do nothing. If not, add it again and apply: it takes over the running {what}. Then \
                     remove it."
                );
                Diagnostic::warning(code, summary, detail).at(MEMBER.server())
            }
            Warning::ClusterLost { kind, name } => {
                let ways = match kind {
                    Kind::Etcd => lost::ETCD_IS_LOST,
                    Kind::K3s => lost::K3S_IS_LOST,
                };
                // A server without a configuration is looked at in the default place.
                let unseen = match kind {
                    Kind::Etcd => {
                        " A new machine's volume at a `data_dir` of your own is not seen here: if it is mounted, an apply goes on with it."
                    }
                    Kind::K3s => "",
                };
                let detail = format!(
                    "All its servers were reached, and no data of a member was found on them.{unseen} A cluster that may \
                     have had a quorum is never founded again by itself. {ways}."
                );
                let summary = format!("No server has data of the {} {name}", kind.cluster());
                Diagnostic::warning(code, summary, detail).at(CLUSTER.servers())
            }
            Warning::FoundedEmpty { kind, cluster, aside } => {
                let places =
                    { aside.iter() }.map(|(server, aside)| format!("on server {server}: {}", aside.join(", ")));
                let previous = match kind {
                    Kind::Etcd => "a previous cluster of this name",
                    Kind::K3s => "a previous k3s",
                };
                let detail = format!(
                    "Data of {previous} was set aside ({}). The new cluster does not have it. If you want it back, \
                     see \"Back from data that was set aside\" in {}. If not, delete it.",
                    places.collect::<Vec<_>>().join("; "),
                    kind.recovery_guide()
                );
                let summary = format!("The cluster {cluster} is founded empty");
                Diagnostic::warning(code, summary, detail).at(CLUSTER.servers())
            }
            Warning::ServerNotObserved { name, what, error } => {
                let summary = format!("Server {name} could not be observed");
                Diagnostic::warning(code, summary, format!("{what} {error}")).at(CLUSTER.servers().entry(name))
            }
            Warning::ServerUnreached { name, what, error } => {
                let detail = format!(
                    "{error}. {what} A refresh uses the addresses in the state. If the configuration has others, the \
                     apply uses those."
                );
                Diagnostic::warning(code, format!("Server {name} can't be reached"), detail).at(SERVER.ssh())
            }
            Warning::ServerClockFarOff { server, what } => {
                let summary = format!("The clock of server {server} is far off");
                let detail = format!("An apply changes its member only if that still answers: {what}.");
                Diagnostic::warning(code, summary, detail).at(MEMBER.server())
            }
            Warning::ProviderNotConfigured => {
                let detail = "The provider's configuration depends on something that is not known yet. So the plan uses what \
                     the state has, and the apply looks at the servers. To see them in the plan, apply first what \
                     the provider's configuration depends on (`-target`).";
                Diagnostic::warning(code, "No server was looked at", detail)
            }
            Warning::LinkServicesStopped { server, stopped } => {
                let summary = format!("Services of server {server} are stopped");
                let detail = format!(
                    "Members find each other by these services: {}. They do not run, or one of their files is damaged. `terraform apply` repairs and \
                     starts them.",
                    stopped.join(", ")
                );
                Diagnostic::warning(code, summary, detail).at(CLUSTER.servers().entry(server))
            }
            Warning::LinkKeysDue { server } => {
                let summary = format!("The keys of server {server} for links are to be replaced");
                let detail = "They are a year old, or their replacement was not finished. If `terraform apply` reaches all \
                     servers with links, it replaces them.";
                Diagnostic::warning(code, summary, detail).at(CLUSTER.servers().entry(server))
            }
            Warning::AuthorityEnded {
                subject,
                kind,
                end,
                at,
                given,
                runs,
            } => {
                let way = match given {
                    true => format!("Give the certificate of another authority in {at}, with its key, and apply."),
                    false => "Set `tls.ca_rotation` to another text, and apply.".to_owned(),
                };
                let restart = match runs {
                    true => " All members are restarted at once: they can't connect to each other before.",
                    false => "",
                };
                let detail = format!(
                    "The authority {subject} for {kind}s ended at {end}. No member and no client trusts its \
                     certificates, and it can sign no others. {way}{restart}"
                );
                let severity = if given { Severity::Error } else { Severity::Warning };
                let said = Diagnostic::warning(code, "A certificate authority has ended", detail).at(at.clone());
                Diagnostic { severity, ..said }
            }
            Warning::AuthorityEndsSoon {
                subject,
                kind,
                end,
                at,
                given,
                days,
            } => {
                let what = match given {
                    true => format!(
                        "Give the certificate of another authority in {at}. Add its key to that of the old one, one PEM \
                         block after the other"
                    ),
                    false => "Set `tls.ca_rotation` to another text".to_owned(),
                };
                let detail = format!(
                    "The authority {subject} for {kind}s ends at {end}, in {days} days. All certificates that it \
                     signed end with it. {what}, and apply three times. Members are restarted one at a time in the \
                     first and the third."
                );
                Diagnostic::warning(code, "A certificate authority ends soon", detail).at(at.clone())
            }
            Warning::AuthorityInCommon { reason, severity } => {
                let detail = format!(
                    "Peers and clients have an authority in common: {reason}. Every client could act as a member of \
                     the cluster. Make two authorities that have nothing in common. Or give each intermediate \
                     authority alone, without the one that signed it: members trust an intermediate authority as it \
                     is."
                );
                let said = Diagnostic::warning(code, "Peers and clients need authorities of their own", detail);
                Diagnostic { severity, ..said }.at(CLUSTER.tls().client_ca_certificate())
            }
            Warning::AuthorityOfUnknownIssuer { client, peer } => {
                let detail = format!(
                    "{} signed {}, the authority for clients. The plan was not given the certificate of {}. If {}, \
                     the authority for peers, signed that one, every client can act as a member of the cluster. Use \
                     an authority for peers that can sign no other authorities (`pathlen:0`).",
                    client.issuer, client.subject, client.issuer, peer.subject
                );
                Diagnostic::warning(code, "Clients may lead to the authority for peers", detail)
                    .at(CLUSTER.tls().peer_ca_certificate())
            }
            Warning::SnapshotMayBeOld { member, revision } => {
                let detail = format!(
                    "The member on {member} knew no leader when it was asked. The snapshot holds what that member has, up \
                     to revision {revision}; others may have more."
                );
                Diagnostic::warning(code, "The snapshot may be old", detail).at(SNAPSHOT.member())
            }
            Warning::BastionRelayMayChange { home, relay, way } => {
                let detail = format!(
                    "Terraform reaches server {home} through its link to {relay}, which may be a new machine after this apply. A new machine has \
                     no link, and the apply would wait for {home} in vain. {way}."
                );
                Diagnostic::warning(code, format!("Terraform may lose its way to server {home}"), detail)
            }
            Warning::EarlierSnapshotsStay { file, count } => {
                let detail = format!(
                    "The folder of {file} has {count} snapshots from before this cluster was founded empty. They are those of an earlier cluster \
                     with the same name, so `keep` and `max_age` do not apply to them. Move or delete them when you no longer need them."
                );
                Diagnostic::warning(code, "Snapshots of an earlier cluster stay", detail)
            }
            Warning::SnapshotRevisionDropped { newest, before, taken } => {
                let choice = match taken {
                    true => {
                        "`newest` is that snapshot. If you need the earlier data, write the older one's path into `restore.snapshot_file`."
                    }
                    false => "It is of an empty cluster, so `newest` is the last snapshot that has data.",
                };
                let detail = format!(
                    "The latest snapshot, {newest}, has a lower revision than the older {before}. So the cluster was founded again or restored \
                     between the two. {choice}"
                );
                Diagnostic::warning(
                    code,
                    "The latest snapshot is of another cluster than older ones",
                    detail,
                )
            }
            Warning::OldSnapshotsStay { file, error } => {
                let detail = format!(
                    "{file} is stored. Older snapshots next to it could not be deleted: {error}. The next snapshot tries \
                     again."
                );
                Diagnostic::warning(code, "Old snapshots stay", detail).at(SNAPSHOT.directory())
            }
        }
    }
}

pub(crate) fn of_failure_domains(warning: &FailureDomainWarning) -> Diagnostic {
    Diagnostic::warning(
        warning.into(),
        "This cluster is weaker than it looks",
        warning.to_string(),
    )
}
