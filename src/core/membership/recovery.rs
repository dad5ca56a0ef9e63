//! Whether a cluster without a quorum may recover from one member's data. If the old cluster still lived, there would be two. So recovery is refused
//! while other members could form a quorum.
//!
#![doc = include_str!("recovery.md")]

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::quorum;

/// The observed state of one of the cluster's servers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Seen {
    /// It could not be observed; the text says why.
    Unreached(String),
    Reached(Holding),
}

/// The cluster's state on a reachable server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Holding {
    /// The token that is written down on the server.
    pub token: Option<String>,
    pub data: bool,
    /// Whether that was made for the cluster that is to be: an earlier run has come that far.
    pub recovered: bool,
    pub leader: bool,
}

/// The recovery that the user asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wanted {
    /// The token of the cluster that lost its quorum.
    pub before: String,
    /// The token of the one that is to be.
    pub after: String,
    /// The server whose data it goes on from.
    pub survivor: String,
    /// The servers that are said to be gone for good.
    pub lost: BTreeSet<String>,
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
    Answers,
    /// It is not said to be lost, and does not answer.
    Unreached(String),
    /// Its member knows a leader.
    #[strum(serialize = "leader-exists")]
    Leader,
    /// There is nothing to go on from.
    NoData,
    OtherCluster(Option<String>),
    /// It and others hold the data of a quorum.
    #[strum(serialize = "quorum-remains")]
    Quorum {
        with_data: usize,
        members: usize,
    },
}

impl fmt::Display for RecoveryRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RecoveryRefusal::Answers => f.write_str(
                "is named in `lost`, but the server responds. If only its data is gone, remove the server from `lost` and keep it in `servers`: its \
                 member then joins again",
            ),
            RecoveryRefusal::Unreached(why) => write!(
                f,
                "could not be inspected, and is not named in `lost`. Its member may still be running and form a quorum with other members. Bring the \
                 server back, or name it in `lost` if it is gone for good. Then apply again. The error was: {why}"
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
            RecoveryRefusal::OtherCluster(None) => f.write_str("holds data of an unknown cluster"),
            RecoveryRefusal::Quorum { with_data, members } => write!(
                f,
                "holds data. In all, {with_data} of {members} servers answer and hold data, and a quorum is {}. Nothing is lost. Remove `recovery` from \
                 the configuration, and apply: the apply starts the members on these servers",
                quorum(*members)
            ),
        }
    }
}

/// Decides. `servers` are all that the cluster had.
pub fn recover(wanted: &Wanted, servers: &BTreeMap<String, Seen>) -> Recovery {
    let mut refused: BTreeMap<String, Vec<RecoveryRefusal>> = BTreeMap::new();
    let mut refuse = |name: &String, refusal| refused.entry(name.clone()).or_default().push(refusal);
    let mut with_data = BTreeSet::new();
    for (name, seen) in servers {
        let holding = match seen {
            Seen::Unreached(_) if wanted.lost.contains(name) => continue,
            Seen::Unreached(why) => {
                refuse(name, RecoveryRefusal::Unreached(why.clone()));
                continue;
            }
            Seen::Reached(_) if wanted.lost.contains(name) => {
                refuse(name, RecoveryRefusal::Answers);
                continue;
            }
            Seen::Reached(holding) => holding,
        };
        let ours = { holding.token.as_ref() }.is_some_and(|token| *token == wanted.before || *token == wanted.after);
        if !ours && (holding.data || holding.token.is_some()) {
            refuse(name, RecoveryRefusal::OtherCluster(holding.token.clone()));
        }
        if holding.data && !holding.recovered {
            with_data.insert(name.clone());
        }
        // A survivor that an earlier run has recovered is its own leader.
        if holding.leader && !holding.recovered {
            refuse(name, RecoveryRefusal::Leader);
        }
    }
    let survivor = match servers.get(&wanted.survivor) {
        Some(Seen::Reached(holding)) => Some(holding),
        _ => None,
    };
    if survivor.is_none_or(|holding| !holding.data) {
        refuse(&wanted.survivor, RecoveryRefusal::NoData);
    }
    let recovered = survivor.is_some_and(|holding| holding.recovered);
    if !recovered && with_data.len() >= quorum(servers.len()) {
        let quorum = RecoveryRefusal::Quorum {
            with_data: with_data.len(),
            members: servers.len(),
        };
        with_data.iter().for_each(|name| refuse(name, quorum.clone()));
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

/// The text that a user must write to confirm a recovery. It names the cluster and the possible loss.
pub fn acknowledgement(cluster: &str, survivor: &str, lost: &BTreeSet<String>) -> String {
    let whose = names_or(lost, "other members");
    format!("Recover {cluster} from {survivor}, and lose the writes that only {whose} had")
}

/// Whether `text` confirms this recovery. Released configurations have a second wording, which has to keep working.
pub fn is_acknowledged(text: &str, cluster: &str, survivor: &str, lost: &BTreeSet<String>) -> bool {
    let whose = names_or(lost, "others");
    text == acknowledgement(cluster, survivor, lost)
        || text == format!("{cluster} goes on from {survivor}, and what only {whose} had is lost")
}

fn names_or(names: &BTreeSet<String>, none: &str) -> String {
    if names.is_empty() {
        return none.to_owned();
    }
    names.iter().map(String::as_str).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn wanted(lost: &[&str]) -> Wanted {
        Wanted {
            before: "t".into(),
            after: "u".into(),
            survivor: "a".into(),
            lost: lost.iter().map(|name| (*name).to_owned()).collect(),
        }
    }

    fn holds() -> Seen {
        Seen::Reached(Holding {
            token: Some("t".into()),
            data: true,
            ..Holding::default()
        })
    }

    fn gone() -> Seen {
        Seen::Unreached("no route".into())
    }

    fn servers(seen: &[(&str, Seen)]) -> BTreeMap<String, Seen> {
        seen.iter()
            .map(|(name, seen)| ((*name).to_owned(), seen.clone()))
            .collect()
    }

    fn refusals(wanted: &Wanted, seen: &[(&str, Seen)], name: &str) -> Vec<RecoveryRefusal> {
        match recover(wanted, &servers(seen)) {
            Recovery::Go(_) => Vec::new(),
            Recovery::Refused(mut reasons) => reasons.remove(name).unwrap_or_default(),
        }
    }

    #[test]
    fn one_of_three_goes_on_when_two_are_gone() {
        let seen = [("a", holds()), ("b", gone()), ("c", gone())];
        assert_eq!(
            recover(&wanted(&["b", "c"]), &servers(&seen)),
            Recovery::Go(BTreeSet::new())
        );
        assert_eq!(
            refusals(&wanted(&["b"]), &seen, "c"),
            [RecoveryRefusal::Unreached("no route".into())]
        );
    }

    #[test]
    fn a_member_that_answers_is_not_lost() {
        let seen = [("a", holds()), ("b", holds()), ("c", gone())];
        assert_eq!(refusals(&wanted(&["b", "c"]), &seen, "b"), [RecoveryRefusal::Answers]);
        let two = RecoveryRefusal::Quorum {
            with_data: 2,
            members: 3,
        };
        assert_eq!(refusals(&wanted(&["c"]), &seen, "a"), [two]);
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
        let go = recover(&wanted(&["c", "d", "e"]), &servers(&seen));
        assert_eq!(go, Recovery::Go(BTreeSet::from(["b".to_owned()])));
    }

    #[test]
    fn an_earlier_run_is_carried_on() {
        let done = Seen::Reached(Holding {
            token: Some("u".into()),
            data: true,
            recovered: true,
            leader: true,
        });
        let fenced = Seen::Reached(Holding {
            token: Some("u".into()),
            ..Holding::default()
        });
        let seen = [("a", done), ("b", fenced), ("c", gone())];
        assert_eq!(
            recover(&wanted(&["c"]), &servers(&seen)),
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

    fn any_seen() -> impl Strategy<Value = Seen> {
        let token = prop_oneof![
            Just(None),
            Just(Some("t".to_owned())),
            Just(Some("u".to_owned())),
            Just(Some("x".to_owned()))
        ];
        let holding = (token, any::<bool>(), any::<bool>()).prop_map(|(token, data, leader)| {
            Seen::Reached(Holding {
                token,
                data,
                recovered: false,
                leader: leader && data,
            })
        });
        prop_oneof![2 => Just(gone()), 3 => holding]
    }

    proptest! {
        #[test]
        fn never_beside_what_may_be_a_quorum(seen in prop::collection::vec((any_seen(), any::<bool>()), 1..8)) {
            let servers: BTreeMap<String, Seen> =
                seen.iter().enumerate().map(|(at, (seen, _))| (["a", "b", "c", "d", "e", "f", "g"][at].to_owned(), seen.clone())).collect();
            let lost = servers.keys().zip(&seen).filter(|(name, (_, lost))| *lost && *name != "a").map(|(name, _)| name.clone()).collect();
            let wanted = Wanted { lost, ..wanted(&[]) };
            if let Recovery::Go(fenced) = recover(&wanted, &servers) {
                // No server has a leader, none is unknown, and fewer than a quorum have data.
                let reached = servers.values().filter_map(|seen| match seen { Seen::Reached(one) => Some(one), Seen::Unreached(_) => None });
                prop_assert!(reached.clone().all(|one| !one.leader));
                prop_assert!(reached.filter(|one| one.data).count() < quorum(servers.len()));
                for (name, seen) in &servers {
                    let known = matches!(seen, Seen::Reached(_));
                    prop_assert_eq!(known, !wanted.lost.contains(name));
                    prop_assert_eq!(fenced.contains(name), known && name != "a");
                }
            }
        }
    }
}
