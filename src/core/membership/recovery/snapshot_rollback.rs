//! Whether a cluster may be rolled back to a snapshot, and on which server the new cluster begins.
//!
//! A rollback is a recovery whose data comes from a snapshot, so it may end a cluster that has a quorum. Its token
//! follows from the old one.
//!
//! 1. The snapshot is brought to the first server. If a member is installed there, the snapshot is restored next to its
//!    data, and its leases of up to an hour are revoked there. Nothing has stopped yet.
//! 2. Each server gets the [`RollbackRecordOnServer`]. Its member is stopped permanently, its data is renamed, and it
//!    gets the new token.
//! 3. The first member starts with the restored data. If none is installed, its server gets a permit to bootstrap alone
//!    from the snapshot.
//!
//! The other members join. Once a server has data under the new token, a later attempt restores nothing, and accepts
//! only the recorded snapshot.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    ObservedServer, RECOVERY_REVISION_BUMP, RecoveryRefusal, ServerStateForRecovery, check_member_may_be_stopped,
    unknown_lost_servers,
};
use crate::membership::cluster_token::{ClusterToken, ClusterTokenBuf};
use crate::membership::member_state::StartFailure;

/// The bytes that a new member's write-ahead log takes: etcd allocates two files of 64 MB.
const INITIAL_WAL_BYTES: u64 = 128_000_000;

/// The rollback that the user requests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RollbackRequest {
    /// The token of the cluster that the rollback discards.
    pub old_token: ClusterTokenBuf,
    /// The token of the new cluster.
    pub new_token: ClusterTokenBuf,
    /// The servers that the user declares permanently lost.
    pub servers_declared_lost: BTreeSet<String>,
    /// The servers in `leader_networks`.
    pub preferred_servers: BTreeSet<String>,
    /// The `outbound_only` servers. Sending the database from one of them to all others takes longest.
    pub outbound_servers: BTreeSet<String>,
    pub snapshot: SnapshotInfo,
    /// A revision that the old cluster has reached, according to its Terraform state.
    pub revision_in_terraform_state: i64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotInfo {
    pub sha256: String,
    pub size_bytes: u64,
    pub revision: i64,
    /// The oldest minor version of etcd that can read the snapshot, if the snapshot records it.
    pub min_etcd_minor_version: Option<u64>,
}

/// What a rollback writes on each server before it stops the member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RollbackRecordOnServer {
    /// The token of the new cluster.
    pub new_cluster_token: ClusterTokenBuf,
    /// The snapshot's checksum.
    pub snapshot_sha256: String,
    /// The highest revision that the old cluster is known to have had. It is recorded because the old data can't be
    /// queried after the rename.
    pub old_cluster_max_revision: i64,
    /// The server on which the new cluster begins.
    pub restoring_server: String,
}

/// The etcd version and the quota of the member that is installed on a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InstalledVersionAndQuota {
    pub minor_version: u64,
    pub quota_bytes: u64,
}

impl InstalledVersionAndQuota {
    /// Why this member can't run with the snapshot, if it can't.
    fn misfit(self, snapshot: &SnapshotInfo) -> Option<RecoveryRefusal> {
        if let Some(required_minor) = snapshot.min_etcd_minor_version.filter(|minor| self.minor_version < *minor) {
            return Some(RecoveryRefusal::EtcdTooOldForSnapshot {
                installed_minor: self.minor_version,
                required_minor,
            });
        }
        (self.quota_bytes <= snapshot.size_bytes).then_some(RecoveryRefusal::QuotaTooSmallForSnapshot {
            quota: self.quota_bytes,
            snapshot_size: snapshot.size_bytes,
        })
    }
}

/// What a rollback needs to know about a reachable server, beyond what a recovery needs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RollbackServerFacts {
    /// The member that is installed on the server; `None` if no member could start there without its own apply.
    pub installed_member: Option<InstalledVersionAndQuota>,
    /// The free space for the member's data, in bytes; `None` if it is unknown.
    pub free_bytes: Option<u64>,
    /// The size of the data that an earlier attempt has restored here. The next restore replaces it.
    pub staged_bytes: u64,
    /// The size of what an earlier attempt has uploaded to the disk of the member's data. The next upload replaces it.
    pub uploaded_bytes: u64,
    /// The revision in the database of a stopped member; `None` if it was not read.
    pub stopped_member_revision: Option<i64>,
    pub record: Option<RollbackRecordOnServer>,
    /// Whether the server has a new SSH route, and the machine on the old one still has data of the old cluster.
    pub old_machine_has_data: bool,
    /// The IDs of the running systems on the old and on the new route, if both were read.
    pub old_and_new_system_ids: Option<[String; 2]>,
    /// Whether the route to another server is known to be broken, so that its member could not join this one.
    pub is_cut_from_a_peer: bool,
}

impl RollbackServerFacts {
    /// Whether a machine that the rollback would not stop may still run the server's member.
    fn may_leave_old_member(&self) -> bool {
        let is_same_machine =
            self.old_and_new_system_ids.as_ref().is_some_and(|[old, new]| !old.is_empty() && old == new);
        self.old_machine_has_data && !is_same_machine
    }
}

#[derive(Clone, Debug, Default)]
pub struct ObservedServers {
    /// The observed state of the planned servers, the lost ones, and the voters that the state lacks, by name.
    pub servers: BTreeMap<String, ObservedServer>,
    pub rollback_facts_by_server: BTreeMap<String, RollbackServerFacts>,
}

impl ObservedServers {
    /// Whether an earlier attempt of this rollback has begun to stop the members.
    pub fn has_begun(&self, rollback: &RollbackRequest) -> bool {
        let mut records = self.rollback_facts_by_server.values().filter_map(|facts| facts.record.as_ref());
        records.any(|record| record.new_cluster_token == rollback.new_token)
    }
}

/// How the first member of the new cluster gets its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestoringMemberStatus {
    /// The member is already installed. The rollback restores the snapshot, and starts the member.
    AlreadyInstalled,
    /// No member that fits is installed. Its own apply installs it, and restores the snapshot.
    NotYetInstalled,
    /// An earlier attempt has restored the snapshot.
    SnapshotAlreadyRestored,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RollbackPlan {
    /// The servers whose members are stopped permanently.
    pub servers_to_stop: BTreeSet<String>,
    pub restoring_member_status: RestoringMemberStatus,
    /// Whether the snapshot still has to be uploaded to the first server, and restored next to an installed member.
    pub needs_staging: bool,
    pub record: RollbackRecordOnServer,
}

impl RollbackRecordOnServer {
    /// The revision at which the new cluster begins.
    pub fn new_cluster_start_revision(&self) -> i64 {
        self.old_cluster_max_revision.saturating_add(RECOVERY_REVISION_BUMP)
    }
}

type RefusalsByServer = BTreeMap<String, Vec<RecoveryRefusal>>;

/// A reachable server that may take part in the rollback.
struct ReachableServer<'a> {
    name: &'a String,
    contents: &'a ServerStateForRecovery,
    rollback_facts: &'a RollbackServerFacts,
}

impl ReachableServer<'_> {
    fn has_data_for_token(&self, token: &ClusterToken) -> bool {
        self.contents.member.has_data && self.contents.member.cluster_token.as_deref() == Some(token)
    }

    fn rollback_record_for_token(&self, token: &ClusterToken) -> Option<&RollbackRecordOnServer> {
        self.rollback_facts.record.as_ref().filter(|record| record.new_cluster_token == token)
    }

    /// The installed member, unless something other than damaged data keeps it from starting.
    fn installed_member_if_startable(&self) -> Option<InstalledVersionAndQuota> {
        let can_start = matches!(self.contents.member.start_failure, None | Some(StartFailure::DataDamaged(_)));
        self.rollback_facts.installed_member.filter(|_| can_start)
    }
}

/// Decides the steps of a rollback. `staged` is the plan for which this run has already staged the snapshot.
///
/// # Errors
///
/// The reasons for refusing the rollback, for each server.
pub(crate) fn decide_rollback(
    rollback: &RollbackRequest,
    observed: &ObservedServers,
    staged: Option<&RollbackPlan>,
) -> Result<RollbackPlan, RefusalsByServer> {
    let mut refusals = RefusalsByServer::new();
    let mut reachable = Vec::new();
    let no_facts = RollbackServerFacts::default();
    let mut refuse = |name: &String, refusal| refusals.entry(name.clone()).or_default().push(refusal);
    for (name, observation) in &observed.servers {
        let is_lost = rollback.servers_declared_lost.contains(name);
        if is_lost && super::is_new_cluster_made(&observed.servers) {
            continue;
        }
        let rollback_facts = observed.rollback_facts_by_server.get(name).unwrap_or(&no_facts);
        match check_member_may_be_stopped(observation, is_lost, [&rollback.old_token, &rollback.new_token]) {
            Ok(_) if rollback_facts.may_leave_old_member() => refuse(name, RecoveryRefusal::OldMachineStillHasMember),
            Ok(contents) => {
                reachable.extend(contents.map(|contents| ReachableServer { name, contents, rollback_facts }))
            }
            Err(refusal) => refuse(name, refusal),
        }
    }

    let (restored_servers, old_servers): (Vec<&ReachableServer>, Vec<&ReachableServer>) =
        reachable.iter().partition(|server| server.has_data_for_token(&rollback.new_token));
    let plan = if restored_servers.is_empty() {
        for name in unknown_lost_servers(&rollback.servers_declared_lost, &observed.servers) {
            refuse(name, RecoveryRefusal::UnknownServerDeclaredLost);
        }
        plan_new_rollback(rollback, &old_servers, staged, &mut refuse)
    } else {
        plan_resumed_rollback(rollback, &restored_servers, &old_servers, &mut refuse)
    };
    match plan {
        Some(plan) if refusals.is_empty() => Ok(plan),
        _ => Err(refusals),
    }
}

fn plan_new_rollback(
    rollback: &RollbackRequest,
    servers: &[&ReachableServer],
    staged: Option<&RollbackPlan>,
    refuse: &mut impl FnMut(&String, RecoveryRefusal),
) -> Option<RollbackPlan> {
    check_free_space(rollback, servers, refuse);

    let first = match staged {
        Some(staged) => servers.iter().copied().find(|server| *server.name == staged.record.restoring_server)?,
        None => choose_first_server(rollback, servers)?,
    };
    let misfit = first.installed_member_if_startable().map(|installed| installed.misfit(&rollback.snapshot));
    let restoring_member_status = match misfit {
        Some(None) => RestoringMemberStatus::AlreadyInstalled,
        // A cluster that works is not stopped before its snapshot is restored. One that is down takes no other change.
        Some(Some(refusal)) if servers.iter().any(|server| server.contents.member.has_leader) => {
            refuse(first.name, refusal);
            return None;
        }
        _ => RestoringMemberStatus::NotYetInstalled,
    };

    let is_still_staged = |staged: &RollbackPlan| {
        staged.restoring_member_status == restoring_member_status
            && (restoring_member_status == RestoringMemberStatus::NotYetInstalled
                || first.rollback_facts.staged_bytes > 0)
    };
    let staged = staged.filter(|staged| is_still_staged(staged));
    Some(RollbackPlan {
        servers_to_stop: servers.iter().map(|server| server.name.clone()).collect(),
        restoring_member_status,
        needs_staging: staged.is_none(),
        // The revision is part of the staged data.
        record: staged.map_or_else(|| new_record(rollback, servers, first.name), |staged| staged.record.clone()),
    })
}

fn new_record(rollback: &RollbackRequest, servers: &[&ReachableServer], first: &str) -> RollbackRecordOnServer {
    let revisions = servers.iter().flat_map(|server| {
        let recorded_revision =
            server.rollback_record_for_token(&rollback.new_token).map(|record| record.old_cluster_max_revision);
        [server.contents.revision, server.rollback_facts.stopped_member_revision, recorded_revision]
    });
    let known_revision = rollback.revision_in_terraform_state.max(rollback.snapshot.revision);
    RollbackRecordOnServer {
        new_cluster_token: rollback.new_token.clone(),
        snapshot_sha256: rollback.snapshot.sha256.clone(),
        old_cluster_max_revision: revisions.flatten().fold(known_revision, i64::max),
        restoring_server: first.to_owned(),
    }
}

fn check_free_space(
    rollback: &RollbackRequest,
    servers: &[&ReachableServer],
    refuse: &mut impl FnMut(&String, RecoveryRefusal),
) {
    for server in servers {
        let needed_bytes = rollback
            .snapshot
            .size_bytes
            .saturating_add(INITIAL_WAL_BYTES)
            .saturating_sub(server.rollback_facts.staged_bytes)
            .saturating_sub(server.rollback_facts.uploaded_bytes);
        if let Some(free_bytes) = server.rollback_facts.free_bytes.filter(|free_bytes| *free_bytes < needed_bytes) {
            refuse(server.name, RecoveryRefusal::NotEnoughFreeSpace { free_bytes, needed_bytes });
        }
    }
}

/// Chooses the server on which the new cluster begins: the one with the least serious drawbacks.
fn choose_first_server<'a>(
    rollback: &RollbackRequest,
    servers: &[&'a ReachableServer<'a>],
) -> Option<&'a ReachableServer<'a>> {
    servers.iter().copied().min_by_key(|server| {
        let member_observation = &server.contents.member;
        (
            server.installed_member_if_startable().is_none(),
            server.rollback_facts.staged_bytes == 0,
            server.rollback_facts.is_cut_from_a_peer,
            rollback.outbound_servers.contains(server.name),
            !member_observation.is_running,
            !rollback.preferred_servers.contains(server.name),
            !member_observation.has_leader,
        )
    })
}

/// The steps that continue an interrupted rollback. The `restored_servers` already have data of the new cluster.
fn plan_resumed_rollback(
    rollback: &RollbackRequest,
    restored_servers: &[&ReachableServer],
    others: &[&ReachableServer],
    refuse: &mut impl FnMut(&String, RecoveryRefusal),
) -> Option<RollbackPlan> {
    let record = restored_servers.iter().find_map(|server| server.rollback_record_for_token(&rollback.new_token));
    let Some(record) = record.filter(|record| record.snapshot_sha256 == rollback.snapshot.sha256) else {
        let sha256 = record.map(|record| record.snapshot_sha256.clone());
        refuse(restored_servers.first()?.name, RecoveryRefusal::RestoredFromOtherSnapshot(sha256));
        return None;
    };
    // A member that is joining the new cluster keeps its permit.
    let is_old =
        |server: &&&ReachableServer| server.contents.member.cluster_token.as_ref() != Some(&rollback.new_token);
    Some(RollbackPlan {
        servers_to_stop: others.iter().filter(is_old).map(|server| server.name.clone()).collect(),
        restoring_member_status: RestoringMemberStatus::SnapshotAlreadyRestored,
        needs_staging: false,
        record: record.clone(),
    })
}

#[cfg(test)]
mod tests;
