//! The refusals that several blocks make. `docs/guides/codes.md` lists their codes.

use std::collections::BTreeMap;

use super::schema::cluster::CLUSTER;
use super::schema::member::MEMBER;
use super::schema::server::SERVER;
use crate::plugin::diagnostics::Diagnostic;

/// Whether a plan's refusal with this code holds for a destroy too.
pub(crate) fn refusal_applies_to_destroy(code: &str) -> bool {
    ["cluster-unreached", "quorum-unreached", "cluster-deletion-protected", "server-access-denied", "no-tunnels"]
        .contains(&code)
}

pub(crate) fn bastion_relay_changed(outbound_only_server: &str, relay_server: &str, advice: String) -> Diagnostic {
    let detail = format!(
        "Terraform reaches server {outbound_only_server} through the SSH link that {outbound_only_server} keeps to server {relay_server}. This plan removes {relay_server}, or gives \
         it a different address or machine. Only an apply that reaches {outbound_only_server} can set up a new link. This step changed nothing. {advice}."
    );
    let summary = format!("Terraform would lose SSH access to server {outbound_only_server}");
    Diagnostic::refusal("bastion-relay-changed", summary, detail)
}

/// Snapshots go to a bucket without encryption. `bucket_location` is the bucket, or a path in it.
pub(crate) fn bucket_not_encrypted(bucket_location: &str) -> Diagnostic {
    let detail = "The plan has no `age_recipients` for this bucket, so anyone who can read it gets all keys and values of the cluster. Set \
        `age_recipients`, and check its spelling: Terraform drops an unknown name in a nested attribute. If the snapshots are meant to be \
        unencrypted, set `plaintext = true`.";
    Diagnostic::refusal("bucket-not-encrypted", format!("Snapshots in {bucket_location} are not encrypted"), detail)
}

pub(crate) fn cluster_argument_incomplete(missing: &str) -> Diagnostic {
    let detail = format!(
        "`cluster` lacks {missing}, which this block needs. This step changed nothing. Pass the whole `etcd_cluster.<name>`, or copy {missing} from it \
         into the object that you pass."
    );
    Diagnostic::refusal("cluster-argument-incomplete", "The cluster argument is incomplete", detail)
        .at(MEMBER.cluster())
}

pub(crate) fn cluster_deletion_protected(resource_type: &str, cluster_name: &str) -> Diagnostic {
    let detail = format!(
        "The cluster has `deletion_protection = true`. This step changed nothing. To destroy the cluster, set `deletion_protection = false` in \
         {resource_type}, run `terraform apply`, and then repeat this command."
    );
    let summary = format!("The cluster {cluster_name} is protected from being destroyed");
    Diagnostic::refusal("cluster-deletion-protected", summary, detail).at(CLUSTER.deletion_protection())
}

/// The plan would destroy an existing cluster and bootstrap an empty one in its place.
pub(crate) fn cluster_replaced_by_empty(
    cluster_resource_type: &str,
    member_resource_type: &str,
    old_name: &str,
    new_name: &str,
) -> Diagnostic {
    let rename_advice = if old_name == new_name {
        String::new()
    } else {
        format!(
            "The new cluster is named {new_name} and the existing cluster {old_name}, but a cluster can't be renamed. Write `name = {old_name:?}` \
             again.\n\n"
        )
    };
    let detail = format!(
        "The plan destroys the existing cluster {old_name} and creates the empty cluster {new_name} in \
         its place. This step changed nothing.\n\n\
         {rename_advice}Take the first case that applies:\n\n\
         1. If you passed `-replace`, leave it out.\n\
         2. If you want to discard the data, remove the old cluster in one apply, and add the new \
         cluster in the next.\n\
         3. If only Terraform addresses changed, write a `moved` block for each resource that the plan \
         destroys and creates. For a module, write `from = module.<old>` and `to = module.<new>`.\n\n  moved {{\n    from = {cluster_resource_type}.<old>\n    to   = {cluster_resource_type}.<new>\n  }}\n  moved {{\n    from = {member_resource_type}.<old>\n    to   = {member_resource_type}.<new>\n  }}\n  moved {{\n    from = etcd_server.<old>\n    to   = etcd_server.<new>\n  }}"
    );
    let summary = format!("The existing cluster {old_name} would be replaced by an empty one");
    Diagnostic::refusal("cluster-replaced-by-empty", summary, detail).at(CLUSTER.name())
}

pub(crate) fn resource_at_two_addresses(resource_type: &str, resource_description: &str) -> Diagnostic {
    let detail = format!(
        "The state has {resource_description} at two resource addresses, probably because of an import. The plan deletes one of the two resources, and \
         that would delete {resource_description} itself. This step changed nothing. Only the old address has everything, such as the keys of the CAs. Remove the \
         `import` block. If `terraform state list` shows the new address, run `terraform state rm` with it. Then write this block, and \
         apply:\n\n  moved {{\n    from = {resource_type}.<old>\n    to   = {resource_type}.<new>\n  }}"
    );
    let summary = format!("The plan would delete {resource_description}, which is in the state twice");
    Diagnostic::refusal("resource-at-two-addresses", summary, detail)
}

pub(crate) fn member_server_changed(resource_type: &str, old_server: &str, new_server: &str) -> Diagnostic {
    let detail = format!(
        "The member runs on server {old_server}, but the configuration now has server {new_server} for \
         it, which would replace the member. If this happens to all members, the cluster's data would be \
         moved aside. This step changed nothing.\n\n\
         With `count`, the indexes shift when you remove a server that is not the last. To correct that:\n\n\
         1. Use `for_each` with the names of the servers as keys.\n\
         2. Write this block for each member that stays, and apply:\n\n  moved {{\n    from = {resource_type}.<name>[<number>]\n    to   = {resource_type}.<name>[\"<server>\"]\n  }}\n\n\
         To run the member on a different server, remove it in one apply, and add the new member in the \
         next."
    );
    Diagnostic::refusal("member-server-changed", "A member can't move to a different server", detail)
        .at(MEMBER.server())
}

/// The plan changes the cluster, and deletes a member that it creates at another Terraform address.
pub(crate) fn member_block_moved(resource_type: &str, server: &str) -> Diagnostic {
    let detail = format!(
        "The plan deletes the {resource_type} for server {server} at one Terraform address, and creates \
         it at another one. Since the plan also changes the cluster, all deletes would run first, and \
         the server would leave the cluster. This step changed nothing.\n\n\
         1. Write this block with the old and the new address, including any module:\n\n  moved {{\n    from = {resource_type}.<old>\n    to   = {resource_type}.<new>\n  }}\n\n\
         2. Write one for each etcd_server whose address has changed, too.\n\
         3. Apply again.\n\n\
         If no address has changed, an interrupted apply has left a deposed object. Run `terraform state \
         rm` with the address of the {resource_type} instead, and apply again: the new object takes over \
         what runs on the server."
    );
    let summary = format!("Server {server} would leave its cluster because a `moved` block is missing");
    Diagnostic::refusal("member-block-moved", summary, detail)
}

pub(crate) fn authority_swapped(ca_subject: &str) -> Diagnostic {
    let detail = format!(
        "{ca_subject} is a CA of this cluster already, in the other role: the peer CA can't become the client CA, or the reverse. Every client \
         could act as a member of the cluster. Use a new CA, one that this cluster has not used in either role."
    );
    Diagnostic::refusal("authority-swapped", "Peers and clients need separate CAs", detail).at(CLUSTER.tls())
}

/// The address of a user, role or key resource changed without a `moved` block. `resource_type` lacks the prefix
/// `etcd_`.
pub(crate) fn access_block_moved(unprefixed_resource_type: &str, resource_description: String) -> Diagnostic {
    let detail = format!(
        "The plan deletes {resource_description} and creates it again. Between these two steps, clients \
         would lack keys or permissions.\n\n\
         Take the first case that applies, and apply again:\n\n\
         1. If the plan shows the same address for both, an earlier apply was interrupted. Run \
         `terraform state rm` with the address.\n\
         2. If the indexes of `count` have shifted, use `for_each` with the names as keys, and write a \
         `moved` block for each index.\n\
         3. If blocks swap their names or prefixes, give each block a new address, since `moved` can't \
         start from an address that is in use. Move each old address to the block that now has its name \
         or prefix.\n\
         4. Otherwise write this block with the old and the new address:\n\n  moved {{\n    from = etcd_{unprefixed_resource_type}.<old>\n    to   = etcd_{unprefixed_resource_type}.<new>\n  }}"
    );
    let summary = format!("The address of an etcd_{unprefixed_resource_type} block changed without a `moved` block");
    Diagnostic::refusal("access-block-moved", summary, detail)
}

pub(crate) fn no_tunnels(server: &str) -> Diagnostic {
    let detail = "The SSH server there does not forward TCP connections. Without forwarding, the provider needs bash on the server, and \
        `MaxSessions 4` or more. This step changed nothing. Install bash and set `MaxSessions`, or write `AllowTcpForwarding local` into the \
        server's sshd_config. Then run the command again.";
    Diagnostic::refusal("no-tunnels", format!("etcd on server {server} could not be reached over SSH"), detail)
}

pub(crate) fn server_access_denied(server: &str, error: &str) -> Diagnostic {
    let detail = format!(
        "The provider has no SSH access to server {server}, so it can't check the server's state. This step changed nothing.\n\n{error}.\n\nIf \
         the login failed, correct the user and the credentials in `ssh`, or the server's authorized keys. To continue without this \
         server, give it the addresses of a different machine, remove it from the configuration, or set ETCD_ALLOW_UNREACHABLE=true for \
         this command."
    );
    Diagnostic::refusal("server-access-denied", format!("No access to server {server}"), detail).at(SERVER.ssh())
}

pub(crate) fn quorum_unreached(cluster: &str, unreachable_servers: Vec<&str>) -> Diagnostic {
    let detail = format!(
        "The cluster has a quorum, and these servers were not reached: {}. Their members would keep accepting writes after the destroy. \
         This step changed nothing. Restore SSH access to those servers, and run the command again. To leave them running instead, set \
         ETCD_ALLOW_UNREACHABLE=true.",
        unreachable_servers.join(", ")
    );
    Diagnostic::refusal("quorum-unreached", format!("The destroy would leave the cluster {cluster} running"), detail)
}

/// No server of the cluster could be reached. `errors` has the connection error of each server, by name.
pub(crate) fn cluster_unreached(cluster: &str, connect_errors_by_server: &BTreeMap<&str, String>) -> Diagnostic {
    let error_lines: Vec<String> =
        connect_errors_by_server.iter().map(|(name, reason)| format!("{name}: {reason}")).collect();
    let detail = format!(
        "The provider can't check the state of the cluster. This step changed nothing.\n\n\
         {}\n\n\
         1. Check the user and the credentials in the provider's `ssh`, and that the machine that runs \
         Terraform can reach the servers.\n\
         2. If the configuration has new addresses or new `ssh` settings for all servers, run `terraform \
         apply` once with ETCD_ALLOW_UNREACHABLE=true, also before a destroy. A refresh knows only those \
         in the state, and the apply then moves the members with their data.\n\
         3. If all of these machines are permanently lost, run the command again with \
         ETCD_ALLOW_UNREACHABLE=true. The guide \"Disaster recovery\" shows how to get the data back from a snapshot.",
        error_lines.join("\n")
    );
    let summary = format!("No server of the cluster {cluster} could be reached");
    Diagnostic::refusal("cluster-unreached", summary, detail).at(CLUSTER.servers())
}

pub(crate) fn destroy_takes_dependents(cluster: &str) -> Diagnostic {
    let detail = format!(
        "This destroy deletes a member of cluster {cluster}, and Terraform first destroys all that depends on the member. The running \
         cluster would lose this resource. This step changed nothing.\n\nTo remove a member, remove its server from the configuration, and \
         run `terraform apply`."
    );
    Diagnostic::refusal("destroy-takes-dependents", "The destroy of a member would delete this resource too", detail)
}
