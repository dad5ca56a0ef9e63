//! Whether a cluster without a quorum may recover from one member's data. If the old cluster still lived, there would be two. So recovery is refused
//! while other members could form a quorum.
//!
#![doc = include_str!("recovery.md")]

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::member_state::{Cause, MemberObservation, MemberState};
use super::remedy::Remedy;
use super::voters::{self, MembershipReport};
use super::{disk_inside, quorum};

/// By how much a new cluster's revision is raised. It is marked as compacted, so that watches fail and clients list again, instead of missing writes.
pub const BUMP: i64 = 1_000_000_000;

/// The observed state of one of the cluster's servers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ObservedServer {
    /// It could not be observed; the text says why.
    Unreached(String),
    Reached(Holding),
    /// The state lacks it, and its member accepts connections.
    Stranger,
}

/// The cluster's state on a reachable server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Holding {
    pub member: MemberObservation,
    /// Whether its data was made for the cluster that is to be: an earlier run has come that far.
    pub recovered: bool,
    /// Whether a foreign service may have its member, which a recovery could neither count nor stop.
    pub is_unadopted: bool,
    /// `None` if its member does not answer.
    pub membership_report: Option<MembershipReport>,
    /// The revision that its member reports.
    pub revision: Option<i64>,
    /// A mount point inside its data.
    pub disk_inside: Option<String>,
}

/// The recovery that the user asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveryRequest {
    /// The token of the cluster that lost its quorum.
    pub before: String,
    /// The token of the one that is to be.
    pub after: String,
    /// The server whose data it goes on from.
    pub survivor: String,
    /// The servers that are said to be gone for good.
    pub lost: BTreeSet<String>,
    /// The servers that the state knows to have left the cluster. A member that was cut off may still list them.
    pub removed: BTreeSet<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Recovery {
    /// Stop the members on these servers for good, then make the survivor's data that of a cluster of its own.
    Go(BTreeSet<String>),
    /// Not allowed, for these reasons, a list for each server.
    Refused(BTreeMap<String, Vec<RecoveryRefusal>>),
}

#[derive(Clone, Debug, PartialEq, Eq, strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "kebab-case", prefix = "recovery-")]
pub enum RecoveryRefusal {
    /// It is named in `lost`, but answers.
    #[strum(serialize = "lost-server-answers")]
    LostServerResponds,
    /// It is not said to be lost, and does not answer.
    #[strum(serialize = "unreached")]
    Unreached(String),
    /// It is named in `lost`, and neither the state nor a member knows it.
    #[strum(serialize = "unknown-server")]
    UnknownServer,
    #[strum(serialize = "unknown-voter-answers")]
    UnknownVoterResponds,
    AdoptionUnfinished,
    /// Its member knows a leader.
    #[strum(serialize = "leader-exists")]
    Leader,
    /// There is nothing to go on from.
    #[strum(serialize = "no-data")]
    NoData,
    /// It is to be the survivor, which has to start once.
    SurvivorCannotStart(Cause),
    OtherCluster(Option<String>),
    /// It and others hold the data of a quorum.
    #[strum(serialize = "quorum-remains")]
    Quorum {
        with_data: usize,
        members: usize,
        /// How they get their quorum back.
        remedy: Remedy,
    },
    /// A disk is mounted at this place inside its data.
    #[strum(serialize = "disk-in-data")]
    DiskInData(String),
    /// The server has new addresses, and its member is still at the old ones. This and the following are for rollbacks.
    #[strum(serialize = "old-machine-answers")]
    OldMachineResponds,
    /// It has data of the new cluster, from the snapshot with this checksum.
    #[strum(serialize = "other-snapshot")]
    OtherSnapshot(Option<String>),
    VersionTooOld {
        minor: u64,
        needs: u64,
    },
    QuotaTooSmall {
        quota: u64,
        size: u64,
    },
    #[strum(serialize = "no-room")]
    NotEnoughFreeSpace {
        free: u64,
        needed: u64,
    },
}

impl fmt::Display for RecoveryRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RecoveryRefusal::LostServerResponds => f.write_str(
                "is named in `lost`, but the server responds. If the lost servers are back, remove `recovery` and put them back into `servers`. \
                 If only this server's data is gone, remove it from `lost` and keep it in `servers`: its member then joins again",
            ),
            RecoveryRefusal::Unreached(why) => write!(
                f,
                "could not be inspected, and is not named in `lost`. Its member may still be running and form a quorum with other members. Bring the \
                 server back, or name it in `lost` if it is permanently lost. Then apply again. The error was: {why}"
            ),
            RecoveryRefusal::UnknownServer => f.write_str("was not a server of the cluster. Correct the name in `lost`"),
            RecoveryRefusal::UnknownVoterResponds => f.write_str(
                "is not in the state, but its member votes and accepts connections on its peer port. Remove `recovery`, and import the cluster into an \
                 empty state together with this server. To give the server up instead, shut it down and name it in `lost`",
            ),
            RecoveryRefusal::AdoptionUnfinished => f.write_str(
                "has not finished its adoption, so its old service may still have the member. Remove `recovery`, bring back a quorum, and apply. If that \
                 is not possible, see \"Recover or restore an adopted cluster\" in the guide \"Import and adoption\"",
            ),
            RecoveryRefusal::Leader => f.write_str(
                "has a member that has a leader, so the cluster has a quorum, and there is nothing to recover. Remove `recovery` from the configuration, \
                 and apply",
            ),
            RecoveryRefusal::NoData => f.write_str(
                "holds no member data, so the cluster can't be recovered from this server. Name a different server as the survivor. If no server holds \
                 data, see \"Restore from a snapshot\" in the guide \"Disaster recovery\"",
            ),
            RecoveryRefusal::OtherCluster(Some(token)) => write!(f, "belongs to a different cluster of the same name, with the token {token:?}"),
            RecoveryRefusal::DiskInData(point) => write!(f, "can't have its data renamed: {}", disk_inside::advice(point)),
            RecoveryRefusal::OldMachineResponds => f.write_str(
                "has new addresses, but a machine at its old ones still has data of the cluster, and could keep it running. Shut that machine down, or \
                 put the old addresses back. Then apply again",
            ),
            RecoveryRefusal::OtherSnapshot(Some(sha256)) => write!(
                f,
                "already has the data of an interrupted rollback to the snapshot with the SHA-256 {sha256}. Finish that rollback with its file, and then \
                 roll back again. If the file is gone, remove `recovery`, and import the cluster into an empty state"
            ),
            RecoveryRefusal::OtherSnapshot(None) => f.write_str(
                "already belongs to a newer cluster than the state has. Switch to the newest state, or remove `recovery` and import the cluster into an \
                 empty state",
            ),
            RecoveryRefusal::VersionTooOld { minor, needs } => write!(
                f,
                "has etcd 3.{minor}, which can't read a snapshot of etcd 3.{needs}. Use a different snapshot, or first upgrade the cluster without `recovery`"
            ),
            RecoveryRefusal::QuotaTooSmall { quota, size } => write!(
                f,
                "has a quota of {quota} bytes, and the snapshot has {size}. First raise `quota-backend-bytes` in an apply without `recovery`"
            ),
            RecoveryRefusal::NotEnoughFreeSpace { free, needed } => write!(
                f,
                "has {free} bytes free for its data, and needs {needed}, since the old data is kept. Free space on that disk, and apply again"
            ),
            RecoveryRefusal::OtherCluster(None) => f.write_str("holds data of an unknown cluster"),
            RecoveryRefusal::SurvivorCannotStart(cause) => write!(
                f,
                "can't be the survivor, since its member can't start. {cause} Name a different server as the survivor, or correct the cause and apply \
                 again. If all members are damaged, see \"Restore the database of a damaged member\" in the guide \"Disaster recovery\""
            ),
            RecoveryRefusal::Quorum { with_data, members, remedy } => {
                write!(
                    f,
                    "holds data. In all, {with_data} of {members} voting members were reached and hold data that is not known to be damaged, and a quorum is {}. \
                     Nothing is lost. Remove `recovery` from the configuration, and apply: the apply starts the members on these servers. ",
                    quorum(*members)
                )?;
                if let Remedy::Repair { server, cause } = remedy {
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

/// What a server holds, if a recovery or a rollback may stop its member. `None` for a lost server. `tokens` are the old and the new cluster's.
pub(super) fn admit<'a>(
    seen: &'a ObservedServer,
    is_lost: bool,
    tokens: [&str; 2],
) -> Result<Option<&'a Holding>, RecoveryRefusal> {
    let holding = match seen {
        ObservedServer::Unreached(_) if is_lost => return Ok(None),
        ObservedServer::Unreached(why) => return Err(RecoveryRefusal::Unreached(why.clone())),
        ObservedServer::Stranger => return Err(RecoveryRefusal::UnknownVoterResponds),
        ObservedServer::Reached(_) if is_lost => return Err(RecoveryRefusal::LostServerResponds),
        ObservedServer::Reached(holding) if holding.is_unadopted => return Err(RecoveryRefusal::AdoptionUnfinished),
        ObservedServer::Reached(holding) => holding,
    };
    match (holding.member.member_state(&tokens), &holding.disk_inside) {
        (MemberState::OtherCluster(token), _) => Err(RecoveryRefusal::OtherCluster(Some(token))),
        _ if holding.member.data && holding.member.token.is_none() => Err(RecoveryRefusal::OtherCluster(None)),
        (_, Some(point)) => Err(RecoveryRefusal::DiskInData(point.clone())),
        _ => Ok(Some(holding)),
    }
}

/// Decides. `servers` are those of the state, and the voters that the state lacks.
pub fn recover(wanted: &RecoveryRequest, servers: &BTreeMap<String, ObservedServer>) -> Recovery {
    let mut refused: BTreeMap<String, Vec<RecoveryRefusal>> = BTreeMap::new();
    let mut refuse = |name: &String, refusal| refused.entry(name.clone()).or_default().push(refusal);
    let (mut standings, mut said) = (BTreeMap::new(), BTreeMap::new());
    for (name, seen) in servers {
        let Holding {
            member,
            recovered,
            membership_report,
            ..
        } = match admit(seen, wanted.lost.contains(name), [&wanted.before, &wanted.after]) {
            Ok(Some(holding)) => holding,
            Ok(None) => {
                standings.insert(name.clone(), MemberState::NotReached);
                continue;
            }
            Err(refusal) => {
                refuse(name, refusal);
                continue;
            }
        };
        let (standing, is_survivor) = (
            member.member_state(&[&wanted.before, &wanted.after]),
            *name == wanted.survivor,
        );
        match &standing {
            // A survivor that an earlier run has recovered is its own leader, and no vote of the old cluster.
            _ if *recovered => continue,
            MemberState::Serves => refuse(name, RecoveryRefusal::Leader),
            MemberState::CannotStart(cause)
                if is_survivor && (standing.has_damaged_files() || *cause == Cause::DiskFull) =>
            {
                refuse(name, RecoveryRefusal::SurvivorCannotStart(cause.clone()));
            }
            _ => {}
        }
        standings.insert(name.clone(), standing);
        said.extend(
            membership_report
                .clone()
                .map(|membership_report| (name.clone(), membership_report)),
        );
    }
    let survivor = match servers.get(&wanted.survivor) {
        Some(ObservedServer::Reached(holding)) => Some(holding),
        _ => None,
    };
    if survivor.is_none_or(|holding| !holding.member.data && !holding.is_unadopted) {
        refuse(&wanted.survivor, RecoveryRefusal::NoData);
    }
    let votes = standings.iter().filter(|(_, standing)| standing.has_vote());
    let with_data: BTreeSet<String> = votes.map(|(name, _)| name.clone()).collect();
    let mut voters = voters::count(servers.keys().cloned().collect(), &with_data, &said);
    let present: BTreeSet<String> = servers
        .keys()
        .filter(|name| !wanted.removed.contains(*name))
        .cloned()
        .collect();
    if !voters.is_disjoint(&wanted.removed) && (&present & &with_data).len() >= quorum(present.len()) {
        voters = present;
    }
    let votes: Vec<&String> = voters.intersection(&with_data).collect();
    standings.retain(|name, _| voters.contains(name));
    let is_recovered = survivor.is_some_and(|holding| holding.recovered);
    for name in wanted
        .lost
        .iter()
        .filter(|name| !is_recovered && !servers.contains_key(*name))
    {
        refuse(name, RecoveryRefusal::UnknownServer);
    }
    if !is_recovered && votes.len() >= quorum(voters.len()) {
        let quorum = RecoveryRefusal::Quorum {
            with_data: votes.len(),
            members: voters.len(),
            // A quorum of votes needs no remedy that names the cluster or a folder.
            remedy: Remedy::for_quorum("", "", &standings),
        };
        // One message is enough.
        refuse(
            votes
                .iter()
                .find(|name| ***name == wanted.survivor)
                .unwrap_or(&votes[0]),
            quorum,
        );
    }
    if !refused.is_empty() {
        return Recovery::Refused(refused);
    }
    let others = servers
        .keys()
        .filter(|name| **name != wanted.survivor && !wanted.lost.contains(*name));
    Recovery::Go(others.cloned().collect())
}

/// How far a restarted member has applied its log. After a crash, some entries reach the database only by this replay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Log {
    /// Up to which index its log says that entries are committed.
    pub committed: u64,
    /// Up to which index its last raft snapshot goes: all of that is in the database.
    pub from: u64,
    /// Up to which index it has applied what is committed since it started; 0 before the first.
    pub applied: u64,
}

impl Log {
    /// Whether everything is in the database that the log says is committed.
    pub fn is_read(&self) -> bool {
        self.from.max(self.applied) >= self.committed
    }
}

impl fmt::Display for Log {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "it has applied {} of {} committed entries",
            self.from.max(self.applied),
            self.committed
        )
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn recovery_request(lost: &[&str]) -> RecoveryRequest {
        RecoveryRequest {
            before: "t".into(),
            after: "u".into(),
            survivor: "a".into(),
            lost: lost.iter().map(|name| (*name).to_owned()).collect(),
            removed: BTreeSet::new(),
        }
    }

    fn member_with_token(token: &str, data: bool) -> MemberObservation {
        MemberObservation {
            token: Some(token.into()),
            data,
            ..MemberObservation::default()
        }
    }

    fn reached(member: MemberObservation) -> ObservedServer {
        ObservedServer::Reached(Holding {
            member,
            recovered: false,
            ..Holding::default()
        })
    }

    fn holds() -> ObservedServer {
        reached(member_with_token("t", true))
    }

    fn fails(cause: Cause) -> ObservedServer {
        reached(MemberObservation {
            failure: Some(cause),
            ..member_with_token("t", true)
        })
    }

    fn gone() -> ObservedServer {
        ObservedServer::Unreached("no route".into())
    }

    fn servers(seen: &[(&str, ObservedServer)]) -> BTreeMap<String, ObservedServer> {
        seen.iter()
            .map(|(name, seen)| ((*name).to_owned(), seen.clone()))
            .collect()
    }

    fn refusals(wanted: &RecoveryRequest, seen: &[(&str, ObservedServer)], name: &str) -> Vec<RecoveryRefusal> {
        match recover(wanted, &servers(seen)) {
            Recovery::Go(_) => Vec::new(),
            Recovery::Refused(mut reasons) => reasons.remove(name).unwrap_or_default(),
        }
    }

    #[test]
    fn one_of_three_goes_on_when_two_are_gone() {
        let seen = [("a", holds()), ("b", gone()), ("c", gone())];
        assert_eq!(
            recover(&recovery_request(&["b", "c"]), &servers(&seen)),
            Recovery::Go(BTreeSet::new())
        );
        assert_eq!(
            refusals(&recovery_request(&["b"]), &seen, "c"),
            [RecoveryRefusal::Unreached("no route".into())]
        );
    }

    #[test]
    fn a_responding_server_cannot_be_declared_lost() {
        let seen = [("a", holds()), ("b", holds()), ("c", gone())];
        assert_eq!(
            refusals(&recovery_request(&["b", "c"]), &seen, "b"),
            [RecoveryRefusal::LostServerResponds]
        );
        let two = RecoveryRefusal::Quorum {
            with_data: 2,
            members: 3,
            remedy: Remedy::Apply,
        };
        assert_eq!(refusals(&recovery_request(&["c"]), &seen, "a"), [two]);
    }

    #[test]
    fn a_member_with_damaged_files_is_no_vote_and_no_survivor() {
        let files = || Cause::Damaged(super::super::damage::Damage::Files);
        let refused = |a, b| {
            refusals(
                &recovery_request(&[]),
                &[("a", a), ("b", b), ("c", fails(files()))],
                "a",
            )
        };
        assert_eq!(refused(holds(), fails(files())), []);
        assert_eq!(
            refused(fails(files()), holds()),
            [RecoveryRefusal::SurvivorCannotStart(files())]
        );
        let full = refused(holds(), fails(Cause::DiskFull));
        assert!(matches!(
            &full[..],
            [RecoveryRefusal::Quorum {
                remedy: Remedy::Repair { .. },
                ..
            }]
        ));
        assert!(full[0].to_string().contains("Free space on the disk of b"));
    }

    #[test]
    fn survivors_that_are_no_quorum_are_stopped() {
        let seen = [
            ("a", holds()),
            ("b", holds()),
            ("c", gone()),
            ("d", gone()),
            ("e", gone()),
        ];
        let go = recover(&recovery_request(&["c", "d", "e"]), &servers(&seen));
        assert_eq!(go, Recovery::Go(BTreeSet::from(["b".to_owned()])));
    }

    /// a was cut off while d and e left. b is stopped, and c is lost.
    #[test]
    fn an_old_member_list_hides_no_quorum() {
        let names = |names: &str| names.chars().map(String::from).collect::<BTreeSet<_>>();
        let stale = ObservedServer::Reached(Holding {
            member: member_with_token("t", true),
            membership_report: Some(MembershipReport::Voters(names("abcde"))),
            ..Holding::default()
        });
        let seen = [
            ("a", stale),
            ("b", holds()),
            ("c", gone()),
            ("d", gone()),
            ("e", gone()),
        ];
        let imported = recovery_request(&["c", "d", "e"]);
        assert_eq!(refusals(&imported, &seen, "a"), []);
        let shrunk = RecoveryRequest {
            removed: names("de"),
            ..imported
        };
        let quorum = RecoveryRefusal::Quorum {
            with_data: 2,
            members: 3,
            remedy: Remedy::Apply,
        };
        assert_eq!(refusals(&shrunk, &seen, "a"), [quorum]);
    }

    #[test]
    fn an_earlier_run_is_carried_on() {
        let done = ObservedServer::Reached(Holding {
            member: MemberObservation {
                has_leader: true,
                ..member_with_token("u", true)
            },
            recovered: true,
            ..Holding::default()
        });
        let fenced = reached(member_with_token("u", false));
        let seen = [("a", done), ("b", fenced), ("c", gone())];
        assert_eq!(
            recover(&recovery_request(&["c"]), &servers(&seen)),
            Recovery::Go(BTreeSet::from(["b".to_owned()]))
        );
    }

    #[test]
    fn a_log_is_read_when_all_that_is_committed_is_applied() {
        let log = |committed, from, applied| Log {
            committed,
            from,
            applied,
        };
        // The first thing that it measures may be a part: etcd applies by the megabyte.
        assert!(!log(28, 0, 0).is_read() && !log(28, 0, 27).is_read() && log(28, 0, 28).is_read());
        // After a raft snapshot of everything there is nothing to apply, and nothing is ever measured.
        assert!(log(28, 28, 0).is_read() && !log(29, 28, 0).is_read());
        assert_eq!(log(29, 28, 0).to_string(), "it has applied 28 of 29 committed entries");
    }

    fn any_observed_server() -> impl Strategy<Value = ObservedServer> {
        let token = prop_oneof![
            Just(None),
            Just(Some("t".to_owned())),
            Just(Some("u".to_owned())),
            Just(Some("x".to_owned()))
        ];
        let holding = (token, any::<bool>(), any::<bool>()).prop_map(|(token, data, leader)| {
            reached(MemberObservation {
                token,
                data,
                has_leader: leader && data,
                ..MemberObservation::default()
            })
        });
        prop_oneof![2 => Just(gone()), 3 => holding]
    }

    proptest! {
        #[test]
        fn never_beside_what_may_be_a_quorum(seen in prop::collection::vec((any_observed_server(), any::<bool>()), 1..8)) {
            let servers: BTreeMap<String, ObservedServer> =
                seen.iter().enumerate().map(|(at, (seen, _))| (["a", "b", "c", "d", "e", "f", "g"][at].to_owned(), seen.clone())).collect();
            let lost = servers.keys().zip(&seen).filter(|(name, (_, lost))| *lost && *name != "a").map(|(name, _)| name.clone()).collect();
            let wanted = RecoveryRequest { lost, ..recovery_request(&[]) };
            if let Recovery::Go(fenced) = recover(&wanted, &servers) {
                // No server has a leader, none is unknown, and fewer than a quorum have data.
                let reached = servers.values().filter_map(|seen| match seen { ObservedServer::Reached(one) => Some(one), _ => None });
                prop_assert!(reached.clone().all(|one| !one.member.has_leader));
                prop_assert!(reached.filter(|one| one.member.data).count() < quorum(servers.len()));
                for (name, seen) in &servers {
                    let known = matches!(seen, ObservedServer::Reached(_));
                    prop_assert_eq!(known, !wanted.lost.contains(name));
                    prop_assert_eq!(fenced.contains(name), known && name != "a");
                }
            }
        }
    }
}
