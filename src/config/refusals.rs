//! The refusals that several blocks make. `docs/guides/codes.md` says what each means.

use std::collections::BTreeMap;

use super::schema::cluster::CLUSTER;
use super::schema::member::MEMBER;
use super::schema::server::SERVER;
use crate::plugin::diagnostics::Diagnostic;

/// The codes of refusals whose text comes from the check that makes them.
#[derive(Clone, Copy, strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "kebab-case")]
pub(crate) enum Code {
    AccessNoQuorum,
    AccessCertificateExpired,
    ActionAlarmStays,
    ActionNoSuccessor,
    ActionRebootFailed,
    ActionRevisionInFuture,
    ActionUnreached,
    AdoptionAccessControl,
    AdoptionClusterUnfit,
    AdoptionMemberUnfit,
    AdoptionMemberUnresponsive,
    AdoptionUnsupportedAuthority,
    AuthorityKeyMismatch,
    AuthorityUnfit,
    HostKeyChanged,
    HostKeyUnknown,
    ImportClusterUnusable,
    ImportMemberUnusable,
    ImportUnreached,
    KubeconfigMissing,
    ServerDiskNotMounted,
    ServerHasMounts,
    ServerUnreached,
    SnapshotNoRoom,
}

#[derive(strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "kebab-case")]
pub(crate) enum SharedRefusal<'a> {
    BastionRelayChanged {
        home: &'a str,
        relay: &'a str,
        way: String,
    },
    ClusterDeletionProtected {
        block: &'a str,
        name: &'a str,
    },
    /// `cluster` and `member` are the types of the blocks.
    ClusterReplacedByEmpty {
        cluster: &'a str,
        member: &'a str,
        old: &'a str,
        new: &'a str,
    },
    ResourceAtTwoAddresses {
        block: &'a str,
        name: &'a str,
    },
    MemberServerChanged {
        block: &'a str,
        before: &'a str,
        after: &'a str,
    },
    AuthoritySwapped {
        subject: &'a str,
    },
    /// `kind` is the type of the block without `etcd_`.
    AccessBlockMoved {
        kind: &'a str,
        thing: String,
    },
    NoTunnels {
        name: &'a str,
    },
    ServerAccessDenied {
        name: &'a str,
        error: &'a str,
    },
    /// `errors` is by server.
    ClusterUnreached {
        cluster: &'a str,
        errors: &'a BTreeMap<&'a str, String>,
    },
}

impl From<SharedRefusal<'_>> for Diagnostic {
    fn from(refusal: SharedRefusal<'_>) -> Self {
        let code: &'static str = (&refusal).into();
        let error = match refusal {
            SharedRefusal::BastionRelayChanged { home, relay, way } => {
                let detail = format!(
                    "Terraform reaches server {home} through its link to {relay}. This plan removes that relay, or gives it another address or \
                     machine. Only an apply that reaches {home} can make a new link. Nothing was changed. {way}."
                );
                Diagnostic::error(format!("Terraform would lose its way to server {home}"), detail)
            }
            SharedRefusal::ClusterDeletionProtected { block, name } => {
                let detail = format!(
                    "Its `deletion_protection` is true. Nothing was changed. If the cluster is to go, set \
                     `deletion_protection = false` in {block}, run `terraform apply`, and repeat this."
                );
                let summary = format!("The cluster {name} is protected from being destroyed");
                Diagnostic::error(summary, detail).at(CLUSTER.deletion_protection())
            }
            SharedRefusal::ClusterReplacedByEmpty {
                cluster,
                member,
                old,
                new,
            } => {
                let renamed = if old == new {
                    String::new()
                } else {
                    format!(
                        "The new cluster is called {new}, and the old one {old}: a cluster keeps its name. Write \
                         `name = {old:?}` again. "
                    )
                };
                let detail = format!(
                    "The plan takes the founded cluster {old} away and makes the cluster {new} in its place. Its \
                     members would be stopped, and the new cluster would be empty. Nothing was changed.\n\n\
                     {renamed}If these are the same resources at other addresses, say so. Write one block for each \
                     {cluster}, {member} and etcd_server that the plan destroys and creates. Use the plan's \
                     addresses:\n\n\
                     moved {{\n  from = {cluster}.<old>\n  to   = {cluster}.<new>\n}}\n\
                     moved {{\n  from = {member}.<old>\n  to   = {member}.<new>\n}}\n\n\
                     For a module: `from = module.<old>`, `to = module.<new>`. If `-replace` was given, leave it \
                     out: it would found an empty cluster. If the data may be lost, remove the old cluster in one \
                     apply. Add the new one in the next apply."
                );
                let summary = format!("The founded cluster {old} would be replaced by an empty one");
                Diagnostic::error(summary, detail).at(CLUSTER.name())
            }
            SharedRefusal::ResourceAtTwoAddresses { block, name } => {
                let detail = format!(
                    "The state has it at two addresses, probably because of an import. The plan deletes one of them, \
                     and that would delete {name} itself. Nothing was changed. If the old address shall go, write \
                     this block. Terraform then forgets that address, and changes no server:\n\n  \
                     removed {{\n    from = {block}.<old>\n    lifecycle {{\n      destroy = false\n    }}\n  }}"
                );
                Diagnostic::error(format!("The plan would delete {name}, which has two addresses"), detail)
            }
            SharedRefusal::MemberServerChanged { block, before, after } => {
                let detail = format!(
                    "It runs on server {before}, and the configuration has {after} for it. That would replace it. If \
                     this happens to all members, it would replace all at once, and set the cluster's data aside. \
                     Nothing was changed.\n\n\
                     With `count`, the numbers change if a server is removed before others. Use `for_each` with the \
                     names of the servers as keys. Then write this for each one that stays:\n\n  \
                     moved {{\n    from = {block}.<name>[<number>]\n    \
                     to   = {block}.<name>[\"<server>\"]\n  }}\n\n\
                     To run it on another server, remove it in one apply, and add the new one in the next."
                );
                Diagnostic::error("A member can't move to another server", detail).at(MEMBER.server())
            }
            SharedRefusal::AuthoritySwapped { subject } => {
                let detail = format!(
                    "{subject} is an authority of this cluster already, for the other of the two. Every client could \
                     act as a member of the cluster. Give a new authority."
                );
                Diagnostic::error("Peers and clients need authorities of their own", detail).at(CLUSTER.tls())
            }
            SharedRefusal::AccessBlockMoved { kind, thing } => {
                let detail = format!(
                    "The plan deletes {thing} and creates the same again. Between these steps its clients would have \
                     other rights. If only the address of the block has changed, write this, with both addresses:\n\n  \
                     moved {{\n    from = etcd_{kind}.<old>\n    to   = etcd_{kind}.<new>\n  }}\n\n\
                     If both addresses are the same, an earlier apply was cut off. Then run `terraform state rm` with \
                     the address, and apply again.\n\n\
                     With `count`, the numbers change if one is added or removed before others. Use `for_each` with \
                     the names as keys. Then write such a block for each number."
                );
                Diagnostic::error(format!("A block etcd_{kind} has another address"), detail)
            }
            SharedRefusal::NoTunnels { name } => {
                let detail = "Its SSH server forwards no connections. Then the provider needs bash there, and \
                     `MaxSessions 4` or more. Nothing was changed. Provide both, or write `AllowTcpForwarding local` \
                     into its sshd_config. Then run the command again.";
                Diagnostic::error(format!("etcd on server {name} could not be reached over SSH"), detail)
            }
            SharedRefusal::ServerAccessDenied { name, error } => {
                let detail = format!(
                    "The provider doesn't know what is on it. Nothing was changed.\n\n{error}.\n\n\
                     If the login failed, correct the user and the credentials in `ssh`, or the server's authorized \
                     keys. To continue without this server, give it another machine's addresses, or take it out of \
                     the configuration. Or set ETCD_ALLOW_UNREACHABLE=true for this command."
                );
                Diagnostic::error(format!("No access to server {name}"), detail).at(SERVER.ssh())
            }
            SharedRefusal::ClusterUnreached { cluster, errors } => {
                let each: Vec<String> = errors.iter().map(|(name, why)| format!("{name}: {why}")).collect();
                let detail = format!(
                    "So nothing is known of the cluster, and nothing was changed. Check the user and the credentials \
                     in the provider's `ssh`, and that this machine reaches the servers:\n\n{}\n\n\
                     If all of these machines are gone for good, set `allow_unreachable = true` in the provider's \
                     configuration. Or set ETCD_ALLOW_UNREACHABLE=true in its environment. Then run the command again.",
                    each.join("\n")
                );
                let summary = format!("No server of the cluster {cluster} could be reached");
                Diagnostic::error(summary, detail).at(CLUSTER.servers())
            }
        };
        error.coded(Some(code))
    }
}
