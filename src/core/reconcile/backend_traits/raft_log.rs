//! The members' raft logs and raft snapshots.

use std::collections::BTreeMap;
use std::convert::Infallible;

use crate::membership::settling::{ObservedSnapshots, WrongVoters};

/// How far a member that has a leader has come in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogPosition {
    pub cluster_id: u64,
    pub committed_index: u64,
    pub applied_index: u64,
}

/// Why members are not settled, by their servers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SettlingFinding {
    Wrong(BTreeMap<String, WrongVoters>),
    CountTooHigh {
        server: String,
        count: u64,
    },
    /// The entries were not applied in time, or no new snapshot followed.
    Unfinished(Vec<String>),
}

/// Reads and extends the members' logs. No method fails: a member that does not respond is left out.
pub trait RaftLog: Send + Sync {
    fn observe_snapshots(&self, servers: &[String])
    -> impl Future<Output = BTreeMap<String, ObservedSnapshots>> + Send;
    fn positions(&self, servers: &[String]) -> impl Future<Output = BTreeMap<String, LogPosition>> + Send;
    /// Appends `count` entries that change nothing, shared among the members of these servers.
    fn append_empty_entries(&self, voters: &[String], count: u64) -> impl Future<Output = ()> + Send;
    /// Appends one such entry through any voter that has a leader, and is not on `server`.
    fn append_empty_entry_beside(&self, server: &str) -> impl Future<Output = ()> + Send;
    /// Tells the user. A finding is also stored on its server.
    fn record(&self, finding: SettlingFinding) -> impl Future<Output = ()> + Send;
}

/// For the backends that have no access to the log.
impl RaftLog for Infallible {
    async fn observe_snapshots(&self, _: &[String]) -> BTreeMap<String, ObservedSnapshots> {
        match *self {}
    }

    async fn positions(&self, _: &[String]) -> BTreeMap<String, LogPosition> {
        match *self {}
    }

    async fn append_empty_entries(&self, _: &[String], _: u64) {}

    async fn append_empty_entry_beside(&self, _: &str) {}

    async fn record(&self, _: SettlingFinding) {}
}
