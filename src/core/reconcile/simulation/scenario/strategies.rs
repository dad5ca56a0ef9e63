//! The proptest strategies that generate random scenarios.

use proptest::prelude::*;

use super::bad_address_changes::BadAddressChange;
use super::blocked_joins::JoinBlocker;
use super::{
    DEFAULT_PARALLELISM, DiskIncidentWithIntactData, Fault, MAX_SERVERS, Scenario, ScenarioStep, SpecialEvent,
};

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
        2 => pair.clone().prop_map(|(first, second)| Fault::CutPair(first, second)),
        1 => pair.prop_map(|(from, to)| Fault::CopyDataFromTo(from, to)),
        1 => server.clone().prop_map(Fault::DiskFull),
        2 => server.clone().prop_map(Fault::ProviderPause),
        1 => Just(Fault::PauseInEveryLongStep),
        1 => server.prop_map(Fault::PeerPortTaken),
        2 => any::<u16>().prop_map(Fault::NetworkPartition),
        2 => Just(Fault::HealPartition),
        2 => Just(Fault::LeaderChange),
    ]
}

/// Generates a bit mask of servers, usually with few bits set.
fn any_server_mask() -> impl Strategy<Value = u16> {
    prop_oneof![
        2 => Just(0),
        3 => (0..MAX_SERVERS).prop_map(|server| 1 << server),
        2 => (any::<u16>(), any::<u16>()).prop_map(|(first, second)| first & second),
        1 => any::<u16>(),
    ]
}

fn any_step() -> impl Strategy<Value = ScenarioStep> {
    let tick = || prop_oneof![0usize..60, 0usize..600];
    let without_member = prop_oneof![4 => Just(0), 1 => any_server_mask()];
    let replace = prop_oneof![4 => Just(0), 1 => any_server_mask()];
    let optional_tick = || prop::option::weighted(0.2, tick());
    let addresses_and_lifecycle = (
        prop::option::weighted(0.1, (0..MAX_SERVERS, 0..MAX_SERVERS)),
        prop_oneof![4 => Just(0), 1 => any_server_mask()],
        prop_oneof![4 => Just(0), 1 => any_server_mask()],
        (any::<bool>(), prop::bool::weighted(0.1)),
    );
    // Whether options change, and whether etcd starts with the new ones.
    let option_change = (any::<bool>(), prop::bool::weighted(0.2));
    // Now and then the only member is to be on another server.
    let servers =
        prop_oneof![8 => (any_server_mask(), without_member), 2 => (0..2).prop_map(|other| (0, 1u16 << other))];
    (
        (servers, option_change, prop::bool::weighted(0.3), replace),
        (1usize..=10, prop::bool::weighted(0.2), optional_tick(), optional_tick()),
        addresses_and_lifecycle,
        prop::collection::vec((tick(), any_fault()), 0..5),
        prop::option::weighted(
            0.17,
            prop_oneof![
                2 => Just(SpecialEvent::Adoption),
                2 => any::<u16>().prop_map(SpecialEvent::RecoveryAfterLosingServers),
                2 => any_server_mask().prop_map(SpecialEvent::ReinstallServers),
                1 => Just(SpecialEvent::ReinstallServers(u16::MAX)),
            ],
        ),
    )
        .prop_map(
            |(
                ((servers, without_member), (option_change, new_options_are_invalid), changes_version, replace),
                (parallelism, has_concurrent_run, kill_terraform_at_tick, interrupt_terraform_at_tick),
                (
                    servers_with_swapped_addresses,
                    new_peer_port_server_mask,
                    new_address_server_mask,
                    (create_before_destroy, renames_member_block),
                ),
                faults_with_ticks,
                special_event,
            )| ScenarioStep {
                add_or_remove_server_mask: servers,
                servers_without_member_mask: without_member,
                changes_options: option_change,
                new_options_are_invalid,
                changes_version,
                members_to_replace_mask: replace,
                create_before_destroy,
                renames_member_block,
                servers_with_swapped_addresses,
                new_peer_port_server_mask,
                new_address_server_mask,
                adds_second_network: false,
                parallelism,
                has_concurrent_run,
                kill_terraform_at_tick,
                interrupt_terraform_at_tick,
                faults_with_ticks,
                special_event,
            },
        )
}

/// Generates a random scenario. One in three uses k3s, and the others use etcd.
pub(crate) fn any_scenario() -> impl Strategy<Value = Scenario> {
    prop_oneof![2 => any_etcd_scenario(), 1 => any_etcd_scenario().prop_map(into_k3s_scenario)]
}

/// Generates a scenario that bootstraps an etcd cluster, and then runs a restart or a defragmentation while faults
/// occur.
pub(crate) fn any_maintenance_scenario() -> impl Strategy<Value = Scenario> {
    let event = prop_oneof![Just(SpecialEvent::ConcurrentRestarts), Just(SpecialEvent::DefragmentDuringRestart)];
    (any_etcd_scenario(), event).prop_map(|(mut scenario, event)| {
        let bootstrap = ScenarioStep::with_parallelism(DEFAULT_PARALLELISM);
        let event_step = ScenarioStep { special_event: Some(event), ..scenario.steps.swap_remove(0) };
        scenario.steps = vec![bootstrap, event_step];
        scenario
    })
}

/// Generates a scenario that bootstraps a cluster and changes it once. A disk incident then hits one, some or all of
/// its servers, and further faults occur.
pub(crate) fn any_disk_incident_scenario() -> impl Strategy<Value = Scenario> {
    use DiskIncidentWithIntactData::{
        DataDiskUnmounted, OutdatedVolumeCopyOnNewMachine, PowerFailureEmptiesTokenFile,
        VolumeClonedWhileOldMachineRuns, VolumeMovedToNewMachine,
    };
    let incident = prop::sample::select(
        &[
            VolumeMovedToNewMachine,
            VolumeClonedWhileOldMachineRuns,
            OutdatedVolumeCopyOnNewMachine,
            PowerFailureEmptiesTokenFile,
            DataDiskUnmounted,
        ][..],
    );
    let servers = prop_oneof![3 => any_server_mask(), 1 => Just(u16::MAX)];
    (any_scenario(), incident, servers, any_step()).prop_map(|(mut scenario, incident, servers, scenario_step)| {
        let bootstrap = ScenarioStep::with_parallelism(DEFAULT_PARALLELISM);
        let event = Some(SpecialEvent::DiskIncident(incident, servers));
        scenario.steps =
            vec![bootstrap, scenario.steps.swap_remove(0), ScenarioStep { special_event: event, ..scenario_step }];
        scenario
    })
}

/// Generates a scenario that bootstraps a cluster, and then applies random changes while one member's data differs or
/// Terraform's state is outdated.
pub(crate) fn any_inconsistency_scenario() -> impl Strategy<Value = Scenario> {
    let event = prop_oneof![
        2 => (0..MAX_SERVERS).prop_map(SpecialEvent::CorruptOneMembersValue),
        1 => any::<bool>().prop_map(|rotates_ca| SpecialEvent::ApplyWithOutdatedState { rotates_ca }),
    ];
    (any_scenario(), event).prop_map(|(mut scenario, event)| {
        let bootstrap = ScenarioStep::with_parallelism(DEFAULT_PARALLELISM);
        let event_step = ScenarioStep { special_event: Some(event), ..scenario.steps.swap_remove(0) };
        scenario.is_k3s &= matches!(event, SpecialEvent::CorruptOneMembersValue(_));
        scenario.steps = vec![bootstrap, event_step];
        scenario
    })
}

/// Generates a scenario that bootstraps an etcd cluster, and then replaces a member while new members may be unable to
/// join.
pub(crate) fn any_blocked_join_scenario() -> impl Strategy<Value = Scenario> {
    let blocker = prop::sample::select(
        &[
            JoinBlocker::NoCaKeys,
            JoinBlocker::NoRoom,
            JoinBlocker::DatabaseOverQuota,
            JoinBlocker::OverQuotaAndQuotaLowered,
        ][..],
    );
    (any_etcd_scenario(), blocker).prop_map(|(mut scenario, blocker)| {
        let bootstrap = ScenarioStep::with_parallelism(DEFAULT_PARALLELISM);
        let event_step =
            ScenarioStep { special_event: Some(SpecialEvent::BlockedJoin(blocker)), ..scenario.steps.swap_remove(0) };
        scenario.steps = vec![bootstrap, event_step];
        scenario
    })
}

/// Generates a scenario that bootstraps a cluster, and then gives some servers addresses that are blocked or lead to
/// other machines.
pub(crate) fn any_bad_address_scenario() -> impl Strategy<Value = Scenario> {
    let kind = prop::sample::select(&[BadAddressChange::NewPathBlocked, BadAddressChange::PointsAtEmptyMachines][..]);
    (any_scenario(), kind, any::<u16>()).prop_map(|(mut scenario, kind, servers)| {
        let bootstrap = ScenarioStep::with_parallelism(DEFAULT_PARALLELISM);
        let event_step = ScenarioStep {
            special_event: Some(SpecialEvent::BadAddressChange(kind, servers)),
            ..ScenarioStep::default()
        };
        scenario.steps = vec![bootstrap, event_step];
        scenario
    })
}

/// Generates a scenario that bootstraps an etcd cluster, loses none, some or all of its servers, and rolls back to a
/// snapshot while faults occur.
pub(crate) fn any_rollback_scenario() -> impl Strategy<Value = Scenario> {
    let lost = prop_oneof![3 => any_server_mask(), 1 => Just(u16::MAX)];
    (any_etcd_scenario(), lost, prop::option::of(0usize..40)).prop_map(
        |(mut scenario, lost, kill_terraform_at_tick)| {
            let bootstrap = ScenarioStep::with_parallelism(DEFAULT_PARALLELISM);
            let event_step = ScenarioStep {
                special_event: Some(SpecialEvent::RollbackToSnapshot(lost)),
                kill_terraform_at_tick,
                ..scenario.steps.swap_remove(0)
            };
            scenario.steps = vec![bootstrap, event_step];
            scenario
        },
    )
}

/// Converts an etcd scenario into one for k3s, by dropping what does not apply: k3s has fixed ports and its own
/// versions, and the provider does not adopt, restore or recover it.
fn into_k3s_scenario(mut scenario: Scenario) -> Scenario {
    scenario.is_k3s = true;
    scenario.bootstraps_from_snapshot = false;
    for scenario_step in &mut scenario.steps {
        scenario_step.special_event =
            scenario_step.special_event.filter(|event| matches!(event, SpecialEvent::ReinstallServers(_)));
        scenario_step.new_peer_port_server_mask = 0;
        scenario_step.changes_version = false;
    }
    scenario
}

fn any_etcd_scenario() -> impl Strategy<Value = Scenario> {
    (any::<u64>(), 1usize..=MAX_SERVERS, 1usize..3, prop::bool::weighted(0.2), prop::collection::vec(any_step(), 1..5))
        .prop_map(|(seed, initial_member_count, provider_process_count, bootstraps_from_snapshot, steps)| Scenario {
            seed,
            initial_member_count,
            provider_process_count,
            bootstraps_from_snapshot,
            is_k3s: false,
            steps,
        })
}
