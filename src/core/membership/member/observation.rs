//! What was observed of a member's server and of its cluster.

use super::bucket_test::BucketSetup;
use super::{AdoptionStage, ClusterAndMemberId, ListedPeerUrls};
use crate::membership::cluster_token::{ClusterToken, ClusterTokenBuf};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DataDirState {
    /// The data directory is empty, or does not exist.
    Empty,
    /// The directory has the data of an etcd member.
    MemberData,
    /// The data of a member that k3s has marked as removed.
    RemovedMemberData,
    /// The member runs, and its write-ahead log is gone. It has its data until it stops.
    RunningWithDeletedWal,
    ForeignFiles,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberServiceState {
    Stopped,
    /// The member's process runs; it may still be waiting for its peers.
    Running,
    Failed,
}

/// The observed state of the member's server, compared with the desired state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObservedMember {
    /// The cluster token in the server's bootstrap permit; `None` if it has no permit.
    pub cluster_token_in_bootstrap_permit: Option<ClusterTokenBuf>,
    /// Whether the bootstrap permit was issued for the cluster's desired peer URLs. With other URLs the member would
    /// bootstrap a different cluster.
    pub bootstrap_permit_matches_peer_urls: bool,
    /// The cluster token that is stored on the server.
    pub cluster_token: Option<ClusterTokenBuf>,
    /// Whether the token file exists, but is empty or truncated. `cluster_token` is `None` then.
    pub token_file_is_damaged: bool,
    /// The cluster ID and member ID in the member's data, if they were read.
    pub ids_in_data_dir: Option<ClusterAndMemberId>,
    /// A mount point for the member's data at which nothing is mounted.
    pub unmounted_mount_point: Option<String>,
    /// A mount point inside the data of a member that does not run.
    pub mount_point_inside_data_dir: Option<String>,
    /// Whether no member was ever installed on the server. An interrupted create of a cluster leaves only a token, and
    /// perhaps a permit.
    pub was_never_installed: bool,
    pub data_dir_state: DataDirState,
    /// The data directory that the installed files name, if it is not the desired one and has a member's data.
    pub previous_data_dir_with_data: Option<String>,
    /// Whether the data was restored from a snapshot for this cluster. Such data may exist together with a permit.
    pub data_is_from_snapshot: bool,
    pub service_state: MemberServiceState,
    /// Whether the binary, configuration, certificates and unit are as desired.
    pub files_are_up_to_date: bool,
    /// Whether a difference from the desired state needs a restart of the running member.
    pub restart_needed: bool,
    /// Whether a certificate that the member presents has expired, while nothing else in its trust changes. etcd reads
    /// that certificate again at each handshake.
    pub certificate_has_expired: bool,
    /// Whether the only CA that the member trusts has expired, and is being replaced. Members can't make new
    /// connections to each other then.
    pub ca_has_expired: bool,
    /// Whether the member runs and listens for peers only on an address that its machine has lost, while it could listen
    /// on the desired one.
    pub listens_on_lost_address: bool,
    /// One of the member's ports that another process uses, with that process.
    pub port_in_use: Option<(u16, String)>,
    /// The minor version of etcd that a stopped member ran last, if it is known.
    pub last_run_minor_version: Option<u64>,
    /// The stage of the adoption, if the member ran under another service and is being adopted from it.
    pub adoption_stage: Option<AdoptionStage>,
    /// Whether the installed files have a different peer URL than the desired one. The other members may know this
    /// member only by that URL.
    pub files_have_old_peer_url: bool,
    /// Set if the server is to get new files for its bucket.
    pub bucket_setup: Option<BucketSetup>,
    /// Whether the server lists leases of a restored snapshot that are still to be revoked.
    pub has_restored_leases: bool,
}

impl ObservedMember {
    /// The observation of a member that runs, has all files in place, and has to be restarted.
    pub fn running_and_needing_restart(token: &ClusterToken) -> Self {
        Self {
            cluster_token_in_bootstrap_permit: None,
            bootstrap_permit_matches_peer_urls: false,
            cluster_token: Some(token.to_owned()),
            token_file_is_damaged: false,
            ids_in_data_dir: None,
            unmounted_mount_point: None,
            mount_point_inside_data_dir: None,
            was_never_installed: false,
            data_dir_state: DataDirState::MemberData,
            previous_data_dir_with_data: None,
            data_is_from_snapshot: false,
            service_state: MemberServiceState::Running,
            files_are_up_to_date: true,
            restart_needed: true,
            certificate_has_expired: false,
            ca_has_expired: false,
            listens_on_lost_address: false,
            bucket_setup: None,
            has_restored_leases: false,
            port_in_use: None,
            last_run_minor_version: None,
            adoption_stage: None,
            files_have_old_peer_url: false,
        }
    }

    pub(super) fn has_permit_for(&self, token: &ClusterToken) -> bool {
        self.cluster_token_in_bootstrap_permit.as_deref() == Some(token)
    }
}

/// A member's own role, reported once it knows a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReportedRole {
    Voter,
    /// The member receives the log, and does not vote yet.
    Learner,
}

/// The state of the cluster, as its other members report it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObservedCluster {
    /// No member reports a leader.
    NoQuorum,
    /// The cluster has a leader.
    HasLeader(ClusterWithLeader),
}

/// What one member's next step needs to know about a cluster that has a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterWithLeader {
    /// This member's status in the member list.
    pub own_member_list_status: MemberListStatus,
    pub other_voters: usize,
    pub healthy_other_voters: usize,
    pub this_member_leads: bool,
    /// The oldest and the newest minor version among the other members that respond: 5 for etcd 3.5.
    pub other_members_minor_version_range: Option<(u64, u64)>,
    /// Another server's learner, if there is one.
    pub other_learner_state: Option<OtherLearnerState>,
    /// Whether another voter never started, and its server is no longer part of the cluster. Such an abandoned initial
    /// member counts for every quorum.
    pub has_abandoned_initial_voter: bool,
    /// Whether no other member is listed at a peer URL that names a server, as after a manual start. A joining member
    /// would find no peer to query.
    pub no_peer_has_stable_name_url: bool,
    /// The ID of a voter that was added by hand and never started. If its peer URL leads to a new server, etcd there
    /// takes that voter's ID.
    pub manually_added_unstarted_voter_id: Option<u64>,
    /// How this member's peer URLs in the member list compare with the desired one.
    pub own_listed_peer_urls: ListedPeerUrls,
}

/// The state of another server's learner. etcd allows one learner at a time, so it blocks the next join.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OtherLearnerState {
    /// The learner takes part in the cluster.
    Healthy,
    /// The learner never started, or is down.
    Down,
}

/// A member's status in etcd's member list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberListStatus {
    NotListed,
    /// The member was added, and has never started.
    AddedButNeverStarted,
    /// The member has started at least once, and is a voter.
    Voter,
    /// The member has started at least once, and is a learner.
    Learner,
}
