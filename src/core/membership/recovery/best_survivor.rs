//! Whether the survivor of a recovery has every write that another remaining member has. Without a quorum no commit
//! index moves, so the indexes can be read one after the other.

use std::collections::{BTreeMap, BTreeSet};

use super::{ObservedServer, RecoveryRefusal, RecoveryRequest};
use crate::membership::member_state::MemberState;

/// The commit indexes that one attempt of a recovery has read, by server.
#[derive(Debug, Default)]
pub(crate) struct CommitIndexes(BTreeMap<String, u64>);

/// The members with which the survivor is compared, by server.
#[derive(Debug, Default)]
pub(crate) struct OtherMembers {
    servers: BTreeSet<String>,
    /// Why a member's index can't be read.
    failures: BTreeMap<String, String>,
}

impl CommitIndexes {
    /// Keeps the higher index. A restart may lower it: the log gets a commit only with its next entry, although the
    /// database has the write.
    pub(crate) fn record(&mut self, server: &str, index: u64) {
        let known = self.0.entry(server.to_owned()).or_default();
        *known = index.max(*known);
    }

    pub(crate) fn record_statuses(&mut self, servers: &BTreeMap<String, ObservedServer>) {
        for (name, server) in servers {
            if let ObservedServer::Reachable(server) = server
                && let Some(index) = server.commit_index
            {
                self.record(name, index);
            }
        }
    }
}

impl OtherMembers {
    /// The other members that stay and have data. There are none once the survivor's data is rebuilt, since its log is
    /// then that of another cluster.
    pub(crate) fn of(request: &RecoveryRequest, servers: &BTreeMap<String, ObservedServer>) -> Self {
        let mut others = Self::default();
        for (name, server) in servers {
            let ObservedServer::Reachable(server) = server else { continue };
            if *name == request.survivor {
                if server.has_data_of_recovered_cluster {
                    return Self::default();
                }
            } else if server.member.has_data {
                others.servers.insert(name.clone());
                // The check that the quorum is lost has not counted this member, so it must not be started.
                let state = server.member.member_state(&[&request.old_token, &request.new_token]);
                if let (false, MemberState::CannotStart(cause)) = (state.has_data_to_vote_with(), state) {
                    others.failures.insert(name.clone(), cause.to_string());
                }
            }
        }
        others
    }

    /// The members that have to be started, because only their log has their index.
    pub(crate) fn to_start(&self, indexes: &CommitIndexes) -> BTreeSet<String> {
        let is_unread = |name: &&String| !indexes.0.contains_key(*name) && !self.failures.contains_key(*name);
        self.servers.iter().filter(is_unread).cloned().collect()
    }

    pub(crate) fn record_failure(&mut self, server: String, reason: String) {
        self.failures.insert(server, reason);
    }

    /// Refuses the members whose index could not be read, and, once the survivor's is known, those that are ahead.
    pub(crate) fn check(
        &self,
        survivor: &str,
        indexes: &CommitIndexes,
    ) -> Result<(), BTreeMap<String, Vec<RecoveryRefusal>>> {
        let read = || self.servers.iter().filter_map(|name| Some((name, *indexes.0.get(name)?)));
        let unreadable = self.failures.iter().map(|(name, reason)| {
            (
                name.clone(),
                vec![RecoveryRefusal::CommitIndexUnreadable(reason.trim_end_matches(['.', '\n']).to_owned())],
            )
        });
        let mut refusals: BTreeMap<_, _> = unreadable.collect();
        if let (Some(&survivor_index), Some((best, _))) =
            (indexes.0.get(survivor), read().max_by_key(|(_, index)| *index))
        {
            for (name, index) in read().filter(|(_, index)| *index > survivor_index) {
                let refusal = RecoveryRefusal::AheadOfSurvivor { index, survivor_index, best_server: best.clone() };
                refusals.entry(name.clone()).or_insert_with(|| vec![refusal]);
            }
        }
        if refusals.is_empty() { Ok(()) } else { Err(refusals) }
    }
}
