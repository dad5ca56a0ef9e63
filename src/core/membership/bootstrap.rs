//! Whether a cluster may be founded. A second cluster under the name of a first one is the worst that this
//! provider could do, so everything that is not plainly clean is refused.
//!
#![doc = include_str!("bootstrap.md")]

use std::collections::{BTreeMap, BTreeSet};

mod refusal;

pub use refusal::BootstrapRefusal;
pub(super) use refusal::port_in_use_message;

use super::quorum;

/// The observed state of one founding server, before any change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ObservedServer {
    /// It could not be observed; the text says why.
    Unreachable(String),
    Reachable(ServerContents),
}

impl ObservedServer {
    /// `None` if it is not known whether the server has data.
    fn known_contents(&self) -> Option<&ServerContents> {
        match self {
            ObservedServer::Reachable(holding) if holding.unmounted_mount_point.is_none() => Some(holding),
            ObservedServer::Reachable(_) | ObservedServer::Unreachable(_) => None,
        }
    }
}

/// A reachable server's files of a cluster with this name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerContents {
    /// The token that is written down on the server, by an earlier run or by another cluster of this name.
    pub cluster_token: Option<String>,
    /// The file with the token is there, and is empty or cut off.
    pub token_file_is_damaged: bool,
    /// It has a founding permit that was not used yet.
    pub has_bootstrap_permit: bool,
    /// The data directory that holds an etcd member's data, if one does.
    pub member_data_dir: Option<String>,
    /// The servers that its member founds with or has founded with, if it is or was one of the founders.
    pub initial_members: Option<BTreeSet<String>>,
    /// Its member was one of a quorum once, in the cluster with that token. The mark outlives the data.
    pub has_bootstrapped_marker: bool,
    /// Ports that the member needs and some other process has: port and process.
    pub ports_in_use: Vec<(u16, String)>,
    /// A mount point for its data at which nothing is mounted.
    pub unmounted_mount_point: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BootstrapDecision {
    /// Every server was reached and none holds data: leave a permit on each of these.
    IssuePermits(Vec<String>),
    /// Permits are in place or members hold data: nothing to decide any more.
    AlreadyStarted,
    /// Not allowed, for these reasons, a list for each server.
    Refused(BTreeMap<String, Vec<BootstrapRefusal>>),
}

/// Decides the founding of a new cluster: on all servers or on none.
pub fn decide_bootstrap(token: &str, servers: &BTreeMap<String, ObservedServer>) -> BootstrapDecision {
    let mut refused: BTreeMap<String, Vec<BootstrapRefusal>> = BTreeMap::new();
    for (name, seen) in servers {
        let reasons = match seen {
            ObservedServer::Unreachable(why) => vec![BootstrapRefusal::Unreachable(why.clone())],
            ObservedServer::Reachable(holding) => refusals_for_server(token, holding),
        };
        if !reasons.is_empty() {
            refused.insert(name.clone(), reasons);
        }
    }
    if refused.is_empty() {
        BootstrapDecision::IssuePermits(servers.keys().cloned().collect())
    } else {
        BootstrapDecision::Refused(refused)
    }
}

/// Decides again for a cluster whose permits were issued before: an apply may have been interrupted anywhere. `founders` are the servers
/// that they were issued for, `servers` those that are wanted, and `removed` the founders that are not among these.
///
/// Permits are issued again only while no server holds data. They are good for exactly the servers that they were issued for, at the peer ports
/// that these had then: members that start with different ones would be of different clusters. `other_ports`: whether any port has changed.
pub fn decide_resumed_bootstrap(
    token: &str,
    founders: &BTreeSet<String>,
    servers: &BTreeMap<String, ObservedServer>,
    removed: &BTreeMap<String, ObservedServer>,
    other_ports: bool,
) -> BootstrapDecision {
    let mut all = servers.values().chain(removed.values());
    if all.any(|seen| has_bootstrapped_marker_for(seen, token)) {
        return BootstrapDecision::AlreadyStarted;
    }
    if other_ports || !servers.keys().eq(founders) {
        return decide_changed_bootstrap(token, founders, servers, removed);
    }
    let reached: BTreeMap<&String, &ServerContents> = servers
        .iter()
        .filter_map(|(name, seen)| Some((name, seen.known_contents()?)))
        .collect();
    let with_data = reached
        .values()
        .filter(|holding| holding.member_data_dir.is_some())
        .count();
    let stranded: Vec<&String> = reached
        .iter()
        .filter(|(_, holding)| holding.member_data_dir.is_none() && !holding.has_bootstrap_permit)
        .map(|(name, _)| *name)
        .collect();
    if stranded.is_empty() || with_data >= quorum(servers.len()) {
        return BootstrapDecision::AlreadyStarted;
    }
    if with_data == 0 {
        return decide_bootstrap(token, servers);
    }
    // Permits that are still there may bring the quorum; only what can never come about is refused.
    let may_come = reached
        .values()
        .filter(|holding| holding.member_data_dir.is_some() || holding.has_bootstrap_permit)
        .count();
    let unreached = servers.len() - reached.len();
    if may_come + unreached >= quorum(servers.len()) {
        return BootstrapDecision::AlreadyStarted;
    }
    BootstrapDecision::Refused(
        stranded
            .into_iter()
            .map(|name| (name.clone(), vec![BootstrapRefusal::PermitLost]))
            .collect(),
    )
}

/// Other servers are wanted than those that permits were issued for, or other peer ports.
fn decide_changed_bootstrap(
    token: &str,
    founders: &BTreeSet<String>,
    servers: &BTreeMap<String, ObservedServer>,
    removed: &BTreeMap<String, ObservedServer>,
) -> BootstrapDecision {
    let all = || servers.iter().chain(removed);
    if initial_quorum_has_data(founders, all()) || is_bootstrapped_with_other_members(token, all()) {
        return BootstrapDecision::AlreadyStarted;
    }
    let mut refused: BTreeMap<String, Vec<BootstrapRefusal>> = BTreeMap::new();
    let mut held = Vec::new();
    for (name, seen) in all() {
        match seen {
            ObservedServer::Unreachable(why) => {
                drop(refused.insert(name.clone(), vec![BootstrapRefusal::Unreachable(why.clone())]))
            }
            ObservedServer::Reachable(holding) if holding.member_data_dir.is_some() && founders.contains(name) => {
                held.push(name.clone())
            }
            ObservedServer::Reachable(ServerContents {
                unmounted_mount_point: Some(point),
                ..
            }) => {
                refused.insert(name.clone(), vec![BootstrapRefusal::DataDiskUnmounted(point.clone())]);
            }
            ObservedServer::Reachable(_) => {}
        }
    }
    let half = BootstrapRefusal::PartlyBootstrapped {
        started_count: held.len(),
        initial_member_count: founders.len(),
    };
    refused.extend(held.into_iter().map(|name| (name, vec![half.clone()])));
    if refused.is_empty() {
        decide_bootstrap(token, servers)
    } else {
        BootstrapDecision::Refused(refused)
    }
}

/// Whether a quorum of the founders was seen to hold data. From then on the cluster lives by its member list.
pub fn initial_quorum_has_data<'a>(
    founders: &BTreeSet<String>,
    seen: impl Iterator<Item = (&'a String, &'a ObservedServer)>,
) -> bool {
    let with_data = seen.filter(|(name, seen)| {
        founders.contains(*name)
            && seen
                .known_contents()
                .is_some_and(|holding| holding.member_data_dir.is_some())
    });
    with_data.count() >= quorum(founders.len())
}

/// Whether a server has the mark that the cluster with this token was founded once. It is never founded again, whatever has become of its data.
fn has_bootstrapped_marker_for(seen: &ObservedServer, token: &str) -> bool {
    matches!(seen, ObservedServer::Reachable(holding) if holding.has_bootstrapped_marker && holding.cluster_token.as_ref().is_none_or(|own| own == token))
}

/// Whether the cluster was founded, as far as its servers tell: `None` if the servers that were not reached could make the difference.
pub fn is_bootstrapped(
    token: &str,
    founders: &BTreeSet<String>,
    servers: &BTreeMap<String, ObservedServer>,
) -> Option<bool> {
    if initial_quorum_has_data(founders, servers.iter())
        || servers.values().any(|seen| has_bootstrapped_marker_for(seen, token))
    {
        return Some(true);
    }
    let unreached = servers.values().any(|seen| seen.known_contents().is_none());
    let without = founders.iter().any(|name| !servers.contains_key(name));
    (!unreached && !without).then_some(false)
}

/// Whether a quorum of other founders than the state has was seen to hold data, by what they founded with: an earlier run has issued permits
/// for them, and the state does not know of it.
fn is_bootstrapped_with_other_members<'a>(
    token: &str,
    seen: impl Iterator<Item = (&'a String, &'a ObservedServer)>,
) -> bool {
    let ours = seen.filter_map(|(name, seen)| {
        let holding = seen.known_contents()?;
        let ours = holding.member_data_dir.is_some() && holding.cluster_token.as_deref() == Some(token);
        Some((name, holding.initial_members.as_ref().filter(|_| ours)?))
    });
    let ours: BTreeMap<&String, &BTreeSet<String>> = ours.collect();
    ours.values().any(|founders| {
        let started = ours
            .iter()
            .filter(|(name, theirs)| founders.contains(**name) && *theirs == founders);
        started.count() >= quorum(founders.len())
    })
}

fn refusals_for_server(token: &str, holding: &ServerContents) -> Vec<BootstrapRefusal> {
    let mut reasons = Vec::from_iter(
        holding
            .unmounted_mount_point
            .clone()
            .map(BootstrapRefusal::DataDiskUnmounted),
    );
    // A token without data is what an interrupted run leaves behind, and harmless; with data it is a cluster.
    match (&holding.cluster_token, &holding.member_data_dir) {
        (Some(other), Some(_)) if other != token => reasons.push(BootstrapRefusal::OtherCluster(other.clone())),
        (Some(_), Some(directory)) => reasons.push(BootstrapRefusal::HasMemberData(directory.clone())),
        (None, Some(directory)) => reasons.push(BootstrapRefusal::HasUnknownClusterData(directory.clone())),
        _ => {}
    }
    // With data there, the port is most likely the same member's: one reason is enough.
    if reasons.is_empty() {
        reasons.extend(
            holding
                .ports_in_use
                .iter()
                .map(|(port, by)| BootstrapRefusal::PortInUse(*port, by.clone())),
        );
    }
    reasons
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn clean_server() -> ObservedServer {
        ObservedServer::Reachable(ServerContents::default())
    }

    fn numbered_servers(seen: Vec<ObservedServer>) -> BTreeMap<String, ObservedServer> {
        seen.into_iter()
            .enumerate()
            .map(|(number, seen)| (format!("s{number}"), seen))
            .collect()
    }

    #[test]
    fn clean_servers_get_permits() {
        let decision = decide_bootstrap(
            "t",
            &numbered_servers(vec![clean_server(), clean_server(), clean_server()]),
        );
        assert_eq!(
            decision,
            BootstrapDecision::IssuePermits(vec!["s0".into(), "s1".into(), "s2".into()])
        );
    }

    #[test]
    fn one_unreachable_server_is_enough_to_refuse() {
        let decision = decide_bootstrap(
            "t",
            &numbered_servers(vec![
                clean_server(),
                ObservedServer::Unreachable("no route".into()),
                clean_server(),
            ]),
        );
        let BootstrapDecision::Refused(reasons) = decision else {
            panic!("{decision:?}")
        };
        assert_eq!(
            reasons.into_iter().collect::<Vec<_>>(),
            [("s1".to_owned(), vec![BootstrapRefusal::Unreachable("no route".into())])]
        );
    }

    #[test]
    fn a_lost_permit_without_any_data_is_issued_again() {
        let with_permit = ObservedServer::Reachable(ServerContents {
            has_bootstrap_permit: true,
            cluster_token: Some("t".into()),
            ..ServerContents::default()
        });
        let decision = resumed_decision(3, vec![with_permit, clean_server(), clean_server()]);
        assert!(matches!(decision, BootstrapDecision::IssuePermits(names) if names.len() == 3));
    }

    /// With as many founders, of which those are removed that nothing is seen of.
    fn resumed_decision(founders: usize, seen: Vec<ObservedServer>) -> BootstrapDecision {
        let founders = (0..founders).map(|number| format!("s{number}")).collect();
        decide_resumed_bootstrap("t", &founders, &numbered_servers(seen), &BTreeMap::new(), false)
    }

    /// A member's peer URL is a part of what makes the ID of a cluster.
    #[test]
    fn changed_peer_ports_bootstrap_no_second_cluster() {
        let founders: BTreeSet<String> = (0..3).map(|number| format!("s{number}")).collect();
        let at_other_ports =
            |seen| decide_resumed_bootstrap("t", &founders, &numbered_servers(seen), &BTreeMap::new(), true);
        assert!(matches!(
            at_other_ports(vec![clean_server(), clean_server(), clean_server()]),
            BootstrapDecision::IssuePermits(_)
        ));
        assert!(matches!(
            at_other_ports(vec![server_with_data(), clean_server(), clean_server()]),
            BootstrapDecision::Refused(_)
        ));
        assert_eq!(
            at_other_ports(vec![server_with_data(), server_with_data(), clean_server()]),
            BootstrapDecision::AlreadyStarted
        );
    }

    fn server_with_data() -> ObservedServer {
        ObservedServer::Reachable(ServerContents {
            cluster_token: Some("t".into()),
            member_data_dir: Some("/var/lib/etcd/main".into()),
            ..ServerContents::default()
        })
    }

    #[test]
    fn permits_are_for_the_servers_that_they_were_issued_for() {
        let half = BootstrapRefusal::PartlyBootstrapped {
            started_count: 1,
            initial_member_count: 3,
        };
        let BootstrapDecision::Refused(reasons) = resumed_decision(
            3,
            vec![server_with_data(), clean_server(), clean_server(), clean_server()],
        ) else {
            panic!("a fourth one while one of three has started")
        };
        assert_eq!(reasons["s0"], [half]);
        let two = vec![server_with_data(), server_with_data(), clean_server(), clean_server()];
        assert_eq!(
            resumed_decision(3, two),
            BootstrapDecision::AlreadyStarted,
            "a quorum of the three has started"
        );
        let none = resumed_decision(3, vec![clean_server(), clean_server()]);
        assert!(
            matches!(none, BootstrapDecision::IssuePermits(names) if names.len() == 2),
            "no founder has started"
        );
        let founders = BTreeSet::from(["s0".to_owned(), "s9".to_owned()]);
        let removed = BTreeMap::from([("s9".to_owned(), ObservedServer::Unreachable("gone".to_owned()))]);
        let unknown =
            decide_resumed_bootstrap("t", &founders, &numbered_servers(vec![clean_server()]), &removed, false);
        assert!(matches!(unknown, BootstrapDecision::Refused(reasons) if reasons.contains_key("s9")));
    }

    #[test]
    fn a_bootstrap_by_another_runs_permits_is_detected() {
        let founded_with = |token: &str, founders: &[&str]| {
            ObservedServer::Reachable(ServerContents {
                cluster_token: Some(token.into()),
                member_data_dir: Some("/var/lib/etcd/main".into()),
                initial_members: Some(founders.iter().map(|name| (*name).to_owned()).collect()),
                ..ServerContents::default()
            })
        };
        // The state has five founders. Two of them can be a cluster of two, or the first ones of five.
        let of_two = || founded_with("t", &["s0", "s1"]);
        let of_five = || founded_with("t", &["s0", "s1", "s2", "s3", "s4"]);
        assert_eq!(
            resumed_decision(5, vec![of_two(), of_two()]),
            BootstrapDecision::AlreadyStarted
        );
        assert_eq!(
            resumed_decision(5, vec![of_two(), of_two(), clean_server()]),
            BootstrapDecision::AlreadyStarted
        );
        for half in [
            vec![of_five(), of_five()],
            vec![of_two(), of_five()],
            vec![of_two(), clean_server()],
            vec![server_with_data(), server_with_data()],
            vec![of_two(), founded_with("other", &["s0", "s1"])],
        ] {
            assert!(
                matches!(resumed_decision(5, half.clone()), BootstrapDecision::Refused(_)),
                "{half:?}"
            );
        }
    }

    #[test]
    fn a_cluster_is_never_bootstrapped_twice() {
        let marked = |token: &str| {
            ObservedServer::Reachable(ServerContents {
                cluster_token: Some(token.into()),
                has_bootstrapped_marker: true,
                ..ServerContents::default()
            })
        };
        // All data is gone, and one server has the mark.
        assert_eq!(
            resumed_decision(3, vec![clean_server(), marked("t"), clean_server()]),
            BootstrapDecision::AlreadyStarted
        );
        assert_eq!(
            resumed_decision(3, vec![clean_server(), marked("t")]),
            BootstrapDecision::AlreadyStarted
        );
        assert!(matches!(
            resumed_decision(3, vec![clean_server(), marked("other"), clean_server()]),
            BootstrapDecision::IssuePermits(_)
        ));
    }

    #[test]
    fn the_bootstrapped_marker_counts_despite_a_damaged_token() {
        let damaged = ObservedServer::Reachable(ServerContents {
            token_file_is_damaged: true,
            has_bootstrapped_marker: true,
            ..ServerContents::default()
        });
        assert_eq!(
            resumed_decision(3, vec![clean_server(), damaged, clean_server()]),
            BootstrapDecision::AlreadyStarted
        );
    }

    #[test]
    fn a_disk_that_is_not_mounted_may_have_data() {
        let unmounted = ObservedServer::Reachable(ServerContents {
            unmounted_mount_point: Some("/data".into()),
            ..ServerContents::default()
        });
        let all = numbered_servers(vec![clean_server(), unmounted, clean_server()]);
        assert_eq!(is_bootstrapped("t", &all.keys().cloned().collect(), &all), None);
        let reasons = BTreeMap::from([(
            "s1".to_owned(),
            vec![BootstrapRefusal::DataDiskUnmounted("/data".into())],
        )]);
        assert_eq!(decide_bootstrap("t", &all), BootstrapDecision::Refused(reasons.clone()));
        assert_eq!(
            resumed_decision(3, all.into_values().collect()),
            BootstrapDecision::Refused(reasons)
        );
    }

    #[test]
    fn whether_a_cluster_was_bootstrapped_is_not_guessed() {
        let gone = || ObservedServer::Unreachable("gone".to_owned());
        let of = |seen: Vec<ObservedServer>| {
            let founders = (0..3).map(|number| format!("s{number}")).collect();
            is_bootstrapped("t", &founders, &numbered_servers(seen))
        };
        assert_eq!(of(vec![server_with_data(), server_with_data(), gone()]), Some(true));
        assert_eq!(of(vec![server_with_data(), clean_server(), gone()]), None);
        assert_eq!(of(vec![clean_server(), clean_server(), gone()]), None);
        assert_eq!(
            of(vec![server_with_data(), clean_server(), clean_server()]),
            Some(false)
        );
        // A founder has left the map.
        assert_eq!(of(vec![clean_server(), clean_server()]), None);
    }

    fn any_observed_server() -> impl Strategy<Value = ObservedServer> {
        let cluster_token = prop_oneof![Just(None), Just(Some("t".to_owned())), Just(Some("other".to_owned()))];
        let any = any::<bool>;
        let holding = (cluster_token, any(), any(), any(), any()).prop_map(
            |(cluster_token, has_bootstrap_permit, data, founded, port)| {
                ObservedServer::Reachable(ServerContents {
                    cluster_token,
                    has_bootstrap_permit,
                    member_data_dir: data.then(|| "/var/lib/etcd/main".to_owned()),
                    initial_members: founded.then(|| BTreeSet::from(["s0".to_owned(), "s1".to_owned()])),
                    has_bootstrapped_marker: false,
                    ports_in_use: if port {
                        vec![(2380, "nginx".to_owned())]
                    } else {
                        Vec::new()
                    },
                    ..ServerContents::default()
                })
            },
        );
        prop_oneof![1 => Just(ObservedServer::Unreachable("gone".to_owned())), 6 => holding]
    }

    proptest! {
        #[test]
        fn permits_are_never_issued_where_one_server_is_unknown_or_holds_data(
            seen in prop::collection::vec(any_observed_server(), 1..9), again in any::<bool>(), before in 1usize..9,
            gone in prop::collection::vec(any_observed_server(), 0..3),
        ) {
            let servers = numbered_servers(seen);
            let gone = gone.into_iter().zip(20..).map(|(seen, number)| (format!("s{number}"), seen)).collect();
            let founders = (0..before).map(|number| format!("s{number}")).chain(BTreeMap::keys(&gone).cloned()).collect();
            let decision = if again {
                decide_resumed_bootstrap("t", &founders, &servers, &gone, false)
            } else {
                decide_bootstrap("t", &servers)
            };
            let mut looked_at = servers.values().chain(gone.values().filter(|_| again));
            let clean = looked_at.all(|seen| matches!(seen, ObservedServer::Reachable(holding) if holding.member_data_dir.is_none()));
            match decision {
                BootstrapDecision::IssuePermits(names) => {
                    prop_assert!(clean);
                    prop_assert_eq!(names.len(), servers.len());
                }
                BootstrapDecision::Refused(reasons) => prop_assert!(!reasons.is_empty()),
                BootstrapDecision::AlreadyStarted => prop_assert!(again),
            }
        }
    }
}
