//! Decides the next step from the observed and the desired state. No I/O and no clock: a property test can drive every
//! decision through thousands of clusters.
//!
//! * [`preflight`]: the checks before the first change.
//! * [`bootstrap`]: whether a cluster may be bootstrapped, decided once for all its servers.
//! * [`member`]: the next step of one member, and the order of joins and restarts.
//! * [`k3s`]: the same decisions for the servers of a k3s cluster, whose etcd k3s itself starts and joins.
//! * [`leaving`]: how a member leaves.
//! * [`settling`]: whether a member of etcd 3.6 keeps its voters through a restart.
//! * [`recovery`]: whether a cluster may recover from one member's data, or roll back to a snapshot.
//! * [`maintenance`], [`leadership`]: defragmentation, reboots, snapshots, and which member should lead.
//! * [`health`], [`member_list`], [`member_state`]: the health of a cluster and of each member.
//! * [`data`], [`peers`], [`servers`], [`terraform`]: findings about each of those.
//! * [`cluster_token`]: the value that identifies a cluster.
//! * [`remedy`]: the advice that resolves refusals.

pub mod bootstrap;
pub mod cluster_token;
pub mod data;
pub mod health;
pub mod k3s;
pub mod leadership;
pub mod leaving;
pub mod maintenance;
pub mod member;
pub mod member_list;
pub mod member_state;
pub mod peers;
pub mod preflight;
pub mod recovery;
pub mod remedy;
pub mod servers;
pub mod settling;
pub mod terraform;

/// How many voters a cluster of `voters` needs to commit: more than half.
pub fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}

/// The counts of a cluster's voters, as far as they could be observed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ObservedVoterCounts {
    pub total: usize,
    /// How many voters are known to be healthy.
    pub healthy: usize,
    /// How many voters are on unreachable servers.
    pub unreachable: usize,
    /// Whether a responding member knows a leader; `None` if no member was queried for that.
    pub has_leader: Option<bool>,
}

impl ObservedVoterCounts {
    /// Whether the voters have a quorum; `None` if the unreachable voters may form one, or complete it.
    pub fn have_quorum(&self) -> Option<bool> {
        let quorum_size = quorum(self.total);
        if self.healthy >= quorum_size {
            return Some(true);
        }
        if self.healthy + self.unreachable < quorum_size {
            return Some(false);
        }
        // The others may have a quorum. A leader that lost its quorum steps down only after an election timeout.
        self.has_leader
    }
}

/// Whether one voter may stop serving for a while, as in a restart: the other healthy voters must be a quorum. With one
/// or two voters, every pause interrupts the quorum, so all must be healthy before it.
pub(crate) fn may_take_one_voter_offline(voters: usize, others_healthy: usize) -> bool {
    others_healthy >= quorum(voters) || (voters <= 2 && others_healthy + 1 == voters)
}

#[cfg(test)]
mod tests {
    use super::{ObservedVoterCounts, quorum};

    #[test]
    fn a_quorum_is_more_than_half() {
        let pairs: Vec<_> = (1..=7).map(|voters| (voters, quorum(voters))).collect();
        assert_eq!(pairs, [(1, 1), (2, 2), (3, 2), (4, 3), (5, 3), (6, 4), (7, 4)]);
    }

    #[test]
    fn unreachable_servers_do_not_prove_quorum_loss() {
        let observation = |healthy, unreachable, has_leader| {
            let total = 3;
            let voters = ObservedVoterCounts { total, healthy, unreachable, has_leader };
            voters.have_quorum()
        };
        assert_eq!(observation(1, 1, Some(true)), Some(true), "its leader has a quorum");
        assert_eq!(observation(0, 2, Some(false)), Some(false), "there is none for it");
        assert_eq!(observation(1, 0, Some(true)), Some(false), "it has not stepped down yet");
        assert_eq!([observation(2, 1, None), observation(1, 1, None)], [Some(true), None]);
        assert_eq!([observation(0, 2, None), observation(0, 1, None)], [None, Some(false)]);
    }
}
