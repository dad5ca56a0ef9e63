//! A simulation of whole clusters, with random servers, configurations, faults and interruptions. It drives the
//! production loops ([`super::cluster`], [`super::member`], [`super::member_removal`], [`super::quorum_loss_recovery`],
//! [`super::maintenance`]), for etcd and for k3s. A violated invariant fails the scenario.
//!
//! * [`machine`], [`cluster_history`], [`etcd`]: the servers, the replicated log, and etcd's own behavior.
//! * [`cluster`], [`member`], [`member_removal`], [`quorum_loss_recovery`], [`snapshot_rollback`], [`maintenance`]: the
//!   backends that perform the steps of the loops.
//! * [`old_voters`]: raft snapshots, and the voters that etcd 3.6 takes from them.
//! * [`fixed_scenarios`]: scenarios that are spelled out instead of generated.
//! * [`provider_process`]: processes of the provider.
//! * [`terraform`]: refresh, plan, and the calls in any order.
//! * [`invariants`]: the invariants that must hold whenever the provider acts.
//! * [`scenario`]: the user's changes, the faults between them, and the ending, in which the user follows the remedies
//!   to a healthy cluster.
//! * [`shared_simulation`]: the shared state, and simulated time.
//!
//! `WORLD_STORIES=100000 cargo test --lib reconcile::simulation` runs that many new scenarios.

mod call_outcome;
mod cluster;
mod cluster_history;
mod etcd;
mod fixed_scenarios;
mod invariants;
mod machine;
mod maintenance;
mod member;
mod member_removal;
mod old_voters;
mod provider_process;
mod quorum_loss_recovery;
mod rng;
mod scenario;
mod server_ids;
mod shared_simulation;
mod snapshot_rollback;
mod terraform;

use std::cell::RefCell;
use std::collections::BTreeMap;

use proptest::prelude::*;
use proptest::strategy::ValueTree as _;
use proptest::test_runner::{Config, FileFailurePersistence, RngAlgorithm, TestError, TestRng, TestRunner};

use etcd::InvariantViolation;
use scenario::{
    ApplyOutcome, DiskIncidentWithIntactData, Fault, Scenario, ScenarioRunner, ScenarioStep, SpecialEvent,
    any_bad_address_scenario, any_blocked_join_scenario, any_disk_incident_scenario, any_inconsistency_scenario,
    any_maintenance_scenario, any_rollback_scenario, any_scenario,
};

use crate::membership::cluster_token::ClusterTokenBuf;

const DEFAULT_SCENARIO_COUNT: u32 = 2000;

fn random_scenario_count() -> u32 {
    let setting = std::env::var("WORLD_STORIES").ok();
    setting.and_then(|number| number.parse().ok()).unwrap_or(DEFAULT_SCENARIO_COUNT)
}

/// Whether only violated invariants fail a test, and missing coverage does not. `tests/mutants` sets this, because a
/// mutant has to break an invariant to count as caught.
fn skips_coverage_checks() -> bool {
    std::env::var_os("WORLD_ONLY_RULES").is_some()
}

/// Builds a scenario for a new etcd cluster, with one provider process.
fn etcd_scenario(seed: u64, initial_member_count: usize, steps: Vec<ScenarioStep>) -> Scenario {
    Scenario {
        seed,
        initial_member_count,
        provider_process_count: 1,
        bootstraps_from_snapshot: false,
        is_k3s: false,
        steps,
    }
}

/// The events that must each occur in at least one scenario. Otherwise the scenarios could pass without exercising
/// them.
const EVENTS_SCENARIOS_MUST_COVER: &[&str] = &[
    "found",
    "permits",
    "join",
    "write",
    "restart",
    "snapshot",
    "leader moved",
    "voter removed",
    "learner removed",
    "set aside",
    "waited for the lock",
    "waited for a successor",
    "stopped together",
    "left to rest",
    "left running",
    "started out of turn",
    "another port",
    "downgrade",
    "another address",
    "connected again",
    "kept in the map",
    "misplaced",
    "port taken",
    "view not written",
    "founded from a snapshot",
    "restored leases revoked",
    "certificates revoked",
    "cut off while it was cleared",
    "created before the delete",
    "left to its new object",
    "data copied",
    "copy replaced",
    "adopted",
    "gone back",
    "recovered",
    "recovered as advised",
    "recovery refused for other data",
    "member that can't start replaced",
    "left to another cluster",
    "reinstalled",
    "k3s founded",
    "k3s joined",
    "k3s promoted",
    "k3s started without a quorum",
];

/// The names of the situations in which the provider's advice is known not to lead to a healthy cluster. They
/// are the exceptions to rule 15 of `docs/architecture.md`.
const KNOWN_UNRECOVERABLE_SITUATIONS: &[&str] = &[
    // A running copy of another member counts as a vote, so the plan blames the peer ports for a lost quorum.
    "copy without a leader",
    // A running member's old list shows a quorum, so the plan blames the peer ports for a lost quorum.
    "outdated member list",
    // The only server with data is wiped while others try to join it. Each of them says to wait for another one's
    // bootstrap.
    "k3s without its founder",
    // The plan says to restore a snapshot or the database of a damaged voter, which is not simulated. It does not
    // offer the learner as a survivor.
    "only a learner is whole",
    // The plan says to bring back a voter whose server the state lacks. The simulated user gets out only by a
    // recovery, if that voter has lost its data.
    "voter without a server",
    // A dead voter whose server the state lacks blocks restarts and joins. Only a member's refresh says to remove it,
    // and the state has no member.
    "unknown voter without a warning",
    // A server that was added while it was down has files of another cluster. The refusal says to use a different
    // server, and the simulated user only returns to the servers of the state.
    "server of another k3s cluster",
    // The only member is damaged while the cluster grows, so its resource knows no other voter. The advised `-replace`
    // is refused as that of the last member.
    "damaged member with an old state",
    // After half an upgrade, a plan adds servers and keeps only members that have lost their data. It is refused with
    // either `version`, and does not say to keep a running member.
    "swap of all running members",
];

/// Statistics about the scenarios that have run so far.
#[derive(Debug, Default)]
struct ScenarioStats {
    scenarios_run: usize,
    scenarios_converged: usize,
    unrecoverable_situations: Vec<String>,
    event_counts: BTreeMap<&'static str, usize>,
}

impl ScenarioStats {
    fn run_and_record(&mut self, scenario: &Scenario) -> Result<(), InvariantViolation> {
        let mut runner = ScenarioRunner::new(scenario);
        match runner.run_scenario(scenario) {
            Ok(outcome) => {
                self.scenarios_converged +=
                    usize::from(matches!(outcome, ApplyOutcome::Converged | ApplyOutcome::ConvergedAfterRemedies(_)))
            }
            Err(name) if KNOWN_UNRECOVERABLE_SITUATIONS.contains(&name.as_str()) => {
                self.unrecoverable_situations.push(name)
            }
            Err(violation) => return Err(violation),
        }
        self.scenarios_run += 1;
        for (event, count) in std::mem::take(&mut runner.simulation.lock().event_counts) {
            *self.event_counts.entry(event).or_default() += count;
        }
        Ok(())
    }

    fn assert_few_unrecoverable_scenarios(&self) {
        assert!(
            self.unrecoverable_situations.len() <= 4 + self.scenarios_run / 400,
            "{:?}",
            self.unrecoverable_situations
        );
    }

    fn uncovered_events(&self) -> Vec<&'static str> {
        EVENTS_SCENARIOS_MUST_COVER.iter().copied().filter(|event| !self.event_counts.contains_key(event)).collect()
    }
}

/// Runs random scenarios, and checks that none violates an invariant, that together they cover all required events, and
/// that most of them converge.
#[test]
fn no_random_scenario_violates_an_invariant() {
    let strategy = any_scenario();
    let mut stats = run_random_scenarios(&strategy, random_scenario_count());
    if skips_coverage_checks() {
        return;
    }
    // Rare cases may need more scenarios.
    let mut runner = TestRunner::deterministic();
    let max_scenarios = stats.scenarios_run + 10_000;
    while stats.scenarios_run < 400 || (stats.scenarios_run < max_scenarios && !stats.uncovered_events().is_empty()) {
        let scenario = strategy.new_tree(&mut runner).unwrap().current();
        if let Err(violation) = stats.run_and_record(&scenario) {
            panic!("{violation}\n{scenario:#?}\n{}", ScenarioRunner::replay_and_return_log_tail(&scenario));
        }
    }
    assert!(stats.uncovered_events().is_empty(), "{:?}: {stats:?}", stats.uncovered_events());
    stats.assert_few_unrecoverable_scenarios();
    assert!(stats.scenarios_converged * 8 > stats.scenarios_run * 5, "too few converged: {stats:?}");
}

#[test]
fn no_maintenance_action_violates_an_invariant() {
    run_random_scenarios(&any_maintenance_scenario(), random_scenario_count() / 5);
}

#[test]
fn a_member_with_intact_data_stays_listed_after_a_disk_incident() {
    run_random_scenarios(&any_disk_incident_scenario(), random_scenario_count() / 5);
}

#[test]
fn no_change_spreads_corrupt_data_or_applies_an_outdated_state() {
    let event_counts = run_random_scenarios(&any_inconsistency_scenario(), random_scenario_count() / 5).event_counts;
    let coverage = ["damaged member replaced", "older state applied"].map(|event| event_counts.contains_key(event));
    assert!(coverage == [true; 2] || skips_coverage_checks(), "{event_counts:?}");
}

#[test]
fn no_member_is_removed_if_its_replacement_can_not_join() {
    let event_counts = run_random_scenarios(&any_blocked_join_scenario(), random_scenario_count() / 10).event_counts;
    let coverage = ["replaced in spite of a hindrance", "CAs rotated", "quota raised"]
        .map(|event| event_counts.contains_key(event));
    assert!(coverage == [true; 3] || skips_coverage_checks(), "{event_counts:?}");
}

#[test]
fn no_address_change_breaks_the_quorum() {
    let event_counts = run_random_scenarios(&any_bad_address_scenario(), random_scenario_count() / 20).event_counts;
    let coverage = ["closed path refused", "empty machines refused", "moved by itself"]
        .map(|event| event_counts.contains_key(event));
    assert!(coverage == [true; 3] || skips_coverage_checks(), "{event_counts:?}");
}

#[test]
fn no_rollback_leaves_two_clusters() {
    let event_counts = run_random_scenarios(&any_rollback_scenario(), random_scenario_count() / 10).event_counts;
    let coverage = ["rolled back", "rolled back onto new servers", "rollback continued"]
        .map(|event| event_counts.contains_key(event));
    assert!(coverage == [true; 3] || skips_coverage_checks(), "{event_counts:?}");
}

#[test]
fn members_without_a_wal_join_again_one_by_one() {
    for (seed, is_k3s) in (0..10).zip([false, true].into_iter().cycle()) {
        let plain_step = ScenarioStep::with_parallelism(5);
        let wal_deletion = ScenarioStep { special_event: Some(SpecialEvent::WalDeleted), ..plain_step.clone() };
        let scenario = Scenario { is_k3s, ..etcd_scenario(seed, 3, vec![plain_step, wal_deletion]) };
        let mut runner = ScenarioRunner::new(&scenario);
        assert_eq!(runner.run_scenario(&scenario), Ok(ApplyOutcome::Converged));
        assert_eq!(runner.simulation.lock().event_counts["joined again without a WAL"], 3);
    }
}

/// The cluster is recovered when two of its three members can't start after a power failure.
#[test]
fn a_quorum_with_damaged_files_is_recovered() {
    let plain_step = ScenarioStep::with_parallelism(5);
    let power_failure = ScenarioStep {
        changes_options: true,
        faults_with_ticks: vec![(0, Fault::CorruptDataFiles(1)), (0, Fault::CorruptDataFiles(2))],
        ..plain_step.clone()
    };
    let scenario = etcd_scenario(1, 3, vec![plain_step, power_failure]);
    let mut runner = ScenarioRunner::new(&scenario);
    let outcome = runner.run_scenario(&scenario);
    assert!(matches!(outcome, Ok(ApplyOutcome::ConvergedAfterRemedies(_))), "{outcome:?}");
    assert_eq!(runner.simulation.lock().event_counts["recovered as advised"], 1);
}

/// Members continue with their own data, whether the incident hits one server, a quorum or all servers.
#[test]
fn members_keep_their_data_after_a_disk_incident() {
    use DiskIncidentWithIntactData::{
        DataDiskUnmounted, OutdatedVolumeCopyOnNewMachine, PowerFailureEmptiesTokenFile,
        VolumeClonedWhileOldMachineRuns, VolumeMovedToNewMachine,
    };
    let plain_step = ScenarioStep::with_parallelism(3);
    for (incident, event) in [
        (VolumeMovedToNewMachine, "reinstalled with its volume"),
        (VolumeClonedWhileOldMachineRuns, "reinstalled with its volume"),
        (OutdatedVolumeCopyOnNewMachine, "reinstalled with its volume"),
        (PowerFailureEmptiesTokenFile, "files lost in a power cut"),
        (DataDiskUnmounted, "disk not mounted"),
    ] {
        for (seed, mask) in (0..12).zip([0b001, 0b011, 0b111].into_iter().cycle()) {
            let incident_step =
                ScenarioStep { special_event: Some(SpecialEvent::DiskIncident(incident, mask)), ..plain_step.clone() };
            let scenario =
                Scenario { is_k3s: seed % 2 == 0, ..etcd_scenario(seed, 3, vec![plain_step.clone(), incident_step]) };
            let mut runner = ScenarioRunner::new(&scenario);
            assert_eq!(
                runner.run_scenario(&scenario),
                Ok(ApplyOutcome::Converged),
                "{}",
                ScenarioRunner::replay_and_return_log_tail(&scenario)
            );
            assert!(runner.simulation.lock().event_counts.contains_key(event), "{scenario:?}");
        }
    }
}

fn run_random_scenarios(strategy: &impl Strategy<Value = Scenario>, cases: u32) -> ScenarioStats {
    let config = Config {
        cases,
        max_shrink_iters: 20_000,
        max_shrink_time: Some(Config::default().max_shrink_time).filter(|setting| *setting > 0).unwrap_or(20_000),
        source_file: Some(file!()),
        ..Config::with_failure_persistence(FileFailurePersistence::SourceParallel("../tests/proptest-regressions/core"))
    };
    // The same scenarios each time, unless a number is requested: those are new ones.
    let mut runner = match std::env::var_os("WORLD_STORIES") {
        Some(_) => TestRunner::new(config),
        None => TestRunner::new_with_rng(config, TestRng::deterministic_rng(RngAlgorithm::ChaCha)),
    };
    let stats = RefCell::new(ScenarioStats::default());
    let outcome =
        runner.run(strategy, |scenario| stats.borrow_mut().run_and_record(&scenario).map_err(TestCaseError::fail));
    match outcome {
        Ok(()) if skips_coverage_checks() => stats.into_inner(),
        Ok(()) => {
            stats.borrow().assert_few_unrecoverable_scenarios();
            stats.into_inner()
        }
        Err(TestError::Fail(violation, scenario)) => {
            panic!("{violation}\n{scenario:#?}\n{}", ScenarioRunner::replay_and_return_log_tail(&scenario))
        }
        Err(error) => panic!("{error}"),
    }
}

/// The simulation counts its tokens.
fn numbered_token(number: u32) -> ClusterTokenBuf {
    number.to_string().into()
}
