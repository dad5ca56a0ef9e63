//! The refusals that `etcd_cluster` makes itself, outside the reconcile loops. `docs/guides/codes.md` lists their
//! codes.

use crate::blocks::ownership::rebootstrap_protection::UNTAINT_ADVICE;
use crate::config::field::Field;
use crate::config::schema::cluster::CLUSTER;
use crate::etcd::certificates::Serial;
use crate::plugin::diagnostics::Diagnostic;

pub(crate) fn cluster_all_servers_changed(old_servers: &[String], reuses_machines_under_new_names: bool) -> Diagnostic {
    let advice = if reuses_machines_under_new_names {
        "This plan renames machines that stay. Rename one server in each apply, while the other servers keep their names. If the cluster \
         has only one server, add a second server first."
    } else {
        "Add the new servers in one apply, and remove the old ones in the next."
    };
    let detail = format!(
        "The plan removes all current servers of the cluster: {}. No member would be left to pass the data to the new members, so the \
         cluster would be lost. This step changed nothing. {advice}",
        old_servers.join(", ")
    );
    Diagnostic::refusal("cluster-all-servers-changed", "A cluster can't change all its servers at once", detail)
        .at(CLUSTER.servers())
}

pub(crate) fn cluster_identity_changed(attribute: Field, old_value: Option<&str>) -> Diagnostic {
    let old_value = old_value.map_or_else(String::new, |old_value| format!(" ({old_value:?})"));
    let detail = format!(
        "The configuration changes {attribute}, but the members of the cluster are running and hold data. A different {attribute} would make it a \
         different, empty cluster. This step changed nothing. Set {attribute} back to its previous value{old_value}. To run a second cluster, add another \
         etcd_cluster, with its own name, servers and ports."
    );
    Diagnostic::refusal("cluster-identity-changed", "The identity of a running cluster can't be changed", detail)
        .at(attribute)
}

pub(crate) fn cluster_restore_changed() -> Diagnostic {
    let summary = "`restore` can't be changed after the bootstrap has begun";
    let detail = "The configuration changes `restore`, which is possible only while no server has data. A server already has data from this \
        bootstrap, or the plan could not check all servers. This step changed nothing. Set `restore` back to its previous value, and apply. To \
        start over with a different snapshot, run `terraform destroy` first, which moves that data aside.";
    Diagnostic::refusal("cluster-restore-changed", summary, detail).at(CLUSTER.restore())
}

/// The members would advertise public addresses to clients, but the cluster has no TLS. `setting_came_from_import` is
/// true if the import found that setting, and the configuration does not set it.
pub(crate) fn advertised_public_without_tls(setting_came_from_import: bool) -> Diagnostic {
    let import_note = match setting_came_from_import {
        true => "The members advertise their public addresses to clients now. ",
        false => "",
    };
    let detail = format!(
        "{import_note}Without TLS, the provider has members listen for clients only on their private address. This step changed nothing. Give your \
         clients the private addresses, and set `advertise_to_clients = \"private_addresses\"` in the etcd_cluster. If the servers are \
         in several networks, set `\"names\"`, and give clients that follow the member list the lines of `endpoints.hosts_by_network`."
    );
    Diagnostic::refusal("advertised-public-without-tls", "Members without TLS can't advertise public addresses", detail)
        .at(CLUSTER.advertise_to_clients())
}

pub(crate) fn election_timeout_too_short(configured_ms: i64) -> Diagnostic {
    let detail = format!(
        "election_timeout is in milliseconds. With {configured_ms} ms, the members would keep no leader, and the cluster would lose its quorum. This \
         step changed nothing. For {configured_ms} seconds, write {configured_ms}000."
    );
    Diagnostic::refusal("election-timeout-too-short", "The election timeout is too short", detail)
        .at(CLUSTER.election_timeout())
}

pub(crate) fn cluster_token_reused() -> Diagnostic {
    let detail = "The plan replaces a cluster whose data is lost, but the configuration still sets the same `token`. With the `token` of \
        the lost cluster, the new cluster would get the same cluster ID. Clients and old members could not tell the two apart. This step \
        changed nothing. Give `token` a different value, or leave it out, and run the command again.";
    Diagnostic::refusal("cluster-token-reused", "A new cluster needs a new token", detail).at(CLUSTER.token())
}

/// `names` is what `tls.extra_names` needs in all.
pub(crate) fn certificate_names_dropped(names: Vec<&str>) -> Diagnostic {
    let detail = format!(
        "The certificates that the members present to clients have names that the new certificates get only from `tls.extra_names`. A \
         client that uses such a name could no longer connect. This step changed nothing. Put this line into `tls` of the \
         etcd_cluster:\n\n  extra_names = {names:?}"
    );
    let summary = "The adoption would drop names from the members' certificates";
    Diagnostic::refusal("certificate-names-dropped", summary, detail).at(CLUSTER.tls())
}

pub(crate) fn certificate_in_use(cluster: &str, server: &str, certificate_file: &str, serial: Serial) -> Diagnostic {
    let detail = format!(
        "The member on server {server} still uses the certificate {serial} (/etc/etcd/{cluster}/pki/{certificate_file}.crt), which `tls.revoked` lists. \
         Revoking it would cut the member off from the other members. This step changed nothing. If the server is lost, remove it from the \
         configuration first.\n\nIf the key has leaked and you still control the server, delete that file on the server, and apply without \
         this entry in `tls.revoked`: the apply issues a new certificate. Then add the entry again, and apply."
    );
    Diagnostic::refusal("certificate-in-use", "A certificate that is in use can't be revoked", detail)
        .at(CLUSTER.tls().revoked())
}

pub(crate) fn server_still_in_use(server: &str) -> Diagnostic {
    let detail = format!(
        "This run tried to remove server {server} from the cluster, but the server's member has not left. \
         The member on server {server} is running and holds data of the cluster, so the server was not \
         changed.\n\n\
         Take the case that applies:\n\n\
         1. If its etcd_member is in the state, keep server {server} in `servers`, remove the member in \
         one apply, and remove the server in the next. This is needed with `create_before_destroy`, where \
         Terraform deletes members last.\n\
         2. If the member is in no Terraform state, keep server {server} in `servers` and add its \
         etcd_member: `terraform apply` takes the member over.{UNTAINT_ADVICE}"
    );
    let summary = format!("The cluster is still in use on server {server}");
    Diagnostic::refusal("server-still-in-use", summary, detail).at(CLUSTER.servers().entry_path(server))
}

pub(crate) fn server_still_holds_data(server: &str, directory: &str) -> Diagnostic {
    let detail = format!(
        "{directory} on server {server} holds the data of a member that did not leave this cluster. That member is the last one that ran, \
         or is in no Terraform state. Put server {server} back into `servers` with an etcd_member on it, and apply. Remove the server \
         after other members have joined. If you don't need the data, move the directory away.{UNTAINT_ADVICE}"
    );
    let summary = format!("Server {server} still holds data of the cluster");
    Diagnostic::refusal("server-still-holds-data", summary, detail).at(CLUSTER.servers().entry_path(server))
}

pub(crate) fn recovery_survivor_missing(survivor: &str) -> Diagnostic {
    let detail = format!(
        "The survivor {survivor:?} has to be one of `servers`, because the recovered cluster keeps its data. Correct \
        `recovery.survivor`, or add the server to `servers`."
    );
    recovery_refusal("recovery-survivor-missing", detail).at(CLUSTER.recovery().survivor())
}

pub(crate) fn recovery_lost_server_stays(server: &str) -> Diagnostic {
    let detail = format!(
        "{server:?} is listed in `recovery.lost`, but is also in `servers`. If the cluster is still to be recovered, remove the server \
         from `servers`, together with its `etcd_server` and `etcd_member`. If the cluster has been recovered already, remove `recovery` \
         from the configuration."
    );
    recovery_refusal("recovery-lost-server-stays", detail).at(CLUSTER.recovery().lost())
}

pub(crate) fn recovery_loss_not_accepted(survivor: &str, required_phrase: &str) -> Diagnostic {
    let detail = format!(
        "The recovery creates a new cluster from the data on {survivor}. Writes that never reached {survivor} are permanently lost, and \
         no member of the old cluster can rejoin. To confirm this, write: accept_data_loss = {required_phrase:?}"
    );
    recovery_refusal("recovery-loss-not-accepted", detail).at(CLUSTER.recovery().accept_data_loss())
}

pub(crate) fn recovery_needs_one_source() -> Diagnostic {
    recovery_refusal(
        "recovery-needs-one-source",
        "Set either `survivor`, to recover from a member's data, or `snapshot_file`, to roll back to a snapshot.",
    )
    .at(CLUSTER.recovery())
}

pub(crate) fn rollback_loss_not_accepted(required_phrase: &str) -> Diagnostic {
    let detail = format!(
        "A rollback stops all members, even healthy ones, and creates a new cluster from the snapshot. All writes since the snapshot are \
         lost. To confirm this, write: accept_data_loss = {required_phrase:?}"
    );
    recovery_refusal("rollback-loss-not-accepted", detail).at(CLUSTER.recovery().accept_data_loss())
}

pub(crate) fn rollback_unknown() -> Diagnostic {
    recovery_refusal(
        "rollback-unknown",
        "A rollback has to show its snapshot in the plan, but a value of `recovery`, or the provider's `s3` or `age_identity`, is known only \
         after the apply. Write the values out, or first apply what they depend on.",
    )
    .at(CLUSTER.recovery().snapshot_file())
}

pub(crate) fn rollback_unfinished() -> Diagnostic {
    Diagnostic::refusal(
        "rollback-unfinished",
        "A rollback of this cluster is unfinished",
        super::warnings::FINISH_ROLLBACK,
    )
    .at(CLUSTER.recovery())
}

pub(crate) fn recovery_no_cluster() -> Diagnostic {
    let detail = "The plan creates this cluster, so there is nothing to recover. Remove `recovery`. To restore a cluster from a \
        snapshot, use `restore`.";
    Diagnostic::refusal("recovery-no-cluster", "There is nothing to recover", detail).at(CLUSTER.recovery())
}

pub(crate) fn recovery_unknown_server(server: &str) -> Diagnostic {
    recovery_refusal(
        "recovery-unknown-server",
        format!("{server:?} was not a server of the cluster. Correct the name in `recovery`."),
    )
    .at(CLUSTER.recovery().survivor())
}

pub(crate) fn recovery_leaving_server_unnamed(server: &str) -> Diagnostic {
    let detail = format!(
        "{server:?} is removed from `servers` in this plan, but is not listed in `recovery.lost`. If the server is permanently lost, add it to \
         `lost`. Otherwise keep it in `servers`, and remove it in a later apply."
    );
    recovery_refusal("recovery-leaving-server-unnamed", detail).at(CLUSTER.recovery().lost())
}

pub(crate) fn recovery_same_token() -> Diagnostic {
    let detail = "The configuration has a `recovery` block, but `token` is one that the cluster has or has had. The recovered cluster needs \
        a token of its own, which tells its members from the old ones. Set `token` to a new value, and run the command again.";
    Diagnostic::refusal("recovery-same-token", "A recovery needs a new token", detail).at(CLUSTER.token())
}

fn recovery_refusal(code: &'static str, detail: impl Into<String>) -> Diagnostic {
    Diagnostic::refusal(code, "Invalid `recovery` block", detail)
}

pub(crate) fn certificate_in_both_lists(serial: &Serial) -> Diagnostic {
    let detail = format!(
        "`tls.revoked` and `tls.unrevoked` both list the number {serial}. To lock its client out, remove it from `tls.unrevoked`. To let \
         the client in, remove it from `tls.revoked`."
    );
    Diagnostic::refusal("certificate-in-both-lists", "A certificate is both revoked and unrevoked", detail)
        .at(CLUSTER.tls().unrevoked())
}

pub(crate) fn cluster_token_shared(cluster: &str, other_cluster: &str) -> Diagnostic {
    let detail = format!(
        "The clusters {other_cluster} and {cluster} have the same `token`, by which the provider tells clusters apart. This step changed \
         nothing. Leave `token` out of the new cluster, or give it another one. If both clusters exist already, give one of them and its \
         resources a provider alias of their own."
    );
    Diagnostic::refusal("cluster-token-shared", "Two clusters have the same token", detail).at(CLUSTER.token())
}
