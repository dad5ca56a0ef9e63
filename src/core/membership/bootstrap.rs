//! Decides whether a cluster may be bootstrapped. A second cluster under the name of an existing one is the worst that
//! this provider could do, so every server that is not plainly clean is refused.
#![doc = include_str!("bootstrap.md")]

use std::collections::{BTreeMap, BTreeSet};

mod refusal;

pub use refusal::BootstrapRefusal;
pub(super) use refusal::port_in_use_message;

use super::quorum;

/// The observed state of one server of a cluster that is to be bootstrapped, before any change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ObservedServer {
    /// The server could not be observed; the text is the reason.
    Unreachable(String),
    Reachable(ClusterFilesOnServer),
}

impl ObservedServer {
    /// The server's contents; `None` if it is unreachable or its data disk is not mounted, so that it is unknown
    /// whether it has data.
    fn contents_if_observable(&self) -> Option<&ClusterFilesOnServer> {
        match self {
            ObservedServer::Reachable(contents) if contents.unmounted_mount_point.is_none() => Some(contents),
            ObservedServer::Reachable(_) | ObservedServer::Unreachable(_) => None,
        }
    }
}

/// What a reachable server has of a cluster with this name: token, permit, data and markers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterFilesOnServer {
    /// The cluster token that is stored on the server, by an earlier run or by another cluster of this name.
    pub cluster_token: Option<String>,
    /// Whether the token file exists, but is empty or truncated.
    pub token_file_is_damaged: bool,
    /// Whether the server has a bootstrap permit that was not used yet.
    pub has_bootstrap_permit: bool,
    /// The data directory that holds an etcd member's data, if one does.
    pub member_data_dir: Option<String>,
    /// The initial members that the server's bootstrap configuration lists; `None` unless its member is or was an
    /// initial member.
    pub initial_members: Option<BTreeSet<String>>,
    /// Whether the server has the marker that its member was once part of a quorum, in the cluster with its token. The
    /// marker outlives the data.
    pub has_bootstrapped_marker: bool,
    /// The ports that the member needs and another process uses, each with that process.
    pub ports_in_use: Vec<(u16, String)>,
    /// A mount point for the member's data at which nothing is mounted.
    pub unmounted_mount_point: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BootstrapDecision {
    /// Every server was reached and none holds data: write a bootstrap permit on each of these servers.
    IssueBootstrapPermits(Vec<String>),
    /// Permits are in place or members hold data, so no permits are issued.
    BootstrapAlreadyBegun,
    /// The bootstrap is refused, with the reasons for each server.
    Refused(BTreeMap<String, Vec<BootstrapRefusal>>),
}

/// Decides whether a new cluster may be bootstrapped. Permits go to all servers or to none.
pub fn decide_bootstrap(token: &str, servers: &BTreeMap<String, ObservedServer>) -> BootstrapDecision {
    let mut refused: BTreeMap<String, Vec<BootstrapRefusal>> = BTreeMap::new();
    for (name, observation) in servers {
        let reasons = match observation {
            ObservedServer::Unreachable(why) => vec![BootstrapRefusal::Unreachable(why.clone())],
            ObservedServer::Reachable(contents) => refusals_for_server(token, contents),
        };
        if !reasons.is_empty() {
            refused.insert(name.clone(), reasons);
        }
    }
    if refused.is_empty() {
        BootstrapDecision::IssueBootstrapPermits(servers.keys().cloned().collect())
    } else {
        BootstrapDecision::Refused(refused)
    }
}

/// Decides on the bootstrap of a cluster whose permits were already issued, since an apply may have been interrupted
/// anywhere. `initial_members` are the servers that the permits were issued for, `servers` the desired ones, and
/// `removed` the initial members that are no longer desired.
///
/// Permits are issued again only while no server holds data. They are valid for exactly the servers and peer ports that
/// they were issued for: members that start with different ones would form different clusters. `other_ports`: whether
/// any peer port has changed.
pub(crate) fn decide_resumed_bootstrap(
    token: &str,
    initial_members: &BTreeSet<String>,
    servers: &BTreeMap<String, ObservedServer>,
    removed: &BTreeMap<String, ObservedServer>,
    other_ports: bool,
) -> BootstrapDecision {
    let mut all = servers.values().chain(removed.values());
    if all.any(|observation| has_bootstrapped_marker_for(observation, token)) {
        return BootstrapDecision::BootstrapAlreadyBegun;
    }
    if other_ports || !servers.keys().eq(initial_members) {
        return decide_bootstrap_with_changed_peers(token, initial_members, servers, removed);
    }
    let reached: BTreeMap<&String, &ClusterFilesOnServer> = servers
        .iter()
        .filter_map(|(name, observation)| Some((name, observation.contents_if_observable()?)))
        .collect();
    let with_data = reached
        .values()
        .filter(|contents| contents.member_data_dir.is_some())
        .count();
    let stranded: Vec<&String> = reached
        .iter()
        .filter(|(_, contents)| contents.member_data_dir.is_none() && !contents.has_bootstrap_permit)
        .map(|(name, _)| *name)
        .collect();
    if stranded.is_empty() || with_data >= quorum(servers.len()) {
        return BootstrapDecision::BootstrapAlreadyBegun;
    }
    if with_data == 0 {
        return decide_bootstrap(token, servers);
    }
    // Permits that are still there may bring the quorum; only what can never come about is refused.
    let may_come = reached
        .values()
        .filter(|contents| contents.member_data_dir.is_some() || contents.has_bootstrap_permit)
        .count();
    let unreachable = servers.len() - reached.len();
    if may_come + unreachable >= quorum(servers.len()) {
        return BootstrapDecision::BootstrapAlreadyBegun;
    }
    BootstrapDecision::Refused(
        stranded
            .into_iter()
            .map(|name| (name.clone(), vec![BootstrapRefusal::BootstrapPermitLost]))
            .collect(),
    )
}

/// Decides on a bootstrap whose desired servers or peer ports differ from those that the permits were issued for.
fn decide_bootstrap_with_changed_peers(
    token: &str,
    initial_members: &BTreeSet<String>,
    servers: &BTreeMap<String, ObservedServer>,
    removed: &BTreeMap<String, ObservedServer>,
) -> BootstrapDecision {
    let all = || servers.iter().chain(removed);
    if initial_quorum_has_data(initial_members, all()) || quorum_of_own_initial_list_has_data(token, all()) {
        return BootstrapDecision::BootstrapAlreadyBegun;
    }
    let mut refused: BTreeMap<String, Vec<BootstrapRefusal>> = BTreeMap::new();
    let mut held = Vec::new();
    for (name, observation) in all() {
        match observation {
            ObservedServer::Unreachable(why) => {
                drop(refused.insert(name.clone(), vec![BootstrapRefusal::Unreachable(why.clone())]))
            }
            ObservedServer::Reachable(contents)
                if contents.member_data_dir.is_some() && initial_members.contains(name) =>
            {
                held.push(name.clone())
            }
            ObservedServer::Reachable(ClusterFilesOnServer {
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
        initial_member_count: initial_members.len(),
    };
    refused.extend(held.into_iter().map(|name| (name, vec![half.clone()])));
    if refused.is_empty() {
        decide_bootstrap(token, servers)
    } else {
        BootstrapDecision::Refused(refused)
    }
}

/// Whether a quorum of the initial members was observed to hold data. From then on, the member list defines the
/// cluster.
pub(crate) fn initial_quorum_has_data<'a>(
    initial_members: &BTreeSet<String>,
    observation: impl Iterator<Item = (&'a String, &'a ObservedServer)>,
) -> bool {
    let with_data = observation.filter(|(name, observation)| {
        initial_members.contains(*name)
            && observation
                .contents_if_observable()
                .is_some_and(|contents| contents.member_data_dir.is_some())
    });
    with_data.count() >= quorum(initial_members.len())
}

/// Whether a server has the marker that the cluster with this token was bootstrapped. Such a cluster is never
/// bootstrapped again, whatever has become of its data.
fn has_bootstrapped_marker_for(observation: &ObservedServer, token: &str) -> bool {
    matches!(observation, ObservedServer::Reachable(contents) if contents.has_bootstrapped_marker && contents.cluster_token.as_ref().is_none_or(|own| own == token))
}

/// Whether the servers show that the cluster was bootstrapped; `None` if that depends on servers that could not be
/// observed.
pub fn is_bootstrapped(
    token: &str,
    initial_members: &BTreeSet<String>,
    servers: &BTreeMap<String, ObservedServer>,
) -> Option<bool> {
    if initial_quorum_has_data(initial_members, servers.iter())
        || servers
            .values()
            .any(|observation| has_bootstrapped_marker_for(observation, token))
    {
        return Some(true);
    }
    let unreachable = servers
        .values()
        .any(|observation| observation.contents_if_observable().is_none());
    let without = initial_members.iter().any(|name| !servers.contains_key(name));
    (!unreachable && !without).then_some(false)
}

/// Whether the servers hold the data of a quorum of the initial members that their own files list. This detects a
/// bootstrap by an earlier run, with initial members that the state does not know.
fn quorum_of_own_initial_list_has_data<'a>(
    token: &str,
    observation: impl Iterator<Item = (&'a String, &'a ObservedServer)>,
) -> bool {
    let ours = observation.filter_map(|(name, observation)| {
        let contents = observation.contents_if_observable()?;
        let ours = contents.member_data_dir.is_some() && contents.cluster_token.as_deref() == Some(token);
        Some((name, contents.initial_members.as_ref().filter(|_| ours)?))
    });
    let ours: BTreeMap<&String, &BTreeSet<String>> = ours.collect();
    ours.values().any(|initial_members| {
        let started = ours
            .iter()
            .filter(|(name, theirs)| initial_members.contains(**name) && *theirs == initial_members);
        started.count() >= quorum(initial_members.len())
    })
}

fn refusals_for_server(token: &str, contents: &ClusterFilesOnServer) -> Vec<BootstrapRefusal> {
    let mut reasons = Vec::from_iter(
        contents
            .unmounted_mount_point
            .clone()
            .map(BootstrapRefusal::DataDiskUnmounted),
    );
    // A token without data is what an interrupted run leaves behind, and harmless; with data it is a cluster.
    match (&contents.cluster_token, &contents.member_data_dir) {
        (Some(other), Some(_)) if other != token => {
            reasons.push(BootstrapRefusal::BelongsToOtherCluster(other.clone()))
        }
        (Some(_), Some(directory)) => reasons.push(BootstrapRefusal::HasMemberData(directory.clone())),
        (None, Some(directory)) => reasons.push(BootstrapRefusal::HasUnknownClusterData(directory.clone())),
        _ => {}
    }
    // With data there, the port is most likely the same member's: one reason is enough.
    if reasons.is_empty() {
        reasons.extend(
            contents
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

    fn server_without_cluster_files() -> ObservedServer {
        ObservedServer::Reachable(ClusterFilesOnServer::default())
    }

    fn numbered_servers(observation: Vec<ObservedServer>) -> BTreeMap<String, ObservedServer> {
        observation
            .into_iter()
            .enumerate()
            .map(|(number, observation)| (format!("s{number}"), observation))
            .collect()
    }

    #[test]
    fn clean_servers_get_permits() {
        let decision = decide_bootstrap(
            "t",
            &numbered_servers(vec![
                server_without_cluster_files(),
                server_without_cluster_files(),
                server_without_cluster_files(),
            ]),
        );
        assert_eq!(
            decision,
            BootstrapDecision::IssueBootstrapPermits(vec!["s0".into(), "s1".into(), "s2".into()])
        );
    }

    #[test]
    fn one_unreachable_server_is_enough_to_refuse() {
        let decision = decide_bootstrap(
            "t",
            &numbered_servers(vec![
                server_without_cluster_files(),
                ObservedServer::Unreachable("no route".into()),
                server_without_cluster_files(),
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
        let with_permit = ObservedServer::Reachable(ClusterFilesOnServer {
            has_bootstrap_permit: true,
            cluster_token: Some("t".into()),
            ..ClusterFilesOnServer::default()
        });
        let decision = decide_resumed_with_servers(
            3,
            vec![
                with_permit,
                server_without_cluster_files(),
                server_without_cluster_files(),
            ],
        );
        assert!(matches!(decision, BootstrapDecision::IssueBootstrapPermits(names) if names.len() == 3));
    }

    /// The decision for a resumed bootstrap with this number of initial members. Those without an observation count as
    /// removed.
    fn decide_resumed_with_servers(initial_members: usize, observation: Vec<ObservedServer>) -> BootstrapDecision {
        let initial_members = (0..initial_members).map(|number| format!("s{number}")).collect();
        decide_resumed_bootstrap(
            "t",
            &initial_members,
            &numbered_servers(observation),
            &BTreeMap::new(),
            false,
        )
    }

    /// The cluster ID is computed from the members' peer URLs, so other ports would give another cluster.
    #[test]
    fn changed_peer_ports_bootstrap_no_second_cluster() {
        let initial_members: BTreeSet<String> = (0..3).map(|number| format!("s{number}")).collect();
        let at_other_ports = |observation| {
            decide_resumed_bootstrap(
                "t",
                &initial_members,
                &numbered_servers(observation),
                &BTreeMap::new(),
                true,
            )
        };
        assert!(matches!(
            at_other_ports(vec![
                server_without_cluster_files(),
                server_without_cluster_files(),
                server_without_cluster_files()
            ]),
            BootstrapDecision::IssueBootstrapPermits(_)
        ));
        assert!(matches!(
            at_other_ports(vec![
                server_with_data(),
                server_without_cluster_files(),
                server_without_cluster_files()
            ]),
            BootstrapDecision::Refused(_)
        ));
        assert_eq!(
            at_other_ports(vec![
                server_with_data(),
                server_with_data(),
                server_without_cluster_files()
            ]),
            BootstrapDecision::BootstrapAlreadyBegun
        );
    }

    fn server_with_data() -> ObservedServer {
        ObservedServer::Reachable(ClusterFilesOnServer {
            cluster_token: Some("t".into()),
            member_data_dir: Some("/var/lib/etcd/main".into()),
            ..ClusterFilesOnServer::default()
        })
    }

    #[test]
    fn permits_are_for_the_servers_that_they_were_issued_for() {
        let half = BootstrapRefusal::PartlyBootstrapped {
            started_count: 1,
            initial_member_count: 3,
        };
        let BootstrapDecision::Refused(reasons) = decide_resumed_with_servers(
            3,
            vec![
                server_with_data(),
                server_without_cluster_files(),
                server_without_cluster_files(),
                server_without_cluster_files(),
            ],
        ) else {
            panic!("a fourth one while one of three has started")
        };
        assert_eq!(reasons["s0"], [half]);
        let two = vec![
            server_with_data(),
            server_with_data(),
            server_without_cluster_files(),
            server_without_cluster_files(),
        ];
        assert_eq!(
            decide_resumed_with_servers(3, two),
            BootstrapDecision::BootstrapAlreadyBegun,
            "a quorum of the three has started"
        );
        let none = decide_resumed_with_servers(3, vec![server_without_cluster_files(), server_without_cluster_files()]);
        assert!(
            matches!(none, BootstrapDecision::IssueBootstrapPermits(names) if names.len() == 2),
            "no founder has started"
        );
        let initial_members = BTreeSet::from(["s0".to_owned(), "s9".to_owned()]);
        let removed = BTreeMap::from([("s9".to_owned(), ObservedServer::Unreachable("gone".to_owned()))]);
        let unknown = decide_resumed_bootstrap(
            "t",
            &initial_members,
            &numbered_servers(vec![server_without_cluster_files()]),
            &removed,
            false,
        );
        assert!(matches!(unknown, BootstrapDecision::Refused(reasons) if reasons.contains_key("s9")));
    }

    #[test]
    fn a_bootstrap_by_another_runs_permits_is_detected() {
        let bootstrapped_with = |token: &str, initial_members: &[&str]| {
            ObservedServer::Reachable(ClusterFilesOnServer {
                cluster_token: Some(token.into()),
                member_data_dir: Some("/var/lib/etcd/main".into()),
                initial_members: Some(initial_members.iter().map(|name| (*name).to_owned()).collect()),
                ..ClusterFilesOnServer::default()
            })
        };
        // The state has five initial members. Two of them can be a cluster of two, or the first two of five.
        let of_two = || bootstrapped_with("t", &["s0", "s1"]);
        let of_five = || bootstrapped_with("t", &["s0", "s1", "s2", "s3", "s4"]);
        assert_eq!(
            decide_resumed_with_servers(5, vec![of_two(), of_two()]),
            BootstrapDecision::BootstrapAlreadyBegun
        );
        assert_eq!(
            decide_resumed_with_servers(5, vec![of_two(), of_two(), server_without_cluster_files()]),
            BootstrapDecision::BootstrapAlreadyBegun
        );
        for half in [
            vec![of_five(), of_five()],
            vec![of_two(), of_five()],
            vec![of_two(), server_without_cluster_files()],
            vec![server_with_data(), server_with_data()],
            vec![of_two(), bootstrapped_with("other", &["s0", "s1"])],
        ] {
            assert!(
                matches!(
                    decide_resumed_with_servers(5, half.clone()),
                    BootstrapDecision::Refused(_)
                ),
                "{half:?}"
            );
        }
    }

    #[test]
    fn a_cluster_is_never_bootstrapped_twice() {
        let marked = |token: &str| {
            ObservedServer::Reachable(ClusterFilesOnServer {
                cluster_token: Some(token.into()),
                has_bootstrapped_marker: true,
                ..ClusterFilesOnServer::default()
            })
        };
        // All data is gone, and one server has the marker.
        assert_eq!(
            decide_resumed_with_servers(
                3,
                vec![
                    server_without_cluster_files(),
                    marked("t"),
                    server_without_cluster_files()
                ]
            ),
            BootstrapDecision::BootstrapAlreadyBegun
        );
        assert_eq!(
            decide_resumed_with_servers(3, vec![server_without_cluster_files(), marked("t")]),
            BootstrapDecision::BootstrapAlreadyBegun
        );
        assert!(matches!(
            decide_resumed_with_servers(
                3,
                vec![
                    server_without_cluster_files(),
                    marked("other"),
                    server_without_cluster_files()
                ]
            ),
            BootstrapDecision::IssueBootstrapPermits(_)
        ));
    }

    #[test]
    fn the_bootstrapped_marker_counts_despite_a_damaged_token() {
        let damaged = ObservedServer::Reachable(ClusterFilesOnServer {
            token_file_is_damaged: true,
            has_bootstrapped_marker: true,
            ..ClusterFilesOnServer::default()
        });
        assert_eq!(
            decide_resumed_with_servers(
                3,
                vec![server_without_cluster_files(), damaged, server_without_cluster_files()]
            ),
            BootstrapDecision::BootstrapAlreadyBegun
        );
    }

    #[test]
    fn a_disk_that_is_not_mounted_may_have_data() {
        let unmounted = ObservedServer::Reachable(ClusterFilesOnServer {
            unmounted_mount_point: Some("/data".into()),
            ..ClusterFilesOnServer::default()
        });
        let all = numbered_servers(vec![
            server_without_cluster_files(),
            unmounted,
            server_without_cluster_files(),
        ]);
        assert_eq!(is_bootstrapped("t", &all.keys().cloned().collect(), &all), None);
        let reasons = BTreeMap::from([(
            "s1".to_owned(),
            vec![BootstrapRefusal::DataDiskUnmounted("/data".into())],
        )]);
        assert_eq!(decide_bootstrap("t", &all), BootstrapDecision::Refused(reasons.clone()));
        assert_eq!(
            decide_resumed_with_servers(3, all.into_values().collect()),
            BootstrapDecision::Refused(reasons)
        );
    }

    #[test]
    fn whether_a_cluster_was_bootstrapped_is_not_guessed() {
        let gone = || ObservedServer::Unreachable("gone".to_owned());
        let of = |observation: Vec<ObservedServer>| {
            let initial_members = (0..3).map(|number| format!("s{number}")).collect();
            is_bootstrapped("t", &initial_members, &numbered_servers(observation))
        };
        assert_eq!(of(vec![server_with_data(), server_with_data(), gone()]), Some(true));
        assert_eq!(
            of(vec![server_with_data(), server_without_cluster_files(), gone()]),
            None
        );
        assert_eq!(
            of(vec![
                server_without_cluster_files(),
                server_without_cluster_files(),
                gone()
            ]),
            None
        );
        assert_eq!(
            of(vec![
                server_with_data(),
                server_without_cluster_files(),
                server_without_cluster_files()
            ]),
            Some(false)
        );
        // An initial member was removed from `servers`.
        assert_eq!(
            of(vec![server_without_cluster_files(), server_without_cluster_files()]),
            None
        );
    }

    fn any_observed_server() -> impl Strategy<Value = ObservedServer> {
        let token = prop_oneof![Just(None), Just(Some("t".to_owned())), Just(Some("other".to_owned()))];
        let any = any::<bool>;
        let contents =
            (token, any(), any(), any(), any()).prop_map(|(token, has_bootstrap_permit, data, bootstrapped, port)| {
                ObservedServer::Reachable(ClusterFilesOnServer {
                    cluster_token: token,
                    has_bootstrap_permit,
                    member_data_dir: data.then(|| "/var/lib/etcd/main".to_owned()),
                    initial_members: bootstrapped.then(|| BTreeSet::from(["s0".to_owned(), "s1".to_owned()])),
                    has_bootstrapped_marker: false,
                    ports_in_use: if port {
                        vec![(2380, "nginx".to_owned())]
                    } else {
                        Vec::new()
                    },
                    ..ClusterFilesOnServer::default()
                })
            });
        prop_oneof![1 => Just(ObservedServer::Unreachable("gone".to_owned())), 6 => contents]
    }

    proptest! {
        #[test]
        fn permits_are_never_issued_where_one_server_is_unknown_or_holds_data(
            observation in prop::collection::vec(any_observed_server(), 1..9), again in any::<bool>(), before in 1usize..9,
            gone in prop::collection::vec(any_observed_server(), 0..3),
        ) {
            let servers = numbered_servers(observation);
            let gone = gone.into_iter().zip(20..).map(|(observation, number)| (format!("s{number}"), observation)).collect();
            let initial_members = (0..before).map(|number| format!("s{number}")).chain(BTreeMap::keys(&gone).cloned()).collect();
            let decision = if again {
                decide_resumed_bootstrap("t", &initial_members, &servers, &gone, false)
            } else {
                decide_bootstrap("t", &servers)
            };
            let mut looked_at = servers.values().chain(gone.values().filter(|_| again));
            let clean = looked_at.all(|observation| matches!(observation, ObservedServer::Reachable(contents) if contents.member_data_dir.is_none()));
            match decision {
                BootstrapDecision::IssueBootstrapPermits(names) => {
                    prop_assert!(clean);
                    prop_assert_eq!(names.len(), servers.len());
                }
                BootstrapDecision::Refused(reasons) => prop_assert!(!reasons.is_empty()),
                BootstrapDecision::BootstrapAlreadyBegun => prop_assert!(again),
            }
        }
    }
}
