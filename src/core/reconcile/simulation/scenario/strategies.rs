//! Any story.

use proptest::prelude::*;

use super::addresses::BadAddressChange;
use super::blocked_joins::JoinBlocker;
use super::{DiskIncident, Event, Fault, MAX_SERVERS, Scenario, ScenarioStep};

fn any_fault() -> impl Strategy<Value = Fault> {
    let server = 0..MAX_SERVERS;
    let pair = (0..MAX_SERVERS, 0..MAX_SERVERS);
    prop_oneof![
        3 => server.clone().prop_map(Fault::PowerOff),
        3 => server.clone().prop_map(Fault::PowerOn),
        2 => server.clone().prop_map(Fault::CrashInNextScript),
        3 => server.clone().prop_map(Fault::EtcdCrash),
        1 => server.clone().prop_map(Fault::StopService),
        2 => server.clone().prop_map(Fault::WipeData),
        2 => server.clone().prop_map(Fault::CorruptDataFiles),
        1 => pair.prop_map(|(from, to)| Fault::CopyData(from, to)),
        1 => server.clone().prop_map(Fault::DiskFull),
        1 => server.prop_map(Fault::PortTaken),
        2 => any::<u16>().prop_map(Fault::NetworkPartition),
        2 => Just(Fault::HealPartition),
        2 => Just(Fault::LeaderChange),
    ]
}

/// Few bits.
fn any_server_mask() -> impl Strategy<Value = u16> {
    prop_oneof![
        2 => Just(0),
        3 => (0..MAX_SERVERS).prop_map(|server| 1 << server),
        2 => (any::<u16>(), any::<u16>()).prop_map(|(one, other)| one & other),
        1 => any::<u16>(),
    ]
}

fn any_step() -> impl Strategy<Value = ScenarioStep> {
    let when = || prop_oneof![0usize..60, 0usize..600];
    let servers_without_member = prop_oneof![4 => Just(0), 1 => any_server_mask()];
    let members_to_replace = prop_oneof![4 => Just(0), 1 => any_server_mask()];
    let interrupted = || prop::option::weighted(0.2, when());
    let places = (
        prop::option::weighted(0.1, (0..MAX_SERVERS, 0..MAX_SERVERS)),
        prop_oneof![4 => Just(0), 1 => any_server_mask()],
        prop_oneof![4 => Just(0), 1 => any_server_mask()],
        (any::<bool>(), prop::bool::weighted(0.1)),
    );
    // Whether options change, and whether etcd starts with the new ones.
    let changes_options = (any::<bool>(), prop::bool::weighted(0.2));
    // Now and then the only member is to be on another server.
    let toggled_servers =
        prop_oneof![8 => (any_server_mask(), servers_without_member), 2 => (0..2).prop_map(|other| (0, 1u16 << other))];
    (
        (
            toggled_servers,
            changes_options,
            prop::bool::weighted(0.3),
            members_to_replace,
        ),
        (1usize..=10, prop::bool::weighted(0.2), interrupted(), interrupted()),
        places,
        prop::collection::vec((when(), any_fault()), 0..5),
        prop::option::weighted(
            0.17,
            prop_oneof![
                2 => Just(Event::Adoption),
                2 => any::<u16>().prop_map(Event::RecoveryAfterLoss),
                2 => any_server_mask().prop_map(Event::Reinstall),
                1 => Just(Event::Reinstall(u16::MAX)),
            ],
        ),
    )
        .prop_map(
            |(
                (
                    (toggled_servers, servers_without_member),
                    (changes_options, new_options_are_invalid),
                    changes_version,
                    members_to_replace,
                ),
                (parallelism, has_concurrent_run, killed_at_step, interrupted_at_step),
                (
                    swapped_servers,
                    servers_with_new_peer_port,
                    servers_with_new_address,
                    (create_before_destroy, renames_member_block),
                ),
                faults,
                event,
            )| ScenarioStep {
                toggled_servers,
                servers_without_member,
                changes_options,
                new_options_are_invalid,
                changes_version,
                members_to_replace,
                create_before_destroy,
                renames_member_block,
                swapped_servers,
                servers_with_new_peer_port,
                servers_with_new_address,
                adds_second_network: false,
                parallelism,
                has_concurrent_run,
                killed_at_step,
                interrupted_at_step,
                faults,
                event,
            },
        )
}

/// Any story. One in three is about k3s.
pub(crate) fn any_scenario() -> impl Strategy<Value = Scenario> {
    prop_oneof![2 => any_etcd_scenario(), 1 => any_etcd_scenario().prop_map(into_k3s_scenario)]
}

/// A new etcd cluster, and an action that meets faults.
pub(crate) fn any_maintenance_scenario() -> impl Strategy<Value = Scenario> {
    let event = prop_oneof![Just(Event::ConcurrentRestarts), Just(Event::DefragmentDuringRestart)];
    (any_etcd_scenario(), event).prop_map(|(mut story, event)| {
        let founds = ScenarioStep {
            parallelism: 10,
            ..ScenarioStep::default()
        };
        let invokes = ScenarioStep {
            event: Some(event),
            ..story.steps.swap_remove(0)
        };
        story.steps = vec![founds, invokes];
        story
    })
}

/// A cluster that has been through one change, and a mishap of one, some or all of its servers that meets faults.
pub(crate) fn any_disk_incident_scenario() -> impl Strategy<Value = Scenario> {
    use DiskIncident::{ClonedVolume, PowerFailure, StaleVolume, Unmounted, VolumeMovedToNewMachine};
    let mishap = prop::sample::select(
        &[
            VolumeMovedToNewMachine,
            ClonedVolume,
            StaleVolume,
            PowerFailure,
            Unmounted,
        ][..],
    );
    let servers = prop_oneof![3 => any_server_mask(), 1 => Just(u16::MAX)];
    (any_scenario(), mishap, servers, any_step()).prop_map(|(mut story, mishap, servers, act)| {
        let founds = ScenarioStep {
            parallelism: 10,
            ..ScenarioStep::default()
        };
        let event = Some(Event::DiskIncident(mishap, servers));
        story.steps = vec![founds, story.steps.swap_remove(0), ScenarioStep { event, ..act }];
        story
    })
}

/// A new cluster with a member whose data differs, or with an older state, and any changes.
pub(crate) fn any_inconsistency_scenario() -> impl Strategy<Value = Scenario> {
    let event = prop_oneof![2 => (0..MAX_SERVERS).prop_map(Event::CorruptMember), 1 => any::<bool>().prop_map(|rotates_ca| Event::OutdatedState { rotates_ca })];
    (any_scenario(), event).prop_map(|(mut story, event)| {
        let founds = ScenarioStep {
            parallelism: 10,
            ..ScenarioStep::default()
        };
        let meets = ScenarioStep {
            event: Some(event),
            ..story.steps.swap_remove(0)
        };
        story.is_k3s &= matches!(event, Event::CorruptMember(_));
        story.steps = vec![founds, meets];
        story
    })
}

/// A new etcd cluster that can't take every member.
pub(crate) fn any_blocked_join_scenario() -> impl Strategy<Value = Scenario> {
    let hindrance = prop::sample::select(
        &[
            JoinBlocker::NoCaKeys,
            JoinBlocker::DatabaseOverQuota,
            JoinBlocker::OverQuotaAndQuotaLowered,
        ][..],
    );
    (any_etcd_scenario(), hindrance).prop_map(|(mut story, hindrance)| {
        let founds = ScenarioStep {
            parallelism: 10,
            ..ScenarioStep::default()
        };
        let meets = ScenarioStep {
            event: Some(Event::BlockedJoin(hindrance)),
            ..story.steps.swap_remove(0)
        };
        story.steps = vec![founds, meets];
        story
    })
}

/// A new cluster, some of whose servers get addresses that are closed, or are those of other machines.
pub(crate) fn any_bad_address_scenario() -> impl Strategy<Value = Scenario> {
    let kind = prop::sample::select(
        &[
            BadAddressChange::NewPathBlocked,
            BadAddressChange::PointsAtEmptyMachines,
        ][..],
    );
    (any_scenario(), kind, any::<u16>()).prop_map(|(mut story, kind, servers)| {
        let founds = ScenarioStep {
            parallelism: 10,
            ..ScenarioStep::default()
        };
        let meets = ScenarioStep {
            event: Some(Event::BadAddressChange(kind, servers)),
            ..ScenarioStep::default()
        };
        story.steps = vec![founds, meets];
        story
    })
}

/// A new etcd cluster that is rolled back, after the loss of no, some or all servers. The rollback meets faults.
pub(crate) fn any_rollback_scenario() -> impl Strategy<Value = Scenario> {
    let lost = prop_oneof![3 => any_server_mask(), 1 => Just(u16::MAX)];
    (any_etcd_scenario(), lost, prop::option::of(0usize..40)).prop_map(|(mut story, lost, killed_at_step)| {
        let founds = ScenarioStep {
            parallelism: 10,
            ..ScenarioStep::default()
        };
        let meets = ScenarioStep {
            event: Some(Event::Rollback(lost)),
            killed_at_step,
            ..story.steps.swap_remove(0)
        };
        story.steps = vec![founds, meets];
        story
    })
}

/// k3s has fixed ports and its own versions, and is not adopted, restored or recovered by the provider.
fn into_k3s_scenario(mut story: Scenario) -> Scenario {
    (story.is_k3s, story.bootstraps_from_snapshot) = (true, false);
    for act in &mut story.steps {
        act.event = act.event.filter(|event| matches!(event, Event::Reinstall(_)));
        (act.servers_with_new_peer_port, act.changes_version) = (0, false);
    }
    story
}

fn any_etcd_scenario() -> impl Strategy<Value = Scenario> {
    (
        any::<u64>(),
        1usize..=MAX_SERVERS,
        1usize..3,
        prop::bool::weighted(0.2),
        prop::collection::vec(any_step(), 1..5),
    )
        .prop_map(
            |(seed, initial_member_count, process_count, bootstraps_from_snapshot, steps)| Scenario {
                seed,
                initial_member_count,
                process_count,
                bootstraps_from_snapshot,
                is_k3s: false,
                steps,
            },
        )
}
