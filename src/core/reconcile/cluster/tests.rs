use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Mutex, PoisonError};

use super::*;
use crate::core::membership::member_list::{MemberList, MemberListEntry};
use crate::core::membership::preflight;
use crate::core::reconcile::cleanup::{Cause, CleanupReport, Members};
use crate::core::reconcile::limits::Limits;
use crate::core::reconcile::turn::Lock;

/// Servers that answer as a test says, and note what is asked of them.
#[derive(Default)]
struct Scripted {
    fleet: ObservedFleet,
    is_bootstrapped: Option<bool>,
    members: Option<BTreeMap<String, u64>>,
    /// Whether another run adds `c1` again before the lock is had.
    added_again: bool,
    snapshot: Option<Result<(), String>>,
    not_brought: BTreeMap<String, String>,
    findings: PreflightMeasurements,
    misdirected_addresses: BTreeMap<String, Vec<LocationError>>,
    old_machines: Each,
    failing: BTreeMap<String, Cause>,
    calls: Mutex<Vec<String>>,
}

/// A lock that is never lost.
struct Locked;

#[async_trait]
impl Lock for Locked {
    fn is_lost(&self) -> bool {
        false
    }

    async fn release(self) {}
}

impl Scripted {
    fn note(&self, call: impl Into<String>) {
        let mut calls = self.calls.lock().unwrap_or_else(PoisonError::into_inner);
        calls.push(call.into());
    }

    fn calls(&self) -> Vec<String> {
        self.calls.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn wrote(&self) -> bool {
        self.calls().iter().any(|call| call.starts_with("write"))
    }

    async fn reconcile_cluster(&self, change: &Change) -> ClusterOutcome<()> {
        reconcile_cluster(self, &Session::default(), change, Duration::from_secs(1)).await
    }
}

#[async_trait]
impl CleanupBackend for Scripted {
    async fn is_bootstrapped(&self) -> Option<bool> {
        self.is_bootstrapped
    }

    async fn clean_up(
        &self,
        servers: &BTreeSet<String>,
        members: Members,
    ) -> BTreeMap<String, Result<CleanupReport, Failure>> {
        self.note(format!("clear {members:?}"));
        servers
            .iter()
            .map(|name| (name.clone(), Ok(CleanupReport::default())))
            .collect()
    }
}

#[async_trait]
impl Admin for Scripted {
    type Survey = ();
    type Lock = Locked;
    type Error = String;

    async fn survey(&self, _: Option<&str>) -> Result<Option<()>, String> {
        self.note("survey");
        Ok(self.members.as_ref().map(|_| ()))
    }

    fn list(&self, (): &()) -> MemberList {
        let mut members = self.members.clone().unwrap_or_default();
        if self.added_again && self.calls().contains(&"lock".to_owned()) {
            members.insert("c1".to_owned(), 4);
        }
        let entry = |(server, id)| MemberListEntry {
            id,
            server: Some(server),
            server_is_in_state: true,
            has_foreign_peer_url: false,
            is_voter: true,
            has_started: true,
            is_healthy: true,
            minor_version: None,
        };
        MemberList {
            entries: members.into_iter().map(entry).collect(),
            ..MemberList::default()
        }
    }

    async fn lock(&self, (): &(), _: &Limits) -> Result<Locked, String> {
        self.note("lock");
        Ok(Locked)
    }
}

#[async_trait]
impl Backend for Scripted {
    type Observations = ();
    type Snapshot = ();

    async fn read_snapshot(&self) -> Result<Option<()>, String> {
        self.note("read snapshot");
        self.snapshot.clone().transpose()
    }

    async fn observe(&self, _: &BTreeSet<String>) {
        self.note("observe");
    }

    fn fleet(&self, (): &()) -> ObservedFleet {
        self.fleet.clone()
    }

    async fn find_misdirected_addresses(
        &self,
        _: &Self::Observations,
        _: &Each,
    ) -> BTreeMap<String, Vec<LocationError>> {
        self.misdirected_addresses.clone()
    }

    async fn observe_old_machines(&self, _: &BTreeSet<String>) -> Each {
        self.note("observe old machines");
        self.old_machines.clone()
    }

    async fn try_new_paths(&self, (): &(), _: &BTreeSet<String>) -> Vec<NewPathTest> {
        Vec::new()
    }

    async fn preflight(&self, (): &(), fresh: &BTreeSet<String>) -> PreflightMeasurements {
        self.note(format!(
            "preflight {}",
            fresh.iter().cloned().collect::<Vec<_>>().join(" ")
        ));
        self.findings.clone()
    }

    async fn end_preflight(&self, (): &()) {
        self.note("end preflight");
    }

    async fn upload_snapshot(&self, (): &()) -> BTreeMap<String, String> {
        self.note("bring");
        self.not_brought.clone()
    }

    async fn write(&self, _: Option<&()>, permit: Option<Permit<'_, ()>>) -> BTreeMap<String, Result<(), Failure>> {
        self.note(if permit.is_some() {
            "write permits"
        } else {
            "write views"
        });
        let written = self.fleet.staying.keys().map(|name| {
            let failed = self.failing.get(name).map(|cause| Failure {
                cause: *cause,
                why: "it failed".to_owned(),
            });
            (name.clone(), failed.map_or(Ok(()), Err))
        });
        written.collect()
    }
}

fn names(names: &[&str]) -> BTreeSet<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

/// A change to servers with these names. `before`: the cluster as the state has it, if it is there.
fn change(servers: &[&str], before: Option<&[&str]>) -> Change {
    let place = |(number, name): (usize, &&str)| {
        let server = LocatedServer {
            network: "A".to_owned(),
            private_address: address(number),
            public_address: None,
            is_new_or_moved: true,
            machine: None,
        };
        ((*name).to_owned(), server)
    };
    Change {
        kind: Kind::Etcd,
        token: "t".to_owned(),
        servers: servers.iter().enumerate().map(place).collect(),
        before: before.map(|before| Before {
            servers: names(before),
            initial_members: names(before),
            stranded: false,
            recovers: false,
        }),
        fresh: names(servers)
            .difference(&names(before.unwrap_or_default()))
            .cloned()
            .collect(),
        moved: BTreeSet::new(),
        reroutes: false,
        relocated: BTreeSet::new(),
        renewed: BTreeSet::new(),
    }
}

fn address(number: usize) -> IpAddr {
    Ipv4Addr::new(10, 0, 0, u8::try_from(number).unwrap_or(u8::MAX)).into()
}

/// Servers on which nothing is.
fn clean(servers: &[&str]) -> Each {
    let seen = |name: &&str| {
        let machine = MachineIdentity {
            system_id: Some((*name).to_owned()),
            ..MachineIdentity::default()
        };
        let observed = Observed {
            machine,
            ..Observed::default()
        };
        ((*name).to_owned(), Ok(observed))
    };
    servers.iter().map(seen).collect()
}

/// Servers whose members run.
fn running(servers: &[&str]) -> Each {
    let mut all = clean(servers);
    for (name, seen) in &mut all {
        if let Ok(seen) = seen {
            seen.runs = true;
            seen.holding.member_data_dir = Some("/var/lib/etcd/main".to_owned());
            seen.holding.cluster_token = Some("t".to_owned());
            seen.machine.member_name = Some(name.clone());
        }
    }
    all
}

const ALL: [&str; 3] = ["a1", "b1", "c1"];

/// Seen with a network cut off while addresses moved: no server dialled the others where they were, as one server's view was not known.
#[tokio::test]
async fn a_server_that_is_cut_off_does_not_keep_the_others_from_their_views() {
    let mut backend = Scripted {
        fleet: ObservedFleet {
            staying: running(&ALL),
            ..ObservedFleet::default()
        },
        is_bootstrapped: Some(true),
        failing: BTreeMap::from([("b1".to_owned(), Cause::CutOff), ("c1".to_owned(), Cause::Failed)]),
        ..Scripted::default()
    };
    let done = backend.reconcile_cluster(&change(&ALL, Some(&ALL))).await;
    assert!(done.unwritten.keys().eq(["b1"]) && done.failed.keys().eq(["c1"]));
    assert_eq!(backend.calls(), ["write views"], "nothing else is to be known");
    // To found it takes all of them.
    backend.fleet.staying = clean(&ALL);
    let done = backend.reconcile_cluster(&change(&ALL, None)).await;
    assert!(done.unwritten.is_empty() && done.failed.keys().eq(["b1", "c1"]));
}

#[tokio::test]
async fn permits_are_written_only_after_observation_and_preflight() {
    let mut backend = Scripted {
        fleet: ObservedFleet {
            staying: clean(&ALL),
            ..ObservedFleet::default()
        },
        snapshot: Some(Ok(())),
        ..Scripted::default()
    };
    let done = backend.reconcile_cluster(&change(&ALL, None)).await;
    assert_eq!(
        backend.calls(),
        [
            "read snapshot",
            "observe",
            "preflight a1 b1 c1",
            "bring",
            "write permits"
        ]
    );
    assert!(done.wrote && done.restored.is_some() && done.error.is_none());
    assert_eq!(done.initial_members, Some(names(&ALL)));
    // A server that has no snapshot would found an empty cluster.
    backend
        .not_brought
        .insert("b1".to_owned(), "its disk is full".to_owned());
    backend.calls = Mutex::default();
    let done = backend.reconcile_cluster(&change(&ALL, None)).await;
    assert!(!backend.wrote() && done.wrote && done.not_brought.len() == 1);
    backend.snapshot = Some(Err("it is damaged".to_owned()));
    backend.calls = Mutex::default();
    let done = backend.reconcile_cluster(&change(&ALL, None)).await;
    assert_eq!(backend.calls(), ["read snapshot"]);
    assert!(matches!(done.error, Some(ReconcileClusterError::Snapshot(_))));
}

/// Each of these is enough for nothing to be written. The preflight's listeners are stopped.
#[tokio::test]
async fn a_refusal_changes_nothing() {
    let refused = async |backend: &Scripted, change: &Change| {
        let done = backend.reconcile_cluster(change).await;
        assert!(!done.wrote && !backend.wrote(), "{:?}", backend.calls());
        // A survey for the error's text may follow.
        let last = backend.calls().into_iter().rfind(|call| call != "survey");
        assert_eq!(last.as_deref(), Some("end preflight"));
        done.error.unwrap()
    };
    let on = |staying: Each| Scripted {
        fleet: ObservedFleet {
            staying,
            ..ObservedFleet::default()
        },
        is_bootstrapped: Some(true),
        ..Scripted::default()
    };
    let mut unreached = clean(&ALL);
    unreached.insert("b1".to_owned(), Err("no route".to_owned()));
    let obstacle = refused(&on(unreached), &change(&ALL, None)).await;
    assert!(matches!(obstacle, ReconcileClusterError::BootstrapRefused(reasons) if reasons.keys().eq(["b1"])));

    let mut swapped = running(&ALL);
    let (a1, b1) = (swapped["a1"].clone(), swapped["b1"].clone());
    swapped.extend([("a1".to_owned(), b1), ("b1".to_owned(), a1)]);
    let mut moved = change(&ALL, Some(&ALL));
    moved.fresh = names(&["a1", "b1"]);
    let obstacle = refused(&on(swapped), &moved).await;
    assert!(matches!(obstacle, ReconcileClusterError::Misplaced(wrong) if wrong.keys().eq(["a1", "b1"])));

    let mut answered = on(running(&ALL));
    let other = LocationError::OtherMemberResponds(address(1), "b1".to_owned());
    answered.misdirected_addresses.insert("a1".to_owned(), vec![other]);
    let obstacle = refused(&answered, &moved).await;
    assert!(matches!(obstacle, ReconcileClusterError::Misplaced(_)));

    let mut port = on(running(&["a1", "b1"]));
    port.fleet.staying.extend(clean(&["c1"]));
    let taken = preflight::ServerMeasurements {
        ports_in_use: vec![(2380, "nginx".to_owned())],
        ..preflight::ServerMeasurements::default()
    };
    port.findings.servers.insert("c1".to_owned(), taken);
    let obstacle = refused(&port, &change(&ALL, Some(&["a1", "b1"]))).await;
    assert!(matches!(obstacle, ReconcileClusterError::Preflight));
    assert!(port.calls().contains(&"preflight c1".to_owned()));

    let mut listed = on(running(&["a1", "b1"]));
    listed.fleet.leaving = clean(&["c1"]);
    listed.members = Some(BTreeMap::from([("c1".to_owned(), 3)]));
    let obstacle = refused(&listed, &change(&["a1", "b1"], Some(&ALL))).await;
    assert!(matches!(obstacle, ReconcileClusterError::ServerRemovalRefused(refused) if refused.keys().eq(["c1"])));
}

/// A leftover member is cleared only under the lock, after the member list is read again.
#[tokio::test]
async fn a_server_leaves_after_the_others_have_their_views() {
    let mut backend = Scripted {
        fleet: ObservedFleet {
            k3s: BTreeMap::new(),
            staying: running(&["a1", "b1"]),
            leaving: running(&["c1"]),
        },
        is_bootstrapped: Some(true),
        members: Some(BTreeMap::from([("a1".to_owned(), 1), ("b1".to_owned(), 2)])),
        ..Scripted::default()
    };
    let leaves = change(&["a1", "b1"], Some(&ALL));
    let done = backend.reconcile_cluster(&leaves).await;
    let calls = [
        "observe",
        "survey",
        "write views",
        "survey",
        "lock",
        "survey",
        "clear Take",
    ];
    assert_eq!(backend.calls(), calls);
    assert!(matches!(done.left.as_slice(), [(name, Left::Ran(_))] if name == "c1"));
    backend.calls = Mutex::default();
    backend.added_again = true;
    let done = backend.reconcile_cluster(&leaves).await;
    assert!(matches!(done.left.as_slice(), [(name, Left::Untouched(_))] if name == "c1"));
    // The machine stays, under another name.
    backend.calls = Mutex::default();
    let mut renamed = change(&["a1", "b1", "d1"], Some(&ALL));
    renamed.fresh = names(&["d1"]);
    let mut same = running(&["c1"]).remove("c1").unwrap().unwrap();
    (same.runs, same.holding, same.machine.member_name) = (false, ServerContents::default(), None);
    backend.fleet.leaving = BTreeMap::from([("c1".to_owned(), Ok(same.clone()))]);
    backend.fleet.staying.insert("d1".to_owned(), Ok(same));
    let done = backend.reconcile_cluster(&renamed).await;
    assert!(done.error.is_none() && done.left.is_empty() && backend.wrote());
    assert!(!backend.calls().iter().any(|call| call.starts_with("clear")));
}

#[tokio::test]
async fn an_interrupted_bootstrap_is_resumed() {
    let mut backend = Scripted {
        fleet: ObservedFleet {
            staying: clean(&ALL),
            ..ObservedFleet::default()
        },
        is_bootstrapped: Some(false),
        snapshot: Some(Ok(())),
        ..Scripted::default()
    };
    let again = change(&ALL, Some(&ALL));
    // These machines have forgotten the cluster, and may have had its data.
    assert!(backend.reconcile_cluster(&again).await.is_bootstrapped);
    assert_eq!(backend.calls(), ["observe", "write views"]);
    backend.calls.lock().unwrap().clear();
    for seen in backend.fleet.staying.values_mut().flatten() {
        seen.holding.cluster_token = Some("t".to_owned());
    }
    let done = backend.reconcile_cluster(&again).await;
    assert_eq!(backend.calls(), ["observe", "read snapshot", "bring", "write permits"]);
    assert!(done.restored.is_some());
    // The right to found is there still.
    for seen in backend.fleet.staying.values_mut().flatten() {
        seen.holding.has_bootstrap_permit = true;
    }
    backend.calls = Mutex::default();
    backend.reconcile_cluster(&again).await;
    assert_eq!(backend.calls(), ["observe", "write views"]);
}

/// A server that does not answer may have a member with a vote.
#[tokio::test]
async fn a_cluster_that_may_be_bootstrapped_gets_no_new_permits() {
    let unreached = || Err("no route".to_owned());
    let mut staying = running(&["a1"]);
    staying.extend(clean(&["b1"]));
    staying.insert("c1".to_owned(), unreached());
    if let Some(Ok(seen)) = staying.get_mut("b1") {
        seen.holding.has_bootstrap_permit = true;
    }
    let backend = Scripted {
        fleet: ObservedFleet {
            k3s: BTreeMap::new(),
            staying,
            leaving: BTreeMap::from([("d1".to_owned(), unreached())]),
        },
        ..Scripted::default()
    };
    let mut leaves = change(&ALL, Some(&["a1", "b1", "c1", "d1"]));
    if let Some(before) = &mut leaves.before {
        before.initial_members = names(&ALL);
    }
    let done = backend.reconcile_cluster(&leaves).await;
    assert!(
        matches!(done.error, Some(ReconcileClusterError::ServerRemovalRefused(refused)) if refused.keys().eq(["d1"]))
    );
    assert!(!backend.wrote());
}

#[tokio::test(start_paused = true)]
async fn no_address_is_forgotten_without_a_quorum() {
    let all = ["a1", "b1", "c1"];
    let mut servers = Scripted {
        is_bootstrapped: Some(true),
        ..Scripted::default()
    };
    servers.fleet.staying = clean(&all);
    let change = Change {
        kind: Kind::K3s { stranded: false },
        renewed: names(&["c1"]),
        ..change(&all, Some(&all))
    };
    let done = servers.reconcile_cluster(&change).await;
    assert!(matches!(
        done.error,
        Some(ReconcileClusterError::NotRetired(OldMemberRemovalError::NoQuorum))
    ));
    assert!(!servers.wrote());
}

#[tokio::test]
async fn empty_machines_are_refused_only_while_the_old_ones_hold_the_quorum() {
    const ALL: [&str; 3] = ["a1", "b1", "c1"];
    let machine = |name: &str, has_data: bool| {
        let mut seen = Observed::default();
        seen.holding.member_data_dir = has_data.then(|| "data".to_owned());
        seen.machine.member_name = has_data.then(|| name.to_owned());
        (name.to_owned(), Ok(seen))
    };
    let is_refused = async |relocated: &[&str], intact: &[&str]| {
        let mut servers = Scripted {
            is_bootstrapped: Some(true),
            old_machines: intact.iter().map(|name| machine(name, true)).collect(),
            ..Scripted::default()
        };
        servers.fleet.staying = ALL.map(|name| machine(name, !relocated.contains(&name))).into();
        let change = Change {
            fresh: names(relocated),
            relocated: names(relocated),
            ..change(&ALL, Some(&ALL))
        };
        let obstacle = servers.reconcile_cluster(&change).await.error;
        assert_eq!(obstacle.is_none(), servers.wrote());
        matches!(obstacle, Some(ReconcileClusterError::QuorumOnOldMachines(old)) if old == names(intact))
    };
    assert!(is_refused(&["a1", "b1"], &["a1", "b1"]).await);
    assert!(is_refused(&["a1", "b1"], &["b1"]).await);
    assert!(is_refused(&ALL, &ALL).await);
    assert!(!is_refused(&["a1"], &["a1"]).await, "a replacement");
    assert!(!is_refused(&["a1", "b1"], &[]).await, "a recovery follows");
    assert!(!is_refused(&ALL, &["c1"]).await, "no quorum is left to keep");
}
