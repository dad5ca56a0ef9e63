//! Any story.

use proptest::prelude::*;

use super::addresses::NewAddresses;
use super::joins::JoinBlocker;
use super::{Act, DiskIncident, Event, Fault, SERVERS, Scenario};

fn any_fault() -> impl Strategy<Value = Fault> {
    let server = 0..SERVERS;
    let pair = (0..SERVERS, 0..SERVERS);
    prop_oneof![
        3 => server.clone().prop_map(Fault::Down),
        3 => server.clone().prop_map(Fault::Up),
        2 => server.clone().prop_map(Fault::Cut),
        3 => server.clone().prop_map(Fault::Crash),
        1 => server.clone().prop_map(Fault::Stop),
        2 => server.clone().prop_map(Fault::Wipe),
        2 => server.clone().prop_map(Fault::Corrupt),
        1 => pair.prop_map(|(from, to)| Fault::Copy(from, to)),
        1 => server.clone().prop_map(Fault::Full),
        1 => server.prop_map(Fault::Port),
        2 => any::<u16>().prop_map(Fault::Split),
        2 => Just(Fault::Heal),
        2 => Just(Fault::Election),
    ]
}

/// Few bits.
fn some_servers() -> impl Strategy<Value = u16> {
    prop_oneof![
        2 => Just(0),
        3 => (0..SERVERS).prop_map(|server| 1 << server),
        2 => (any::<u16>(), any::<u16>()).prop_map(|(one, other)| one & other),
        1 => any::<u16>(),
    ]
}

fn any_act() -> impl Strategy<Value = Act> {
    let when = || prop_oneof![0usize..60, 0usize..600];
    let without = prop_oneof![4 => Just(0), 1 => some_servers()];
    let replace = prop_oneof![4 => Just(0), 1 => some_servers()];
    let interrupted = || prop::option::weighted(0.2, when());
    let places = (
        prop::option::weighted(0.1, (0..SERVERS, 0..SERVERS)),
        prop_oneof![4 => Just(0), 1 => some_servers()],
        prop_oneof![4 => Just(0), 1 => some_servers()],
        (any::<bool>(), prop::bool::weighted(0.1)),
    );
    // Whether options change, and whether etcd starts with the new ones.
    let roll = (any::<bool>(), prop::bool::weighted(0.2));
    // Now and then the only member is to be on another server.
    let servers = prop_oneof![8 => (some_servers(), without), 2 => (0..2).prop_map(|other| (0, 1u16 << other))];
    (
        (servers, roll, prop::bool::weighted(0.3), replace),
        (1usize..=10, prop::bool::weighted(0.2), interrupted(), interrupted()),
        places,
        prop::collection::vec((when(), any_fault()), 0..5),
        prop::option::weighted(
            0.17,
            prop_oneof![
                2 => Just(Event::Adoption),
                2 => any::<u16>().prop_map(Event::Disaster),
                2 => some_servers().prop_map(Event::Reinstall),
                1 => Just(Event::Reinstall(u16::MAX)),
            ],
        ),
    )
        .prop_map(
            |(
                ((servers, without), (roll, unfit), upgrade, replace),
                (parallelism, twice, killed, stopped),
                (swapped, moved, other_addresses, (creates_first, renamed)),
                faults,
                event,
            )| Act {
                servers,
                without,
                roll,
                unfit,
                upgrade,
                replace,
                creates_first,
                renamed,
                swapped,
                moved,
                other_addresses,
                leaves_network: false,
                parallelism,
                twice,
                killed,
                stopped,
                faults,
                event,
            },
        )
}

/// Any story. One in three is about k3s.
pub(crate) fn any_scenario() -> impl Strategy<Value = Scenario> {
    prop_oneof![2 => any_etcd_scenario(), 1 => any_etcd_scenario().prop_map(as_k3s)]
}

/// A new etcd cluster, and an action that meets faults.
pub(crate) fn any_action() -> impl Strategy<Value = Scenario> {
    let event = prop_oneof![Just(Event::Restart), Just(Event::Defragmentation)];
    (any_etcd_scenario(), event).prop_map(|(mut story, event)| {
        let founds = Act {
            parallelism: 10,
            ..Act::default()
        };
        let invokes = Act {
            event: Some(event),
            ..story.acts.swap_remove(0)
        };
        story.acts = vec![founds, invokes];
        story
    })
}

/// A cluster that has been through one change, and a mishap of one, some or all of its servers that meets faults.
pub(crate) fn any_disk_incident_scenario() -> impl Strategy<Value = Scenario> {
    use DiskIncident::{ClonedVolume, PowerCut, StaleVolume, Unmounted, Volume};
    let mishap = prop::sample::select(&[Volume, ClonedVolume, StaleVolume, PowerCut, Unmounted][..]);
    let servers = prop_oneof![3 => some_servers(), 1 => Just(u16::MAX)];
    (any_scenario(), mishap, servers, any_act()).prop_map(|(mut story, mishap, servers, act)| {
        let founds = Act {
            parallelism: 10,
            ..Act::default()
        };
        let event = Some(Event::DiskIncident(mishap, servers));
        story.acts = vec![founds, story.acts.swap_remove(0), Act { event, ..act }];
        story
    })
}

/// A new cluster with a member whose data differs, or with an older state, and any changes.
pub(crate) fn any_difference() -> impl Strategy<Value = Scenario> {
    let event = prop_oneof![2 => (0..SERVERS).prop_map(Event::Damage), 1 => any::<bool>().prop_map(|rotates| Event::OlderState { rotates })];
    (any_scenario(), event).prop_map(|(mut story, event)| {
        let founds = Act {
            parallelism: 10,
            ..Act::default()
        };
        let meets = Act {
            event: Some(event),
            ..story.acts.swap_remove(0)
        };
        story.k3s &= matches!(event, Event::Damage(_));
        story.acts = vec![founds, meets];
        story
    })
}

/// A new etcd cluster that can't take every member.
pub(crate) fn any_blocked_join_scenario() -> impl Strategy<Value = Scenario> {
    let hindrance = prop::sample::select(&[JoinBlocker::NoCaKeys, JoinBlocker::NoSpace, JoinBlocker::SmallerQuota][..]);
    (any_etcd_scenario(), hindrance).prop_map(|(mut story, hindrance)| {
        let founds = Act {
            parallelism: 10,
            ..Act::default()
        };
        let meets = Act {
            event: Some(Event::BlockedJoin(hindrance)),
            ..story.acts.swap_remove(0)
        };
        story.acts = vec![founds, meets];
        story
    })
}

/// A new cluster, some of whose servers get addresses that are closed, or are those of other machines.
pub(crate) fn any_new_addresses() -> impl Strategy<Value = Scenario> {
    let kind = prop::sample::select(&[NewAddresses::Closed, NewAddresses::OtherMachines][..]);
    (any_scenario(), kind, any::<u16>()).prop_map(|(mut story, kind, servers)| {
        let founds = Act {
            parallelism: 10,
            ..Act::default()
        };
        let meets = Act {
            event: Some(Event::NewAddresses(kind, servers)),
            ..Act::default()
        };
        story.acts = vec![founds, meets];
        story
    })
}

/// A new etcd cluster that is rolled back, after the loss of no, some or all servers. The rollback meets faults.
pub(crate) fn any_rollback() -> impl Strategy<Value = Scenario> {
    let lost = prop_oneof![3 => some_servers(), 1 => Just(u16::MAX)];
    (any_etcd_scenario(), lost, prop::option::of(0usize..40)).prop_map(|(mut story, lost, killed)| {
        let founds = Act {
            parallelism: 10,
            ..Act::default()
        };
        let meets = Act {
            event: Some(Event::Rollback(lost)),
            killed,
            ..story.acts.swap_remove(0)
        };
        story.acts = vec![founds, meets];
        story
    })
}

/// k3s has fixed ports and its own versions, and is not adopted, restored or recovered by the provider.
fn as_k3s(mut story: Scenario) -> Scenario {
    (story.k3s, story.restored) = (true, false);
    for act in &mut story.acts {
        act.event = act.event.filter(|event| matches!(event, Event::Reinstall(_)));
        (act.moved, act.upgrade) = (0, false);
    }
    story
}

fn any_etcd_scenario() -> impl Strategy<Value = Scenario> {
    (
        any::<u64>(),
        1usize..=SERVERS,
        1usize..3,
        prop::bool::weighted(0.2),
        prop::collection::vec(any_act(), 1..5),
    )
        .prop_map(|(seed, initial_member_count, processes, restored, acts)| Scenario {
            seed,
            initial_member_count,
            processes,
            restored,
            k3s: false,
            acts,
        })
}
