//! Whole clusters, simulated: random servers, configurations, faults and interruptions. The loops are those that ship ([`super::establish`],
//! [`super::bring_up`], [`super::leave`], [`super::recover`], [`super::upkeep`]), for etcd and for k3s. A violation of what must always hold ends the story.
//!
//! * [`machine`], [`history`], [`etcd`]: servers, what the members agree on, and etcd's own doing.
//! * [`establish`], [`bring_up`], [`leave`], [`recover`], [`upkeep`]: perform the steps of the loops.
//! * [`turn`]: processes of the provider.
//! * [`terraform`]: refresh, plan, and the calls in any order.
//! * [`rules`]: the invariants that must hold whenever the provider acts.
//! * [`story`]: the user's changes, the faults between them, and the end, in which the user follows the remedies to a healthy cluster. [`shared`]: time.
//!
//! `WORLD_STORIES=100000 cargo test --lib reconcile::world` tells that many new ones.

mod bring_up;
mod call;
mod chance;
mod establish;
mod etcd;
mod history;
mod leave;
mod machine;
mod recover;
mod rules;
mod shared;
mod story;
mod terraform;
mod turn;
mod upkeep;

use std::cell::RefCell;
use std::collections::BTreeMap;

use proptest::prelude::*;
use proptest::strategy::ValueTree as _;
use proptest::test_runner::{Config, FileFailurePersistence, RngAlgorithm, TestError, TestRng, TestRunner};

use crate::core::membership::member::MemberRefusal;
use call::Why;
use etcd::Violation;
use story::{
    Act, End, Event, Fault, Mishap, Stage, Story, any_action, any_difference, any_hindrance, any_mishap, any_story,
};

fn stories() -> u32 {
    let given = std::env::var("WORLD_STORIES").ok();
    given.and_then(|number| number.parse().ok()).unwrap_or(2000)
}

/// For `tests/mutants`: a fault has to break a rule. A case that no longer comes about does not count.
fn only_rules() -> bool {
    std::env::var_os("WORLD_ONLY_RULES").is_some()
}

/// A story of a new etcd cluster, in one process.
fn story(seed: u64, founders: usize, acts: Vec<Act>) -> Story {
    Story {
        seed,
        founders,
        processes: 1,
        restored: false,
        k3s: false,
        acts,
    }
}

/// Each of these has to come about in some story. Otherwise the stories would pass without trying it.
const WANTED: &[&str] = &[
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
    "cut off while it was cleared",
    "created before the delete",
    "left to its new object",
    "data copied",
    "copy replaced",
    "adopted",
    "recovered",
    "recovered as advised",
    "member that can't start replaced",
    "left to another cluster",
    "reinstalled",
    "k3s founded",
    "k3s joined",
    "k3s promoted",
    "k3s started without a quorum",
];

/// The sum of the stories so far.
#[derive(Debug, Default)]
struct Tally {
    told: usize,
    converged: usize,
    seen: BTreeMap<&'static str, usize>,
}

impl Tally {
    fn play(&mut self, story: &Story) -> Result<(), Violation> {
        let mut stage = Stage::new(story);
        let end = stage.play(story)?;
        self.told += 1;
        self.converged += usize::from(matches!(end, End::Converged | End::ConvergedAfter(_)));
        for (what, times) in std::mem::take(&mut stage.world.lock().seen) {
            *self.seen.entry(what).or_default() += times;
        }
        Ok(())
    }

    fn missing(&self) -> Vec<&'static str> {
        WANTED
            .iter()
            .copied()
            .filter(|what| !self.seen.contains_key(what))
            .collect()
    }
}

/// The same pass checks that the stories try everything, and that most of them converge.
#[test]
fn no_story_ends_badly() {
    let any = any_story();
    let mut tally = play(&any, stories());
    if only_rules() {
        return;
    }
    // Rare cases may need more stories.
    let mut runner = TestRunner::deterministic();
    let most = tally.told + 10_000;
    while tally.told < 400 || (tally.told < most && !tally.missing().is_empty()) {
        let story = any.new_tree(&mut runner).unwrap().current();
        if let Err(violation) = tally.play(&story) {
            panic!("{violation}\n{story:#?}\n{}", Stage::told(&story));
        }
    }
    assert!(tally.missing().is_empty(), "{:?}: {tally:?}", tally.missing());
    assert!(tally.converged * 8 > tally.told * 5, "too few converged: {tally:?}");
}

#[test]
fn no_action_ends_badly() {
    play(&any_action(), stories() / 5);
}

#[test]
fn no_mishap_costs_a_member_its_place() {
    play(&any_mishap(), stories() / 5);
}

#[test]
fn no_change_spreads_damage_or_follows_an_older_state() {
    let seen = play(&any_difference(), stories() / 5).seen;
    let tried = ["damaged member replaced", "older state applied"].map(|what| seen.contains_key(what));
    assert!(tried == [true; 2] || only_rules(), "{seen:?}");
}

#[test]
fn no_member_leaves_that_can_not_join_again() {
    let seen = play(&any_hindrance(), stories() / 10).seen;
    let tried = ["replaced in spite of a hindrance", "CAs rotated", "quota raised"].map(|what| seen.contains_key(what));
    assert!(tried == [true; 3] || only_rules(), "{seen:?}");
}

/// Two of three members can't start after a power cut.
#[test]
fn a_quorum_with_damaged_files_is_recovered() {
    let applies = Act {
        parallelism: 5,
        ..Act::default()
    };
    let cut = Act {
        roll: true,
        faults: vec![(0, Fault::Corrupt(1)), (0, Fault::Corrupt(2))],
        ..applies.clone()
    };
    let story = story(1, 3, vec![applies, cut]);
    let mut stage = Stage::new(&story);
    let end = stage.play(&story);
    assert!(matches!(end, Ok(End::ConvergedAfter(_))), "{end:?}");
    assert_eq!(stage.world.lock().seen["recovered as advised"], 1);
}

/// One server, a quorum or all.
#[test]
fn members_go_on_with_their_own_data() {
    use Mishap::{ClonedVolume, PowerCut, StaleVolume, Unmounted, Volume};
    let applies = Act {
        parallelism: 3,
        ..Act::default()
    };
    for (mishap, note) in [
        (Volume, "reinstalled with its volume"),
        (ClonedVolume, "reinstalled with its volume"),
        (StaleVolume, "reinstalled with its volume"),
        (PowerCut, "files lost in a power cut"),
        (Unmounted, "disk not mounted"),
    ] {
        for (seed, mask) in (0..12).zip([0b001, 0b011, 0b111].into_iter().cycle()) {
            let happens = Act {
                event: Some(Event::Mishap(mishap, mask)),
                ..applies.clone()
            };
            let story = Story {
                k3s: seed % 2 == 0,
                ..story(seed, 3, vec![applies.clone(), happens])
            };
            let mut stage = Stage::new(&story);
            assert_eq!(stage.play(&story), Ok(End::Converged), "{}", Stage::told(&story));
            assert!(stage.world.lock().seen.contains_key(note), "{story:?}");
        }
    }
}

fn play(any: &impl Strategy<Value = Story>, cases: u32) -> Tally {
    let config = Config {
        cases,
        max_shrink_iters: 20_000,
        max_shrink_time: Some(Config::default().max_shrink_time)
            .filter(|given| *given > 0)
            .unwrap_or(20_000),
        source_file: Some(file!()),
        ..Config::with_failure_persistence(FileFailurePersistence::SourceParallel("tests/proptest-regressions"))
    };
    // The same stories each time, unless more are asked for: those are new ones.
    let mut runner = match std::env::var_os("WORLD_STORIES") {
        Some(_) => TestRunner::new(config),
        None => TestRunner::new_with_rng(config, TestRng::deterministic_rng(RngAlgorithm::ChaCha)),
    };
    let tally = RefCell::new(Tally::default());
    let outcome = runner.run(any, |story| {
        tally.borrow_mut().play(&story).map_err(TestCaseError::fail)
    });
    match outcome {
        Ok(()) => tally.into_inner(),
        Err(TestError::Fail(violation, story)) => panic!("{violation}\n{story:#?}\n{}", Stage::told(&story)),
        Err(failed) => panic!("{failed}"),
    }
}

/// An option that stops one member may stop all of them.
#[test]
fn after_a_member_that_does_not_come_back_no_other_is_restarted() {
    for seed in 0..20 {
        let founds = Act {
            parallelism: 5,
            ..Act::default()
        };
        let rolls = Act {
            roll: true,
            unfit: true,
            ..founds.clone()
        };
        let story = Story {
            k3s: seed % 2 == 0,
            ..story(seed, 5, vec![founds, rolls])
        };
        let mut stage = Stage::new(&story);
        assert_eq!(stage.play(&story), Ok(End::Converged));
        assert_eq!(stage.world.lock().seen["not back from its restart"], 1);
    }
}

/// One machine, a quorum or all are new, right after the founding or after another run.
#[test]
fn a_cluster_that_had_a_quorum_is_never_founded_again() {
    for seed in 0..24 {
        let applies = Act {
            parallelism: 5,
            ..Act::default()
        };
        let mask = [0b001, 0b011, 0b111][usize::try_from(seed % 3).unwrap()];
        let mut acts = vec![applies.clone(); 1 + usize::from(seed % 4 < 2)];
        acts.push(Act {
            event: Some(Event::Reinstall(mask)),
            ..applies
        });
        let story = Story {
            k3s: seed % 2 == 0,
            ..story(seed, 3, acts)
        };
        let mut stage = Stage::new(&story);
        let end = stage.play(&story).unwrap();
        assert_eq!(end == End::Converged, mask == 0b001, "{story:?}: {end:?}");
        let world = stage.world.lock();
        let recovered = world.seen.get("recovered as advised").copied().unwrap_or(0);
        assert_eq!(recovered, usize::from(mask == 0b011 && !story.k3s), "{story:?}");
        assert_eq!(world.histories.len(), 1 + recovered, "{story:?}");
    }
}

/// All members are stopped when their ports are to change, so no quorum can learn of the new ones. Random stories come to this once in thousands.
#[test]
fn stopped_members_start_at_their_previous_ports() {
    let founds = Act {
        parallelism: 5,
        ..Act::default()
    };
    let moves = Act {
        moved: 0b111,
        faults: (0..3).map(|server| (0, Fault::Stop(server))).collect(),
        ..founds.clone()
    };
    let story = story(1, 3, vec![founds, moves]);
    let mut stage = Stage::new(&story);
    assert_eq!(stage.play(&story), Ok(End::Converged));
    let started = stage.world.lock().seen.contains_key("started at its former port");
    assert!(started || only_rules(), "the story did not come to that");
}

/// Three of five servers are lost, and the fourth goes down while its member is stopped.
#[test]
fn a_recovery_waits_until_all_other_members_are_stopped() {
    for seed in 0..20 {
        let founds = Act {
            parallelism: 5,
            ..Act::default()
        };
        let recovers = Act {
            event: Some(Event::Disaster(0b111)),
            faults: vec![(0, Fault::Cut(3))],
            ..founds.clone()
        };
        let story = story(seed, 5, vec![founds, recovers]);
        let mut stage = Stage::new(&story);
        assert_eq!(stage.play(&story), Ok(End::Converged));
        assert_eq!(stage.world.lock().seen["recovered"], 1);
    }
}

/// Terraform is killed after the create of the new object, and then the server is down: only the cluster tells whose its member is.
#[test]
fn a_member_is_not_removed_for_the_object_before_it() {
    let mut left = 0;
    for step in 0..150_u16 {
        let replaces = Act {
            parallelism: 3,
            replace: 0b111,
            creates_first: true,
            killed: Some((step * 2).into()),
            ..Act::default()
        };
        let goes_on = Act {
            parallelism: 3,
            faults: vec![(0, Fault::Down(1))],
            ..Act::default()
        };
        let story = story(
            step.into(),
            3,
            vec![
                Act {
                    parallelism: 3,
                    ..Act::default()
                },
                replaces,
                goes_on,
            ],
        );
        let mut stage = Stage::new(&story);
        if let Err(violation) = stage.play(&story) {
            panic!("killed at {step}: {violation}\n{}", Stage::told(&story));
        }
        let world = stage.world.lock();
        left += world
            .seen
            .get("left to the object that the cluster knows")
            .copied()
            .unwrap_or_default();
    }
    assert!(left > 0, "no story came to that");
}

/// The block of all members gets another name without `moved`. With a low `-parallelism` some deletes come before the plan of the cluster, and before
/// the creates.
#[test]
fn members_go_on_in_a_block_with_another_name() {
    let mut left_running = 0;
    for seed in 0..100_usize {
        let founds = Act {
            parallelism: 1 + seed % 5,
            ..Act::default()
        };
        let renames = Act {
            renamed: true,
            ..founds.clone()
        };
        let story = story(seed as u64, 3, vec![founds, renames]);
        let mut stage = Stage::new(&story);
        assert_eq!(stage.play(&story), Ok(End::Converged), "{}", Stage::told(&story));
        let seen = std::mem::take(&mut stage.world.lock().seen);
        left_running += seen.get("left running").copied().unwrap_or_default();
    }
    assert!(left_running > 0 || only_rules(), "no story came to that");
}

/// A stopped member's data is copied to another server, and runs there. Random stories come to this once in thousands.
#[test]
fn data_that_runs_on_another_server_is_moved_back() {
    let mut moved_back = 0;
    for seed in 0..20 {
        let founds = Act {
            parallelism: 5,
            ..Act::default()
        };
        let faults = [Fault::Stop(0), Fault::Copy(0, 1), Fault::Down(1), Fault::Up(1)];
        let copies = Act {
            faults: faults.into_iter().map(|fault| (0, fault)).collect(),
            ..founds.clone()
        };
        let story = story(seed, 5, vec![founds, copies]);
        let mut stage = Stage::new(&story);
        let end = stage.play(&story);
        assert!(matches!(end, Ok(End::Converged | End::ConvergedAfter(_))), "{end:?}");
        moved_back += stage.world.lock().seen.get("copy moved back").copied().unwrap_or(0);
    }
    assert!(moved_back > 0 || only_rules(), "no story came to that");
}

/// The leader lets the others restart first. So does the next leader, and they must not wait for each other.
#[test]
fn a_roll_ends_whenever_the_leader_changes() {
    let founds = Act {
        parallelism: 4,
        ..Act::default()
    };
    for (founders, moment) in (2..=3).flat_map(|founders| (0..100).map(move |moment| (founders, moment))) {
        let rolls = Act {
            roll: true,
            faults: vec![(moment, Fault::Election)],
            ..founds.clone()
        };
        let story = story(moment as u64, founders, vec![founds.clone(), rolls]);
        let mut stage = Stage::new(&story);
        assert_eq!(stage.play(&story), Ok(End::Converged), "{moment}");
        assert!(!stage.world.lock().seen.contains_key("no turn in time"), "{moment}");
    }
}

/// The data of one founder of two is replaced before the first election, so no member ever knows a leader.
#[test]
fn a_copy_that_runs_without_a_quorum_is_refused() {
    let founds = Act {
        parallelism: 4,
        faults: vec![(30, Fault::Copy(0, 1))],
        ..Act::default()
    };
    let story = Story {
        restored: true,
        ..story(17_738_038_809_026_870_752, 2, vec![founds])
    };
    let end = Stage::new(&story).play(&story);
    let Ok(End::Refused(failed)) = &end else {
        panic!("{end:?}");
    };
    let copied = failed.iter().any(|(_, why)| *why == Why::Member(MemberRefusal::Copied));
    assert!(copied, "{failed:?}");
}

/// The copy has entries of 3.5, and its original runs 3.7 by now.
#[test]
fn a_member_that_can_not_read_its_copy_is_replaced() {
    let founds = Act {
        parallelism: 4,
        ..Act::default()
    };
    let upgrades = Act {
        upgrade: true,
        ..founds.clone()
    };
    let adopts = Act {
        event: Some(Event::Adoption),
        parallelism: 1,
        ..Act::default()
    };
    // The member has to stop in the middle of the upgrade, and that moment moves with each step that the loop gets.
    let is_replaced = |(seed, moment)| {
        let copies = Act {
            without: 1,
            parallelism: 3,
            faults: vec![(moment, Fault::Stop(4)), (7, Fault::Copy(4, 5))],
            ..upgrades.clone()
        };
        let story = story(seed, 7, vec![founds.clone(), upgrades.clone(), adopts.clone(), copies]);
        let mut stage = Stage::new(&story);
        let end = stage.play(&story);
        assert!(end.is_ok(), "{moment}: {end:?}");
        end == Ok(End::Converged) && stage.world.lock().seen.contains_key("copy too old for its member")
    };
    let mut tries = (0..40).flat_map(|seed| (20..140).step_by(4).map(move |moment| (seed, moment)));
    assert!(tries.any(is_replaced) || only_rules(), "no story came to that");
}
