//! The reasons for refusing to change a member, and their messages.

use std::fmt;

use crate::core::membership::consistency::Disagreement;
use crate::core::membership::k3s::NotNow;
use crate::core::membership::lost::ETCD_IS_LOST;
use crate::core::membership::quorum;

#[derive(Clone, Debug, PartialEq, Eq, strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "kebab-case", prefix = "member-")]
pub enum MemberRefusal {
    #[strum(serialize = "k3s-rule")]
    K3s(NotNow),
    /// The data directory holds files that are not this member's.
    ForeignData,
    /// Nothing is mounted at this mount point, which is for its data.
    #[strum(serialize = "disk-not-mounted")]
    Unmounted(String),
    /// There is data without a token. Its IDs are not the expected ones, and no quorum can say whose they are.
    #[strum(serialize = "data-unrecognised")]
    Unrecognised,
    /// The server has the member's data, and another machine runs the member.
    RunsElsewhere,
    /// There is a member's data whose IDs can't be read, and the file with its cluster's token is gone or damaged.
    #[strum(serialize = "token-missing")]
    TokenGone,
    /// Its data is in another directory. With an empty one, or older data, it would not go on from that.
    DataElsewhere(String),
    /// The server belongs to a cluster of this name with another token.
    OtherCluster(String),
    /// Another process has the port.
    PortTaken(u16, String),
    /// It has no permit and no data, and there is no cluster that it could join.
    NoCluster,
    /// The same, and no other server has data either.
    ClusterLost,
    /// Its data is lost, and without it too few of the others are healthy to take it out of the cluster.
    #[strum(serialize = "replacement-unsafe")]
    Quorum { others: usize, healthy: usize },
    /// Too few of the voters are healthy for another member.
    #[strum(serialize = "join-unsafe")]
    NoRoom { voters: usize, healthy: usize },
    /// A restart would leave too few healthy members.
    #[strum(serialize = "restart-unsafe")]
    Restart {
        /// All voters, this one included.
        voters: usize,
        /// How many of the others are healthy.
        healthy: usize,
    },
    /// A restart would interrupt the quorum of a cluster that is to have enough voters.
    #[strum(serialize = "restart-before-join")]
    JoinFirst { voters: usize, servers: usize },
    /// The voters hold different data.
    #[strum(serialize = "data-differs")]
    Disagree(Box<Disagreement>),
    /// The member must restart, but no member reports a leader.
    NoQuorum,
    /// The same, and this run has started it as it was.
    #[strum(serialize = "started-unchanged")]
    StartedOnly,
    /// An authority that it trusts has ended, and it gets more than another one.
    #[strum(serialize = "authority-expired")]
    AuthorityEnded,
    /// It runs at its wanted peer URL, the list has others too, and no member answers as one of a cluster with a leader.
    #[strum(serialize = "peer-url-change-unfinished")]
    Unsettled,
    /// It runs, and the member list does not have it.
    #[strum(serialize = "not-listed")]
    Unlisted,
    /// Its data is another server's member's, or another server runs as this one.
    #[strum(serialize = "data-copied")]
    Copied,
    /// The cluster can't begin its downgrade, or its members have not converted their data yet.
    DowngradeNotReady,
    /// Its data has the format of a minor version that the wanted one can't go on from.
    #[strum(serialize = "version-incompatible")]
    Version {
        /// The minor version that is wanted.
        minor: u64,
        /// The minor version that it ran last.
        last: u64,
    },
    /// It is to be adopted from a service that does not run it.
    ForeignServiceStopped,
    /// The service from which the members are adopted runs one here too, which was not imported.
    NotImported,
    /// It would be too far from the minor version of another member.
    #[strum(serialize = "version-skew")]
    Skew {
        /// The minor version that is wanted.
        minor: u64,
        /// The minor version of another member.
        other: u64,
    },
    /// It is to join with a minor version that none of the others runs.
    #[strum(serialize = "join-version-mismatch")]
    JoinsApart {
        /// The minor version that is wanted.
        minor: u64,
        /// The minor version of another member.
        other: u64,
    },
}

impl MemberRefusal {
    /// Whether it may well pass by itself: a member that restarts is healthy again soon, and others of the same run may be on
    /// their way.
    pub fn may_pass(&self) -> bool {
        matches!(
            self,
            Self::Restart { .. }
                | Self::NoQuorum
                | Self::Disagree(_)
                | Self::NoCluster
                | Self::Unrecognised
                | Self::RunsElsewhere
                | Self::ClusterLost
                | Self::StartedOnly
                | Self::Unsettled
                | Self::DowngradeNotReady
                | Self::NoRoom { .. }
                | Self::Quorum { .. }
                | Self::K3s(NotNow::Apart | NotNow::InDoubt | NotNow::UnresponsiveLearner | NotNow::Differs(..))
        )
    }
}

impl fmt::Display for MemberRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            MemberRefusal::K3s(why) => why.fmt(f),
            MemberRefusal::ForeignData => f.write_str(
                "the data directory is not empty, and its files are not this member's. Move them to another place, and apply again",
            ),
            MemberRefusal::Unmounted(point) => write!(
                f,
                "{}. Nothing was changed on this server or in the member list",
                crate::core::membership::unmounted::advice(point)
            ),
            MemberRefusal::Unrecognised => f.write_str(
                "the data directory holds the data of a member, and the file `token` is gone or damaged. The IDs in the data are not those that \
                 the state has for this member, and no quorum answers that could confirm them. Nothing was changed on this server. Check that it \
                 has the right volume, bring the other members back, and apply again. If you know that the data is this member's, write the \
                 cluster's `token` into that file, and apply. `terraform state show` of the etcd_cluster prints it",
            ),
            MemberRefusal::RunsElsewhere => f.write_str(
                "it has the data of its member, and another machine still runs that member. Two processes with one ID can vote twice. Nothing was \
                 changed on this server. Shut the previous machine down for good, and apply again. If this server has a copy of that machine's \
                 volume, give it the volume itself, which is newer",
            ),
            MemberRefusal::TokenGone => f.write_str(
                "the data directory holds the data of a member. Nothing on the server says of which cluster: the file `token` is gone or damaged, \
                 and the IDs in the data can't be read. If the data is this member's, write the cluster's `token` into that file again, and apply. `terraform state show` of the etcd_cluster prints \
                 it. If the data is not this member's, move it to another place, and apply",
            ),
            MemberRefusal::DataElsewhere(path) => write!(
                f,
                "the member's data is in {path}, and its `data_dir` is another one. Nothing was changed on this server. Set `data_dir` to {path:?}, \
                 and apply"
            ),
            MemberRefusal::OtherCluster(token) => write!(
                f,
                "the server belongs to another cluster of the same name, with the token {token:?}. If that member is still in use, give this \
                 server the addresses of another machine. If it is not, set its data aside, and apply again"
            ),
            MemberRefusal::PortTaken(port, process) => f.write_str(&crate::core::membership::founding::port_taken(*port, process)),
            MemberRefusal::NoCluster => f.write_str(
                "it has neither a founding permit nor the data of its member. No other member answers and knows a leader, so there is no cluster \
                 that it could join. Founding it again could lose data. Bring the other members back, and apply again. If most members have lost \
                 their data for good, continue from one that still has its data. See \"Go on from a survivor\" in the guide on disaster recovery",
            ),
            MemberRefusal::ClusterLost => write!(
                f,
                "no server of the cluster has the data of a member. A cluster that may have had a quorum is never founded again by itself, so \
                 etcd was not started. {ETCD_IS_LOST}"
            ),
            MemberRefusal::Quorum { others, healthy } => write!(
                f,
                "its data is gone, so its old member has to leave the cluster first. Without it, {healthy} of {others} voting members would be \
                 healthy, and {} are needed. Bring the others back, and apply again. If their data is gone for good too, see \"Go on from a \
                 survivor\" in the guide on disaster recovery",
                quorum(*others)
            ),
            MemberRefusal::NoRoom { voters, healthy } => write!(
                f,
                "the cluster has {voters} voting members, and {healthy} of them are healthy now. To add one, the healthy ones must be a quorum of \
                 all with the new one: {} of {}. Bring the others back, or take them out of the configuration. Then apply again",
                quorum(voters + 1),
                voters + 1
            ),
            MemberRefusal::Restart { voters, healthy } => write!(
                f,
                "restarting this member would leave {healthy} of {voters} voting members healthy, and {} are needed. Nothing was changed on this \
                 server. Bring the others back. If their servers are gone for good, take these out of the configuration. Then apply again",
                quorum(*voters)
            ),
            MemberRefusal::JoinFirst { voters, servers } => write!(
                f,
                "the cluster has {voters} voting members for its {servers} servers, so a restart would interrupt the quorum. The missing members \
                 have to join first. Nothing was changed on this server. If they have joined by now, apply again, without `-target`. If they can't \
                 join with a changed `version` or option, put that back as it was, apply, and change it afterwards. If a server is to have no \
                 member, take it out of `servers`"
            ),
            MemberRefusal::Disagree(disagreement) => write!(f, "the member was not changed, because {disagreement}"),
            MemberRefusal::Unsettled => f.write_str(
                "it runs with its new peer port, and the member list still has its previous peer URL. No member of the cluster answers and knows a \
                 leader. Bring a quorum back, and apply again",
            ),
            MemberRefusal::StartedOnly => f.write_str(
                "it runs with its previous settings, because no member of the cluster answers and knows a leader. Start the other members, and apply \
                 again. If this member fails with its previous settings, put its `peer_port` and `version` back as they were. Apply, and change them \
                 afterwards",
            ),
            MemberRefusal::NoQuorum => f.write_str(
                "this change restarts the member, and no member of the cluster answers and knows a leader. Nothing was changed on this server. Bring \
                 a quorum back, and apply again. If only this change can bring it back, look at the list below. If this member is there and knows no \
                 leader, stop its service. Then apply again",
            ),
            MemberRefusal::AuthorityEnded => f.write_str(
                "the certificate authority that the member trusts has ended, and another one takes its place. `version` or `peer_port` changes \
                 too, which needs members that connect to each other. Put both back as they were, and apply. Change them afterwards",
            ),
            MemberRefusal::Unlisted => f.write_str(
                "it runs, and the cluster's member list does not have it: it was removed and has not ended yet. Stop its service, \
                 and apply again. Then it joins again",
            ),
            MemberRefusal::Copied => f.write_str("it has another member's data, or another one has its data and runs"),
            MemberRefusal::Version { minor, last } if minor < last => write!(
                f,
                "etcd 3.{minor} is wanted, and the cluster has converted its data for 3.{last}, on which an older one does not start. Set `version` \
                 to a release of 3.{last} again, and apply. To go back one minor version from 3.6 or later, set `allow_downgrade = true` on all members"
            ),
            MemberRefusal::DowngradeNotReady => f.write_str(
                "the cluster is not ready for its downgrade. That needs all members to answer, and to convert their data, which takes some seconds. \
                 This member was not changed. Bring back the members that are down, and apply again",
            ),
            MemberRefusal::Version { minor, last } => write!(
                f,
                "etcd 3.{minor} is wanted, and its data was last written by 3.{last}. An upgrade takes one minor version at a time. Set its version \
                 to 3.{}, and apply. Then continue from there",
                last + 1
            ),
            MemberRefusal::ForeignServiceStopped => f.write_str(
                "the provider has not adopted this member yet, and the service that runs it is stopped. Nothing was changed on this server. Start \
                 that service (systemctl start), check that the member is healthy, and apply again. If its data is lost, remove the member from the \
                 cluster (etcdctl member remove). Remove it from the state too (terraform state rm). Disable that service, and apply: then a new member joins",
            ),
            MemberRefusal::NotImported => f.write_str(
                "this member was not imported. The service from which the others are adopted runs here too, with one of the member's ports. \
                 Nothing was changed on this server. Import it with adopted_from, as the others",
            ),
            MemberRefusal::Skew { minor, other } => write!(
                f,
                "etcd 3.{minor} is wanted here, and another member of the cluster still runs 3.{other}. Members may be one minor version apart, no \
                 more. Set `version` of every member to 3.{}, and apply. Then set 3.{minor}",
                minor.saturating_sub(1).max(*other)
            ),
            MemberRefusal::JoinsApart { minor, other } => {
                write!(
                    f,
                    "etcd 3.{minor} is wanted here, and another member of the cluster runs 3.{other}. A member joins with the minor version of the \
                     others. "
                )?;
                if minor > other {
                    write!(f, "If the others have restarted with 3.{minor} by now, apply again. If not, set")?;
                } else {
                    f.write_str("Set")?;
                }
                write!(f, " `version` of this member to 3.{other}, and apply")
            }
        }
    }
}
