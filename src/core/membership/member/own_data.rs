//! Whether data is a member's own, if the file with the cluster's token does not say: a new machine got the old data volume, or a power cut
//! emptied the file. The IDs in the write-ahead log decide then.

use super::{Cluster, Data, Desired, Listed, MemberRefusal, Memory, Observed, Operation, Service, Step};
use crate::core::membership::quorum;

/// The IDs of a member and its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ids {
    pub cluster: u64,
    pub member: u64,
}

/// What other machines say about the member whose data a server has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Inquiry {
    /// The ID of the cluster, if it has a quorum.
    pub cluster_id: Option<u64>,
    /// Other members are connected to this one, or its previous machine still runs it.
    pub runs_elsewhere: bool,
}

/// Whether the text of a file is what a write that was cut off leaves of `token`. `has_line_end`: a whole file has one.
pub fn is_damaged_token(text: &str, has_line_end: bool, token: &str) -> bool {
    text.is_empty() || (!has_line_end && text != token && token.starts_with(text))
}

/// The step that comes before the server counts as this member's. `None` if it has the token, or needs none yet.
pub(super) fn recognise(observed: &Observed, memory: &Memory, desired: &Desired) -> Option<Step> {
    let write_token = Step::Perform(Operation::WriteToken);
    if observed.token.is_some() {
        return None;
    }
    if observed.data != Data::Member {
        return observed.token_damaged.then_some(write_token);
    }
    let Some(ids) = observed.ids else {
        return Some(Step::Refuse(MemberRefusal::TokenGone));
    };
    let (expected, runs) = (desired.ids == Some(ids), observed.service == Service::Running);
    if expected && runs {
        return Some(write_token);
    }
    let (Some(cluster), Some(inquiry)) = (memory.cluster, memory.inquiry) else {
        return Some(Step::Perform(Operation::Inquire));
    };
    Some(match cluster {
        Cluster::HasLeader(_) if inquiry.cluster_id != Some(ids.cluster) => Step::Refuse(MemberRefusal::ForeignData),
        _ if memory.copied.is_some() => Step::Refuse(MemberRefusal::Copied),
        Cluster::HasLeader(lives) if lives.own == Listed::Not => Step::SetAside,
        Cluster::NoQuorum if !expected => Step::Refuse(MemberRefusal::Unrecognised),
        // Two processes would have one ID, and vote twice.
        _ if inquiry.runs_elsewhere && !runs => Step::Refuse(MemberRefusal::RunsElsewhere),
        _ => write_token,
    })
}

/// The leader has found that the data lacks entries which the member had acknowledged. It may have forgotten votes too, so its ID has to go.
pub(super) fn replace_stale(memory: &Memory) -> Step {
    match memory.cluster {
        None => Step::ObserveCluster,
        Some(Cluster::NoQuorum) => Step::Refuse(MemberRefusal::NoQuorum),
        Some(Cluster::HasLeader(lives)) if lives.own == Listed::Not => Step::SetAside,
        Some(Cluster::HasLeader(lives)) if lives.healthy < quorum(lives.others) => {
            Step::Refuse(MemberRefusal::Quorum {
                others: lives.others,
                healthy: lives.healthy,
            })
        }
        Some(Cluster::HasLeader(_)) => Step::RemoveOld,
    }
}

#[cfg(test)]
mod tests {
    use super::super::{ClusterWithLeader, PeerUrl, next_step};
    use super::*;

    const OWN: Ids = Ids { cluster: 7, member: 1 };
    const WRITE: Step = Step::Perform(Operation::WriteToken);

    fn returned(ids: Ids) -> Observed {
        Observed {
            token: None,
            ids: Some(ids),
            service: Service::Stopped,
            ..Observed::to_be_restarted("t")
        }
    }

    fn cluster_with_leader(own: Listed, healthy: usize) -> Cluster {
        Cluster::HasLeader(ClusterWithLeader {
            own,
            others: 2,
            healthy,
            leads: false,
            minors: None,
            learner: None,
            given_up: false,
            unnamed: false,
            unstarted_voter: None,
            peer_url: PeerUrl::OnlyDesired,
        })
    }

    fn memory_with_evidence(cluster: Cluster, runs_elsewhere: bool) -> Memory {
        let cluster_id = (cluster != Cluster::NoQuorum).then_some(OWN.cluster);
        Memory {
            cluster: Some(cluster),
            inquiry: Some(Inquiry {
                cluster_id,
                runs_elsewhere,
            }),
            ..Memory::default()
        }
    }

    fn step(observed: &Observed, memory: &Memory) -> Step {
        let desired = Desired {
            token: "t".into(),
            ids: Some(OWN),
            ..Desired::default()
        };
        next_step(observed, memory, &desired)
    }

    #[test]
    fn the_states_ids_are_accepted_if_the_member_runs_nowhere_else() {
        let own = returned(OWN);
        assert_eq!(step(&own, &Memory::default()), Step::Perform(Operation::Inquire));
        for cluster in [Cluster::NoQuorum, cluster_with_leader(Listed::Voter, 2)] {
            assert_eq!(step(&own, &memory_with_evidence(cluster, false)), WRITE);
            let twice = Step::Refuse(MemberRefusal::RunsElsewhere);
            assert_eq!(step(&own, &memory_with_evidence(cluster, true)), twice);
        }
    }

    #[test]
    fn other_ids_need_the_word_of_a_quorum() {
        let other_member = returned(Ids { member: 2, ..OWN });
        let other_cluster = returned(Ids { cluster: 8, ..OWN });
        for other in [&other_member, &other_cluster] {
            let alone = step(other, &memory_with_evidence(Cluster::NoQuorum, false));
            assert_eq!(alone, Step::Refuse(MemberRefusal::Unrecognised));
        }
        let (listed, removed) = (
            memory_with_evidence(cluster_with_leader(Listed::Voter, 2), false),
            memory_with_evidence(cluster_with_leader(Listed::Not, 2), false),
        );
        assert_eq!(step(&other_member, &listed), WRITE);
        assert_eq!(step(&other_member, &removed), Step::SetAside);
        assert_eq!(step(&other_cluster, &removed), Step::Refuse(MemberRefusal::ForeignData));
    }

    #[test]
    fn stale_data_leaves_the_list_before_it_is_set_aside() {
        let stale = |cluster| {
            let memory = Memory {
                stale: true,
                ..memory_with_evidence(cluster, false)
            };
            step(&Observed::to_be_restarted("t"), &memory)
        };
        assert_eq!(stale(cluster_with_leader(Listed::Voter, 2)), Step::RemoveOld);
        assert_eq!(stale(cluster_with_leader(Listed::Not, 2)), Step::SetAside);
        assert!(matches!(stale(cluster_with_leader(Listed::Voter, 1)), Step::Refuse(_)));
        assert!(matches!(stale(Cluster::NoQuorum), Step::Refuse(_)));
    }

    #[test]
    fn a_token_that_was_cut_off_is_no_other_token() {
        assert!(is_damaged_token("", false, "prod2") && is_damaged_token("prod", false, "prod2"));
        assert!(!is_damaged_token("prod", true, "prod2"));
        assert!(!is_damaged_token("test", false, "prod2") && !is_damaged_token("prod2", false, "prod2"));
    }
}
