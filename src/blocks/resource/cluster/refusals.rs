//! The refusals of a cluster that no loop makes. `docs/guides/codes.md` says what each means.

use crate::blocks::ownership::refounding::TAINTED;
use crate::config::schema::cluster::CLUSTER;
use crate::etcd::certificates::Serial;
use crate::plugin::diagnostics::Diagnostic;
use crate::plugin::field::Field;
use crate::plugin::path::Path;

#[derive(strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "kebab-case")]
pub(crate) enum ClusterRefusal<'a> {
    ClusterAllServersChanged {
        before: &'a [String],
        renames: bool,
    },
    ClusterIdentityChanged {
        path: Field,
        before: Option<&'a str>,
    },
    ClusterRestoreChanged,
    ClusterTokenReused,
    CertificateInUse {
        cluster: &'a str,
        server: &'a str,
        file: &'a str,
        serial: Serial,
    },
    ServerStillInUse {
        name: &'a str,
    },
    ServerStillHoldsData {
        name: &'a str,
        directory: &'a str,
    },
    RecoverySurvivorMissing {
        survivor: &'a str,
    },
    RecoveryLostServerStays {
        name: &'a str,
    },
    RecoveryLossNotAccepted {
        survivor: &'a str,
        phrase: &'a str,
    },
    RecoveryNoCluster,
    RecoveryAdoptedCluster,
    RecoveryUnknownServer {
        name: &'a str,
        at: Path,
    },
    RecoveryLeavingServerUnnamed {
        name: &'a str,
    },
    RecoverySameToken,
}

impl From<ClusterRefusal<'_>> for Diagnostic {
    fn from(refusal: ClusterRefusal<'_>) -> Self {
        let code: &'static str = (&refusal).into();
        let error = match refusal {
            ClusterRefusal::ClusterAllServersChanged { before, renames } => {
                let way = if renames {
                    "Machines that stay get new names here: rename one server in each apply, while others keep \
                     theirs. If the cluster has one server alone, add another one first."
                } else {
                    "Add the new servers in one apply, and remove the old ones in the next."
                };
                let detail = format!(
                    "None of its servers would stay: {} would go. No member would be left to pass the data to the \
                     new ones, and the cluster would end. Nothing was changed. {way}",
                    before.join(", ")
                );
                Diagnostic::error("A cluster can't change all its servers at once", detail).at(CLUSTER.servers())
            }
            ClusterRefusal::ClusterIdentityChanged { path, before } => {
                let before = before.map_or_else(String::new, |before| format!(" ({before:?})"));
                let detail = format!(
                    "Its members run and hold data. With another {path} it would be another cluster, and empty. \
                     Nothing was changed. Write {path} as it was{before}. For another cluster next to it, add \
                     another etcd_cluster, with its own name, servers and ports."
                );
                Diagnostic::error("A running cluster can't become another one", detail).at(path)
            }
            ClusterRefusal::ClusterRestoreChanged => {
                let summary = "A cluster that is being founded can't be founded from something else";
                let detail = "A server has data of this founding already, or this plan could not look at all of them. Nothing was changed. Put `restore` back \
                     as it was, and apply. To start over with another snapshot, run `terraform destroy` first, which sets that data aside.";
                Diagnostic::error(summary, detail).at(CLUSTER.restore())
            }
            ClusterRefusal::ClusterTokenReused => {
                let detail = "With the `token` of the cluster that was lost, the new one would get the same ID. Clients and old \
                     members could not tell the two apart. Nothing was changed. Give `token` another value, or leave \
                     it out, and run the command again.";
                Diagnostic::error("A new cluster needs a new token", detail).at(CLUSTER.token())
            }
            ClusterRefusal::CertificateInUse {
                cluster,
                server,
                file,
                serial,
            } => {
                let detail = format!(
                    "Server {server} belongs to the cluster, and its member uses the certificate {serial} \
                     (/etc/etcd/{cluster}/pki/{file}.crt). Without it the other members would cut it off. If the \
                     server is lost, take it out of the configuration first. If only the key is known to others, \
                     delete that file on the server, and apply without this entry. The apply issues another \
                     certificate. Then add the entry again, and apply. Nothing was changed."
                );
                Diagnostic::error("A certificate that is in use can't be revoked", detail).at(CLUSTER.tls().revoked())
            }
            ClusterRefusal::ServerStillInUse { name } => {
                let detail = format!(
                    "Its member runs, and holds data of a cluster that was founded. It was left as it is. If its \
                     etcd_member is in the state, keep server {name} in `servers`. Remove the member in an apply of \
                     its own, and then the server. With `create_before_destroy` Terraform deletes members last. If \
                     no state has the member, keep server {name} in `servers` and add its etcd_member: `terraform \
                     apply` takes it over.{TAINTED}"
                );
                let summary = format!("The cluster is still in use on server {name}");
                Diagnostic::error(summary, detail).at(CLUSTER.servers().entry(name))
            }
            ClusterRefusal::ServerStillHoldsData { name, directory } => {
                let detail = format!(
                    "{directory} there holds the data of a member that did not leave this cluster. It is the last \
                     one that ran, or one that no state has. Bring server {name} back into `servers` with a member \
                     on it, and apply. Remove it after others have joined. If the data is not needed, move it \
                     away.{TAINTED}"
                );
                let summary = format!("The cluster has data on server {name}");
                Diagnostic::error(summary, detail).at(CLUSTER.servers().entry(name))
            }
            ClusterRefusal::RecoverySurvivorMissing { survivor } => {
                let detail = format!("{survivor:?} has to be one of `servers`: the cluster continues with its data.");
                unrecoverable(detail).at(CLUSTER.recovery().survivor())
            }
            ClusterRefusal::RecoveryLostServerStays { name } => {
                let detail = format!(
                    "{name:?} is gone for good, by this, and it is in `servers` too. If the cluster is still to be \
                     recovered, take it out of `servers`, with its `etcd_server` and `etcd_member`. If the cluster \
                     has been recovered, take `recovery` out of the configuration."
                );
                unrecoverable(detail).at(CLUSTER.recovery().lost())
            }
            ClusterRefusal::RecoveryLossNotAccepted { survivor, phrase } => {
                let detail = format!(
                    "This makes a new cluster of what {survivor} has. Data that never reached it is lost for good. \
                     No server of the old cluster can come back. If that is what you want, write: \
                     accept_data_loss = {phrase:?}"
                );
                unrecoverable(detail).at(CLUSTER.recovery().accept_data_loss())
            }
            ClusterRefusal::RecoveryNoCluster => {
                let detail = "The plan creates this cluster, so there is nothing to recover. Take `recovery` out. To \
                     found a cluster from a snapshot, use `restore`.";
                Diagnostic::error("There is nothing to recover", detail).at(CLUSTER.recovery())
            }
            ClusterRefusal::RecoveryAdoptedCluster => {
                let detail = "The cluster was made by other means, and its members have other identities than this \
                     provider gives.";
                unrecoverable(detail).at(CLUSTER.recovery().survivor())
            }
            ClusterRefusal::RecoveryUnknownServer { name, at } => {
                unrecoverable(format!("{name:?} was not a server of the cluster.")).at(at)
            }
            ClusterRefusal::RecoveryLeavingServerUnnamed { name } => {
                let detail = format!(
                    "{name:?} is to leave `servers` too, and is not named here. If it is gone for good, name it. If \
                     not, remove it in a later apply."
                );
                unrecoverable(detail).at(CLUSTER.recovery().lost())
            }
            ClusterRefusal::RecoverySameToken => {
                let detail = "The recovered cluster is a new one, so that no member of the old one can come back into \
                     it. Set another token.";
                Diagnostic::error("The token has to be another one", detail).at(CLUSTER.token())
            }
        };
        error.coded(Some(code))
    }
}

fn unrecoverable(detail: impl Into<String>) -> Diagnostic {
    Diagnostic::error("This can't be recovered", detail)
}
