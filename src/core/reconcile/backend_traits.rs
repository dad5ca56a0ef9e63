//! The ports that several loops share: traits through which they reach etcd and the servers. Each loop adds a `Backend`
//! for its own steps.
//!
#![doc = include_str!("backend_traits/overview.md")]

mod cluster_servers;
mod etcd_admin;
mod raft_log;

pub use cluster_servers::{ClusterServerScripts, ServersWithoutNeededMember};
pub(crate) use etcd_admin::outdates_survey;
pub use etcd_admin::{
    EtcdAdmin, RemoveMember, VoterDataComparison, compare_voter_data_once_per_run, survey_members_under_cluster_lock,
};
pub use raft_log::{LogPosition, RaftLog, SettlingFinding};

/// An error of a backend, which a loop only reports.
pub type Cause = Box<dyn std::error::Error + Send + Sync>;
