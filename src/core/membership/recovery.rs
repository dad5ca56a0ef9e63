//! Whether a cluster without a quorum may recover from one member's data. If the old cluster still lived, there would
//! be two. So recovery is refused while other members could form a quorum.
//!
#![doc = include_str!("recovery.md")]

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::member_state::{MemberObservation, MemberState, StartFailure};
use super::remedy::Remedy;
use super::voters_without_leader::{self, MembersOwnVoterReport};
use super::{mount_inside_data_dir, quorum};

/// The amount by which a recovery or a rollback raises the new cluster's revision. The revision is marked as compacted,
/// so that watches fail and clients list again, instead of missing writes.
pub const RECOVERY_REVISION_BUMP: i64 = 1_000_000_000;

/// The observed state of one of the cluster's servers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ObservedServer {
    /// The server could not be observed; the text is the reason.
    Unreachable(String),
    Reachable(ServerStateForRecovery),
    /// The server is not in the state, and its member accepts connections.
    RespondingVoterNotInState,
}

/// What a reachable server has of the cluster that is to be recovered.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerStateForRecovery {
    pub member: MemberObservation,
    /// Whether the server's data already belongs to the new cluster, because an earlier run got that far.
    pub has_data_of_recovered_cluster: bool,
    /// Whether a foreign service may still have the server's member, which a recovery could neither count nor stop.
    pub adoption_is_unfinished: bool,
    /// What the server's member reports about the voters; `None` if it does not respond.
    pub reported_voters: Option<MembersOwnVoterReport>,
    /// The key-value revision that the server's member reports; `None` if it reports none.
    pub revision: Option<i64>,
    /// A mount point inside the member's data, which prevents renaming that data.
    pub mount_point_inside_data_dir: Option<String>,
}

/// The recovery that the user requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveryRequest {
    /// The token of the cluster that lost its quorum.
    pub old_token: String,
    /// The token of the cluster that the recovery creates.
    pub new_token: String,
    /// The server from whose data the cluster is recovered.
    pub survivor: String,
    /// The servers that the user declares permanently lost.
    pub servers_declared_lost: BTreeSet<String>,
    /// The servers that the state knows to have left the cluster. A member that was cut off may still list them.
    pub previously_removed_servers: BTreeSet<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RecoveryDecision {
    /// Permanently stop the members on these servers, then turn the survivor's data into a new cluster of one member.
    StopOtherMembersAndRecover(BTreeSet<String>),
    /// The recovery is refused, with the reasons for each server.
    Refused(BTreeMap<String, Vec<RecoveryRefusal>>),
}

#[derive(Clone, Debug, PartialEq, Eq, strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "kebab-case", prefix = "recovery-")]
pub enum RecoveryRefusal {
    /// The server is named in `lost`, but responds.
    #[strum(serialize = "lost-server-answers")]
    ServerDeclaredLostResponds,
    /// The server is unreachable for this reason, and is not named in `lost`.
    #[strum(serialize = "unreached")]
    Unreachable(String),
    /// The server is named in `lost`, but neither the state nor a member knows it.
    #[strum(serialize = "unknown-server")]
    UnknownServerDeclaredLost,
    #[strum(serialize = "unknown-voter-answers")]
    VoterNotInStateResponds,
    AdoptionUnfinished,
    /// The server's member knows a leader, so the cluster has a quorum and needs no recovery.
    #[strum(serialize = "leader-exists")]
    ClusterHasLeader,
    /// The survivor holds no member data to recover from.
    #[strum(serialize = "no-data")]
    SurvivorHasNoData,
    /// The survivor has to start once during the recovery, but its member can't start.
    SurvivorCannotStart(StartFailure),
    #[strum(serialize = "other-cluster")]
    BelongsToOtherCluster(Option<String>),
    /// The reachable servers still hold the data of a quorum, so the cluster can be repaired without a recovery.
    #[strum(serialize = "quorum-remains")]
    QuorumStillHasData {
        voters_with_data: usize,
        voters: usize,
        /// How the members can get their quorum back.
        remedy: Remedy,
    },
    /// A disk is mounted at this path inside the member's data.
    #[strum(serialize = "disk-in-data")]
    MountPointInsideData(String),
    /// The server has new addresses, but its member is still at the old ones. This variant and the following ones apply
    /// only to rollbacks.
    #[strum(serialize = "old-machine-answers")]
    OldMachineStillHasMember,
    /// The server already has data of the new cluster, but from a different snapshot, with this checksum if it is
    /// known.
    #[strum(serialize = "other-snapshot")]
    RestoredFromOtherSnapshot(Option<String>),
    #[strum(serialize = "version-too-old")]
    EtcdTooOldForSnapshot {
        installed_minor: u64,
        required_minor: u64,
    },
    #[strum(serialize = "quota-too-small")]
    QuotaTooSmallForSnapshot {
        quota: u64,
        snapshot_size: u64,
    },
    #[strum(serialize = "no-room")]
    NotEnoughFreeSpace {
        free_bytes: u64,
        needed_bytes: u64,
    },
}

impl fmt::Display for RecoveryRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RecoveryRefusal::ServerDeclaredLostResponds => f.write_str(
                "is named in `lost`, but the server responds. If the lost servers are back, remove `recovery` and put them back into `servers`. \
                 If only this server's data is gone, remove it from `lost` and keep it in `servers`: its member then joins again",
            ),
            RecoveryRefusal::Unreachable(why) => write!(
                f,
                "could not be inspected, and is not named in `lost`. Its member may still be running and form a quorum with other members. Bring the \
                 server back, or name it in `lost` if it is permanently lost. Then apply again. The error was: {why}"
            ),
            RecoveryRefusal::UnknownServerDeclaredLost => f.write_str("was not a server of the cluster. Correct the name in `lost`"),
            RecoveryRefusal::VoterNotInStateResponds => f.write_str(
                "is not in the state, but its member votes and accepts connections on its peer port. Remove `recovery`, and import the cluster into an \
                 empty state together with this server. To give the server up instead, shut it down and name it in `lost`",
            ),
            RecoveryRefusal::AdoptionUnfinished => f.write_str(
                "has not finished its adoption, so its old service may still have the member. Remove `recovery`, bring back a quorum, and apply. If that \
                 is not possible, see \"Recover or restore an adopted cluster\" in the guide \"Import and adoption\"",
            ),
            RecoveryRefusal::ClusterHasLeader => f.write_str(
                "has a member that has a leader, so the cluster has a quorum, and there is nothing to recover. Remove `recovery` from the configuration, \
                 and apply",
            ),
            RecoveryRefusal::SurvivorHasNoData => f.write_str(
                "holds no member data, so the cluster can't be recovered from this server. Name a different server as the survivor. If no server holds \
                 data, see \"Restore from a snapshot\" in the guide \"Disaster recovery\"",
            ),
            RecoveryRefusal::BelongsToOtherCluster(Some(token)) => write!(f, "belongs to a different cluster of the same name, with the token {token:?}"),
            RecoveryRefusal::MountPointInsideData(point) => write!(f, "can't have its data renamed: {}", mount_inside_data_dir::mount_inside_data_advice(point)),
            RecoveryRefusal::OldMachineStillHasMember => f.write_str(
                "has new addresses, but a machine at its old ones still has data of the cluster, and could keep it running. Shut that machine down, or \
                 put the old addresses back. Then apply again",
            ),
            RecoveryRefusal::RestoredFromOtherSnapshot(Some(sha256)) => write!(
                f,
                "already has the data of an interrupted rollback to the snapshot with the SHA-256 {sha256}. Finish that rollback with its file, and then \
                 roll back again. If the file is gone, remove `recovery`, and import the cluster into an empty state"
            ),
            RecoveryRefusal::RestoredFromOtherSnapshot(None) => f.write_str(
                "already belongs to a newer cluster than the state has. Switch to the newest state, or remove `recovery` and import the cluster into an \
                 empty state",
            ),
            RecoveryRefusal::EtcdTooOldForSnapshot { installed_minor, required_minor } => write!(
                f,
                "has etcd 3.{installed_minor}, which can't read a snapshot of etcd 3.{required_minor}. Use a different snapshot, or first upgrade the cluster without `recovery`"
            ),
            RecoveryRefusal::QuotaTooSmallForSnapshot { quota, snapshot_size } => write!(
                f,
                "has a quota of {quota} bytes, and the snapshot has {snapshot_size}. First raise `quota-backend-bytes` in an apply without `recovery`"
            ),
            RecoveryRefusal::NotEnoughFreeSpace { free_bytes, needed_bytes } => write!(
                f,
                "has {free_bytes} bytes free for its data, and needs {needed_bytes}, since the old data is kept. Free space on that disk, and apply again"
            ),
            RecoveryRefusal::BelongsToOtherCluster(None) => f.write_str("holds data of an unknown cluster"),
            RecoveryRefusal::SurvivorCannotStart(cause) => write!(
                f,
                "can't be the survivor, since its member can't start. {cause} Name a different server as the survivor, or correct the cause and apply \
                 again. If all members are damaged, see \"Restore the database of a damaged member\" in the guide \"Disaster recovery\""
            ),
            RecoveryRefusal::QuorumStillHasData { voters_with_data, voters, remedy } => {
                write!(
                    f,
                    "holds data. In all, {voters_with_data} of {voters} voting members were reached and hold data that is not known to be damaged, and a quorum is {}. \
                     Nothing is lost. Remove `recovery` from the configuration, and apply: the apply starts the members on these servers. ",
                    quorum(*voters)
                )?;
                if let Remedy::FixMemberStartFailure { server, cause } = remedy {
                    write!(f, "The member on {server} can't start yet. {cause} {remedy} ")?;
                }
                f.write_str(
                    "If a member other than the survivor can't be repaired, stop its service, move the directory `member` out of its data directory, \
                     and apply with `recovery`",
                )
            }
        }
    }
}

/// Checks that a recovery or a rollback may stop a server's member, and returns the server's contents, or `None` for a
/// lost server. `tokens` are the old and the new cluster's.
pub(super) fn check_member_may_be_stopped<'a>(
    observation: &'a ObservedServer,
    is_lost: bool,
    tokens: [&str; 2],
) -> Result<Option<&'a ServerStateForRecovery>, RecoveryRefusal> {
    let contents = match observation {
        ObservedServer::Unreachable(_) if is_lost => return Ok(None),
        ObservedServer::Unreachable(why) => return Err(RecoveryRefusal::Unreachable(why.clone())),
        ObservedServer::RespondingVoterNotInState => return Err(RecoveryRefusal::VoterNotInStateResponds),
        ObservedServer::Reachable(_) if is_lost => return Err(RecoveryRefusal::ServerDeclaredLostResponds),
        ObservedServer::Reachable(contents) if contents.adoption_is_unfinished => {
            return Err(RecoveryRefusal::AdoptionUnfinished);
        }
        ObservedServer::Reachable(contents) => contents,
    };
    match (
        contents.member.member_state(&tokens),
        &contents.mount_point_inside_data_dir,
    ) {
        (MemberState::BelongsToOtherCluster(token), _) => Err(RecoveryRefusal::BelongsToOtherCluster(Some(token))),
        _ if contents.member.has_data && contents.member.cluster_token.is_none() => {
            Err(RecoveryRefusal::BelongsToOtherCluster(None))
        }
        (_, Some(point)) => Err(RecoveryRefusal::MountPointInsideData(point.clone())),
        _ => Ok(Some(contents)),
    }
}

/// Decides whether the requested recovery may proceed. `servers` has the servers of the state, and the voters that the
/// state lacks.
pub(crate) fn decide_recovery(
    desired: &RecoveryRequest,
    servers: &BTreeMap<String, ObservedServer>,
) -> RecoveryDecision {
    let mut refused: BTreeMap<String, Vec<RecoveryRefusal>> = BTreeMap::new();
    let mut refuse = |name: &String, refusal| refused.entry(name.clone()).or_default().push(refusal);
    let mut member_states = BTreeMap::new();
    let mut reports = BTreeMap::new();
    for (name, observation) in servers {
        let ServerStateForRecovery {
            member,
            has_data_of_recovered_cluster,
            reported_voters: report,
            ..
        } = match check_member_may_be_stopped(
            observation,
            desired.servers_declared_lost.contains(name),
            [&desired.old_token, &desired.new_token],
        ) {
            Ok(Some(contents)) => contents,
            Ok(None) => {
                member_states.insert(name.clone(), MemberState::Unreachable);
                continue;
            }
            Err(refusal) => {
                refuse(name, refusal);
                continue;
            }
        };
        let member_state = member.member_state(&[&desired.old_token, &desired.new_token]);
        let is_survivor = *name == desired.survivor;
        match &member_state {
            // A survivor that an earlier run has recovered is its own leader, and no vote of the old cluster.
            _ if *has_data_of_recovered_cluster => continue,
            MemberState::RunningWithLeader => refuse(name, RecoveryRefusal::ClusterHasLeader),
            MemberState::CannotStart(cause)
                if is_survivor
                    && (member_state.start_failed_on_corrupt_files() || *cause == StartFailure::DiskFull) =>
            {
                refuse(name, RecoveryRefusal::SurvivorCannotStart(cause.clone()));
            }
            _ => {}
        }
        member_states.insert(name.clone(), member_state);
        reports.extend(report.clone().map(|report| (name.clone(), report)));
    }
    let survivor = match servers.get(&desired.survivor) {
        Some(ObservedServer::Reachable(contents)) => Some(contents),
        _ => None,
    };
    if survivor.is_none_or(|contents| !contents.member.has_data && !contents.adoption_is_unfinished) {
        refuse(&desired.survivor, RecoveryRefusal::SurvivorHasNoData);
    }
    let votes = member_states
        .iter()
        .filter(|(_, member_state)| member_state.has_data_to_vote_with());
    let with_data: BTreeSet<String> = votes.map(|(name, _)| name.clone()).collect();
    let mut voters = voters_without_leader::voter_set_most_favorable_to_quorum(
        servers.keys().cloned().collect(),
        &with_data,
        &reports,
    );
    let present: BTreeSet<String> = servers
        .keys()
        .filter(|name| !desired.previously_removed_servers.contains(*name))
        .cloned()
        .collect();
    if !voters.is_disjoint(&desired.previously_removed_servers)
        && (&present & &with_data).len() >= quorum(present.len())
    {
        voters = present;
    }
    let votes: Vec<&String> = voters.intersection(&with_data).collect();
    member_states.retain(|name, _| voters.contains(name));
    let is_recovered = survivor.is_some_and(|contents| contents.has_data_of_recovered_cluster);
    for name in desired
        .servers_declared_lost
        .iter()
        .filter(|name| !is_recovered && !servers.contains_key(*name))
    {
        refuse(name, RecoveryRefusal::UnknownServerDeclaredLost);
    }
    if !is_recovered && votes.len() >= quorum(voters.len()) {
        let quorum = RecoveryRefusal::QuorumStillHasData {
            voters_with_data: votes.len(),
            voters: voters.len(),
            // A quorum of votes needs no remedy that names the cluster or a directory.
            remedy: Remedy::choose_to_regain_quorum("", "", &member_states),
        };
        // One message is enough.
        refuse(
            votes
                .iter()
                .find(|name| ***name == desired.survivor)
                .unwrap_or(&votes[0]),
            quorum,
        );
    }
    if !refused.is_empty() {
        return RecoveryDecision::Refused(refused);
    }
    let others = servers
        .keys()
        .filter(|name| **name != desired.survivor && !desired.servers_declared_lost.contains(*name));
    RecoveryDecision::StopOtherMembersAndRecover(others.cloned().collect())
}

/// How far a restarted member has applied its log. After a crash, some entries reach the database only by this replay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogReplayProgress {
    /// The index up to which the member's log marks entries as committed.
    pub committed_index: u64,
    /// The index of the member's last raft snapshot. All entries up to it are in the database.
    pub raft_snapshot_index: u64,
    /// The index up to which the member has applied committed entries since it started; 0 before the first one.
    pub applied_index: u64,
}

impl LogReplayProgress {
    /// Whether all committed entries of the log are in the database.
    pub fn is_fully_applied(&self) -> bool {
        self.raft_snapshot_index.max(self.applied_index) >= self.committed_index
    }
}

impl fmt::Display for LogReplayProgress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "it has applied {} of {} committed entries",
            self.raft_snapshot_index.max(self.applied_index),
            self.committed_index
        )
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn recovery_request(lost: &[&str]) -> RecoveryRequest {
        RecoveryRequest {
            old_token: "t".into(),
            new_token: "u".into(),
            survivor: "a".into(),
            servers_declared_lost: lost.iter().map(|name| (*name).to_owned()).collect(),
            previously_removed_servers: BTreeSet::new(),
        }
    }

    fn member_with_token(token: &str, has_data: bool) -> MemberObservation {
        MemberObservation {
            cluster_token: Some(token.into()),
            has_data,
            ..MemberObservation::default()
        }
    }

    fn reachable_server(member: MemberObservation) -> ObservedServer {
        ObservedServer::Reachable(ServerStateForRecovery {
            member,
            has_data_of_recovered_cluster: false,
            ..ServerStateForRecovery::default()
        })
    }

    fn server_with_data() -> ObservedServer {
        reachable_server(member_with_token("t", true))
    }

    fn server_failing_with(cause: StartFailure) -> ObservedServer {
        reachable_server(MemberObservation {
            start_failure: Some(cause),
            ..member_with_token("t", true)
        })
    }

    fn unreachable_server() -> ObservedServer {
        ObservedServer::Unreachable("no route".into())
    }

    fn server_map(observation: &[(&str, ObservedServer)]) -> BTreeMap<String, ObservedServer> {
        observation
            .iter()
            .map(|(name, observation)| ((*name).to_owned(), observation.clone()))
            .collect()
    }

    fn refusals_for_server(
        desired: &RecoveryRequest,
        observation: &[(&str, ObservedServer)],
        name: &str,
    ) -> Vec<RecoveryRefusal> {
        match decide_recovery(desired, &server_map(observation)) {
            RecoveryDecision::StopOtherMembersAndRecover(_) => Vec::new(),
            RecoveryDecision::Refused(mut reasons) => reasons.remove(name).unwrap_or_default(),
        }
    }

    #[test]
    fn one_of_three_members_recovers_when_two_are_lost() {
        let observation = [
            ("a", server_with_data()),
            ("b", unreachable_server()),
            ("c", unreachable_server()),
        ];
        assert_eq!(
            decide_recovery(&recovery_request(&["b", "c"]), &server_map(&observation)),
            RecoveryDecision::StopOtherMembersAndRecover(BTreeSet::new())
        );
        assert_eq!(
            refusals_for_server(&recovery_request(&["b"]), &observation, "c"),
            [RecoveryRefusal::Unreachable("no route".into())]
        );
    }

    #[test]
    fn a_responding_server_cannot_be_declared_lost() {
        let observation = [
            ("a", server_with_data()),
            ("b", server_with_data()),
            ("c", unreachable_server()),
        ];
        assert_eq!(
            refusals_for_server(&recovery_request(&["b", "c"]), &observation, "b"),
            [RecoveryRefusal::ServerDeclaredLostResponds]
        );
        let two = RecoveryRefusal::QuorumStillHasData {
            voters_with_data: 2,
            voters: 3,
            remedy: Remedy::ApplyToStartMembers,
        };
        assert_eq!(refusals_for_server(&recovery_request(&["c"]), &observation, "a"), [two]);
    }

    #[test]
    fn a_member_with_damaged_files_has_no_vote_and_cannot_be_the_survivor() {
        let files = || StartFailure::DataDamaged(super::super::data_damage::DataDamage::CorruptFiles);
        let refused = |a, b| {
            refusals_for_server(
                &recovery_request(&[]),
                &[("a", a), ("b", b), ("c", server_failing_with(files()))],
                "a",
            )
        };
        assert_eq!(refused(server_with_data(), server_failing_with(files())), []);
        assert_eq!(
            refused(server_failing_with(files()), server_with_data()),
            [RecoveryRefusal::SurvivorCannotStart(files())]
        );
        let full = refused(server_with_data(), server_failing_with(StartFailure::DiskFull));
        assert!(matches!(
            &full[..],
            [RecoveryRefusal::QuorumStillHasData {
                remedy: Remedy::FixMemberStartFailure { .. },
                ..
            }]
        ));
        assert!(full[0].to_string().contains("Free space on the disk of b"));
    }

    #[test]
    fn other_members_with_data_are_stopped_if_they_are_no_quorum() {
        let observation = [
            ("a", server_with_data()),
            ("b", server_with_data()),
            ("c", unreachable_server()),
            ("d", unreachable_server()),
            ("e", unreachable_server()),
        ];
        let go = decide_recovery(&recovery_request(&["c", "d", "e"]), &server_map(&observation));
        assert_eq!(
            go,
            RecoveryDecision::StopOtherMembersAndRecover(BTreeSet::from(["b".to_owned()]))
        );
    }

    /// In this scenario, server a was cut off while d and e left. Server b is stopped, and c is lost.
    #[test]
    fn an_outdated_member_list_does_not_hide_a_quorum() {
        let names = |names: &str| names.chars().map(String::from).collect::<BTreeSet<_>>();
        let stale = ObservedServer::Reachable(ServerStateForRecovery {
            member: member_with_token("t", true),
            reported_voters: Some(MembersOwnVoterReport::Voters(names("abcde"))),
            ..ServerStateForRecovery::default()
        });
        let observation = [
            ("a", stale),
            ("b", server_with_data()),
            ("c", unreachable_server()),
            ("d", unreachable_server()),
            ("e", unreachable_server()),
        ];
        let imported = recovery_request(&["c", "d", "e"]);
        assert_eq!(refusals_for_server(&imported, &observation, "a"), []);
        let shrunk = RecoveryRequest {
            previously_removed_servers: names("de"),
            ..imported
        };
        let quorum = RecoveryRefusal::QuorumStillHasData {
            voters_with_data: 2,
            voters: 3,
            remedy: Remedy::ApplyToStartMembers,
        };
        assert_eq!(refusals_for_server(&shrunk, &observation, "a"), [quorum]);
    }

    #[test]
    fn an_interrupted_recovery_is_continued() {
        let done = ObservedServer::Reachable(ServerStateForRecovery {
            member: MemberObservation {
                has_leader: true,
                ..member_with_token("u", true)
            },
            has_data_of_recovered_cluster: true,
            ..ServerStateForRecovery::default()
        });
        let fenced = reachable_server(member_with_token("u", false));
        let observation = [("a", done), ("b", fenced), ("c", unreachable_server())];
        assert_eq!(
            decide_recovery(&recovery_request(&["c"]), &server_map(&observation)),
            RecoveryDecision::StopOtherMembersAndRecover(BTreeSet::from(["b".to_owned()]))
        );
    }

    #[test]
    fn replay_is_complete_when_all_committed_entries_are_applied() {
        let log = |committed_index, raft_snapshot_index, applied_index| LogReplayProgress {
            committed_index,
            raft_snapshot_index,
            applied_index,
        };
        // The first thing that it measures may be a part: etcd applies by the megabyte.
        assert!(
            !log(28, 0, 0).is_fully_applied()
                && !log(28, 0, 27).is_fully_applied()
                && log(28, 0, 28).is_fully_applied()
        );
        // After a raft snapshot of everything there is nothing to apply, and nothing is ever measured.
        assert!(log(28, 28, 0).is_fully_applied() && !log(29, 28, 0).is_fully_applied());
        assert_eq!(log(29, 28, 0).to_string(), "it has applied 28 of 29 committed entries");
    }

    fn any_observed_server() -> impl Strategy<Value = ObservedServer> {
        let token = prop_oneof![
            Just(None),
            Just(Some("t".to_owned())),
            Just(Some("u".to_owned())),
            Just(Some("x".to_owned()))
        ];
        let contents = (token, any::<bool>(), any::<bool>()).prop_map(|(token, has_data, leader)| {
            reachable_server(MemberObservation {
                cluster_token: token,
                has_data,
                has_leader: leader && has_data,
                ..MemberObservation::default()
            })
        });
        prop_oneof![2 => Just(unreachable_server()), 3 => contents]
    }

    proptest! {
        #[test]
        fn no_recovery_while_other_members_may_be_a_quorum(observation in prop::collection::vec((any_observed_server(), any::<bool>()), 1..8)) {
            let servers: BTreeMap<String, ObservedServer> =
                observation.iter().enumerate().map(|(at, (observation, _))| (["a", "b", "c", "d", "e", "f", "g"][at].to_owned(), observation.clone())).collect();
            let lost = servers.keys().zip(&observation).filter(|(name, (_, lost))| *lost && *name != "a").map(|(name, _)| name.clone()).collect();
            let desired = RecoveryRequest { servers_declared_lost: lost, ..recovery_request(&[]) };
            if let RecoveryDecision::StopOtherMembersAndRecover(fenced) = decide_recovery(&desired, &servers) {
                // No server has a leader, none is unknown, and fewer than a quorum have data.
                let reached = servers.values().filter_map(|observation| match observation { ObservedServer::Reachable(one) => Some(one), _ => None });
                prop_assert!(reached.clone().all(|one| !one.member.has_leader));
                prop_assert!(reached.filter(|one| one.member.has_data).count() < quorum(servers.len()));
                for (name, observation) in &servers {
                    let known = matches!(observation, ObservedServer::Reachable(_));
                    prop_assert_eq!(known, !desired.servers_declared_lost.contains(name));
                    prop_assert_eq!(fenced.contains(name), known && name != "a");
                }
            }
        }
    }
}
