//! A member whose port for peers changes has two peer URLs in the member list for a while. The others dial whichever answers
//! (`urlPicker` in etcd's `rafthttp`), so they reach it before its restart and after.

use super::{Cluster, ClusterWithLeader, MemberRefusal, Memory, Operation, Step};

/// Which peer URLs the member list has of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerUrl {
    /// The wanted one alone, or the member is not listed.
    OnlyDesired,
    /// The wanted one and others.
    Both,
    /// Others only.
    Other,
}

impl PeerUrl {
    /// Compares the listed peer URLs with the desired one.
    pub fn compare(listed: &[String], wanted: &str) -> Self {
        match listed.iter().any(|url| url == wanted) {
            true if listed.len() == 1 => Self::OnlyDesired,
            true => Self::Both,
            false => Self::Other,
        }
    }
}

/// The step before the restart that moves the member to its desired peer URL. The cluster must have been observed first.
pub(super) fn before_restart(memory: &Memory) -> Option<Step> {
    match memory.cluster {
        Some(Cluster::HasLeader(lives)) if lives.peer_url == PeerUrl::Other => Some(Step::Perform(Operation::AddUrl)),
        _ => None,
    }
}

/// The remaining step for the member list, if any, once the member listens at its desired peer URL.
pub(super) fn settle(memory: &Memory) -> Option<Step> {
    let step = match (memory.reported_role, memory.cluster) {
        (None, _) => Step::AwaitHealth,
        (Some(_), _) if memory.copied.is_some() => Step::Refuse(MemberRefusal::Copied),
        (Some(_), None) => Step::ObserveCluster,
        (Some(_), Some(Cluster::NoQuorum)) => Step::Refuse(MemberRefusal::Unsettled),
        (Some(_), Some(Cluster::HasLeader(ClusterWithLeader { peer_url, .. }))) => match peer_url {
            PeerUrl::OnlyDesired => return None,
            PeerUrl::Both => Step::Perform(Operation::SettleUrl),
            PeerUrl::Other => Step::Perform(Operation::AddUrl),
        },
    };
    Some(step)
}
