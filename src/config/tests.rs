//! Snapshots of the shared refusals and warnings, so that a reviewer reads each message as a user does.

use std::collections::BTreeMap;

use time::OffsetDateTime;

use super::distribution_wording::Distribution::{Etcd, K3s};
use super::refusals;
use super::schema::cluster::CLUSTER;
use super::warnings;
use crate::etcd::certificates::{self, CertificateInfo};
use crate::plugin::diagnostics::{Diagnostic, Severity};
use crate::plugin::path::Path;

fn render(messages: &[Diagnostic]) -> String {
    let texts = messages.iter().map(|Diagnostic { severity, code, summary, detail, path }| {
        let place = path.as_ref().map_or_else(String::new, |path| format!(" at {path}"));
        format!("=== {}{place}\n{severity:?}: {summary}\n\n{detail}\n", code.unwrap())
    });
    texts.collect::<Vec<_>>().join("\n")
}

/// A placeholder for a part of the message that the caller writes.
fn given(part: &str) -> String {
    format!("<{part}>")
}

fn ca(subject: &str, issuer: &str) -> CertificateInfo {
    let any = rcgen::generate_simple_self_signed(Vec::<String>::new()).unwrap().cert.pem();
    CertificateInfo { subject: subject.to_owned(), issuer: issuer.to_owned(), ..certificates::parse(&any).unwrap() }
}

#[test]
fn refusals() {
    let (resource_type, server, cluster) = ("etcd_member", "a1", "main");
    let errors = BTreeMap::from([("a1", given("error")), ("b1", given("error"))]);
    let replaced_by = |new_name| refusals::cluster_replaced_by_empty("etcd_cluster", resource_type, cluster, new_name);
    let refusals = vec![
        refusals::bastion_relay_changed("home", server, given("advice")),
        refusals::cluster_deletion_protected("etcd_cluster", cluster),
        replaced_by("main"),
        replaced_by("other"),
        refusals::resource_at_two_addresses("etcd_cluster", "the cluster main"),
        refusals::member_server_changed(resource_type, server, "b1"),
        refusals::member_block_moved(resource_type, server),
        refusals::authority_swapped("CN=peers"),
        refusals::access_block_moved("user", "the user app".to_owned()),
        refusals::no_tunnels(server),
        refusals::server_access_denied(server, "<error>"),
        refusals::quorum_unreached(cluster, vec!["a1", "b1"]),
        refusals::cluster_unreached(cluster, &errors),
    ];
    insta::assert_snapshot!(render(&refusals));
}

#[test]
fn warnings() {
    let (distribution, server, cluster, cluster_name) = (Etcd, "a1", "main", "main");
    let (bucket_location, new_snapshot_file) = ("s3://backups/main", "snapshots/main-r4711.db");
    let expiries = BTreeMap::from([("peers", OffsetDateTime::UNIX_EPOCH)]);
    let moved_aside = BTreeMap::from([(server.to_owned(), vec![given("directory")])]);
    let (servers, services) = ([server.to_owned()], ["etcd-link@main.service".to_owned()]);
    let (client_ca, peer_ca) = (ca("CN=clients", "CN=company"), ca("CN=peers", "CN=peers"));
    let ca_path: Path = CLUSTER.tls().peer_ca_certificate().into();
    let error = std::io::Error::other("<error>");
    let mut warnings = vec![
        warnings::directory_of_other_user(server, "/etc/etcd", "<owner and advice>"),
        super::refusals::bucket_not_encrypted(bucket_location),
        warnings::plaintext_copies_stay(bucket_location),
        warnings::lifetime_in_minutes("12m"),
        warnings::network_names_similar(["Home", "home"].into()),
        warnings::no_quorum(distribution, cluster_name, 3, 1, 0, "\n  <members>".to_owned(), given("advice")),
        warnings::cluster_split(distribution, cluster_name, [server.to_owned()].into(), vec!["b1", "c1"]),
        warnings::alarm(
            distribution,
            cluster_name,
            vec![(1, "NOSPACE".to_owned()), (255, "CORRUPT".to_owned())],
            [(1, server.to_owned())].into(),
        ),
        warnings::certificates_expired(distribution, cluster_name, server, &expiries),
        warnings::member_crash_loop(distribution, server, given("log"), Some(given("advice"))),
        warnings::member_cut_off(server),
        warnings::members_still_run("the member", server, cluster),
        warnings::member_block_renamed("etcd_member", server),
        warnings::owned_by_another_resource("member", server),
        warnings::not_deleted_from_other_cluster("The cluster main", &servers),
        warnings::cluster_lost(distribution, cluster_name),
        warnings::cluster_lost(K3s, cluster_name),
        warnings::founded_empty(distribution, cluster, &moved_aside),
        warnings::few_servers_stay(cluster, 1, "b1, c1".to_owned(), "b2, c2".to_owned()),
        warnings::server_not_observed(server, given("consequence"), given("error")),
        warnings::server_unreached(server, given("consequence"), given("error")),
        warnings::server_clock_far_off(server, given("clock")),
        warnings::provider_not_configured(),
        warnings::link_services_stopped(server, &services),
        warnings::link_keys_due(server),
        warnings::authority_shared(given("reason"), Severity::Warning),
        warnings::authority_of_unknown_issuer(&client_ca, &peer_ca),
        warnings::authority_with_issuer(&client_ca, &peer_ca, Severity::Warning),
        warnings::authority_is_intermediate(&client_ca),
        warnings::snapshot_streamed(server, "<reason>"),
        warnings::snapshot_may_be_old(server, 4711),
        warnings::bastion_relay_may_change("home", server, given("advice")),
        warnings::snapshot_file_kept(new_snapshot_file, "<kept file>"),
        warnings::snapshots_of_several_clusters("<directory>", vec![given("one"), given("other")]),
        warnings::old_snapshots_not_deleted(new_snapshot_file, &error),
    ];
    for choice in [false, true] {
        warnings.extend([
            warnings::authority_expired("CN=peers", "peer".to_owned(), given("time"), &ca_path, choice, true),
            warnings::authority_expires_soon("CN=peers", "peer".to_owned(), given("time"), &ca_path, choice, 20, None),
        ]);
    }
    insta::assert_snapshot!(render(&warnings));
}
