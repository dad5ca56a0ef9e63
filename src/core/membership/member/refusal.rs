//! The reasons for refusing to change a member, and their messages.

use std::fmt;

use crate::membership::cluster_token::ClusterTokenBuf;
use crate::membership::data::consistency::DataDivergence;
use crate::membership::data::loss_advice::ETCD_DATA_LOST_ADVICE;
use crate::membership::data::loss_advice::RESTORED_MACHINES_ADVICE;
use crate::membership::k3s::K3sChangeRefusal;
use crate::membership::peers::cuts::CutPair;
use crate::membership::quorum;
use crate::membership::remedy::Remedy;

#[derive(Clone, Debug, PartialEq, Eq, strum::IntoStaticStr)]
pub enum MemberRefusal {
    #[strum(serialize = "member-k3s-rule")]
    K3s(K3sChangeRefusal),
    /// The data directory holds files that are not this member's.
    #[strum(serialize = "member-foreign-data")]
    ForeignFilesInDataDir,
    /// The member runs, but its write-ahead log was deleted, so it could not start again.
    #[strum(serialize = "member-wal-deleted")]
    WalDeleted,
    /// Nothing is mounted at this mount point, which is for the member's data.
    #[strum(serialize = "member-disk-not-mounted")]
    DataDiskUnmounted(String),
    /// A disk is mounted at this path, inside data that would have to be renamed.
    #[strum(serialize = "member-disk-in-data")]
    MountPointInsideData(String),
    /// The server has data but no cluster token. The IDs in the data are not the expected ones, and no quorum can
    /// confirm whose they are.
    #[strum(serialize = "member-data-unrecognised")]
    DataIdsDifferAndNoQuorum,
    /// The server has the member's data, and another machine runs the member.
    #[strum(serialize = "member-runs-elsewhere")]
    RunsOnOtherMachine,
    /// The server has member data whose IDs can't be read, and the file with the cluster's token is missing or damaged.
    #[strum(serialize = "member-token-missing")]
    TokenAndIdsUnreadable,
    /// The member's data is in this directory, and not in the desired one. There it would start with no data, or with
    /// older data.
    #[strum(serialize = "member-data-elsewhere")]
    DataInOtherDirectory(String),
    /// The server belongs to a cluster of this name with another token.
    #[strum(serialize = "member-other-cluster")]
    BelongsToOtherCluster(ClusterTokenBuf),
    /// The members that respond belong to a cluster of this name with another token.
    #[strum(serialize = "member-voters-of-other-cluster")]
    VotersOfOtherCluster(ClusterTokenBuf),
    /// One of the member's ports is in use by the named process.
    #[strum(serialize = "member-port-taken")]
    PortInUse(u16, String),
    /// The member has no permit and no data, and there is no cluster that it could join.
    #[strum(serialize = "member-no-cluster")]
    NoClusterToJoin,
    /// The member has no permit and no data, and no other server of the cluster has data either.
    #[strum(serialize = "member-cluster-lost")]
    AllDataLost,
    /// The member's data is lost, and too few of the other voters are healthy to remove its old entry from the member
    /// list.
    #[strum(serialize = "member-replacement-unsafe")]
    NoQuorumToRemoveOldMember { other_voters: usize, healthy_other_voters: usize },
    /// Too few voters are healthy for etcd to accept another member.
    #[strum(serialize = "member-join-unsafe")]
    TooFewHealthyToAddMember { voters: usize, healthy_voters: usize },
    /// The member is to join, but no other member is listed at a peer URL that names its server.
    #[strum(serialize = "member-join-unreachable")]
    NoPeerToJoinThrough,
    #[strum(serialize = "member-unstarted-voter")]
    ManuallyAddedVoterNeverStarted(u64),
    /// The member is to join, but the members of these servers don't listen yet at the addresses that it dials.
    #[strum(serialize = "member-join-before-restart")]
    PeersMustRestartFirst(Vec<String>),
    /// A restart would leave too few healthy members.
    #[strum(serialize = "member-restart-unsafe")]
    RestartWouldLoseQuorum {
        /// The number of all voters, this one included.
        voters: usize,
        /// How many of the other voters are healthy.
        healthy_other_voters: usize,
    },
    /// No other voter reaches all that would run during the restart.
    #[strum(serialize = "member-bridges-cut")]
    BridgesCut(CutPair),
    /// A restart would interrupt the quorum of a cluster that has one or two voters, and is planned to have more. Those
    /// have to join first.
    #[strum(serialize = "member-restart-before-join")]
    NewMembersMustJoinBeforeRestart {
        voters: usize,
        planned_servers: usize,
        /// Whether the missing members can't join with the change that this restart brings.
        change_blocks_join: bool,
    },
    /// The voters hold different data.
    #[strum(serialize = "member-data-differs")]
    VotersDataDiffers(Box<DataDivergence>),
    /// The members on these servers count other voters than the member list has, and could lead during a restart.
    #[strum(serialize = "member-restart-beside-wrong-voters")]
    OthersCountWrongVoters(Vec<String>),
    /// The member must restart, but no member reports a leader.
    #[strum(serialize = "member-no-quorum")]
    NoQuorumForRestart,
    /// The cluster had a quorum when this run began, and has none since the members dial each other at new addresses.
    #[strum(serialize = "member-new-addresses-lost-quorum")]
    QuorumLostAtNewAddresses,
    /// No member reports a leader, so this run started the member with its previous settings and did not apply the
    /// change.
    #[strum(serialize = "member-started-unchanged")]
    StartedUnchangedWithoutQuorum,
    /// The CA that the member trusts has expired, and the apply that rotates it also changes `version` or `peer_port`.
    #[strum(serialize = "member-authority-expired")]
    ExpiredCaWithVersionOrPortChange,
    /// The member runs at its desired peer URL, but the member list still has another one, and no responding member
    /// reports a leader.
    #[strum(serialize = "member-peer-url-change-unfinished")]
    OldPeerUrlStillListed,
    /// The member runs, but is not in the member list.
    #[strum(serialize = "member-not-listed")]
    RunningButNotInMemberList,
    /// The server has the data of another server's member, or another server runs as this member.
    #[strum(serialize = "member-data-copied")]
    DataCopiedBetweenServers,
    /// The cluster can't begin its downgrade, or its members have not converted their data yet.
    #[strum(serialize = "member-downgrade-not-ready")]
    DowngradeNotReady,
    /// The member's data has the format of a minor version that the desired version can't start from.
    #[strum(serialize = "member-version-incompatible")]
    DataVersionIncompatible {
        /// The desired minor version of etcd: 5 for 3.5.
        desired_minor: u64,
        /// The minor version of etcd that the member ran last.
        last_run_minor: u64,
    },
    /// The member is to be adopted, but the foreign service that should run it is stopped.
    #[strum(serialize = "member-foreign-service-stopped")]
    ForeignServiceStopped,
    /// The service from which the members are adopted also runs a member on this server, which was not imported.
    #[strum(serialize = "member-not-imported")]
    ForeignMemberNotImported,
    /// The desired minor version is more than one away from that of another member.
    #[strum(serialize = "member-version-skew")]
    VersionSkew {
        /// The desired minor version of etcd: 5 for 3.5.
        desired_minor: u64,
        /// The minor version of another member.
        other_members_minor: u64,
    },
    /// The member is to join with a minor version that none of the others runs.
    #[strum(serialize = "member-join-version-mismatch")]
    JoinVersionMismatch {
        /// The desired minor version of etcd: 5 for 3.5.
        desired_minor: u64,
        /// The minor version of another member.
        other_members_minor: u64,
    },
}

impl MemberRefusal {
    /// Whether the refusal may resolve by itself, so that a retry makes sense: a member that restarts is soon healthy
    /// again, and other members of the same run may be starting.
    pub fn is_transient(&self) -> bool {
        matches!(
            self,
            Self::RestartWouldLoseQuorum { .. }
                | Self::BridgesCut(_)
                | Self::NoQuorumForRestart
                | Self::VotersDataDiffers(_)
                | Self::NoClusterToJoin
                | Self::DataIdsDifferAndNoQuorum
                | Self::RunsOnOtherMachine
                | Self::AllDataLost
                | Self::StartedUnchangedWithoutQuorum
                | Self::OldPeerUrlStillListed
                | Self::DowngradeNotReady
                | Self::TooFewHealthyToAddMember { .. }
                | Self::NoPeerToJoinThrough
                | Self::NoQuorumToRemoveOldMember { .. }
                | Self::K3s(
                    K3sChangeRefusal::SplitBrain
                        | K3sChangeRefusal::MemberListUnconfirmedByMajority
                        | K3sChangeRefusal::UnresponsiveLearner
                        | K3sChangeRefusal::ClusterWideOptionsDiffer(..)
                )
        )
    }
}

impl fmt::Display for MemberRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let declare = Remedy::AddResourcesForUnmanagedVoters;
        match self {
            MemberRefusal::WalDeleted => f.write_str(
                "the member runs, but its write-ahead log (WAL) was deleted, so it can't start again. Take a snapshot now, and don't restart or reboot \
                 several members. With three healthy voting members or more, restart the service of one such member and apply: it joins again. Apply \
                 until all members are healthy, and repeat that with the next one. With fewer, restore that snapshot. See \"A running member has lost \
                 its WAL\" in the guide \"Repair damaged members\"",
            ),
            MemberRefusal::QuorumLostAtNewAddresses => f.write_str(
                "the cluster had a quorum when this apply began, and has none now that its members dial each other at the new addresses. It accepts no \
                 writes. The servers' hosts files have those addresses. Open the peer ports there, or put the previous addresses and networks back. \
                 Then apply again",
            ),
            MemberRefusal::K3s(reason) => reason.fmt(f),
            MemberRefusal::ForeignFilesInDataDir => f.write_str(
                "the data directory is not empty, and its files are not this member's. Move the files out of the data directory, and apply again",
            ),
            MemberRefusal::MountPointInsideData(mount_point) => write!(
                f,
                "{}. This step changed nothing on this server or in the member list",
                crate::membership::data::inner_mount::mount_inside_data_advice(mount_point)
            ),
            MemberRefusal::DataDiskUnmounted(mount_point) => write!(
                f,
                "{}. This step changed nothing on this server or in the member list",
                crate::membership::data::unmounted_disk::unmounted_disk_advice(mount_point)
            ),
            MemberRefusal::DataIdsDifferAndNoQuorum => f.write_str(
                "the data directory holds the data of a member, and the file `token` is gone or damaged. The IDs in \
                 the data differ from this member's IDs in the Terraform state, and no quorum responds that could \
                 confirm whose data it is. This step changed nothing on this server.\n\n\
                 1. Check that the server has the right volume, bring the other members back, and apply again.\n\
                 2. If you know that the data is this member's, write the cluster's `token` into that file, and apply. \
                 `terraform state show` of the etcd_cluster prints the token",
            ),
            MemberRefusal::RunsOnOtherMachine => f.write_str(
                "this server has the member's data, but a different machine still runs that member. Two processes with one ID can vote twice. This \
                 step changed nothing on this server. Shut the previous machine down permanently, and apply again. If this server has a copy of that machine's \
                 volume, attach the original volume instead, which is newer",
            ),
            MemberRefusal::TokenAndIdsUnreadable => f.write_str(
                "the data directory holds the data of a member, but nothing on the server says which cluster the data belongs to: the file `token` is \
                 gone or damaged, and the IDs in the data can't be read. If the data is this member's, write the cluster's `token` into that file \
                 again, and apply. `terraform state show` of the etcd_cluster prints the token. If the data is not this member's, move it out of the \
                 data directory, and apply",
            ),
            MemberRefusal::DataInOtherDirectory(path) => write!(
                f,
                "the member's data is in {path}, but `data_dir` names a different directory. This step changed nothing on this server. Set `data_dir` to \
                 {path:?}, and apply"
            ),
            MemberRefusal::BelongsToOtherCluster(token) => write!(
                f,
                "the server belongs to a different cluster of the same name, with the token {token:?}. If a recovery or a rollback was interrupted, put \
                 its `recovery` back. {RESTORED_MACHINES_ADVICE}. If that cluster's member is still in use, give \
                 this server the addresses of a different machine. Otherwise move that member's data aside, and apply again"
            ),
            MemberRefusal::VotersOfOtherCluster(token) => write!(
                f,
                "the members that respond belong to a different cluster of the same name, with the token {token:?}, as after a recovery or a rollback. \
                 This step moved no data on this server. Use the newest state and configuration. To return to the old cluster instead, see \"Undo a \
                 recovery\" in the guide \"Recover from quorum loss\""
            ),
            MemberRefusal::PortInUse(port, process) => f.write_str(&crate::membership::bootstrap::port_in_use_message(*port, process)),
            MemberRefusal::NoClusterToJoin => write!(f,
                "this server has neither member data nor a one-time bootstrap permit. No other member that responds has a leader, so there is no cluster to \
                 join. Bootstrapping the cluster again could lose data. If the old machines still exist, put their addresses back. Bring the other members back, and apply again. {declare} If most members have \
                 permanently lost their data, recover from a member that still has its data. See the guide \
                 \"Recover from quorum loss\"",
            ),
            MemberRefusal::AllDataLost => write!(
                f,
                "no server of the cluster has member data. The provider never automatically bootstraps a cluster again that may have had a quorum, so \
                 etcd was not started. {ETCD_DATA_LOST_ADVICE}"
            ),
            MemberRefusal::NoQuorumToRemoveOldMember { other_voters, healthy_other_voters } => write!(
                f,
                "the member's data is gone, so the old member has to be removed from the cluster before this server can join again. Without the old \
                 member, {healthy_other_voters} of {other_voters} voting members would be healthy, and {} are needed for a quorum. Bring the other members back, and apply \
                 again. {declare} If their data is permanently lost too, see the guide \"Recover from quorum loss\"",
                quorum(*other_voters)
            ),
            MemberRefusal::TooFewHealthyToAddMember { voters, healthy_voters } => write!(
                f,
                "the cluster has {voters} voting members, and {healthy_voters} of them are healthy now. A member can only be added if the healthy members are a \
                 quorum of the enlarged cluster: {} of {}. Bring the unhealthy members back, or remove them from the configuration. {declare} Then apply again",
                quorum(voters + 1),
                voters + 1
            ),
            MemberRefusal::ManuallyAddedVoterNeverStarted(id) => write!(
                f,
                "the voting member {id:x} was added by hand and has never started. It counts as a member that is down, and no member can join while it is listed. \
                 Remove it with etcdctl's `member remove {id:x}`, and apply again"
            ),
            MemberRefusal::NoPeerToJoinThrough => f.write_str(
                "no running member is listed at the peer URL of its server, so this member can't reach the cluster to join it. The update of a running \
                 member corrects its peer URL. Apply again, without `-target`",
            ),
            MemberRefusal::PeersMustRestartFirst(servers) => write!(
                f,
                "connections from this server to the peer port of {} are refused, so this member was not added. A running member listens on a new \
                 `public_address` only after its restart. Apply again, without `-target`. If that restart is refused too, remove the new servers from \
                 the configuration and apply, and add them in the next apply. If no restart is planned, check the firewall and the port forwarding",
                servers.join(", ")
            ),
            MemberRefusal::BridgesCut(pair) => pair.fmt(f),
            MemberRefusal::RestartWouldLoseQuorum { voters, healthy_other_voters } => write!(
                f,
                "restarting this member would leave {healthy_other_voters} of {voters} voting members healthy, and {} are needed for a quorum. This step changed nothing on \
                 this server. Bring the other members back. If their servers are permanently lost, remove those servers from the configuration. {declare} \
                 Then apply again",
                quorum(*voters)
            ),
            MemberRefusal::NewMembersMustJoinBeforeRestart { voters, planned_servers, change_blocks_join } => {
                write!(
                    f,
                    "the cluster has {voters} voting members for its {planned_servers} servers, so a restart would cause a temporary quorum loss. The missing \
                     members have to join first. This step changed nothing on this server. "
                )?;
                f.write_str(match change_blocks_join {
                    true => "They can't join while this apply changes `version` or an option that all servers share. First revert that change and \
                             apply, so that they join. Then make the change in a second apply",
                    false => "Apply again, without `-target`, once they have joined",
                })?;
                f.write_str(". If a server should have no member, remove it from `servers`")
            }
            MemberRefusal::VotersDataDiffers(disagreement) => write!(f, "the member was not changed, because {disagreement}"),
            MemberRefusal::OthersCountWrongVoters(servers) => write!(
                f,
                "the member was not restarted, because etcd on {} counts other voters than the member list has. A restart could stop the cluster, or \
                 split it. This step changed nothing on this server. Run `terraform plan`, and follow its warning about those members",
                servers.join(", ")
            ),
            MemberRefusal::OldPeerUrlStillListed => f.write_str(
                "the member runs with its new peer port, but the member list still has its previous peer URL. The list can't be updated, because no \
                 member that responds has a leader. Bring a quorum back, and apply again",
            ),
            MemberRefusal::StartedUnchangedWithoutQuorum => f.write_str(
                "the member was started with its previous settings, because no member that responds has a leader. Start the other members, and apply \
                 again. If this member fails with its previous settings, put its `peer_port` and `version` back as they were. Apply, and change these \
                 settings afterwards",
            ),
            MemberRefusal::NoQuorumForRestart => f.write_str(
                "this change restarts the member, but the cluster has no quorum: no member that responds has a leader. This step changed nothing on this server. \
                 Bring a quorum back, and apply again.\n\nThe cluster may also be down because of a setting that this apply corrects. In that case, and if \
                 the list below says that this member has no leader, stop its service. Then apply again: a stopped member keeps its data, and starts with \
                 the new settings",
            ),
            MemberRefusal::ExpiredCaWithVersionOrPortChange => f.write_str(
                "the CA that the member trusts has expired, and this apply rotates it. The apply also changes `version` or `peer_port`, which only works \
                 while the members can connect to each other. With an expired CA they cannot. Put both attributes back as they were, and apply. Change \
                 them after the CA is rotated",
            ),
            MemberRefusal::RunningButNotInMemberList => f.write_str(
                "the member is running, but is not in the cluster's member list: it was removed, and its process has not exited yet. Stop the member's \
                 service, and apply again. The member then joins again, and gets its data from the other members",
            ),
            MemberRefusal::DataCopiedBetweenServers => f.write_str("this server has the data of a different member, or a different server is running with this member's \
                data. See \"A member with copied or outdated data\" in the guide \"Troubleshooting\""),
            MemberRefusal::DataVersionIncompatible { desired_minor, last_run_minor } if desired_minor < last_run_minor => write!(
                f,
                "`version` is etcd 3.{desired_minor}, but the cluster has converted its data for 3.{last_run_minor}, and an older etcd does not start on that data. Set \
                 `version` to a release of 3.{last_run_minor} again, and apply. To downgrade by one minor version from 3.6 or later, set `allow_downgrade = true` \
                 on all members"
            ),
            MemberRefusal::DowngradeNotReady => f.write_str(
                "the cluster is not ready for its downgrade. For a downgrade, all members must respond and convert their data, which takes a few seconds. \
                 This member was not changed. Bring back the members that are down. If a server should have no member, remove it from \
                 `servers`. Then apply again",
            ),
            MemberRefusal::DataVersionIncompatible { desired_minor, last_run_minor } => write!(
                f,
                "`version` is etcd 3.{desired_minor}, but the member's data was last written by 3.{last_run_minor}. etcd must be upgraded one minor version at a time. Set \
                 `version` to 3.{}, and apply. Then upgrade to the next minor version",
                last_run_minor + 1
            ),
            MemberRefusal::ForeignServiceStopped => f.write_str(
                "the provider has not adopted this member yet, and the service that runs it is stopped. This step changed nothing on this server. Start that \
                 service (systemctl start), check that the member is healthy, and apply again.\n\nIf the member's data is lost, remove the member from the \
                 cluster (etcdctl member remove). Remove the member from the Terraform state too (terraform state rm). Disable that service, and apply: \
                 then a new member joins",
            ),
            MemberRefusal::ForeignMemberNotImported => f.write_str(
                "this member was not imported. The service from which the other members are adopted also runs on this server, and uses one of the \
                 member's ports. This step changed nothing on this server. Import this member with adopted_from, like the other members",
            ),
            MemberRefusal::VersionSkew { desired_minor, other_members_minor } => write!(
                f,
                "`version` of this member is etcd 3.{desired_minor}, but another member of the cluster still runs 3.{other_members_minor}. Members may be at most one minor \
                 version apart. Set `version` of every member to 3.{}, and apply. Then set `version` to 3.{desired_minor}",
                desired_minor.saturating_sub(1).max(*other_members_minor)
            ),
            MemberRefusal::JoinVersionMismatch { desired_minor, other_members_minor } => {
                write!(
                    f,
                    "`version` of this member is etcd 3.{desired_minor}, but another member of the cluster runs 3.{other_members_minor}. A new member must join with the minor \
                     version that the other members run. "
                )?;
                if desired_minor > other_members_minor {
                    write!(
                        f,
                        "If the other members have restarted with 3.{desired_minor} by now, apply again. If not, set `version` of every member to 3.{other_members_minor}, \
                         and apply, so that this member joins. Then upgrade in a second apply"
                    )
                } else {
                    write!(f, "Set `version` of this member to 3.{other_members_minor}, and apply")
                }
            }
        }
    }
}
