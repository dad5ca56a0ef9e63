//! The warnings of a cluster. `docs/guides/codes.md` says what each means.

use crate::config::schema::cluster::CLUSTER;
use crate::core::topology::ClusterName;
use crate::etcd::layout::Layout;
use crate::etcd::put_away;
use crate::plugin::diagnostics::Diagnostic;

#[derive(strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "kebab-case")]
pub(crate) enum Warning<'a> {
    RevisionNotBumped,
    WithoutTls,
    #[strum(serialize = "all-members-restart")]
    AllRestarted,
    AuthoritiesReplaced {
        issuing: bool,
    },
    /// `new` is `None` while the names of the networks are unknown.
    TimingMayChange {
        new: Option<String>,
    },
    ElectionTimeoutShort {
        longest: f64,
        chosen: i64,
        advised: u32,
    },
    #[strum(serialize = "restore-ignored")]
    NothingRestored,
    #[strum(serialize = "preflight-warnings")]
    Preflight {
        cluster: &'a str,
        lines: Vec<String>,
        codes: String,
    },
    #[strum(serialize = "failed-after-recovery")]
    Recovered {
        cluster: &'a str,
        survivor: &'a str,
        lost: Vec<&'a str>,
    },
    RecoveryLeavesQuorum {
        cluster: &'a str,
        lost: Vec<&'a str>,
    },
    ServerNotWritten {
        name: &'a str,
        in_doubt: bool,
        why: &'a str,
    },
    ServerNotCleared {
        cluster: &'a str,
        name: &'a str,
        why: &'a str,
    },
    ServerOfAnotherCluster {
        name: &'a str,
        token: &'a str,
    },
    ServerOfAnotherMember {
        name: &'a str,
        member: &'a str,
    },
    DataKept {
        name: &'a str,
        directory: &'a str,
    },
    AuthorityKeysUnknown {
        cluster: &'a str,
        foreign: bool,
    },
    #[strum(serialize = "certificate-names-dropped")]
    NamesLost {
        list: Vec<String>,
    },
}

impl From<Warning<'_>> for Diagnostic {
    fn from(warning: Warning<'_>) -> Self {
        let code: &'static str = (&warning).into();
        match warning {
            Warning::RevisionNotBumped => {
                let detail = "The survivor's etcd has no `--bump-revision`. If the survivor was behind the lost members, the cluster now uses \
                              revisions a second time, and a watch misses those writes without an error. Restart every client that watches, such as \
                              Kubernetes' API servers and controllers.";
                Diagnostic::warning(code, "The revision may have gone back in the recovery", detail)
            }
            Warning::WithoutTls => {
                let detail = "Everyone who reaches the members' ports can read and change everything in it. Use this only if \
                     a network of your own protects every connection.";
                Diagnostic::warning(code, "The cluster runs without TLS", detail).at(CLUSTER.tls().enabled())
            }
            Warning::AllRestarted => {
                let detail = "A certificate authority of the cluster has expired, and is being replaced. Until then \
                     members can't connect to each other. All are stopped and started with the data that they have. \
                     The cluster does not answer for some seconds.";
                Diagnostic::warning(code, "All members are restarted at once", detail)
            }
            Warning::AuthoritiesReplaced { issuing } => {
                let detail = if issuing {
                    "Step 2 of 3: the new authorities issue the members' certificates, without a restart. If a \
                     client trusts only the old authority, it can't connect after this step. Next, give your clients \
                     certificates of the new authority. Then apply once more, to forget the old ones."
                } else {
                    "Step 1 of 3: members are restarted one at a time, to trust the old and the new authorities. \
                     Next, have your clients trust `certificate_authorities.client.trusted`. Restart those that read \
                     it only at their start, such as Kubernetes. Do that before the next apply, which makes step 2. \
                     If an etcd_k3s_server is beside a member, one more apply restarts it first."
                };
                Diagnostic::warning(code, "The certificate authorities are being replaced", detail)
            }
            Warning::TimingMayChange { new } => {
                let names = new.map_or_else(|| "Another network".to_owned(), |new| format!("Network {new}"));
                let detail = format!(
                    "{names} is new to the cluster, and its round trips are measured before anything is changed. If \
                     they are longer, heartbeat_interval and election_timeout are raised, and the members restarted \
                     one at a time. Set both to keep them as they are."
                );
                Diagnostic::warning(code, "The timing of the members may change", detail)
            }
            Warning::ElectionTimeoutShort {
                longest,
                chosen,
                advised,
            } => {
                let detail = format!(
                    "The longest round trip between two servers is {longest:.0} ms, and election_timeout is {chosen} \
                     ms: members may start needless elections. {advised} ms is ten round trips, which etcd's authors ask for."
                );
                Diagnostic::warning(code, "The election timeout is short for this network", detail)
                    .at(CLUSTER.election_timeout())
            }
            Warning::NothingRestored => {
                let detail = "The cluster was founded before, and keeps the data that it has. `restore` has no effect any \
                     more, and nothing is restored. To go back to a snapshot, follow \"Go back to a snapshot\" in \
                     the guide on disaster recovery.";
                Diagnostic::warning(code, "Nothing is restored", detail).at(CLUSTER.restore())
            }
            Warning::Preflight { cluster, lines, codes } => {
                let summary = format!("Preflight warnings for cluster {cluster}");
                let detail = format!("{}\n\n{codes}", lines.join("\n\n"));
                Diagnostic::warning(code, summary, detail).at(CLUSTER.servers())
            }
            Warning::Recovered {
                cluster,
                survivor,
                lost,
            } => {
                let lost = lost.join(", ");
                let detail = format!(
                    "The cluster goes on from {survivor}. The errors of this apply are about what comes after that. \
                     Keep `recovery` in the configuration, correct the errors, and apply again. Don't start the lost \
                     servers ({lost})."
                );
                Diagnostic::warning(code, format!("Cluster {cluster} is recovered"), detail).at(CLUSTER.recovery())
            }
            Warning::RecoveryLeavesQuorum { cluster, lost } => {
                let detail = format!(
                    "{} are a quorum of the old cluster. If they come back, they take writes again, from the same clients and with the same \
                     certificates. Two clusters would then have different data. Delete those machines, or run on each as root before clients can \
                     reach it:\n\n  {}\n\nIf you can do neither, replace the authorities after the recovery (`tls.ca_rotation`). The guide on \
                     disaster recovery has the steps, under \"Shut the old members out\".",
                    lost.join(", "),
                    crate::host::by_hand::retire(&[format!("etcd-{cluster}")])
                );
                Diagnostic::warning(code, "The lost servers could form a second cluster", detail)
                    .at(CLUSTER.recovery().lost())
            }
            Warning::ServerNotWritten { name, in_doubt, why } => {
                let are = if in_doubt { "may be" } else { "are" };
                let summary = format!("Server {name} was not reached");
                let detail = format!(
                    "Its /etc/hosts and its member's configuration {are} as before. So {are} the addresses by which \
                     it reaches the others. A later apply brings them up to date. If the machine is gone for good, \
                     remove it from the configuration. If another machine replaces it, write that machine's addresses. {why}"
                );
                Diagnostic::warning(code, summary, detail).at(CLUSTER.servers().entry(name))
            }
            Warning::ServerNotCleared { cluster, name, why } => {
                let layout = ClusterName::parse(cluster)
                    .ok()
                    .and_then(|name| Layout::new(&name, None).ok());
                let command = layout.map(|layout| put_away::command(&layout)).unwrap_or_default();
                let detail = format!(
                    "It could not be reached, so the cluster's block in its /etc/hosts, /etc/etcd/{cluster} and any links stay: \
                     {why}\nIf the machine comes back, run there as root the command of its member's warning, or else:\n\n  {command}"
                );
                Diagnostic::warning(code, format!("Server {name} was not cleared"), detail)
            }
            Warning::ServerOfAnotherCluster { name, token } => {
                let detail = format!("It belongs to a cluster of the same name with another token, {token:?}.");
                Diagnostic::warning(code, format!("Server {name} was left as it is"), detail)
            }
            Warning::ServerOfAnotherMember { name, member } => {
                let detail = format!(
                    "The machine holds the member {member} of the same cluster, and that one's files were not \
                     touched."
                );
                Diagnostic::warning(code, format!("Server {name} was left as it is"), detail)
            }
            Warning::DataKept { name, directory } => {
                let detail = format!("A member that no state had was removed. Its data is in {directory} there.");
                Diagnostic::warning(code, format!("Data was kept on server {name}"), detail)
            }
            Warning::AuthorityKeysUnknown { cluster, foreign } => {
                let detail = if foreign {
                    "When members are adopted, they get new certificates. That needs the keys of both \
                     authorities. Give them to the provider (certificate_authorities). Until then nothing is changed \
                     on any server."
                } else {
                    "They are on no server; they were in the state that was lost. Nothing changes for the members. \
                     But without the keys no certificate can be issued, and no member can join. The provider also \
                     can't change anything for which it has to query the members. If you have the keys, give them to \
                     the provider (certificate_authorities)."
                };
                let summary = format!("The private keys of the authorities of {cluster} are not known");
                Diagnostic::warning(code, summary, detail).at(CLUSTER.certificate_authorities())
            }
            Warning::NamesLost { list } => {
                let detail = format!(
                    "The members' certificates for clients are valid for these names, and the new certificates will \
                     not be: {}. If clients connect by such a name, change it there first. Use the member's private \
                     or public address, or its new name.",
                    list.join("; ")
                );
                Diagnostic::warning(code, "New certificates lack some names of members", detail)
            }
        }
    }
}
