//! The refusals that a member's plan and its delete make. `docs/guides/codes.md` says what each means.

use crate::config::schema::member::MEMBER;
use crate::etcd::version::{Version, VersionRefusal};
use crate::plugin::diagnostics::Diagnostic;

#[derive(strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "kebab-case")]
pub(crate) enum MemberBlockRefusal<'a> {
    DownloadToolsMissing {
        name: &'a str,
        missing: Vec<&'a str>,
    },
    MemberDataDirChanged {
        before: &'a str,
        after: &'a str,
    },
    AdoptionWithUpgrade {
        before: Version,
        after: Version,
    },
    VersionRevocationUnknown,
    VersionOlderThanSnapshot {
        version: Version,
        needs: u64,
    },
    /// Both are in bytes.
    QuotaBelowSize {
        quota: u64,
        size: u64,
        of_snapshot: bool,
    },
    VersionRejectsSourceAddress {
        server: &'a str,
        sources: Vec<&'a str>,
    },
    VersionUnsupportedServer {
        name: &'a str,
        why: &'a str,
    },
    LeavingNotAdopted {
        name: &'a str,
        service: &'a str,
    },
    LeavingNotLost {
        name: &'a str,
    },
}

impl From<MemberBlockRefusal<'_>> for Diagnostic {
    fn from(refusal: MemberBlockRefusal<'_>) -> Self {
        let code: &'static str = (&refusal).into();
        let error = match refusal {
            MemberBlockRefusal::DownloadToolsMissing { name, missing } => {
                let detail = format!(
                    "The server needs these programs to download and unpack etcd: {}. The member was not changed. Install the programs there, or set \
                     `binary.upload` or `binary.host_path`. If another resource installs the programs, apply that resource first with `-target`.",
                    missing.join(", ")
                );
                Diagnostic::error(format!("Server {name} can't download etcd"), detail).at(MEMBER.version())
            }
            MemberBlockRefusal::MemberDataDirChanged { before, after } => {
                let detail = format!(
                    "The member has data_dir {before:?}, and {after:?} is wanted. That would replace it. If all \
                     members change, it would replace all at once, and set the cluster's data aside. Nothing was \
                     changed. `-replace` does not get past this check. Change `data_dir` of one member at a time, and run:\n\n  terraform taint \
                     'ADDRESS'\n  terraform apply\n\nADDRESS is that of this etcd_member. It leaves the cluster, and joins again with the new directory."
                );
                Diagnostic::error("A member can't be moved", detail).at(MEMBER.data_dir())
            }
            MemberBlockRefusal::AdoptionWithUpgrade { before, after } => {
                let detail = format!(
                    "It runs etcd {before} and is still to be adopted. Adopt it with a version of {}, and go \
                     to {after} in a later apply. Nothing was changed.",
                    before.minor()
                );
                Diagnostic::error("Cannot adopt and upgrade in the same apply", detail).at(MEMBER.version())
            }
            MemberBlockRefusal::VersionOlderThanSnapshot { version, needs } => {
                let detail = format!(
                    "The snapshot in `restore` is one of etcd 3.{needs}, which etcd {version} can't read. Nothing was changed. Set `version` to a \
                     release of 3.{needs}, or give `restore` another snapshot."
                );
                Diagnostic::error("The snapshot is of a newer etcd", detail).at(MEMBER.version())
            }
            MemberBlockRefusal::QuotaBelowSize {
                quota,
                size,
                of_snapshot,
            } => {
                let (what, other_way) = match of_snapshot {
                    true => ("snapshot in `restore`", ""),
                    false => (
                        "member's database",
                        " To shrink the database first, follow the guide on a full database.",
                    ),
                };
                let detail = format!(
                    "The {what} has {size} bytes, and the quota would be {quota}. The whole cluster would refuse writes. Nothing was changed. Set \
                     `quota-backend-bytes` in `config` to {} or more.{other_way}",
                    size.saturating_mul(2)
                );
                Diagnostic::error("The data does not fit into the quota", detail).at(MEMBER.config())
            }
            MemberBlockRefusal::VersionRevocationUnknown => {
                let detail = "This provider can't configure revoked certificates for this version of etcd. Use an \
                     older version of etcd, or a newer one of the provider.";
                Diagnostic::error("Certificates can't be revoked here", detail).at(MEMBER.version())
            }
            MemberBlockRefusal::VersionRejectsSourceAddress { server, sources } => {
                let detail = format!(
                    "Other servers see {server} connect from {}. Its certificate does not have that address, so etcd \
                     3.4 would reject its connections. Set egress_addresses = [\"{}\"] of the server {server}, or \
                     use etcd 3.5 or later, which accepts them.",
                    sources.join(", "),
                    sources.join("\", \"")
                );
                Diagnostic::error("A NAT sends this member out by another address", detail).at(MEMBER.version())
            }
            MemberBlockRefusal::VersionUnsupportedServer { name, why } => {
                let detail =
                    format!("The server {name} of the cluster {why}, which needs etcd 3.5 or later on all servers.");
                Diagnostic::error("etcd 3.4 does not work with this server", detail).at(MEMBER.version())
            }
            MemberBlockRefusal::LeavingNotAdopted { name, service } => {
                let detail = format!(
                    "It was imported, and it belongs to {service}. The provider has not adopted it, so it does not \
                     remove it. Nothing was changed. There are two ways.\n\
                     1. Adopt it: leave it in the configuration, and apply.\n\
                     2. Forget it: write a block like this one in place of each block of the cluster, and apply.\n\n\
                     removed {{\n  from = etcd_member.<label>\n  lifecycle {{\n    destroy = false\n  }}\n}}"
                );
                Diagnostic::error(format!("Member {name} was not adopted yet"), detail).at(MEMBER.server())
            }
            MemberBlockRefusal::LeavingNotLost { name } => {
                let detail = format!(
                    "Server {name} answers, and the cluster's `recovery` says that it is lost. If only its data is \
                     gone, take it out of `lost` and leave it in the configuration. Nothing was changed."
                );
                Diagnostic::error(format!("Member {name} is not lost"), detail).at(MEMBER.server())
            }
        };
        error.coded(Some(code))
    }
}

pub(super) fn of_version(refusal: &VersionRefusal) -> Diagnostic {
    let detail = format!("{refusal}. Nothing was changed.");
    Diagnostic::error("The member can't go to this version", detail)
        .at(MEMBER.version())
        .coded(Some(refusal.into()))
}
