//! Changes a member's peer port. The member has two peer URLs in the member list for a while. The others dial whichever
//! responds (`urlPicker` in etcd's `rafthttp`), so they reach it before and after its restart.

use super::{MemberRefusal, MemberRunMemory, ObservedCluster, Operation, Step};

/// How a member's peer URLs in the member list compare with its desired one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListedPeerUrls {
    /// The list has only the desired peer URL, or the member is not listed.
    OnlyDesired,
    /// The list has the desired peer URL and at least one other.
    DesiredAndOld,
    /// The list has only other peer URLs than the desired one.
    OnlyOld,
}

impl ListedPeerUrls {
    /// Compares the listed peer URLs with the desired one.
    pub fn compare(listed: &[String], desired: &str) -> Self {
        match listed {
            [url] if url == desired => Self::OnlyDesired,
            _ if listed.iter().any(|url| url == desired) => Self::DesiredAndOld,
            _ => Self::OnlyOld,
        }
    }
}

/// The step before the restart that moves the member to its desired peer URL. The cluster must have been observed
/// first.
pub(super) fn peer_url_step_before_restart(memory: &MemberRunMemory) -> Option<Step> {
    match memory.observed_cluster {
        Some(ObservedCluster::HasLeader(live_cluster))
            if live_cluster.own_listed_peer_urls == ListedPeerUrls::OnlyOld =>
        {
            Some(Step::PerformOperation(Operation::AddPeerUrl))
        }
        _ => None,
    }
}

/// The remaining step for the member list, if any, once the member listens at its desired peer URL.
pub(super) fn peer_url_step_after_restart(memory: &MemberRunMemory) -> Option<Step> {
    if memory.reported_role.is_none() {
        return Some(Step::AwaitHealth);
    }
    if memory.copied_data_damage.is_some() {
        return Some(Step::Refuse(MemberRefusal::DataCopiedBetweenServers));
    }
    let step = match memory.observed_cluster {
        None => Step::ObserveCluster,
        Some(ObservedCluster::NoQuorum) => Step::Refuse(MemberRefusal::OldPeerUrlStillListed),
        Some(ObservedCluster::HasLeader(cluster)) => match cluster.own_listed_peer_urls {
            ListedPeerUrls::OnlyDesired => return None,
            ListedPeerUrls::DesiredAndOld => Step::PerformOperation(Operation::RemoveOldPeerUrls),
            ListedPeerUrls::OnlyOld => Step::PerformOperation(Operation::AddPeerUrl),
        },
    };
    Some(step)
}
