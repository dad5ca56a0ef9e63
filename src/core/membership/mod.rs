//! Decides the next step from the observed and the desired state. No I/O and no clock: a property test can drive every
//! decision through thousands of clusters.
//!
//! * [`data_consistency`]: whether the members hold the same data.
//! * [`outdated_state`]: whether a Terraform state is older than its cluster.
//! * [`join_and_restart_order`]: the order of joins and restarts in one apply.
//! * [`data_damage`]: damage to one member's data.
//! * [`bootstrap`]: whether a cluster may be bootstrapped, decided once for all its servers.
//! * [`member`]: the next step of one member.
//! * [`initial_etcd_ids`]: the IDs that etcd will compute, before it does.
//! * [`terraform_object_id`]: which of several Terraform objects owns a member, user or service.
//! * [`run_intent`]: what a run will do with a cluster.
//! * [`join_checks`]: what stops a join, and is known before an old member leaves.
//! * [`k3s`]: the same decisions for the servers of a k3s cluster, whose etcd k3s itself starts and joins.
//! * [`leadership`]: which member should lead.
//! * [`leaving`]: how a member leaves.
//! * [`health`]: the health of a whole cluster.
//! * [`peer_source_address`]: the source address of a peer's connections.
//! * [`peer_connectivity`]: which directed pairs of members are connected.
//! * [`recovery`]: whether a cluster that lost its quorum may recover from one member's data.
//! * [`data_loss_acknowledgement`]: the sentence that allows a recovery.
//! * [`accidental_rebootstrap`]: whether a plan creates a cluster in place of a bootstrapped one.
//! * [`member_state`]: whether a member takes part in its cluster, and why not.
//! * [`voters_without_leader`]: who votes in a cluster without a leader.
//! * [`remedy`]: the advice that resolves refusals.
//! * [`snapshot`]: which member a snapshot is taken from, and how many are kept.
//! * [`maintenance`]: defragmentation, and how much history is kept.
//! * [`preflight`]: the checks before the first change.
//! * [`peer_address_change`]: whether running members may be sent to other addresses of their peers.
//! * [`server_location`]: whether each server's addresses lead to the right machine.
//! * [`server_removal`]: whether a server may be removed from `servers`.

pub mod accidental_rebootstrap;
pub mod bootstrap;
pub mod bootstrap_phase;
pub mod cuts;
pub mod data_consistency;
pub mod data_damage;
pub mod data_loss_acknowledgement;
pub mod data_loss_advice;
pub mod health;
pub mod initial_etcd_ids;
pub mod join_and_restart_order;
pub mod join_checks;
pub mod k3s;
pub mod leadership;
pub mod leaving;
pub mod machine_replacement;
pub mod maintenance;
pub mod member;
pub mod member_list;
pub mod member_state;
pub mod mount_inside_data_dir;
pub mod outdated_state;
pub mod peer_address_change;
pub mod peer_connectivity;
pub mod peer_source_address;
pub mod preflight;
pub mod reboot;
pub mod recovery;
pub mod remedy;
pub mod restart_reason;
pub mod run_intent;
pub mod server_location;
pub mod server_removal;
pub mod snapshot;
pub mod snapshot_rollback;
pub mod terraform_object_id;
pub mod unmounted_disk;
pub mod voters_without_leader;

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
            let voters = ObservedVoterCounts {
                total,
                healthy,
                unreachable,
                has_leader,
            };
            voters.have_quorum()
        };
        assert_eq!(observation(1, 1, Some(true)), Some(true), "its leader has a quorum");
        assert_eq!(observation(0, 2, Some(false)), Some(false), "there is none for it");
        assert_eq!(
            observation(1, 0, Some(true)),
            Some(false),
            "it has not stepped down yet"
        );
        assert_eq!([observation(2, 1, None), observation(1, 1, None)], [Some(true), None]);
        assert_eq!([observation(0, 2, None), observation(0, 1, None)], [None, Some(false)]);
    }
}
