//! Scenarios that are spelled out instead of generated, each for one rule.

use super::call_outcome::CallError;
use super::scenario::{ApplyOutcome, Fault, Scenario, ScenarioRunner, ScenarioStep, SpecialEvent};
use super::{etcd_scenario, skips_coverage_checks};
use crate::membership::member::MemberRefusal;

/// A rolling restart stops at the first member that fails, because an option that keeps one member from starting may do
/// the same to all.
#[test]
fn after_a_member_that_does_not_come_back_no_other_is_restarted() {
    for seed in 0..20 {
        let bootstrap = ScenarioStep::with_parallelism(5);
        let restart_step = ScenarioStep { changes_options: true, new_options_are_invalid: true, ..bootstrap.clone() };
        let scenario = Scenario { is_k3s: seed % 2 == 0, ..etcd_scenario(seed, 5, vec![bootstrap, restart_step]) };
        let mut runner = ScenarioRunner::new(&scenario);
        assert_eq!(runner.run_scenario(&scenario), Ok(ApplyOutcome::Converged));
        assert_eq!(runner.simulation.lock().event_counts["not back from its restart"], 1);
    }
}

/// No second bootstrap happens when one machine, a quorum or all machines are replaced, either right after the
/// bootstrap or after another run.
#[test]
fn a_cluster_that_had_a_quorum_is_never_bootstrapped_again() {
    for seed in 0..24 {
        let plain_step = ScenarioStep::with_parallelism(5);
        let mask = [0b001, 0b011, 0b111][usize::try_from(seed % 3).unwrap()];
        let mut steps = vec![plain_step.clone(); 1 + usize::from(seed % 4 < 2)];
        steps.push(ScenarioStep { special_event: Some(SpecialEvent::ReinstallServers(mask)), ..plain_step });
        let scenario = Scenario { is_k3s: seed % 2 == 0, ..etcd_scenario(seed, 3, steps) };
        let mut runner = ScenarioRunner::new(&scenario);
        let outcome = runner.run_scenario(&scenario).unwrap();
        assert_eq!(outcome == ApplyOutcome::Converged, mask == 0b001, "{scenario:?}: {outcome:?}");
        let simulation = runner.simulation.lock();
        let recovered = simulation.event_counts.get("recovered as advised").copied().unwrap_or(0);
        assert_eq!(recovered, usize::from(mask == 0b011 && !scenario.is_k3s), "{scenario:?}");
        assert_eq!(simulation.cluster_histories.len(), 1 + recovered, "{scenario:?}");
    }
}

/// All members are stopped when their peer ports are to change, so no quorum can record the new ports. Only one in
/// thousands of random scenarios reaches this case.
#[test]
fn stopped_members_start_at_their_previous_ports() {
    let bootstrap = ScenarioStep::with_parallelism(5);
    let port_change = ScenarioStep {
        new_peer_port_server_mask: 0b111,
        faults_with_ticks: (0..3).map(|server| (0, Fault::StopService(server))).collect(),
        ..bootstrap.clone()
    };
    let scenario = etcd_scenario(1, 3, vec![bootstrap, port_change]);
    let mut runner = ScenarioRunner::new(&scenario);
    assert_eq!(runner.run_scenario(&scenario), Ok(ApplyOutcome::Converged));
    let started = runner.simulation.lock().event_counts.contains_key("started at its former port");
    assert!(started || skips_coverage_checks(), "the story did not come to that");
}

/// Members on lost addresses are stopped only if the others have no quorum. Otherwise they restart in their turn.
#[test]
fn one_apply_brings_back_members_that_listen_on_lost_addresses() {
    for seed in 0..10 {
        for (member_count, mask) in [(3, 0b001), (3, 0b110), (3, 0b111), (5, 0b00011), (5, 0b10101), (5, 0b11111)] {
            let bootstrap = ScenarioStep::with_parallelism(5);
            let event = ScenarioStep { special_event: Some(SpecialEvent::LostAddresses(mask)), ..bootstrap.clone() };
            let scenario = etcd_scenario(seed, member_count, vec![bootstrap, event]);
            let mut runner = ScenarioRunner::new(&scenario);
            assert_eq!(runner.run_scenario(&scenario), Ok(ApplyOutcome::Converged), "{scenario:?}");
            let was_stopped = runner.simulation.lock().event_counts.contains_key("stopped at a lost address");
            assert_eq!(was_stopped, mask.count_ones() as usize > member_count / 2, "{scenario:?}");
        }
    }
}

/// A recovery does not proceed while another member may still run. In this scenario three of five servers are lost, and
/// the fourth goes down while the recovery stops its member.
#[test]
fn a_recovery_waits_until_all_other_members_are_stopped() {
    for seed in 0..20 {
        let bootstrap = ScenarioStep::with_parallelism(5);
        let recovery = ScenarioStep {
            special_event: Some(SpecialEvent::RecoveryAfterLosingServers(0b111)),
            faults_with_ticks: vec![(0, Fault::CrashInNextScript(3))],
            ..bootstrap.clone()
        };
        let scenario = etcd_scenario(seed, 5, vec![bootstrap, recovery]);
        let mut runner = ScenarioRunner::new(&scenario);
        assert_eq!(runner.run_scenario(&scenario), Ok(ApplyOutcome::Converged));
        assert_eq!(runner.simulation.lock().event_counts["recovered"], 1);
    }
}

/// Terraform is killed after it creates the new object, and then the server goes down. Only the cluster's record shows
/// which object owns the member.
#[test]
fn deleting_a_deposed_object_does_not_remove_its_successors_member() {
    let mut spared_count = 0;
    for step in 0..150_u16 {
        let replacement = ScenarioStep {
            parallelism: 3,
            members_to_replace_mask: 0b111,
            create_before_destroy: true,
            kill_terraform_at_tick: Some((step * 2).into()),
            ..ScenarioStep::default()
        };
        let next_step = ScenarioStep {
            parallelism: 3,
            faults_with_ticks: vec![(0, Fault::PowerOff(1))],
            ..ScenarioStep::default()
        };
        let scenario = etcd_scenario(step.into(), 3, vec![ScenarioStep::with_parallelism(3), replacement, next_step]);
        let mut runner = ScenarioRunner::new(&scenario);
        if let Err(violation) = runner.run_scenario(&scenario) {
            panic!("killed at {step}: {violation}\n{}", ScenarioRunner::replay_and_return_log_tail(&scenario));
        }
        let simulation = runner.simulation.lock();
        spared_count +=
            simulation.event_counts.get("left to the object that the cluster knows").copied().unwrap_or_default();
    }
    assert!(spared_count > 0, "no story came to that");
}

/// The resource block of all members is renamed without a `moved` block. With a low `-parallelism`, some deletes come
/// before the plan of the cluster, and before the creates.
#[test]
fn members_survive_the_renaming_of_their_resource_block() {
    let mut left_running = 0;
    for seed in 0..100_usize {
        let bootstrap = ScenarioStep::with_parallelism(1 + seed % 5);
        let rename_step = ScenarioStep { renames_member_block: true, ..bootstrap.clone() };
        let scenario = etcd_scenario(seed as u64, 3, vec![bootstrap, rename_step]);
        let mut runner = ScenarioRunner::new(&scenario);
        assert_eq!(
            runner.run_scenario(&scenario),
            Ok(ApplyOutcome::Converged),
            "{}",
            ScenarioRunner::replay_and_return_log_tail(&scenario)
        );
        let event_counts = std::mem::take(&mut runner.simulation.lock().event_counts);
        left_running += event_counts.get("left running").copied().unwrap_or_default();
    }
    assert!(left_running > 0 || skips_coverage_checks(), "no story came to that");
}

/// A stopped member's data is copied to another server, and runs there. Only one in thousands of random scenarios
/// reaches this case.
#[test]
fn data_that_runs_on_another_server_is_moved_back() {
    let mut moved_back = 0;
    for seed in 0..20 {
        let bootstrap = ScenarioStep::with_parallelism(5);
        let faults = [Fault::StopService(0), Fault::CopyDataFromTo(0, 1), Fault::PowerOff(1), Fault::PowerOn(1)];
        let copy_step = ScenarioStep {
            faults_with_ticks: faults.into_iter().map(|fault| (0, fault)).collect(),
            ..bootstrap.clone()
        };
        let scenario = etcd_scenario(seed, 5, vec![bootstrap, copy_step]);
        let mut runner = ScenarioRunner::new(&scenario);
        let outcome = runner.run_scenario(&scenario);
        assert!(
            matches!(outcome, Ok(ApplyOutcome::Converged | ApplyOutcome::ConvergedAfterRemedies(_))),
            "{outcome:?}"
        );
        moved_back += runner.simulation.lock().event_counts.get("copy moved back").copied().unwrap_or(0);
    }
    assert!(moved_back > 0 || skips_coverage_checks(), "no story came to that");
}

/// During a rolling restart, the leader lets the other members restart first. So does a newly elected leader, and the
/// two must not wait for each other.
#[test]
fn a_rolling_restart_completes_despite_a_leader_change() {
    let bootstrap = ScenarioStep::with_parallelism(4);
    for (initial_members, tick) in (2..=3).flat_map(|initial_members| (0..100).map(move |tick| (initial_members, tick)))
    {
        let restart_step = ScenarioStep {
            changes_options: true,
            faults_with_ticks: vec![(tick, Fault::LeaderChange)],
            ..bootstrap.clone()
        };
        let scenario = etcd_scenario(tick as u64, initial_members, vec![bootstrap.clone(), restart_step]);
        let mut runner = ScenarioRunner::new(&scenario);
        assert_eq!(runner.run_scenario(&scenario), Ok(ApplyOutcome::Converged), "{tick}");
        assert!(!runner.simulation.lock().event_counts.contains_key("no turn in time"), "{tick}");
    }
}

/// The data of one of two initial members is replaced with a copy before the first election, so no member ever knows a
/// leader.
#[test]
fn a_member_that_runs_on_copied_data_without_a_quorum_is_refused() {
    let bootstrap = ScenarioStep {
        parallelism: 4,
        faults_with_ticks: vec![(30, Fault::CopyDataFromTo(0, 1))],
        ..ScenarioStep::default()
    };
    let scenario =
        Scenario { bootstraps_from_snapshot: true, ..etcd_scenario(17_738_038_809_026_870_752, 2, vec![bootstrap]) };
    let outcome = ScenarioRunner::new(&scenario).run_scenario(&scenario);
    let Ok(ApplyOutcome::AppliedWithErrorList(failures)) = &outcome else {
        panic!("{outcome:?}");
    };
    let is_refused_as_copy =
        failures.iter().any(|(_, error)| *error == CallError::MemberRefused(MemberRefusal::DataCopiedBetweenServers));
    assert!(is_refused_as_copy, "{failures:?}");
}

/// The copied data has log entries from etcd 3.5, while the member that it came from has been upgraded to 3.7, which
/// can't read them.
#[test]
fn a_member_that_can_not_read_its_copied_data_is_replaced() {
    let bootstrap = ScenarioStep::with_parallelism(4);
    let upgrade = ScenarioStep { changes_version: true, ..bootstrap.clone() };
    let adoption =
        ScenarioStep { special_event: Some(SpecialEvent::Adoption), parallelism: 1, ..ScenarioStep::default() };
    // The member has to stop in the middle of the upgrade, and that moment moves with each step that the loop gets.
    let is_replaced = |(seed, tick)| {
        let copy_step = ScenarioStep {
            servers_without_member_mask: 1,
            parallelism: 3,
            faults_with_ticks: vec![(tick, Fault::StopService(4)), (7, Fault::CopyDataFromTo(4, 5))],
            ..upgrade.clone()
        };
        let scenario = etcd_scenario(seed, 7, vec![bootstrap.clone(), upgrade.clone(), adoption.clone(), copy_step]);
        let mut runner = ScenarioRunner::new(&scenario);
        let outcome = runner.run_scenario(&scenario);
        assert!(outcome.is_ok(), "{tick}: {outcome:?}");
        outcome == Ok(ApplyOutcome::Converged)
            && runner.simulation.lock().event_counts.contains_key("copy too old for its member")
    };
    let mut cases = (0..40).flat_map(|seed| (20..140).step_by(4).map(move |tick| (seed, tick)));
    assert!(cases.any(is_replaced) || skips_coverage_checks(), "no story came to that");
}

/// Two servers in another network can join only after the existing members have restarted. That takes one apply, or two
/// with `-parallelism=1`.
#[test]
fn a_cluster_grows_into_a_second_network() {
    for (seed, initial_members) in (0..24).zip((1..=3).cycle()) {
        let (parallelism, applies) = if seed % 2 == 0 { (10, 1) } else { (1, 2) };
        let scenario_step = ScenarioStep { parallelism, ..ScenarioStep::default() };
        let mut steps = vec![scenario_step; 1 + applies];
        steps[1].add_or_remove_server_mask = 0b11000;
        steps[1].adds_second_network = true;
        let scenario = etcd_scenario(seed, initial_members, steps);
        let mut runner = ScenarioRunner::new(&scenario);
        runner.simulation.lock().event_log = Some(Vec::new());
        assert_eq!(
            runner.run_scenario(&scenario),
            Ok(ApplyOutcome::Converged),
            "{}",
            ScenarioRunner::replay_and_return_log_tail(&scenario)
        );
        let log_lines = runner.simulation.lock().event_log.take().unwrap();
        let failures: Vec<_> = log_lines.iter().filter(|line| line.contains("Failed(")).collect();
        let are_expected = failures.iter().all(|line| line.contains("RestartFirst"));
        assert!(are_expected && failures.len() <= 2 * (applies - 1), "{log_lines:#?}");
    }
}

/// The invariants fail if an action restarts the one member that reaches all, or moves the leadership away from it.
#[test]
fn the_member_that_bridges_a_cut_keeps_the_leadership() {
    for seed in 0..18 {
        let bootstrap = ScenarioStep::with_parallelism(5);
        let events = [SpecialEvent::ConcurrentRestarts, SpecialEvent::DefragmentDuringRestart];
        let restart_step = ScenarioStep {
            special_event: Some(events[seed % 2]),
            faults_with_ticks: vec![(0, Fault::CutPair(seed % 3, (seed + 1) % 3))],
            ..bootstrap.clone()
        };
        let scenario = etcd_scenario(seed as u64, 3, vec![bootstrap, restart_step]);
        assert_eq!(ScenarioRunner::new(&scenario).run_scenario(&scenario), Ok(ApplyOutcome::Converged));
    }
}

#[test]
fn one_apply_waits_for_slow_starts() {
    for (seconds, is_k3s) in [(150, false), (400, false), (150, true)] {
        let bootstrap = ScenarioStep::with_parallelism(5);
        let roll = ScenarioStep { special_event: Some(SpecialEvent::SlowStarts(seconds)), ..bootstrap.clone() };
        let scenario = Scenario { is_k3s, ..etcd_scenario(1, 3, vec![bootstrap, roll]) };
        assert_eq!(ScenarioRunner::new(&scenario).run_scenario(&scenario), Ok(ApplyOutcome::Converged));
    }
}

#[test]
fn a_hanging_start_does_not_renew_the_limit() {
    let bootstrap = ScenarioStep::with_parallelism(5);
    let roll = ScenarioStep { special_event: Some(SpecialEvent::HangingStarts), ..bootstrap.clone() };
    let scenario = etcd_scenario(1, 3, vec![bootstrap, roll]);
    assert_eq!(ScenarioRunner::new(&scenario).run_scenario(&scenario), Ok(ApplyOutcome::Converged));
}

#[test]
fn a_k3s_server_joins_once_its_firewall_opens() {
    let bootstrap = ScenarioStep::with_parallelism(5);
    let join = ScenarioStep { special_event: Some(SpecialEvent::LateFirewall(100)), ..bootstrap.clone() };
    let scenario = Scenario { is_k3s: true, ..etcd_scenario(1, 3, vec![bootstrap, join]) };
    assert_eq!(ScenarioRunner::new(&scenario).run_scenario(&scenario), Ok(ApplyOutcome::Converged));
}

#[test]
fn a_server_with_a_failed_disk_can_be_removed() {
    for seed in 0..10 {
        let bootstrap = ScenarioStep::with_parallelism(5);
        let failure = ScenarioStep { special_event: Some(SpecialEvent::FailedDisk), ..bootstrap.clone() };
        let scenario = Scenario { is_k3s: seed % 2 == 0, ..etcd_scenario(seed, 3, vec![bootstrap, failure]) };
        let mut runner = ScenarioRunner::new(&scenario);
        assert_eq!(runner.run_scenario(&scenario), Ok(ApplyOutcome::Converged));
        assert_eq!(runner.simulation.lock().event_counts["left on a failed disk"], 1);
    }
}

/// The pause comes at each moment of a roll, a removal and an action. A member fails in it, or nothing does.
#[test]
fn a_pause_outdates_the_survey_and_the_lock() {
    const SERVER_WITHOUT_MEMBER: usize = 8;
    let bootstrap = ScenarioStep::with_parallelism(5);
    let changes = [
        ScenarioStep { changes_options: true, ..bootstrap.clone() },
        ScenarioStep { add_or_remove_server_mask: 0b100, ..bootstrap.clone() },
        ScenarioStep { special_event: Some(SpecialEvent::DefragmentDuringRestart), ..bootstrap.clone() },
    ];
    let mut restarts_put_off = 0;
    for tick in 0..100 {
        for (change, failing_server) in changes.iter().flat_map(|change| [(change, 1), (change, SERVER_WITHOUT_MEMBER)])
        {
            let paused = ScenarioStep {
                faults_with_ticks: vec![(tick, Fault::ProviderPause(failing_server))],
                ..change.clone()
            };
            let is_k3s = tick % 2 == 0 && change.special_event.is_none();
            let scenario = Scenario { is_k3s, ..etcd_scenario(tick as u64, 3, vec![bootstrap.clone(), paused]) };
            let mut runner = ScenarioRunner::new(&scenario);
            let outcome = runner.run_scenario(&scenario);
            assert!(
                matches!(outcome, Ok(ApplyOutcome::Converged | ApplyOutcome::ConvergedAfterRemedies(_))),
                "{outcome:?}\n{}",
                ScenarioRunner::replay_and_return_log_tail(&scenario)
            );
            restarts_put_off += runner.simulation.lock().event_counts.get("restart put off by a pause").unwrap_or(&0);
        }
    }
    assert!(restarts_put_off > 0 || skips_coverage_checks());
}

/// Each scenario runs its recovery or rollback twice: with the step's faults, and again after them.
#[test]
fn a_pause_in_every_long_step_repeats_none() {
    let recovery = (SpecialEvent::RecoveryAfterLosingServers(0b011), [("log replayed for a recovery", 2)].to_vec());
    let staging = [("snapshot uploaded for a rollback", 1), ("snapshot restored for a rollback", 1)];
    for (event, counts) in [recovery, (SpecialEvent::RollbackToSnapshot(0), staging.to_vec())] {
        let bootstrap = ScenarioStep {
            faults_with_ticks: vec![(0, Fault::PauseInEveryLongStep)],
            ..ScenarioStep::with_parallelism(5)
        };
        let repair = ScenarioStep { special_event: Some(event), ..bootstrap.clone() };
        let scenario = etcd_scenario(1, 3, vec![bootstrap, repair]);
        let mut runner = ScenarioRunner::new(&scenario);
        assert_eq!(runner.run_scenario(&scenario), Ok(ApplyOutcome::Converged));
        for (step, count) in counts {
            assert_eq!(runner.simulation.lock().event_counts[step], count, "{step}");
        }
    }
}

#[test]
fn an_earlier_state_joins_no_old_member_to_the_recovered_cluster() {
    for seed in 0..5 {
        let bootstrap = ScenarioStep::with_parallelism(5);
        let recovery =
            ScenarioStep { special_event: Some(SpecialEvent::RecoveryAfterLosingServers(0b110)), ..bootstrap.clone() };
        let scenario = etcd_scenario(seed, 3, vec![bootstrap, recovery]);
        let mut runner = ScenarioRunner::new(&scenario);
        assert_eq!(runner.run_scenario(&scenario), Ok(ApplyOutcome::Converged));
        assert_eq!(runner.simulation.lock().event_counts["state from before a recovery applied"], 1);
    }
}
