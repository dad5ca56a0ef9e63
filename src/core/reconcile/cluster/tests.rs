mod fake_backend;

use std::net::{IpAddr, Ipv4Addr};

use parking_lot::Mutex;

use super::*;
use crate::membership::member_list::{MemberList, MemberListEntry};
use crate::membership::preflight;
use crate::reconcile::call_limits::DeadlineAndCancellation;
use crate::reconcile::cleanup::{CleanupReport, FailureCause, LeftoverMemberPolicy};
use crate::reconcile::cluster_change_turn::ClusterLock;
use fake_backend::FakeBackend;

fn name_set(names: &[&str]) -> BTreeSet<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

/// Builds a change to a cluster with the named servers. `before` names the servers in Terraform's state, or is `None`
/// for a new cluster.
fn cluster_change(servers: &[&str], before: Option<&[&str]>) -> ClusterChange {
    let place = |(number, name): (usize, &&str)| {
        let server = ServerWithObservedMachine {
            network: "A".to_owned(),
            private_address: private_ip(number),
            public_address: None,
            is_new_or_moved: true,
            responding_machine: None,
        };
        ((*name).to_owned(), server)
    };
    ClusterChange {
        kind: ClusterKind::Etcd,
        token: "t".into(),
        desired_servers: servers.iter().enumerate().map(place).collect(),
        prior_state: before.map(|before| PriorClusterState {
            servers: name_set(before),
            initial_members: name_set(before),
            needs_new_bootstrap_permits: false,
            is_recovering_from_quorum_loss: false,
        }),
        new_or_moved_servers: name_set(servers).difference(&name_set(before.unwrap_or_default())).cloned().collect(),
        servers_with_new_peer_port: BTreeSet::new(),
        changes_peer_addresses: false,
        servers_with_new_ssh_address: BTreeSet::new(),
        k3s_servers_with_new_member_address: BTreeSet::new(),
    }
}

fn private_ip(number: usize) -> IpAddr {
    Ipv4Addr::new(10, 0, 0, u8::try_from(number).unwrap_or(u8::MAX)).into()
}

/// Builds observations of servers that have no data and no member.
fn empty_servers(servers: &[&str]) -> ObservationsByServer {
    let observation = |name: &&str| {
        let machine = MachineIdentity { system_id: Some((*name).to_owned()), ..MachineIdentity::default() };
        let observed = ObservedClusterServer { machine, ..ObservedClusterServer::default() };
        ((*name).to_owned(), Ok(observed))
    };
    servers.iter().map(observation).collect()
}

/// Builds observations of servers that each have a running member.
fn running_servers(servers: &[&str]) -> ObservationsByServer {
    let mut all = empty_servers(servers);
    for (name, observation) in &mut all {
        if let Ok(observation) = observation {
            observation.member_is_running = true;
            observation.cluster_files.member_data_dir = Some("/var/lib/etcd/main".to_owned());
            observation.cluster_files.cluster_token = Some("t".into());
            observation.machine.installed_member_name = Some(name.clone());
        }
    }
    all
}

const ALL_SERVERS: [&str; 3] = ["a1", "b1", "c1"];

/// If a network is cut off while addresses change, the reachable servers must still get their views. Otherwise no
/// server would dial the others at their new addresses.
#[tokio::test]
async fn reachable_servers_get_peer_addresses_despite_an_unreachable_one() {
    let mut backend = FakeBackend {
        observed_servers: ObservedClusterServers {
            desired_servers: running_servers(&ALL_SERVERS),
            ..ObservedClusterServers::default()
        },
        is_bootstrapped: Some(true),
        write_failures: BTreeMap::from([
            ("b1".to_owned(), FailureCause::ConnectionLost),
            ("c1".to_owned(), FailureCause::StepFailed),
        ]),
        ..FakeBackend::default()
    };
    let done = backend.reconcile_cluster(&cluster_change(&ALL_SERVERS, Some(&ALL_SERVERS))).await;
    assert!(done.unreachable_servers.keys().eq(["b1"]) && done.write_failures_by_server.keys().eq(["c1"]));
    assert_eq!(backend.calls(), ["write views"], "nothing else is to be known");
    // A bootstrap needs all of them.
    backend.observed_servers.desired_servers = empty_servers(&ALL_SERVERS);
    let done = backend.reconcile_cluster(&cluster_change(&ALL_SERVERS, None)).await;
    assert!(done.unreachable_servers.is_empty() && done.write_failures_by_server.keys().eq(["b1", "c1"]));
}

#[tokio::test]
async fn permits_are_written_only_after_observation_and_preflight() {
    let mut backend = FakeBackend {
        observed_servers: ObservedClusterServers {
            desired_servers: empty_servers(&ALL_SERVERS),
            ..ObservedClusterServers::default()
        },
        snapshot_read_result: Some(Ok(())),
        ..FakeBackend::default()
    };
    let done = backend.reconcile_cluster(&cluster_change(&ALL_SERVERS, None)).await;
    assert_eq!(backend.calls(), ["read snapshot", "observe", "preflight a1 b1 c1", "bring", "write permits"]);
    assert!(done.wrote_to_servers && done.bootstrap_snapshot.is_some() && done.error.is_none());
    assert_eq!(done.initial_members, Some(name_set(&ALL_SERVERS)));
    // A server that has no snapshot would bootstrap an empty cluster.
    backend.failed_snapshot_uploads.insert("b1".to_owned(), "its disk is full".to_owned());
    backend.calls = Mutex::default();
    let done = backend.reconcile_cluster(&cluster_change(&ALL_SERVERS, None)).await;
    assert!(!backend.has_written_to_servers() && done.wrote_to_servers && done.failed_snapshot_uploads.len() == 1);
    backend.snapshot_read_result = Some(Err("it is damaged".to_owned()));
    backend.calls = Mutex::default();
    let done = backend.reconcile_cluster(&cluster_change(&ALL_SERVERS, None)).await;
    assert_eq!(backend.calls(), ["read snapshot"]);
    assert!(matches!(done.error, Some(ReconcileClusterError::SnapshotUnusable(_))));
}

/// Any one of the refusals in this test prevents all writes, and the preflight's listeners are stopped.
#[tokio::test]
async fn a_refused_change_writes_nothing_to_the_servers() {
    let refused = async |backend: &FakeBackend, change: &ClusterChange| {
        let done = backend.reconcile_cluster(change).await;
        assert!(!done.wrote_to_servers && !backend.has_written_to_servers(), "{:?}", backend.calls());
        // A survey for the error's text may follow.
        let last = backend.calls().into_iter().rfind(|call| call != "survey");
        assert_eq!(last.as_deref(), Some("end preflight"));
        done.error.unwrap()
    };
    let on = |desired_servers: ObservationsByServer| FakeBackend {
        observed_servers: ObservedClusterServers { desired_servers, ..ObservedClusterServers::default() },
        is_bootstrapped: Some(true),
        ..FakeBackend::default()
    };
    let mut unreachable = empty_servers(&ALL_SERVERS);
    unreachable.insert("b1".to_owned(), Err("no route".to_owned()));
    let error = refused(&on(unreachable), &cluster_change(&ALL_SERVERS, None)).await;
    assert!(matches!(error, ReconcileClusterError::BootstrapRefused(reasons) if reasons.keys().eq(["b1"])));

    let mut swapped = running_servers(&ALL_SERVERS);
    let a1 = swapped["a1"].clone();
    let b1 = swapped["b1"].clone();
    swapped.extend([("a1".to_owned(), b1), ("b1".to_owned(), a1)]);
    let mut moved = cluster_change(&ALL_SERVERS, Some(&ALL_SERVERS));
    moved.new_or_moved_servers = name_set(&["a1", "b1"]);
    let error = refused(&on(swapped), &moved).await;
    assert!(
        matches!(error, ReconcileClusterError::AddressesLeadToWrongMachines(wrong) if wrong.keys().eq(["a1", "b1"]))
    );

    let mut answered = on(running_servers(&ALL_SERVERS));
    let other = WrongMachineError::OtherMemberAtPublicAddress(private_ip(1), "b1".to_owned());
    answered.addresses_of_wrong_members.insert("a1".to_owned(), vec![other]);
    let error = refused(&answered, &moved).await;
    assert!(matches!(error, ReconcileClusterError::AddressesLeadToWrongMachines(_)));

    let mut port = on(running_servers(&["a1", "b1"]));
    port.observed_servers.desired_servers.extend(empty_servers(&["c1"]));
    let taken = preflight::ServerMeasurements {
        ports_in_use: vec![(2380, "nginx".to_owned())],
        ..preflight::ServerMeasurements::default()
    };
    port.preflight_measurements.servers.insert("c1".to_owned(), taken);
    let error = refused(&port, &cluster_change(&ALL_SERVERS, Some(&["a1", "b1"]))).await;
    assert!(matches!(error, ReconcileClusterError::PreflightFailed));
    assert!(port.calls().contains(&"preflight c1".to_owned()));

    let mut listed = on(running_servers(&["a1", "b1"]));
    listed.observed_servers.removed_servers = empty_servers(&["c1"]);
    listed.member_ids = Some(BTreeMap::from([("c1".to_owned(), 3)]));
    let error = refused(&listed, &cluster_change(&["a1", "b1"], Some(&ALL_SERVERS))).await;
    assert!(matches!(error, ReconcileClusterError::ServerRemovalRefused(refused) if refused.keys().eq(["c1"])));
}

/// A leftover member is cleaned up only under the lock, after the member list is read again.
#[tokio::test]
async fn a_removed_server_is_cleaned_up_after_peer_addresses_are_written() {
    let mut backend = FakeBackend {
        observed_servers: ObservedClusterServers {
            k3s_servers: BTreeMap::new(),
            desired_servers: running_servers(&["a1", "b1"]),
            removed_servers: running_servers(&["c1"]),
        },
        is_bootstrapped: Some(true),
        member_ids: Some(BTreeMap::from([("a1".to_owned(), 1), ("b1".to_owned(), 2)])),
        ..FakeBackend::default()
    };
    let leaves = cluster_change(&["a1", "b1"], Some(&ALL_SERVERS));
    let done = backend.reconcile_cluster(&leaves).await;
    let calls = ["observe", "survey", "write views", "survey", "lock", "survey", "clear StopAndMoveDataAside"];
    assert_eq!(backend.calls(), calls);
    assert!(
        matches!(done.removed_server_cleanup_outcomes.as_slice(), [(name, CleanupOutcome::Ran(_))] if name == "c1")
    );
    backend.calls = Mutex::default();
    backend.other_run_adds_c1_before_lock = true;
    let done = backend.reconcile_cluster(&leaves).await;
    assert!(
        matches!(done.removed_server_cleanup_outcomes.as_slice(), [(name, CleanupOutcome::Skipped(_))] if name == "c1")
    );
    // The machine stays, under another name.
    backend.calls = Mutex::default();
    let mut renamed = cluster_change(&["a1", "b1", "d1"], Some(&ALL_SERVERS));
    renamed.new_or_moved_servers = name_set(&["d1"]);
    let mut same = running_servers(&["c1"]).remove("c1").unwrap().unwrap();
    (same.member_is_running, same.cluster_files, same.machine.installed_member_name) =
        (false, ClusterFilesOnServer::default(), None);
    backend.observed_servers.removed_servers = BTreeMap::from([("c1".to_owned(), Ok(same.clone()))]);
    backend.observed_servers.desired_servers.insert("d1".to_owned(), Ok(same));
    let done = backend.reconcile_cluster(&renamed).await;
    assert!(
        done.error.is_none() && done.removed_server_cleanup_outcomes.is_empty() && backend.has_written_to_servers()
    );
    assert!(!backend.calls().iter().any(|call| call.starts_with("clear")));
}

#[tokio::test]
async fn an_unreachable_removed_server_is_reported_unless_this_run_has_vacated_it() {
    let backend = FakeBackend {
        observed_servers: ObservedClusterServers {
            k3s_servers: BTreeMap::new(),
            desired_servers: running_servers(&["a1"]),
            removed_servers: ["b1", "c1"].map(|name| (name.to_owned(), Err("down".to_owned()))).into(),
        },
        is_bootstrapped: Some(true),
        member_ids: Some(BTreeMap::from([("a1".to_owned(), 1)])),
        ..FakeBackend::default()
    };
    let session = ClusterSession::default();
    session.member_changes.record_vacated_server("b1");
    let shrink = cluster_change(&["a1"], Some(&ALL_SERVERS));
    let outcomes =
        reconcile_cluster(&backend, &session, &shrink, Duration::from_secs(1)).await.removed_server_cleanup_outcomes;
    assert!(matches!(outcomes.as_slice(), [(name, CleanupOutcome::Unreachable(_))] if name == "c1"), "{outcomes:?}");
}

#[tokio::test]
async fn an_interrupted_bootstrap_is_resumed() {
    let mut backend = FakeBackend {
        observed_servers: ObservedClusterServers {
            desired_servers: empty_servers(&ALL_SERVERS),
            ..ObservedClusterServers::default()
        },
        is_bootstrapped: Some(false),
        snapshot_read_result: Some(Ok(())),
        ..FakeBackend::default()
    };
    let again = cluster_change(&ALL_SERVERS, Some(&ALL_SERVERS));
    // These machines have forgotten the cluster, and may have had its data.
    assert!(backend.reconcile_cluster(&again).await.is_bootstrapped);
    assert_eq!(backend.calls(), ["observe", "write views"]);
    backend.calls.lock().clear();
    for observation in backend.observed_servers.desired_servers.values_mut().flatten() {
        observation.cluster_files.cluster_token = Some("t".into());
    }
    let done = backend.reconcile_cluster(&again).await;
    assert_eq!(backend.calls(), ["observe", "read snapshot", "bring", "write permits"]);
    assert!(done.bootstrap_snapshot.is_some());
    // The bootstrap permit is still there.
    for observation in backend.observed_servers.desired_servers.values_mut().flatten() {
        observation.cluster_files.has_bootstrap_permit = true;
    }
    backend.calls = Mutex::default();
    backend.reconcile_cluster(&again).await;
    assert_eq!(backend.calls(), ["observe", "write views"]);
}

/// No new permits are issued while a server is unreachable, since that server may have a voting member.
#[tokio::test]
async fn a_cluster_that_may_be_bootstrapped_gets_no_new_permits() {
    let unreachable = || Err("no route".to_owned());
    let mut desired_servers = running_servers(&["a1"]);
    desired_servers.extend(empty_servers(&["b1"]));
    desired_servers.insert("c1".to_owned(), unreachable());
    if let Some(Ok(observation)) = desired_servers.get_mut("b1") {
        observation.cluster_files.has_bootstrap_permit = true;
    }
    let backend = FakeBackend {
        observed_servers: ObservedClusterServers {
            k3s_servers: BTreeMap::new(),
            desired_servers,
            removed_servers: BTreeMap::from([("d1".to_owned(), unreachable())]),
        },
        ..FakeBackend::default()
    };
    let mut leaves = cluster_change(&ALL_SERVERS, Some(&["a1", "b1", "c1", "d1"]));
    if let Some(before) = &mut leaves.prior_state {
        before.initial_members = name_set(&ALL_SERVERS);
    }
    let done = backend.reconcile_cluster(&leaves).await;
    assert!(
        matches!(done.error, Some(ReconcileClusterError::ServerRemovalRefused(refused)) if refused.keys().eq(["d1"]))
    );
    assert!(!backend.has_written_to_servers());
}

#[tokio::test(start_paused = true)]
async fn a_k3s_member_address_does_not_change_without_a_quorum() {
    let all = ["a1", "b1", "c1"];
    let mut servers = FakeBackend { is_bootstrapped: Some(true), ..FakeBackend::default() };
    servers.observed_servers.desired_servers = empty_servers(&all);
    let change = ClusterChange {
        kind: ClusterKind::K3s { needs_new_bootstrap_permit: false },
        k3s_servers_with_new_member_address: name_set(&["c1"]),
        ..cluster_change(&all, Some(&all))
    };
    let done = servers.reconcile_cluster(&change).await;
    assert!(matches!(
        done.error,
        Some(ReconcileClusterError::ReplacedMachineMembersNotRemoved(OldMemberRemovalError::NoQuorum))
    ));
    assert!(!servers.has_written_to_servers());
}

#[tokio::test]
async fn empty_machines_are_refused_only_while_the_old_ones_hold_the_quorum() {
    const ALL_SERVERS: [&str; 3] = ["a1", "b1", "c1"];
    let machine = |name: &str, has_data: bool| {
        let mut observation = ObservedClusterServer::default();
        observation.cluster_files.member_data_dir = has_data.then(|| "data".to_owned());
        observation.machine.installed_member_name = has_data.then(|| name.to_owned());
        (name.to_owned(), Ok(observation))
    };
    let is_refused = async |relocated: &[&str], intact: &[&str]| {
        let mut servers = FakeBackend {
            is_bootstrapped: Some(true),
            old_machines: intact.iter().map(|name| machine(name, true)).collect(),
            ..FakeBackend::default()
        };
        servers.observed_servers.desired_servers =
            ALL_SERVERS.map(|name| machine(name, !relocated.contains(&name))).into();
        let change = ClusterChange {
            new_or_moved_servers: name_set(relocated),
            servers_with_new_ssh_address: name_set(relocated),
            ..cluster_change(&ALL_SERVERS, Some(&ALL_SERVERS))
        };
        let error = servers.reconcile_cluster(&change).await.error;
        assert_eq!(error.is_none(), servers.has_written_to_servers());
        matches!(error, Some(ReconcileClusterError::WouldAbandonQuorumOnOldMachines(old)) if old == name_set(intact))
    };
    assert!(is_refused(&["a1", "b1"], &["a1", "b1"]).await);
    assert!(is_refused(&["a1", "b1"], &["b1"]).await);
    assert!(is_refused(&ALL_SERVERS, &ALL_SERVERS).await);
    assert!(!is_refused(&["a1"], &["a1"]).await, "a replacement");
    assert!(!is_refused(&["a1", "b1"], &[]).await, "a recovery follows");
    assert!(!is_refused(&ALL_SERVERS, &["c1"]).await, "no quorum is left to keep");
}
