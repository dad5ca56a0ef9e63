//! Settles the members of etcd 3.6, so that no restart gives them old voters. [`crate::membership::settling`] explains
//! the fault. Nothing here fails, since that could block a repair: the user gets a warning, and the next plan an update.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::backend_traits::{EtcdAdmin, LogPosition, RaftLog, SettlingFinding};
use super::call_limits::DeadlineAndCancellation;
use super::cluster_session::ClusterSession;
use crate::membership::member::{DesiredMember, MemberRefusal};
use crate::membership::member_list::{MemberList, MemberListEntry};
use crate::membership::settling::{
    AFFECTED_MINOR, CurrentMembers, RaftSnapshot, SettlingState, WrongVoters, effective_snapshot_count,
};

/// A member that is 5,000 entries behind gets the whole database, so all have to apply a round before the next one.
/// Five rounds cover the default `snapshot-count`.
const ENTRIES_PER_ROUND: u64 = 2001;
/// How long the members may take to apply a round.
const ROUND_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a member may take to save a snapshot that is due.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The time that is left to the call's other steps.
const DEADLINE_RESERVE: Duration = Duration::from_secs(10);

/// Whether the list has a member that may have to be settled.
pub(crate) fn has_affected_member(list: &MemberList) -> bool {
    list.entries.iter().any(|entry| entry.minor_version == Some(AFFECTED_MINOR))
}

/// Settles the members of one cluster. The caller holds the turn: a member that restarted meanwhile would miss the
/// entries, and get the whole database.
pub(crate) struct Settler<'a, A> {
    pub admin: &'a A,
    pub session: &'a ClusterSession,
    pub limits: &'a DeadlineAndCancellation,
}

/// The members that concern one settling, as they were before it.
pub(crate) struct SettlingStates {
    list: MemberList,
    by_server: BTreeMap<String, SettlingState>,
    /// The states of the settled members, if their snapshots prove nothing.
    settled_if_doubted: BTreeMap<String, SettlingState>,
    /// The server of a member that is to restart, and whose snapshots can't be read, as before its adoption.
    unobserved_server: Option<String>,
}

impl SettlingStates {
    pub(crate) fn entries_needed(&self) -> Option<u64> {
        let entries = |settling_state: &SettlingState| match settling_state {
            SettlingState::Unsettled { entries } => Some(*entries),
            _ => None,
        };
        self.by_server.values().filter_map(entries).max()
    }

    fn servers_with(&self, is_wanted: impl Fn(&SettlingState) -> bool) -> Vec<String> {
        self.by_server
            .iter()
            .filter(|(_, settling_state)| is_wanted(settling_state))
            .map(|(server, _)| server.clone())
            .collect()
    }
}

/// What the settling before a restart has found.
pub(crate) enum RestartClearance {
    /// All members were settled already.
    Granted,
    /// The restart may go ahead, with a new survey.
    GrantedAfterSettling,
    Refused(MemberRefusal),
}

impl<A: EtcdAdmin> Settler<'_, A> {
    /// Settles the members after a start, or a change of the member list.
    pub(crate) async fn settle(&self) {
        if let Some(states) = self.survey_settling_states().await {
            self.append_and_verify(&states).await;
        }
    }

    /// Settles the members after a removal, whatever their snapshots have. A snapshot from before the removed member's
    /// join has the right voters too, and two changes follow it.
    pub(crate) async fn settle_after_removal(&self) {
        if let Some(mut states) = self.survey_settling_states().await {
            states.by_server.append(&mut states.settled_if_doubted);
            self.append_and_verify(&states).await;
        }
    }

    pub(crate) async fn survey_settling_states(&self) -> Option<SettlingStates> {
        self.observe_settling_states(&self.current_list().await?, None).await
    }

    /// Settles the members before the one that `list` was made for restarts as `desired`.
    pub(crate) async fn settle_before_restart(&self, list: &MemberList, desired: &DesiredMember) -> RestartClearance {
        let Some(states) = self.observe_settling_states(list, Some(desired)).await else {
            return RestartClearance::Granted;
        };
        let mut wrong = states.servers_with(|settling_state| *settling_state == SettlingState::Wrong);
        wrong.extend(self.append_and_verify(&states).await);
        wrong.retain(|server| list.member_id_on_server(server) != list.own_id);
        if !wrong.is_empty() && !desired.heals_wrong_voters {
            RestartClearance::Refused(MemberRefusal::OthersCountWrongVoters(wrong))
        } else if states.entries_needed().is_some() {
            RestartClearance::GrantedAfterSettling
        } else {
            RestartClearance::Granted
        }
    }

    async fn current_list(&self) -> Option<MemberList> {
        Some(self.admin.member_list(&self.admin.survey_members(None).await.ok()??))
    }

    /// Judges the healthy members that run 3.6, and the one that is about to. `None` if there is none.
    async fn observe_settling_states(
        &self,
        list: &MemberList,
        restart: Option<&DesiredMember>,
    ) -> Option<SettlingStates> {
        let restarts = |entry: &MemberListEntry| restart.filter(|_| Some(entry.id) == list.own_id);
        let if_concerned = |entry: &MemberListEntry| {
            let minor = entry.minor_version?;
            let will_be_affected = restarts(entry).is_some_and(|desired| desired.minor_version == AFFECTED_MINOR);
            Some((entry.server.clone()?, minor)).filter(|_| minor == AFFECTED_MINOR || will_be_affected)
        };
        let minors: BTreeMap<String, u64> = list.entries.iter().filter_map(if_concerned).collect();
        if minors.is_empty() || !self.admin.settles_members() {
            return None;
        }

        let log = self.admin.raft_log().await?;
        let servers: Vec<String> = minors.keys().cloned().collect();
        let (snapshots, positions) = tokio::join!(log.observe_snapshots(&servers), log.positions(&servers));
        let mut states = SettlingStates {
            list: list.clone(),
            by_server: BTreeMap::new(),
            settled_if_doubted: BTreeMap::new(),
            unobserved_server: None,
        };
        for (server, position) in positions {
            let minor = minors[&server];
            let members = CurrentMembers {
                roles: list.raft_roles(),
                cluster_id: position.cluster_id,
                any_was_removed: self.session.cluster_observations.was_any_member_removed(),
            };
            let settling_state = match (snapshots.get(&server), restart) {
                (Some(snapshots), _) => snapshots.settling_state(minor, &members),
                // The entries reach all members, so once is enough.
                (None, Some(desired))
                    if list.member_id_on_server(&server) == list.own_id
                        && self.session.once_per_run.reserve_settling_unobserved_member() =>
                {
                    states.unobserved_server = Some(server.clone());
                    SettlingState::unsettled(effective_snapshot_count(desired.snapshot_count, minor))
                }
                (None, _) => continue,
            };
            if let SettlingState::CountTooHigh(count) = settling_state {
                log.record(SettlingFinding::CountTooHigh { server: server.clone(), count }).await;
            }
            if let (SettlingState::Settled, Some(snapshots)) = (settling_state, snapshots.get(&server)) {
                let count = effective_snapshot_count(snapshots.configured_count, minor);
                states.settled_if_doubted.insert(server.clone(), SettlingState::unsettled(count));
            }
            states.by_server.insert(server, settling_state);
        }
        Some(states)
    }

    /// Appends the entries that the unsettled members need. Returns the servers of those that turn out to be wrong.
    async fn append_and_verify(&self, states: &SettlingStates) -> Vec<String> {
        let (Some(entries), Some(log)) = (states.entries_needed(), self.admin.raft_log().await) else {
            return Vec::new();
        };
        let mut unsettled =
            states.servers_with(|settling_state| matches!(settling_state, SettlingState::Unsettled { .. }));
        tracing::info!("appending {entries} empty log entries, for a raft snapshot on {}", unsettled.join(", "));
        let mut wrong = BTreeMap::new();
        if let Some(start_index) = self.append(&log, &states.list, entries).await {
            unsettled.retain(|server| Some(server) != states.unobserved_server.as_ref());
            let snapshots = self.await_snapshots(&log, &unsettled, start_index).await;
            let roles = states.list.raft_roles();
            wrong.extend(snapshots.iter().filter_map(|(server, snapshot)| {
                WrongVoters::find(snapshot, &roles).map(|finding| (server.clone(), finding))
            }));
            unsettled.retain(|server| !snapshots.contains_key(server));
            // Only an unchanged list proves anything.
            if !wrong.is_empty() && self.current_list().await.is_none_or(|list| list.raft_roles() != roles) {
                unsettled.extend(std::mem::take(&mut wrong).into_keys());
            }
        }

        if !unsettled.is_empty() {
            log.record(SettlingFinding::Unfinished(unsettled)).await;
        }
        let wrong_servers: Vec<String> = wrong.keys().cloned().collect();
        if !wrong.is_empty() {
            log.record(SettlingFinding::Wrong(wrong)).await;
        }
        wrong_servers
    }

    /// Extends the log by `entries`, in rounds. The clients' writes count too. Returns the index at which it began, or
    /// `None` if it gave up.
    async fn append(&self, log: &impl RaftLog, list: &MemberList, entries: u64) -> Option<u64> {
        let servers = Vec::from_iter(list.healthy_servers());
        let mut positions = log.positions(&servers).await;
        let start_index = highest_commit(&positions)?;
        let end_index = start_index.saturating_add(entries);
        // Some entries may be dropped, as during an election.
        for _ in 0..2 * entries.div_ceil(ENTRIES_PER_ROUND) + 2 {
            let count = end_index.saturating_sub(highest_commit(&positions)?).min(ENTRIES_PER_ROUND);
            let voters = list.healthy_voters().map(|(server, _)| server.to_owned());
            let voters: Vec<String> = voters.filter(|server| positions.contains_key(server)).collect();
            let round = async {
                log.append_empty_entries(&voters, count).await;
                await_applied(log, &servers).await
            };
            positions = self.within(ROUND_TIMEOUT, round).await?;
            self.limits.deadline.record_progress();
            if highest_commit(&positions)? >= end_index {
                return Some(start_index);
            }
        }
        None
    }

    /// Waits for the servers' first snapshots after `start_index`, and returns those that came in time.
    async fn await_snapshots(
        &self,
        log: &impl RaftLog,
        servers: &[String],
        start_index: u64,
    ) -> BTreeMap<String, RaftSnapshot> {
        let deadline = Instant::now() + SNAPSHOT_TIMEOUT;
        loop {
            let observed = log.observe_snapshots(servers).await.into_iter();
            let snapshots = observed.filter_map(|(server, observed)| Some((server, observed.newest?)));
            let fresh: BTreeMap<_, _> = snapshots.filter(|(_, snapshot)| snapshot.index > start_index).collect();
            if fresh.len() == servers.len()
                || Instant::now() >= deadline
                || self.limits.sleep_unless_interrupted(POLL_INTERVAL).await.is_err()
            {
                return fresh;
            }
        }
    }

    /// Awaits `work`, unless it takes too long, or Terraform asks to stop.
    async fn within<T>(&self, timeout: Duration, work: impl Future<Output = T>) -> Option<T> {
        let timeout = timeout.min(self.limits.time_remaining().saturating_sub(DEADLINE_RESERVE));
        tokio::select! {
            biased;
            _ = self.limits.sleep_unless_interrupted(timeout) => None,
            outcome = work => Some(outcome),
        }
    }
}

/// Waits until each member that has a leader has applied what is committed now. Returns the positions at that time, so
/// that no later entry counts as applied.
async fn await_applied(log: &impl RaftLog, servers: &[String]) -> BTreeMap<String, LogPosition> {
    let first = log.positions(servers).await;
    let index = highest_commit(&first).unwrap_or(0);
    let mut latest = first.clone();
    while latest.values().any(|position| position.applied_index < index) {
        tokio::time::sleep(POLL_INTERVAL).await;
        latest = log.positions(servers).await;
    }
    first
}

fn highest_commit(positions: &BTreeMap<String, LogPosition>) -> Option<u64> {
    positions.values().map(|position| position.committed_index).max()
}
