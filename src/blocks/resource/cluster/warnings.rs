//! The warnings of a cluster. `docs/guides/codes.md` lists their codes.

use crate::config::restart_impact::RestartImpact;
use crate::config::schema::cluster::CLUSTER;
use crate::core::membership::cluster_token::ClusterToken;
use crate::core::membership::remedy::Remedy;
use crate::core::topology::ClusterName;
use crate::etcd::layout::Layout;
use crate::etcd::manual_cleanup;
use crate::plugin::diagnostics::Diagnostic;

pub(super) const FINISH_ROLLBACK: &str = "An earlier apply has begun to stop the members for a rollback, and their data is kept as `member.before-<time>`. \
    Keep `recovery` in the cluster, or put it back with the same `snapshot_file`, and run `terraform apply`.";

pub(crate) fn revision_not_bumped() -> Diagnostic {
    let detail = "This etcd version has no `--bump-revision`. If the recovered data is behind the old cluster's, the cluster \
        now reuses revision numbers, and a watch misses those writes without an error. Restart every client that watches, such as \
        Kubernetes' API servers and controllers.";
    Diagnostic::warning("revision-not-bumped", "The revision may have gone back in the recovery", detail)
}

pub(crate) fn tls_sets_nothing() -> Diagnostic {
    let detail = "`tls` becomes an object in which nothing is set, so it revokes and rotates nothing. Terraform drops an unknown name in a \
        nested attribute: check the spelling, as in `revoked` and `ca_rotation`. If you meant the defaults, no action is needed.";
    Diagnostic::warning("tls-sets-nothing", "`tls` has no setting", detail).at(CLUSTER.tls())
}

pub(crate) fn revocation_dropped(serials: Vec<String>) -> Diagnostic {
    let lines: String = serials.iter().map(|serial| format!("\n  {serial:?},")).collect();
    let detail = format!(
        "The members trust the old CAs until the rotation's third apply has finished. This plan takes these serial numbers out of \
         `tls.revoked`, so certificates of those CAs that have not expired would work again:\n{lines}\n\nKeep them in `revoked` until \
         the rotation has finished. The guide \"A server that was stolen\" has the steps."
    );
    Diagnostic::warning("revocation-dropped", "Revoked certificates would be accepted again", detail).at(CLUSTER.tls())
}

pub(crate) fn old_certificates_stay_valid(is_restore: bool) -> Diagnostic {
    let (cause, rotation) = match is_restore {
        true => (
            "The restored cluster has your own client CA. If the lost cluster had it too, the certificates from that time work, except \
             those that were deleted before the snapshot. No delete of this state revokes them.",
            "put a new CA into `tls.client_ca_certificate`",
        ),
        false => (
            "The rollback reached no server of the old cluster. If the last apply deleted certificates after the snapshot, only those \
             servers knew, and the certificates work again.",
            "set `tls.ca_rotation` to a new value",
        ),
    };
    let detail = format!(
        "{cause} To end them, {rotation}, and take the three steps of \"Rotate the CAs\" in the guide \"TLS\"."
    );
    Diagnostic::warning("old-certificates-stay-valid", "Deleted client certificates may work again", detail)
        .at(CLUSTER.tls())
}

pub(crate) fn without_tls() -> Diagnostic {
    let detail = "Anyone who can reach the members' ports can read and change all data of the cluster. If a network of your own protects \
        every connection, no action is needed. Otherwise remove `enabled = false` from `tls` before you create the cluster: an existing \
        cluster can't be changed to TLS.";
    Diagnostic::warning("without-tls", "The cluster runs without TLS", detail).at(CLUSTER.tls().enabled())
}

pub(crate) fn leader_network_unknown(network: &str) -> Diagnostic {
    let detail = format!(
        "No server has network = {network:?}, so this entry has no effect. If that network gets servers again, no action is needed. \
         Otherwise correct the name in `leader_networks`, or remove it."
    );
    Diagnostic::warning("leader-network-unknown", "A leader network has no server", detail)
        .at(CLUSTER.leader_networks())
}

pub(crate) fn all_members_restart() -> Diagnostic {
    let detail = "A CA of the cluster has expired, and a rolling restart can't replace it. All members are stopped and started again with \
        their data. The cluster does not respond for a few seconds. Apply when your clients can tolerate that pause.";
    Diagnostic::warning("all-members-restart", "All members are restarted at once", detail)
}

/// `attribute` of `tls` has lost the CA to which the cluster is rotating.
pub(crate) fn ca_rotation_held(attribute: &'static str) -> Diagnostic {
    let detail = format!(
        "The cluster is rotating to the CA that `tls.{attribute}` had, and a rotation can't be canceled. The cluster keeps working, and \
         its members trust that CA beside the old one. Put the certificate back into `tls.{attribute}`, supply its private key, and \
         finish the rotation. Then revert the certificate, which rotates again. A CA that the cluster creates needs no key of yours."
    );
    Diagnostic::warning("ca-rotation-held", "The CA rotation stays at step 1", detail)
}

pub(crate) fn ca_rotation_waits(next_step: u8) -> Diagnostic {
    let for_clients = match next_step {
        2 => {
            "Have your clients trust `certificate_authorities.client.trusted`, and restart those that read their CA file only at startup, such as \
              Kubernetes. After step 2, a client that trusts only the old CA can't connect."
        }
        _ => {
            "Give your clients their certificates from the new client CA. After step 3, a certificate from the old CA no longer works."
        }
    };
    let detail = format!(
        "{for_clients} To take step {next_step} of 3, set `tls.ca_rotation` to a value that it has never had, and apply."
    );
    Diagnostic::warning("ca-rotation-waits", "The CA rotation waits for your clients", detail)
        .at(CLUSTER.tls().ca_rotation())
}

pub(crate) fn authorities_replaced(rotation_step_number: u8) -> Diagnostic {
    let detail = if rotation_step_number == 3 {
        "Step 3 of 3: a rolling restart removes the old CAs. If the client CA changes, a client whose certificate is from the old one can't \
         connect after this step."
    } else if rotation_step_number == 2 {
        "Step 2 of 3: the new CAs issue the members' certificates, without a restart. If the client CA changes, a client that trusts only the \
         old one can't connect after this step. The next plan says how to go on."
    } else {
        "Step 1 of 3: a rolling restart makes the members trust both the old and the new CAs. No client is affected. The next plan says how to \
         go on. If a server runs both a member and an etcd_k3s_server, one more apply restarts k3s before step 2."
    };
    Diagnostic::warning("authorities-replaced", "The CAs are being rotated", detail)
}

/// The cluster gets servers in new networks, whose round trips may change etcd's timing. `new_networks` is `None` while
/// their names are unknown.
pub(crate) fn timing_may_change(new_networks: Option<String>, impact: RestartImpact) -> Diagnostic {
    let names = new_networks.unwrap_or_else(|| "not known yet".to_owned());
    let detail = format!(
        "The cluster gets servers in new networks ({names}). The apply measures their round trips before it changes anything. If those are \
         longer than the current round trips, the apply raises heartbeat_interval and election_timeout, with a rolling restart.{} To keep \
         the current values instead, set both attributes explicitly.",
        impact.outage_note()
    );
    Diagnostic::warning("timing-may-change", "The timing of the members may change", detail)
}

pub(crate) fn election_timeout_short(
    longest_round_trip_ms: Option<f64>,
    configured_ms: i64,
    advised_ms: u32,
) -> Diagnostic {
    let round_trip_clause =
        longest_round_trip_ms.map(|ms| format!(", and the longest round trip between two servers is {ms:.0} ms"));
    let detail = format!(
        "election_timeout is {configured_ms} milliseconds{}, so members may start needless elections, or keep no leader. Raise it to {advised_ms}. \
         etcd's authors recommend at least ten round trips.",
        round_trip_clause.unwrap_or_default()
    );
    Diagnostic::warning("election-timeout-short", "The election timeout is short for this network", detail)
        .at(CLUSTER.election_timeout())
}

pub(crate) fn restore_ignored(cluster_data_is_lost: bool) -> Diagnostic {
    if cluster_data_is_lost {
        let detail = "`restore` takes effect only when a cluster is created. If this plan updates the etcd_cluster in place, it restores \
            nothing: plan again with `-replace=etcd_cluster.<name>`.";
        Diagnostic::warning("restore-ignored", "Only a replacement of the cluster restores the snapshot", detail)
            .at(CLUSTER.restore())
    } else {
        let detail = "The cluster is already bootstrapped, and keeps its current data. `restore` takes effect only when a cluster is \
            created. To replace the data with a snapshot, see the guide \"Roll back to a snapshot\".";
        Diagnostic::warning("restore-ignored", "Nothing is restored", detail).at(CLUSTER.restore())
    }
}

pub(crate) fn preflight_warnings(cluster: &str, messages: Vec<String>, codes: String) -> Diagnostic {
    let summary = format!("Preflight warnings for cluster {cluster}");
    let detail = format!("{}\n\n{codes}", messages.join("\n\n"));
    Diagnostic::warning("preflight-warnings", summary, detail).at(CLUSTER.servers())
}

pub(crate) fn failed_after_recovery(cluster: &str, data_source_description: String) -> Diagnostic {
    let detail = format!(
        "The cluster was recovered from {data_source_description}. The errors of this apply come from later steps. Keep `recovery` in the \
         configuration, correct the errors, and apply again. Keep the old machines off."
    );
    let summary = format!("Cluster {cluster} is recovered, and a later step failed");
    Diagnostic::warning("failed-after-recovery", summary, detail).at(CLUSTER.recovery())
}

/// The plan rolls the cluster back to the snapshot in `snapshot_file`. `snapshot_time_phrase` is a text such as "was
/// taken at …".
pub(crate) fn rollback_planned(
    cluster: &str,
    snapshot_file: &str,
    snapshot_time_phrase: String,
    snapshot_revision: i64,
) -> Diagnostic {
    let detail = format!(
        "The snapshot {snapshot_file} {snapshot_time_phrase}, and has the revision {snapshot_revision}. The apply stops all members, renames their data, and starts a new \
         cluster from that snapshot, with the same CAs and endpoints. All later writes are lost, and users that were deleted since are back. If you don't want that, don't apply this \
         plan. Once an apply has stopped the members, it has to be finished."
    );
    Diagnostic::warning("rollback-planned", format!("Cluster {cluster} will be rolled back"), detail)
        .at(CLUSTER.recovery())
}

pub(crate) fn rollback_continues() -> Diagnostic {
    Diagnostic::warning("rollback-continues", "This plan continues an unfinished rollback", FINISH_ROLLBACK)
        .at(CLUSTER.recovery())
}

pub(crate) fn rollback_disables_auth() -> Diagnostic {
    let detail = "The cluster has authentication (RBAC) enabled, and the snapshot does not. After the rollback, every client certificate has \
        full access until authentication is enabled again. An `etcd_auth` in this configuration does that at the end of the same apply. \
        Otherwise create the users again, and enable it yourself.";
    Diagnostic::warning("rollback-disables-auth", "The rollback disables authentication", detail).at(CLUSTER.recovery())
}

pub(crate) fn snapshot_has_alarm(cluster: &str) -> Diagnostic {
    let detail = format!(
        "The members held different data when the snapshot was taken, and a snapshot does not say which member it is from. The new \
         cluster inherits the alarm and refuses writes, so the apply will end with an error. If you trust this data, then run `sudo \
         etcdctl-{cluster} alarm disarm` on a server, and apply again. Otherwise choose an earlier snapshot."
    );
    Diagnostic::warning("snapshot-has-alarm", "The snapshot has the alarm CORRUPT", detail)
}

pub(crate) fn snapshot_of_other_cluster(cluster: &str, named: &str) -> Diagnostic {
    let detail = format!(
        "By its file name, the snapshot is from the cluster {named}. The cluster {cluster} gets all its keys, users and roles. If you \
         don't intend that, choose another `snapshot_file`."
    );
    Diagnostic::warning("snapshot-of-other-cluster", "The snapshot is named for another cluster", detail)
}

/// The configured rollback does not run, because `accept_data_loss` names a different token than the state has.
pub(crate) fn rollback_inert(acknowledged_token: &ClusterToken, current_token: &ClusterToken) -> Diagnostic {
    let detail = format!(
        "`accept_data_loss` gives up the cluster with the token {acknowledged_token}, and this cluster has the token {current_token}. The snapshot is not \
         read. If the rollback was interrupted, apply this plan to finish it. Then remove `recovery`. For another rollback, put its token into the sentence."
    );
    Diagnostic::warning("rollback-inert", "`recovery` has no effect", detail).at(CLUSTER.recovery().accept_data_loss())
}

pub(crate) fn cluster_rolled_back(cluster: &str, snapshot_file: &str) -> Diagnostic {
    let detail = format!(
        "The members of this apply continue from {snapshot_file}. On each server that the apply reached, any old member is stopped, and its \
         data is in `member.before-<time>` in the data directory. What is left to do:\n\n  1. Keep lost or replaced machines off, or delete them.\n  2. Restart the \
         clients that watch keys. Some, such as Traefik, keep old values without an error.\n  3. Remove `recovery`, and apply."
    );
    Diagnostic::warning("cluster-rolled-back", format!("Cluster {cluster} is rolled back"), detail)
        .at(CLUSTER.recovery())
}

pub(crate) fn cluster_recovered(cluster: &str, survivor: &str) -> Diagnostic {
    let detail = format!(
        "The cluster has a quorum again, with the data of {survivor}. What is \
         left to do:\n\n  1. Keep lost or replaced machines off, or delete them.\n  2. Restart the clients that watch keys. Some, such as \
         Traefik, keep old values without an error.\n  3. If servers were lost, add new ones, so that the cluster tolerates a failure \
         again."
    );
    Diagnostic::warning("cluster-recovered", format!("Cluster {cluster} is recovered"), detail).at(CLUSTER.recovery())
}

/// Machines of the old cluster that a recovery or rollback can't stop may form a second cluster. `lost_servers` is
/// `None` if the lost servers alone are not a quorum.
pub(crate) fn recovery_leaves_quorum(cluster: &str, lost_servers: Option<Vec<&str>>) -> Diagnostic {
    let subject = match lost_servers {
        Some(lost_servers) => format!("The lost servers {} are", lost_servers.join(", ")),
        None => "If new machines have taken the names of servers, the old machines may be".to_owned(),
    };
    let detail = format!(
        "{subject} a quorum of the old cluster. If they come back, they stop themselves only once they reach the new cluster. \
         Until then they accept writes from your clients, which the new cluster never gets. Delete those machines, or run this \
         as root on each of them before clients can reach it:\n\n  {}\n\nIf you can do neither, rotate the CAs after the recovery \
         (`tls.ca_rotation`). See \"Shut the old members out\" in the guide \"Recover from quorum loss\".",
        crate::host::manual_commands::stop_and_disable_on_any_init_system(&[format!("etcd-{cluster}")])
    );
    Diagnostic::warning("recovery-leaves-quorum", "The old machines could form a second cluster", detail)
        .at(CLUSTER.recovery().lost())
}

pub(crate) fn server_not_written(server: &str, may_have_been_written: bool, reason: &str) -> Diagnostic {
    let verb = if may_have_been_written { "may be" } else { "are" };
    let summary = format!("Server {server} was not reached");
    let detail = format!(
        "The server's /etc/hosts and its member's configuration {verb} unchanged, and so {verb} the peer addresses that the server uses. A \
         later apply brings them up to date. If the machine is permanently lost, remove it from the configuration. If a different machine \
         replaces it, write that machine's addresses into the etcd_server. {reason}"
    );
    Diagnostic::warning("server-not-written", summary, detail).at(CLUSTER.servers().entry_path(server))
}

pub(crate) fn server_not_cleared(cluster: &str, server: &str, reason: &str) -> Diagnostic {
    let layout = ClusterName::parse(cluster).ok().and_then(|name| Layout::new(&name, None).ok());
    let command = layout.map(|layout| manual_cleanup::cleanup_command(&layout)).unwrap_or_default();
    let detail = format!(
        "The server could not be reached, so the cluster's block in its /etc/hosts, /etc/etcd/{cluster} and any SSH links remain there: \
         {reason}\nA new machine at its address needs nothing. If the old machine comes back, run the command from the warning about its \
         member there, as root. If there is no such warning, run:\n\n  {command}"
    );
    Diagnostic::warning("server-not-cleared", format!("Server {server} was not cleaned up"), detail)
}

pub(crate) fn server_of_another_cluster(server: &str, other_cluster_token: &ClusterToken) -> Diagnostic {
    let detail = format!(
        "The server belongs to a different cluster with the same name, whose token is {other_cluster_token:?}. The files of that cluster were not \
            touched. No action is needed if you expect that cluster on {server}. Otherwise check whether the server's addresses lead to the \
            right machine."
    );
    Diagnostic::warning("server-of-another-cluster", format!("Server {server} was left as it is"), detail)
}

pub(crate) fn server_of_another_member(server: &str, other_member_name: &str) -> Diagnostic {
    let detail = format!(
        "The machine holds a different member of the same cluster, {other_member_name}. The files of that member were not touched. No action is needed \
         if you renamed the server, or gave its address to {other_member_name}. Otherwise check whether the addresses of {server} lead to the right \
         machine."
    );
    let summary = format!("Server {server} holds another member, and was left as it is");
    Diagnostic::warning("server-of-another-member", summary, detail)
}

pub(crate) fn data_kept(server: &str, directory: &str) -> Diagnostic {
    let detail = format!(
        "The provider removed a member that was in no Terraform state. The member's data is in {directory} on the server. No action is \
         needed. When you no longer need that data, delete it on {server} to free the disk space."
    );
    Diagnostic::warning("data-kept", format!("Data was kept on server {server}"), detail)
}

pub(crate) fn authority_keys_unknown(cluster: &str, is_adopted: bool) -> Diagnostic {
    let detail = if is_adopted {
        "The cluster was imported, but the provider's configuration lacks a private key of the CAs that the members trust now. Adopted \
         members get new certificates, and issuing them needs the private keys of the peer CA and the client CA. Set both keys in the \
         provider (certificate_authorities), as `peer_private_key` and `client_private_key` under the cluster's name, and apply. Until then \
         nothing is changed on any server.".to_owned()
    } else {
        format!(
            "The cluster was imported without the private keys of its CAs. The keys were only in the lost state, and are on no server. The \
             members keep running as they are. But without the keys no certificate can be issued, and no member can join. If you have the \
             keys, set them in the provider (certificate_authorities).\n\n{}",
            Remedy::RotateCas
        )
    };
    let summary = format!("The private keys of the CAs of {cluster} are not known");
    Diagnostic::warning("authority-keys-unknown", summary, detail).at(CLUSTER.certificate_authorities())
}

/// The members of an imported cluster run with different options. Each of `differing_option_lines` has one option with
/// its value on one server.
pub(crate) fn adoption_options_differ(differing_option_lines: Vec<String>) -> Diagnostic {
    let detail = format!(
        "One `config` for all members would change these options. A member can't start with an address of another server. Give each member \
         its own value, for example from a map by `each.key`:\n\n  {}",
        differing_option_lines.join("\n  ")
    );
    Diagnostic::warning("adoption-options-differ", "The members' options differ", detail)
}

/// The plan makes members without TLS listen on public addresses. Each of `server_and_address_descriptions` names a
/// server with its public address and port.
pub(crate) fn plain_port_opens(server_and_address_descriptions: Vec<String>) -> Diagnostic {
    let detail = format!(
        "With a `public_address`, these members listen for peers on all addresses: {}. {}.",
        server_and_address_descriptions.join(", "),
        crate::core::topology::PUBLIC_PORT_WITHOUT_TLS_ADVICE
    );
    Diagnostic::warning("plain-port-opens", "The plan opens ports without TLS", detail).at(CLUSTER.servers())
}

pub(crate) fn adoption_options_dropped(options: Vec<&str>) -> Diagnostic {
    let detail = format!(
        "The running etcd ignores these options, or the provider sets them anyway: {}. They are not imported, and no action is needed.",
        options.join(", ")
    );
    Diagnostic::warning("adoption-options-dropped", "Some options of the members have no effect", detail)
}

/// After the adoption, the members will advertise other client URLs than their current ones.
pub(crate) fn advertised_kind_changes(current_urls: Vec<&str>) -> Diagnostic {
    let detail = format!(
        "The members advertise {} to clients. After the adoption they advertise their private addresses, unless `advertise_to_clients` \
         of the etcd_cluster says otherwise. Check that clients which follow the member list, such as Patroni, reach those addresses.",
        current_urls.join(", ")
    );
    Diagnostic::warning("advertised-kind-changes", "The members will advertise other client URLs", detail)
}

pub(crate) fn advertised_private_across_networks(servers: Vec<&str>) -> Diagnostic {
    let detail = format!(
        "The members on {} advertise their private addresses, and the cluster has several networks. In another network, such an address \
         leads nowhere, or to a different machine or member without an error. Set `advertise_to_clients` to \"names\" or \
         \"public_addresses\", or configure clients not to follow the member list.",
        servers.join(", ")
    );
    let summary = "Private addresses mislead clients in other networks";
    Diagnostic::warning("advertised-private-across-networks", summary, detail).at(CLUSTER.advertise_to_clients())
}

pub(crate) fn replaced_data_moved_aside(server: &str, path: &str) -> Diagnostic {
    let detail = format!(
        "The server had a stopped member of this cluster from before a recovery or a rollback. That data is now in {path}, and may have \
         writes that the cluster lost. Delete it when you no longer need them."
    );
    Diagnostic::warning("replaced-data-moved-aside", format!("The old data of server {server} was moved aside"), detail)
}
