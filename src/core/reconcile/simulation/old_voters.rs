//! The raft snapshots of simulated members, and etcd 3.6's fault of counting old voters after two restarts. Both exist
//! only once a scenario has had [`Fault::LateInitialMember`].

use std::collections::BTreeMap;

use super::cluster_history::initial_member_id;
use super::etcd::Simulation;
use super::etcd_scenario;
use super::machine::{ServerId, ServerSet};
use super::provider_process::parse_server_name;
use super::scenario::{ApplyOutcome, Fault, Scenario, ScenarioRunner, ScenarioStep, SpecialEvent};
use super::shared_simulation::SharedSimulation;
use crate::membership::bootstrap::initial_etcd_ids::{MemberId, initial_cluster_id};
use crate::membership::settling::{
    AFFECTED_MINOR, CurrentMembers, ObservedSnapshots, RaftRole, RaftRoles, RaftSnapshot, SettlingState,
};
use crate::reconcile::backend_traits::{LogPosition, RaftLog, SettlingFinding};

/// More than the clients write during a usual scenario.
const SNAPSHOT_COUNT: usize = 150;

/// A member's newest raft snapshot, and the voters that its raft counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct RaftFiles {
    /// The log length that the snapshot covers; 0 without one.
    snapshot_index: usize,
    /// The log length whose voters the snapshot has.
    snapshot_voters_at: usize,
    is_snapshot_bad: bool,
    /// Whether the member's raft has stayed with the voters of its snapshot.
    is_wrong: bool,
}

impl Simulation {
    fn roles_at(&self, cluster_index: usize, log_length: usize) -> RaftRoles {
        let list = self.cluster_histories[cluster_index].member_list_at_log_length(log_length);
        list.iter().map(|(id, entry)| (u64::from(*id), RaftRole::new(!entry.is_voter))).collect()
    }

    fn cluster_id(&self, cluster_index: usize) -> u64 {
        let servers = self.cluster_histories[cluster_index].initial_members.keys();
        initial_cluster_id(&Vec::from_iter(servers.map(|server| MemberId(initial_member_id(*server).into())))).0
    }

    pub(super) fn take_due_raft_snapshots(&mut self) {
        for data in self.machines.iter_mut().filter_map(|machine| machine.data.as_mut()) {
            if self.has_late_initial_member && data.log_length > data.raft.snapshot_index + SNAPSHOT_COUNT {
                data.raft.snapshot_index = data.log_length;
                if !data.raft.is_wrong {
                    (data.raft.snapshot_voters_at, data.raft.is_snapshot_bad) = (data.log_length, false);
                }
            }
        }
    }

    pub(super) fn lose_snapshots_since_last_join(&mut self) {
        for server in 0..self.machines.len() {
            let Some(mut data) = self.machines[server].data else { continue };
            let count_at = |log_length| self.roles_at(data.cluster_index, log_length).len();
            let before_join = (0..data.log_length).rev().find(|at| count_at(*at) < count_at(data.log_length)).unwrap();
            // A recent index keeps the next regular snapshot away.
            (data.raft.snapshot_index, data.raft.snapshot_voters_at) = (data.log_length, before_join);
            self.machines[server].data = Some(data);
        }
    }

    /// Simulates the replay of the log when the member on `server` starts with this minor version.
    pub(super) fn replay_log(&mut self, server: ServerId, minor_version: u64) {
        let Some(mut data) = self.machines[server].data.filter(|_| self.has_late_initial_member) else {
            return;
        };
        let roles_at = |log_length| self.roles_at(data.cluster_index, log_length);
        let has_old_voters = data.log_length > 0
            && (data.raft.snapshot_voters_at..data.log_length).any(|at| roles_at(at) != roles_at(data.log_length));
        match minor_version {
            AFFECTED_MINOR if data.raft.is_snapshot_bad => {
                data.raft.is_wrong = true;
                self.count_event("started with old voters");
            }
            AFFECTED_MINOR if has_old_voters => {
                data.raft.snapshot_index += 1;
                data.raft.is_snapshot_bad = true;
            }
            7.. => (data.raft.is_wrong, data.raft.is_snapshot_bad) = (false, false),
            _ => {}
        }
        self.machines[server].data = Some(data);
    }

    fn observe_snapshots(&self, server: ServerId) -> Option<ObservedSnapshots> {
        let machine = &self.machines[server];
        let data = machine.data_if_running().filter(|_| machine.is_up && !machine.has_foreign_service)?;
        let snapshot = || RaftSnapshot {
            index: data.raft.snapshot_index as u64,
            roles: self.roles_at(data.cluster_index, data.raft.snapshot_voters_at),
        };
        Some(ObservedSnapshots {
            newest: (data.raft.snapshot_index > 0).then(snapshot),
            configured_count: Some(SNAPSHOT_COUNT as u64),
            earlier_finding: machine.wrong_voters_finding.clone(),
        })
    }

    /// What a refresh finds of the member on `server`, if that runs 3.6 and has a leader.
    pub(super) fn refreshed_settling_state(&self, server: ServerId) -> Option<SettlingState> {
        let machine = &self.machines[server];
        let data = machine.data_if_running().filter(|_| self.has_late_initial_member && machine.knows_leader)?;
        machine.running_settings().filter(|settings| settings.minor_version == AFFECTED_MINOR)?;
        let members = CurrentMembers {
            roles: self.roles_at(data.cluster_index, data.log_length),
            cluster_id: self.cluster_id(data.cluster_index),
            any_was_removed: false,
        };
        Some(self.observe_snapshots(server)?.settling_state(AFFECTED_MINOR, &members))
    }

    fn append_through(&mut self, server: ServerId, count: u64) -> bool {
        let data = self.machines[server].data_if_running().copied();
        let Some(data) = data.filter(|data| self.is_healthy(data.cluster_index, data.member_id)) else {
            return false;
        };
        for _ in 0..count {
            self.commit_member_list_change(data.cluster_index, |_| {});
        }
        true
    }
}

pub(super) struct SimulatedRaftLog<'a> {
    simulation: &'a SharedSimulation,
    servers: &'a ServerSet,
}

impl SharedSimulation {
    pub(super) fn raft_log<'a>(&'a self, servers: &'a ServerSet) -> Option<SimulatedRaftLog<'a>> {
        self.lock().has_late_initial_member.then_some(SimulatedRaftLog { simulation: self, servers })
    }
}

impl SimulatedRaftLog<'_> {
    async fn query<T>(&self, names: &[String], query: fn(&Simulation, ServerId) -> Option<T>) -> BTreeMap<String, T> {
        self.simulation.simulate_latency().await;
        let mut simulation = self.simulation.lock();
        simulation.take_due_raft_snapshots();
        names.iter().filter_map(|name| Some((name.clone(), query(&simulation, parse_server_name(name)?)?))).collect()
    }
}

impl RaftLog for SimulatedRaftLog<'_> {
    async fn observe_snapshots(&self, servers: &[String]) -> BTreeMap<String, ObservedSnapshots> {
        self.query(servers, Simulation::observe_snapshots).await
    }

    async fn positions(&self, servers: &[String]) -> BTreeMap<String, LogPosition> {
        let position = |simulation: &Simulation, server: ServerId| {
            let machine = &simulation.machines[server];
            let data = machine.data_if_running().filter(|_| machine.knows_leader)?;
            let index = data.log_length as u64;
            let cluster_id = simulation.cluster_id(data.cluster_index);
            Some(LogPosition { cluster_id, committed_index: index, applied_index: index })
        };
        self.query(servers, position).await
    }

    async fn append_empty_entries(&self, voters: &[String], count: u64) {
        self.simulation.simulate_latency().await;
        let mut simulation = self.simulation.lock();
        if voters.iter().filter_map(|name| parse_server_name(name)).any(|voter| simulation.append_through(voter, count))
        {
            simulation.count_event("entries appended");
        }
    }

    async fn append_empty_entry_beside(&self, server: &str) {
        let mut simulation = self.simulation.lock();
        let mut others = self.servers.iter().filter(|other| Some(**other) != parse_server_name(server));
        if others.any(|other| simulation.append_through(*other, 1)) {
            simulation.count_event("log kept moving");
        }
    }

    async fn record(&self, finding: SettlingFinding) {
        let SettlingFinding::Wrong(findings) = finding else { return };
        let mut simulation = self.simulation.lock();
        for (server, finding) in
            findings.into_iter().filter_map(|(name, finding)| Some((parse_server_name(&name)?, finding)))
        {
            if simulation.machines[server].data.is_some_and(|data| !data.raft.is_wrong) {
                simulation.record_violation(format!("s{server} is right, and is found wrong"));
            }
            simulation.count_event("found wrong");
            simulation.machines[server].wrong_voters_finding = Some(finding);
        }
    }
}

fn step() -> ScenarioStep {
    ScenarioStep::with_parallelism(5)
}

fn with_faults(faults: &[Fault]) -> ScenarioStep {
    ScenarioStep { faults_with_ticks: faults.iter().map(|fault| (0, *fault)).collect(), ..step() }
}

fn rolling_restart() -> ScenarioStep {
    ScenarioStep { changes_options: true, ..step() }
}

/// Runs the steps on three members of this minor version, and returns how often each event occurred.
fn run(seed: u64, minor_version: u64, steps: &[ScenarioStep]) -> (ApplyOutcome, BTreeMap<&'static str, usize>) {
    let scenario = etcd_scenario(seed, 3, [&[step()], steps].concat());
    let mut runner = ScenarioRunner::new(&scenario).with_minor_version(minor_version);
    runner.simulation.lock().has_late_initial_member = true;
    let outcome = runner.run_scenario(&scenario).unwrap_or_else(|violation| panic!("{violation}: {scenario:?}"));
    let events = runner.simulation.lock().event_counts.clone();
    (outcome, events)
}

#[test]
fn no_restart_after_a_change_of_the_members_brings_old_voters() {
    let swap = ScenarioStep { add_or_remove_server_mask: 0b1001, ..step() };
    let shrink = ScenarioStep { add_or_remove_server_mask: 0b1, ..step() };
    let replace = ScenarioStep { members_to_replace_mask: 0b10, ..step() };
    let reboots = ScenarioStep { special_event: Some(SpecialEvent::RestartEachByHand), ..step() };
    let upgrade = ScenarioStep { changes_version: true, parallelism: 4, ..step() };
    for seed in 0..8 {
        for (minor_version, changes) in
            [(6, vec![swap.clone()]), (6, vec![shrink.clone()]), (5, vec![replace.clone(), upgrade.clone()])]
        {
            let (outcome, events) = run(seed, minor_version, &[changes, vec![reboots.clone(); 2]].concat());
            assert_eq!(outcome, ApplyOutcome::Converged);
            assert!(events.contains_key("entries appended"), "{events:?}");
            assert!(!events.contains_key("started with old voters"), "{seed} {minor_version}: {events:?}");
        }
    }
}

#[test]
fn a_snapshot_from_before_a_removed_members_join_does_not_settle() {
    let toggle_fourth = ScenarioStep { add_or_remove_server_mask: 0b1000, ..step() };
    let removal =
        ScenarioStep { add_or_remove_server_mask: 0b1000, ..with_faults(&[Fault::LoseSnapshotsSinceLastJoin]) };
    let reboots = ScenarioStep { special_event: Some(SpecialEvent::RestartEachByHand), ..step() };
    for seed in 0..8 {
        let (_, events) = run(seed, 6, &[toggle_fourth.clone(), removal.clone(), reboots.clone(), reboots.clone()]);
        assert!(!events.contains_key("started with old voters"), "{seed}: {events:?}");
    }
}

#[test]
fn two_joins_share_their_entries() {
    let growth = ScenarioStep { add_or_remove_server_mask: 0b11000, ..step() };
    let reboots = ScenarioStep { special_event: Some(SpecialEvent::RestartEachByHand), ..step() };
    let runs = (0..8).map(|seed| run(seed, 6, &[growth.clone(), reboots.clone(), reboots.clone()]).1);
    let runs: Vec<_> = runs.collect();
    assert!(runs.iter().all(|events| !events.contains_key("started with old voters")), "{runs:?}");
    // The destroy at the end may settle the members too.
    assert_eq!(runs.iter().map(|events| events["entries appended"]).min(), Some(1));
}

#[test]
fn a_bootstrap_restarts_and_a_destroy_append_no_entries() {
    let runs = (0..8).flat_map(|seed| [run(seed, 6, &[]).1, run(seed, 6, &[rolling_restart()]).1]);
    // A delete that can't know of the destroy has to settle the others.
    let runs: Vec<_> = runs.filter(|events| !events.contains_key("left running")).collect();
    assert!(runs.iter().any(|events| events.contains_key("restart")));
    assert!(runs.iter().all(|events| !events.contains_key("entries appended")), "{runs:?}");
}

#[test]
fn a_wrong_member_is_found_and_replaced_before_others_restart() {
    for seed in 0..8 {
        let steps = [
            ScenarioStep { members_to_replace_mask: 0b10, ..step() },
            with_faults(&[Fault::CountInitialVoters(0)]),
            rolling_restart(),
        ];
        let (outcome, events) = run(seed, 6, &steps);
        assert!(matches!(outcome, ApplyOutcome::ConvergedAfterRemedies(_) | ApplyOutcome::Converged), "{outcome:?}");
        assert_eq!(
            (events.get("found wrong"), events.get("wrong member replaced")),
            (Some(&1), Some(&1)),
            "{events:?}"
        );
    }
}

#[test]
fn no_random_scenario_with_a_late_initial_member_violates_an_invariant() {
    use proptest::strategy::Strategy as _;
    let late = |mut scenario: Scenario| {
        if let Some(first) = scenario.steps.first_mut().filter(|_| !scenario.is_k3s) {
            first.faults_with_ticks.push((0, Fault::LateInitialMember));
        }
        scenario
    };
    let count = super::random_scenario_count() / 10;
    let events = super::run_random_scenarios(&super::any_scenario().prop_map(late), count).event_counts;
    assert!(events.contains_key("entries appended") || super::skips_coverage_checks(), "{events:?}");
}

impl RaftFiles {
    /// The files of a member that has started from a bad snapshot with the initial voters.
    pub(super) const COUNTING_INITIAL_VOTERS: Self =
        Self { snapshot_index: 1, snapshot_voters_at: 1, is_snapshot_bad: true, is_wrong: true };
}
