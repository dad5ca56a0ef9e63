//! Snapshots of the shared refusals and warnings, so that a reviewer reads each message as a user does.

use std::collections::{BTreeMap, BTreeSet};

use strum::VariantNames;
use time::OffsetDateTime;

use super::distribution_wording::Distribution::{Etcd, K3s};
use super::refusals::SharedRefusal;
use super::schema::cluster::CLUSTER;
use super::warnings::SharedWarning;
use crate::etcd::certificates::{self, CertificateInfo};
use crate::plugin::diagnostics::{Diagnostic, Severity};
use crate::plugin::path::Path;

/// Renders the messages, which must have each of `codes` at least once.
fn render(messages: Vec<impl Into<Diagnostic>>, codes: &[&str]) -> String {
    let messages: Vec<Diagnostic> = messages.into_iter().map(Into::into).collect();
    let rendered_codes: BTreeSet<&str> = messages.iter().filter_map(|message| message.code).collect();
    assert_eq!(rendered_codes, codes.iter().copied().collect());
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
    use SharedRefusal::*;
    let (resource_type, server, cluster) = ("etcd_member", "a1", "main");
    let errors = BTreeMap::from([("a1", given("error")), ("b1", given("error"))]);
    let replaced_by = |new_name| WouldReplaceClusterByEmptyOne {
        cluster_resource_type: "etcd_cluster",
        member_resource_type: resource_type,
        old_name: cluster,
        new_name,
    };
    let refusals = vec![
        WouldChangeRelayOfTerraformsSshLink {
            outbound_only_server: "home",
            relay_server: server,
            advice: given("advice"),
        },
        ClusterDeletionProtected { resource_type: "etcd_cluster", cluster_name: cluster },
        replaced_by("main"),
        replaced_by("other"),
        StateHasResourceTwice { resource_type: "etcd_cluster", resource_description: "the cluster main" },
        WouldMoveMemberToOtherServer { resource_type, old_server: server, new_server: "b1" },
        MemberWouldLeaveWithoutMovedBlock { resource_type, server },
        PeerAndClientCaSwapped { ca_subject: "CN=peers" },
        AccessResourceLacksMovedBlock {
            unprefixed_resource_type: "user",
            resource_description: "the user app".to_owned(),
        },
        SshForwardingDisabled { server },
        NoSshAccessToServer { server, error: "<error>" },
        DestroyWouldLeaveQuorumRunning { cluster, unreachable_servers: vec!["a1", "b1"] },
        ClusterUnreachable { cluster, connect_errors_by_server: &errors },
    ];
    insta::assert_snapshot!(render(refusals, SharedRefusal::VARIANTS));
}

#[test]
fn warnings() {
    use SharedWarning::*;
    let (distribution, server, cluster, cluster_name) = (Etcd, "a1", "main", "main");
    let (bucket_location, new_snapshot_file) = ("s3://backups/main", "snapshots/main-r4711.db");
    let expiries = BTreeMap::from([("peers", OffsetDateTime::UNIX_EPOCH)]);
    let moved_aside = BTreeMap::from([(server.to_owned(), vec![given("directory")])]);
    let (servers, services) = ([server.to_owned()], ["etcd-link@main.service".to_owned()]);
    let (client_ca, peer_ca) = (ca("CN=clients", "CN=company"), ca("CN=peers", "CN=peers"));
    let ca_path: Path = CLUSTER.tls().peer_ca_certificate().into();
    let error = std::io::Error::other("<error>");
    let mut warnings = vec![
        DirectoryOfOtherUser { server, directory: "/etc/etcd", advice: "<owner and advice>" },
        BucketSnapshotsNotEncrypted { bucket_location, severity: Severity::Error },
        UnencryptedSnapshotsRemain { bucket_location },
        CertificateLifetimeIsInMinutes { lifetime: "12m" },
        NetworkNamesSimilar { names: ["Home", "home"].into() },
        NoQuorum {
            distribution,
            cluster_name,
            voters: 3,
            healthy_voters: 1,
            unreachable_voters: 0,
            down_members_text: "\n  <members>".to_owned(),
            advice: given("advice"),
        },
        SplitBrain {
            distribution,
            cluster_name,
            first_partition_members: [server.to_owned()].into(),
            second_partition_members: vec!["b1", "c1"],
        },
        AlarmRaised {
            distribution,
            cluster_name,
            member_ids_and_alarms: vec![(1, "NOSPACE".to_owned()), (255, "CORRUPT".to_owned())],
            member_names: [(1, server.to_owned())].into(),
        },
        CertificatesExpired { distribution, cluster_name, server, expiry_by_purpose: &expiries },
        CrashLoop { distribution, server, log: given("log"), advice: Some(given("advice")) },
        MemberHasNoLeader { server },
        DeleteLeftLastMembersRunning { member_noun: "the member", server, cluster },
        MemberLacksMovedBlock { resource_type: "etcd_member", server },
        DeleteSkippedMemberOfOtherOwner { member_noun: "member", server },
        DeleteSkippedOtherClustersServers { resource_description: "The cluster main", servers: &servers },
        ClusterDataLost { distribution, cluster_name },
        ClusterDataLost { distribution: K3s, cluster_name },
        BootstrappedWithoutEarlierData { distribution, cluster, moved_aside_dirs_by_server: &moved_aside },
        PlanShrinksClusterBeforeAdding {
            cluster,
            smallest_member_count: 1,
            removed_servers: "b1, c1".to_owned(),
            added_servers: "b2, c2".to_owned(),
        },
        ServerStateUnreadable { server, consequence: given("consequence"), error: given("error") },
        ServerUnreachable { server, consequence: given("consequence"), error: given("error") },
        ServerClockFarOff { server, clock_description: given("clock") },
        ProviderConfigUnknownInPlan,
        ConnectivityServicesStopped { server, stopped_services: &services },
        SshLinkKeysDueForRotation { server },
        PeersAndClientsShareCa { reason: given("reason"), severity: Severity::Warning },
        ClientCaHasUnknownIssuer { client_ca: &client_ca, peer_ca: &peer_ca },
        SnapshotStreamed { member: server, why_not_saved: "<reason>" },
        SnapshotFromMemberWithoutLeader { member: server, revision: 4711 },
        MayChangeRelayOfTerraformsSshLink {
            outbound_only_server: "home",
            relay_server: server,
            advice: given("advice"),
        },
        FileAtPathKept { new_snapshot_file, kept_file: "<kept file>" },
        SnapshotsOfSeveralClusters { directory: "<directory>", series_lines: vec![given("one"), given("other")] },
        PruningOldSnapshotsFailed { new_snapshot_file, error: &error },
    ];
    for choice in [false, true] {
        warnings.extend([
            CaExpired {
                subject: "CN=peers",
                peer_or_client: "peer".to_owned(),
                expiry: given("time"),
                attribute_path: &ca_path,
                is_user_supplied: choice,
                is_used_by_cluster: true,
            },
            CaExpiresSoon {
                subject: "CN=peers",
                peer_or_client: "peer".to_owned(),
                expiry: given("time"),
                attribute_path: &ca_path,
                is_user_supplied: choice,
                days_left: 20,
                missing_step: None,
            },
        ]);
    }
    insta::assert_snapshot!(render(warnings, SharedWarning::VARIANTS));
}
