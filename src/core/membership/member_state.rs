//! A member's state: whether it takes part in its cluster, and why not. Recoveries, deletes, plans that replace
//! machines, and the warnings of a plan all rely on it.

use std::collections::BTreeMap;
use std::fmt;

use super::data::damage::DataDamage;
use crate::membership::cluster_token::{ClusterToken, ClusterTokenBuf};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberState {
    /// The member runs, and knows a leader.
    RunningWithLeader,
    /// The member runs, but knows no leader or does not respond.
    RunningWithoutLeader,
    Stopped,
    CannotStart(StartFailure),
    NoData,
    /// The member's server has this token, of another cluster with the same name.
    BelongsToOtherCluster(ClusterTokenBuf),
    Unreachable,
}

/// Why a member with data can't start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StartFailure {
    DataDamaged(DataDamage),
    DiskFull,
    /// Nothing is mounted at this mount point, which is for the member's data.
    DataDiskUnmounted(String),
    /// The member's process was killed by the signal with this number.
    KilledBySignal(u8),
    /// The server's clock is so far off that the member rejects certificates.
    ClockSkew,
    /// The member exits for a reason that only its log shows.
    ExitsForUnknownReason,
}

/// What a reachable server shows of its member: token, data, process and leader.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberObservation {
    /// The cluster token that is stored on the server.
    pub cluster_token: Option<ClusterTokenBuf>,
    pub has_data: bool,
    pub is_running: bool,
    pub has_leader: bool,
    /// Why the member's last start failed, if it did.
    pub start_failure: Option<StartFailure>,
}

impl MemberObservation {
    /// Whether the server has no member of the cluster with this token yet, as on a new machine. A kept volume has data
    /// without the token.
    pub fn has_yet_to_join(&self, token: &ClusterToken) -> bool {
        !self.has_data || self.cluster_token.as_deref() != Some(token)
    }

    /// Classifies the member. `tokens` are those of its cluster. A server without a token does not count as another
    /// cluster's, since a power failure can empty that file.
    pub fn member_state(&self, tokens: &[&ClusterToken]) -> MemberState {
        match (&self.cluster_token, &self.start_failure) {
            (Some(token), _) if !tokens.contains(&&**token) => MemberState::BelongsToOtherCluster(token.clone()),
            _ if self.has_leader => MemberState::RunningWithLeader,
            (_, Some(cause @ StartFailure::DataDiskUnmounted(_))) => MemberState::CannotStart(cause.clone()),
            _ if !self.has_data => MemberState::NoData,
            (_, Some(cause)) => MemberState::CannotStart(cause.clone()),
            _ if self.is_running => MemberState::RunningWithoutLeader,
            _ => MemberState::Stopped,
        }
    }
}

impl MemberState {
    pub fn is_running(&self) -> bool {
        matches!(self, Self::RunningWithLeader | Self::RunningWithoutLeader)
    }

    /// Whether the member's last start failed on damaged files. No repair of the server brings such a member back.
    pub fn start_failed_on_corrupt_files(&self) -> bool {
        *self == Self::CannotStart(StartFailure::DataDamaged(DataDamage::CorruptFiles))
    }

    /// Whether the server is known to have data with which its member can vote, at once or after a repair.
    pub fn has_data_to_vote_with(&self) -> bool {
        match self {
            Self::RunningWithLeader | Self::RunningWithoutLeader | Self::Stopped => true,
            Self::CannotStart(StartFailure::DataDamaged(
                DataDamage::CorruptFiles | DataDamage::CopiedFromOtherServer { .. },
            )) => false,
            Self::CannotStart(_) => true,
            Self::NoData | Self::BelongsToOtherCluster(_) | Self::Unreachable => false,
        }
    }
}

/// The servers that have another cluster's token, which a delete must leave alone. The delete's state may be from
/// before a recovery, which gave them another token and kept the CAs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServersWithOtherClusterToken {
    pub servers: Vec<String>,
    /// Whether no reachable server has a member of the state's cluster. Then there is nothing left to delete from.
    pub no_member_of_this_cluster_is_left: bool,
}

impl ServersWithOtherClusterToken {
    pub fn from_member_states(member_states: &BTreeMap<String, MemberState>) -> Self {
        let others = member_states
            .iter()
            .filter(|(_, member_state)| matches!(member_state, MemberState::BelongsToOtherCluster(_)));
        let servers: Vec<String> = others.map(|(name, _)| name.clone()).collect();
        let has_our_member = |member_state: &MemberState| {
            member_state.has_data_to_vote_with() || member_state.start_failed_on_corrupt_files()
        };
        Self {
            no_member_of_this_cluster_is_left: !servers.is_empty() && !member_states.values().any(has_our_member),
            servers,
        }
    }
}

/// Formats the cause of the failed start as a whole sentence.
impl fmt::Display for StartFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::DataDamaged(damage) => damage.fmt(f),
            Self::DiskFull => f.write_str("Its disk is full."),
            Self::DataDiskUnmounted(mount_point) => write!(f, "Nothing is mounted at {mount_point}."),
            Self::KilledBySignal(9) => f.write_str(
                "Its process was killed by signal 9 (KILL). Usually that is the kernel's OOM killer, when memory runs out: see `dmesg | grep -i oom`.",
            ),
            Self::KilledBySignal(signal) => write!(f, "Its process was killed by signal {signal}."),
            Self::ClockSkew => f.write_str("The clock of its server is far off."),
            Self::ExitsForUnknownReason => f.write_str("The service's log says why."),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state_of_stopped_member(
        token: Option<&ClusterToken>,
        has_data: bool,
        start_failure: Option<StartFailure>,
    ) -> MemberState {
        let member_observation = MemberObservation {
            cluster_token: token.map(ClusterToken::to_owned),
            has_data,
            start_failure,
            ..MemberObservation::default()
        };
        member_observation.member_state(&[ClusterToken::new("t")])
    }

    #[test]
    fn only_damaged_files_cost_a_member_with_data_its_vote() {
        let votes =
            |failure| state_of_stopped_member(Some(ClusterToken::new("t")), true, failure).has_data_to_vote_with();
        assert!(votes(None) && votes(Some(StartFailure::DiskFull)) && votes(Some(StartFailure::KilledBySignal(9))));
        assert!(votes(Some(StartFailure::DataDamaged(DataDamage::InconsistentWithPeers))));
        assert!(!votes(Some(StartFailure::DataDamaged(DataDamage::CorruptFiles))));
        assert!(
            state_of_stopped_member(
                Some(ClusterToken::new("t")),
                false,
                Some(StartFailure::DataDiskUnmounted("/data".into()))
            )
            .has_data_to_vote_with()
        );
        assert_eq!(
            state_of_stopped_member(Some(ClusterToken::new("t")), false, Some(StartFailure::ExitsForUnknownReason)),
            MemberState::NoData
        );
    }

    #[test]
    fn only_a_different_token_marks_a_server_of_another_cluster() {
        assert_eq!(state_of_stopped_member(None, true, None), MemberState::Stopped);
        let other = state_of_stopped_member(Some(ClusterToken::new("u")), true, None);
        let among = |second| {
            ServersWithOtherClusterToken::from_member_states(
                &[("a".to_owned(), other.clone()), ("b".to_owned(), second)].into(),
            )
        };
        assert_eq!(among(MemberState::Stopped).servers, ["a"]);
        assert!(!among(MemberState::Stopped).no_member_of_this_cluster_is_left);
        assert!(
            among(MemberState::Unreachable).no_member_of_this_cluster_is_left
                && among(MemberState::NoData).no_member_of_this_cluster_is_left
        );
    }

    #[test]
    fn only_a_server_with_the_clusters_token_and_data_has_joined() {
        let has_yet_to_join = |token: Option<&ClusterToken>, has_data| {
            let cluster_token = token.map(ClusterToken::to_owned);
            MemberObservation { cluster_token, has_data, ..MemberObservation::default() }
                .has_yet_to_join(ClusterToken::new("ours"))
        };
        assert!(has_yet_to_join(None, false) && has_yet_to_join(Some(ClusterToken::new("ours")), false));
        assert!(has_yet_to_join(None, true) && has_yet_to_join(Some(ClusterToken::new("other")), true));
        assert!(!has_yet_to_join(Some(ClusterToken::new("ours")), true));
    }
}
