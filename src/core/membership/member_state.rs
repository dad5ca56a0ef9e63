//! A member's standing: whether it takes part in its cluster, and why not. Recoveries, deletes, plans that replace machines, and the warnings of
//! a plan all judge by it.

use std::collections::BTreeMap;
use std::fmt;

use super::damage::Damage;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberState {
    /// It runs, and knows a leader.
    Serves,
    /// It runs, and knows no leader or does not answer.
    NoQuorum,
    Stopped,
    CannotStart(Cause),
    NoData,
    /// Its server has this token of another cluster with the same name.
    OtherCluster(String),
    NotReached,
}

/// Why a member with data can't start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cause {
    Damaged(Damage),
    DiskFull,
    /// Nothing is mounted at this mount point, which is for its data.
    Unmounted(String),
    /// By this signal.
    Killed(u8),
    /// The clock of its server makes it reject certificates.
    Clock,
    /// Only its log can say more.
    Exits,
}

/// What a reached server shows of its member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberObservation {
    /// The token that is written down on the server.
    pub token: Option<String>,
    pub data: bool,
    pub runs: bool,
    pub has_leader: bool,
    /// Why its last start failed, if it did.
    pub failure: Option<Cause>,
}

impl MemberObservation {
    /// `tokens` are those of the cluster. A server without a token is no other cluster's: a power cut can empty that file.
    pub fn member_state(&self, tokens: &[&str]) -> MemberState {
        match (&self.token, &self.failure) {
            (Some(token), _) if !tokens.contains(&token.as_str()) => MemberState::OtherCluster(token.clone()),
            _ if self.has_leader => MemberState::Serves,
            (_, Some(cause @ Cause::Unmounted(_))) => MemberState::CannotStart(cause.clone()),
            _ if !self.data => MemberState::NoData,
            (_, Some(cause)) => MemberState::CannotStart(cause.clone()),
            _ if self.runs => MemberState::NoQuorum,
            _ => MemberState::Stopped,
        }
    }
}

impl MemberState {
    pub fn runs(&self) -> bool {
        matches!(self, Self::Serves | Self::NoQuorum)
    }

    /// Whether its last start failed on damaged files. No repair of the server brings such a member back.
    pub fn has_damaged_files(&self) -> bool {
        *self == Self::CannotStart(Cause::Damaged(Damage::Files))
    }

    /// Whether its server is known to have data with which it votes, at once or after a repair.
    pub fn has_vote(&self) -> bool {
        match self {
            Self::Serves | Self::NoQuorum | Self::Stopped => true,
            Self::CannotStart(Cause::Damaged(Damage::Files | Damage::Copied { .. })) => false,
            Self::CannotStart(_) => true,
            Self::NoData | Self::OtherCluster(_) | Self::NotReached => false,
        }
    }
}

/// The servers that a delete has to leave alone. Its state may be from before a recovery, which gave them another token and kept the CAs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Strangers {
    pub servers: Vec<String>,
    /// Whether no server that was reached has a member of the state's cluster. Then there is nothing left to delete from.
    pub are_all: bool,
}

impl Strangers {
    pub fn among(standings: &BTreeMap<String, MemberState>) -> Self {
        let others = standings
            .iter()
            .filter(|(_, standing)| matches!(standing, MemberState::OtherCluster(_)));
        let servers: Vec<String> = others.map(|(name, _)| name.clone()).collect();
        let is_own = |standing: &MemberState| standing.has_vote() || standing.has_damaged_files();
        Self {
            are_all: !servers.is_empty() && !standings.values().any(is_own),
            servers,
        }
    }
}

/// As a whole sentence.
impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Damaged(damage) => damage.fmt(f),
            Self::DiskFull => f.write_str("Its disk is full."),
            Self::Unmounted(point) => write!(f, "Nothing is mounted at {point}."),
            Self::Killed(9) => f.write_str(
                "Its process was killed by signal 9 (KILL). Usually that is the kernel's OOM killer, when memory runs out: see `dmesg | grep -i oom`.",
            ),
            Self::Killed(signal) => write!(f, "Its process was killed by signal {signal}."),
            Self::Clock => f.write_str("The clock of its server is far off."),
            Self::Exits => f.write_str("The service's log says why."),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state_of_stopped_member(token: Option<&str>, data: bool, failure: Option<Cause>) -> MemberState {
        let sight = MemberObservation {
            token: token.map(str::to_owned),
            data,
            failure,
            ..MemberObservation::default()
        };
        sight.member_state(&["t"])
    }

    #[test]
    fn only_damaged_files_cost_a_member_with_data_its_vote() {
        let votes = |failure| state_of_stopped_member(Some("t"), true, failure).has_vote();
        assert!(votes(None) && votes(Some(Cause::DiskFull)) && votes(Some(Cause::Killed(9))));
        assert!(votes(Some(Cause::Damaged(Damage::Inconsistent))));
        assert!(!votes(Some(Cause::Damaged(Damage::Files))));
        assert!(state_of_stopped_member(Some("t"), false, Some(Cause::Unmounted("/data".into()))).has_vote());
        assert_eq!(
            state_of_stopped_member(Some("t"), false, Some(Cause::Exits)),
            MemberState::NoData
        );
    }

    #[test]
    fn only_another_token_makes_a_stranger() {
        assert_eq!(state_of_stopped_member(None, true, None), MemberState::Stopped);
        let other = state_of_stopped_member(Some("u"), true, None);
        let among = |second| Strangers::among(&[("a".to_owned(), other.clone()), ("b".to_owned(), second)].into());
        assert_eq!(among(MemberState::Stopped).servers, ["a"]);
        assert!(!among(MemberState::Stopped).are_all);
        assert!(among(MemberState::NotReached).are_all && among(MemberState::NoData).are_all);
    }
}
