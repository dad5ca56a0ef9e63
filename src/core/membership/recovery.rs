//! Whether a cluster without a quorum may recover from one member's data. If the old cluster still lived, there would
//! be two. So recovery is refused while other members could form a quorum.
//!
#![doc = include_str!("recovery.md")]

pub(crate) mod best_survivor;
pub mod configured_route;
pub mod listeners;
pub mod snapshot_rollback;
pub mod voters_without_leader;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::data::inner_mount;
use super::data::loss_advice::RESTORED_MACHINES_ADVICE;
use super::member_state::{MemberObservation, MemberState, StartFailure};
use super::quorum;
use super::remedy::Remedy;
use crate::membership::cluster_token::{ClusterToken, ClusterTokenBuf};
use voters_without_leader::MembersOwnVoterReport;

/// The amount by which a recovery or a rollback raises the new cluster's revision. The revision is marked as compacted,
/// so that watches fail and clients list again, instead of missing writes.
pub const RECOVERY_REVISION_BUMP: i64 = 1_000_000_000;
/// The recovered member starts with one segment, even if it has no room to prepare the next.
const WAL_SEGMENT_BYTES: u64 = 64_000_000;

/// The observed state of one of the cluster's servers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ObservedServer {
    /// The server could not be observed; the text is the reason.
    Unreachable(String),
    Reachable(ServerStateForRecovery),
    /// The server is not in the state, and its member accepts connections.
    RespondingVoterNotInState,
}

/// What a reachable server has of the cluster that is to be recovered.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerStateForRecovery {
    pub member: MemberObservation,
    /// Whether the server's data already belongs to the new cluster, because an earlier run got that far.
    pub has_data_of_recovered_cluster: bool,
    /// Whether a foreign service may still have the server's member, which a recovery could neither count nor stop.
    pub adoption_is_unfinished: bool,
    /// What the server's member reports about the voters; `None` if it does not respond.
    pub reported_voters: Option<MembersOwnVoterReport>,
    /// The key-value revision that the server's member reports; `None` if it reports none.
    pub revision: Option<i64>,
    /// The commit index in the member's status; `None` if it reports none.
    pub commit_index: Option<u64>,
    /// A mount point inside the member's data, which prevents renaming that data.
    pub mount_point_inside_data_dir: Option<String>,
    pub read_only_disk: Option<String>,
    pub db_file_bytes: Option<u64>,
    /// The free space for the member's data. The copy of an interrupted recovery counts as free, and so does the
    /// spare segment of the WAL, which etcd deletes when it stops.
    pub free_bytes: Option<u64>,
}

/// The recovery that the user requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveryRequest {
    /// The token of the cluster that lost its quorum.
    pub old_token: ClusterTokenBuf,
    /// The token of the cluster that the recovery creates.
    pub new_token: ClusterTokenBuf,
    /// The server from whose data the cluster is recovered.
    pub survivor: String,
    /// The servers that the user declares permanently lost.
    pub servers_declared_lost: BTreeSet<String>,
    /// The servers that the state knows to have left the cluster. A member that was cut off may still list them.
    pub previously_removed_servers: BTreeSet<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RecoveryDecision {
    /// Permanently stop the members on these servers, then turn the survivor's data into a new cluster of one member.
    StopOtherMembersAndRecover(BTreeSet<String>),
    /// The recovery is refused, with the reasons for each server.
    Refused(BTreeMap<String, Vec<RecoveryRefusal>>),
}

#[derive(Clone, Debug, PartialEq, Eq, strum::IntoStaticStr)]
pub enum RecoveryRefusal {
    /// The server is named in `lost`, but responds.
    #[strum(serialize = "recovery-lost-server-answers")]
    ServerDeclaredLostResponds,
    /// The server is unreachable for this reason, and is not named in `lost`.
    #[strum(serialize = "recovery-unreached")]
    Unreachable(String),
    /// The server is named in `lost`, but neither the state nor a member knows it.
    #[strum(serialize = "recovery-unknown-server")]
    UnknownServerDeclaredLost,
    #[strum(serialize = "recovery-unknown-voter-answers")]
    VoterNotInStateResponds,
    #[strum(serialize = "recovery-adoption-unfinished")]
    AdoptionUnfinished,
    /// The server's member knows a leader, so the cluster has a quorum and needs no recovery.
    #[strum(serialize = "recovery-leader-exists")]
    ClusterHasLeader,
    /// The survivor holds no member data to recover from.
    #[strum(serialize = "recovery-no-data")]
    SurvivorHasNoData,
    /// The survivor has to start once during the recovery, but its member can't start.
    #[strum(serialize = "recovery-survivor-cannot-start")]
    SurvivorCannotStart(StartFailure),
    #[strum(serialize = "recovery-other-cluster")]
    BelongsToOtherCluster(Option<ClusterTokenBuf>),
    /// The reachable servers still hold the data of a quorum, so the cluster can be repaired without a recovery.
    #[strum(serialize = "recovery-quorum-remains")]
    QuorumStillHasData {
        voters_with_data: usize,
        voters: usize,
        /// How the members can get their quorum back.
        remedy: Remedy,
    },
    /// The server's member has committed entries that the survivor lacks.
    #[strum(serialize = "recovery-survivor-behind")]
    AheadOfSurvivor {
        index: u64,
        survivor_index: u64,
        /// The server with the highest commit index.
        best_server: String,
    },
    /// The server has data, which could not be compared with the survivor's for this reason.
    #[strum(serialize = "recovery-index-unreadable")]
    CommitIndexUnreadable(String),
    /// A disk is mounted at this path inside the member's data.
    #[strum(serialize = "recovery-disk-in-data")]
    MountPointInsideData(String),
    #[strum(serialize = "recovery-disk-read-only")]
    DiskReadOnly(String),
    /// The server has new addresses, but its member is still at the old ones. This variant and the next three apply
    /// only to rollbacks.
    #[strum(serialize = "recovery-old-machine-answers")]
    OldMachineStillHasMember,
    /// The server already has data of the new cluster, but from a different snapshot, with this checksum if it is
    /// known.
    #[strum(serialize = "recovery-other-snapshot")]
    RestoredFromOtherSnapshot(Option<String>),
    #[strum(serialize = "recovery-version-too-old")]
    EtcdTooOldForSnapshot { installed_minor: u64, required_minor: u64 },
    #[strum(serialize = "recovery-quota-too-small")]
    QuotaTooSmallForSnapshot { quota: u64, snapshot_size: u64 },
    #[strum(serialize = "recovery-no-room")]
    NotEnoughFreeSpace { free_bytes: u64, needed_bytes: u64 },
}

impl RecoveryRefusal {
    /// Whether this comes from the comparison with the survivor, so that the recovery can go on without the server's
    /// data.
    pub fn protects_newer_writes(&self) -> bool {
        matches!(self, Self::AheadOfSurvivor { .. } | Self::CommitIndexUnreadable(_))
    }
}

impl fmt::Display for RecoveryRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RecoveryRefusal::ServerDeclaredLostResponds => f.write_str(
                "is named in `lost`, but the server responds. If the lost servers are back, remove `recovery` and put them back into `servers`. \
                 If only this server's data is gone, remove it from `lost` and keep it in `servers`: its member then joins again",
            ),
            RecoveryRefusal::Unreachable(reason) => write!(
                f,
                "could not be inspected, and is not named in `lost`. Its member may still be running and form a quorum with other members. Bring the \
                 server back, correct its address or `ssh`, or name it in `lost` if it is permanently lost. Then apply again. The error was: {reason}"
            ),
            RecoveryRefusal::UnknownServerDeclaredLost => f.write_str("was not a server of the cluster. Correct the name in `lost`"),
            RecoveryRefusal::VoterNotInStateResponds => f.write_str(
                "is not in the state, but its member votes and accepts connections on its peer port. Remove `recovery`, and import the cluster into an \
                 empty state together with this server. To give the server up instead, shut it down and name it in `lost`",
            ),
            RecoveryRefusal::AdoptionUnfinished => f.write_str(
                "has not finished its adoption, so its old service may still have the member. Remove `recovery`, bring back a quorum, and apply. If that \
                 is not possible, see \"Recover or restore an adopted cluster\" in the guide \"Import and adoption\"",
            ),
            RecoveryRefusal::ClusterHasLeader => f.write_str(
                "has a member that has a leader, so the cluster has a quorum, and there is nothing to recover. Remove `recovery` from the configuration, \
                 and apply",
            ),
            RecoveryRefusal::SurvivorHasNoData => f.write_str(
                "holds no member data, so the cluster can't be recovered from this server. Name a different server as the survivor. If no server holds \
                 data, see the guide \"Restore from a snapshot\"",
            ),
            RecoveryRefusal::BelongsToOtherCluster(Some(token)) => write!(f, "belongs to a different cluster of the same name, with the token {token:?}. {RESTORED_MACHINES_ADVICE}"),
            RecoveryRefusal::MountPointInsideData(mount_point) => write!(f, "can't have its data renamed: {}", inner_mount::mount_inside_data_advice(mount_point)),
            RecoveryRefusal::DiskReadOnly(disk) => write!(
                f,
                "can't have its data renamed, since {disk} is read-only. Repair that disk. Or power the server off, remove it from the configuration, \
                 and name it in `lost`. Then apply again"
            ),
            RecoveryRefusal::OldMachineStillHasMember => f.write_str(
                "has new addresses, but a machine at its old ones still has data of the cluster, and could keep it running. Shut that machine down, or \
                 put the old addresses back. Then apply again",
            ),
            RecoveryRefusal::RestoredFromOtherSnapshot(Some(sha256)) => write!(
                f,
                "already has the data of an interrupted rollback to the snapshot with the SHA-256 {sha256}. Finish that rollback with its file, and then \
                 roll back again. If the file is gone, remove `recovery`, and import the cluster into an empty state"
            ),
            RecoveryRefusal::RestoredFromOtherSnapshot(None) => write!(f,
                "already belongs to a newer cluster than the state has. Switch to the newest state, or remove `recovery` and import the cluster into an \
                 empty state. {RESTORED_MACHINES_ADVICE}",
            ),
            RecoveryRefusal::EtcdTooOldForSnapshot { installed_minor, required_minor } => write!(
                f,
                "has etcd 3.{installed_minor}, which can't read a snapshot of etcd 3.{required_minor}. Use a different snapshot, or first upgrade the cluster without `recovery`"
            ),
            RecoveryRefusal::QuotaTooSmallForSnapshot { quota, snapshot_size } => write!(
                f,
                "has a quota of {quota} bytes, and the snapshot has {snapshot_size}. First raise `quota-backend-bytes` in an apply without `recovery`"
            ),
            RecoveryRefusal::NotEnoughFreeSpace { free_bytes, needed_bytes } => write!(
                f,
                "has {free_bytes} bytes free for its data, and needs {needed_bytes}, since the old data is kept. Free space on that disk, and apply again"
            ),
            RecoveryRefusal::AheadOfSurvivor { index, survivor_index, best_server } => write!(
                f,
                "has writes that the survivor lacks: its commit index is {index}, and the survivor's is {survivor_index}. Set `survivor = {best_server:?}`, \
                 put that name into `accept_data_loss` too, and apply again"
            ),
            RecoveryRefusal::CommitIndexUnreadable(reason) => write!(
                f,
                "may have writes that the survivor lacks, but its commit index could not be read. If you can, repair its member and apply again. The \
                 cause: {reason}"
            ),
            RecoveryRefusal::BelongsToOtherCluster(None) => f.write_str("holds data of an unknown cluster"),
            RecoveryRefusal::SurvivorCannotStart(cause) => write!(
                f,
                "can't be the survivor, since its member can't start. {cause} Name a different server as the survivor, or correct the cause and apply \
                 again. If all members are damaged, see \"Restore the database of a damaged member\" in the guide \"Repair damaged members\""
            ),
            RecoveryRefusal::QuorumStillHasData { voters_with_data, voters, remedy } => {
                write!(
                    f,
                    "holds data. In all, {voters_with_data} of {voters} voting members were reached and hold data that is not known to be damaged, and a quorum is {}. \
                     {RESTORED_MACHINES_ADVICE}. Otherwise nothing is lost. Remove `recovery` from the configuration, and apply: the apply starts the members on these servers. ",
                    quorum(*voters)
                )?;
                if let Remedy::FixMemberStartFailure { server, cause } = remedy {
                    write!(f, "The member on {server} can't start yet. {cause} {remedy} ")?;
                }
                f.write_str(
                    "If a member other than the survivor can't be repaired, stop its service, move the directory `member` out of its data directory, \
                     and apply with `recovery`. That loses the writes that this member has and the survivor lacks. To keep them, follow \"Restore \
                     the database of a damaged member\" in the guide \"Repair damaged members\" instead",
                )
            }
        }
    }
}

/// Checks that a recovery or a rollback may stop a server's member, and returns the server's contents, or `None` for a
/// lost server. `tokens` are the old and the new cluster's.
pub(super) fn check_member_may_be_stopped<'a>(
    observation: &'a ObservedServer,
    is_lost: bool,
    tokens: [&ClusterToken; 2],
) -> Result<Option<&'a ServerStateForRecovery>, RecoveryRefusal> {
    let server = match observation {
        ObservedServer::Unreachable(_) if is_lost => return Ok(None),
        ObservedServer::Unreachable(reason) => return Err(RecoveryRefusal::Unreachable(reason.clone())),
        ObservedServer::RespondingVoterNotInState => return Err(RecoveryRefusal::VoterNotInStateResponds),
        ObservedServer::Reachable(_) if is_lost => return Err(RecoveryRefusal::ServerDeclaredLostResponds),
        ObservedServer::Reachable(server) if server.adoption_is_unfinished => {
            return Err(RecoveryRefusal::AdoptionUnfinished);
        }
        ObservedServer::Reachable(server) => server,
    };

    if let MemberState::BelongsToOtherCluster(token) = server.member.member_state(&tokens) {
        return Err(RecoveryRefusal::BelongsToOtherCluster(Some(token)));
    }
    if server.member.has_data && server.member.cluster_token.is_none() {
        return Err(RecoveryRefusal::BelongsToOtherCluster(None));
    }
    if let Some(mount_point) = &server.mount_point_inside_data_dir {
        return Err(RecoveryRefusal::MountPointInsideData(mount_point.clone()));
    }
    if let Some(disk) = &server.read_only_disk {
        return Err(RecoveryRefusal::DiskReadOnly(disk.clone()));
    }
    Ok(Some(server))
}

/// Whether an earlier attempt has made the new cluster. A lost server that returns is no reason to stop then, since
/// the old cluster has lost its other members.
fn is_new_cluster_made(servers: &BTreeMap<String, ObservedServer>) -> bool {
    servers
        .values()
        .any(|server| matches!(server, ObservedServer::Reachable(server) if server.has_data_of_recovered_cluster))
}

/// The names in `lost` that neither the state nor a member knows. There are none while a remaining server was not
/// reached, since its member may know them.
fn unknown_lost_servers<'a>(lost: &'a BTreeSet<String>, servers: &BTreeMap<String, ObservedServer>) -> Vec<&'a String> {
    let mut remaining = servers.iter().filter(|(name, _)| !lost.contains(*name));
    if remaining.any(|(_, server)| matches!(server, ObservedServer::Unreachable(_))) {
        return Vec::new();
    }
    lost.iter().filter(|name| !servers.contains_key(*name)).collect()
}

/// Decides whether the requested recovery may proceed. `servers` has the servers of the state, and the voters that the
/// state lacks.
pub(crate) fn decide_recovery(
    request: &RecoveryRequest,
    servers: &BTreeMap<String, ObservedServer>,
) -> RecoveryDecision {
    let mut refusals: BTreeMap<String, Vec<RecoveryRefusal>> = BTreeMap::new();
    let mut refuse = |name: &String, refusal| refusals.entry(name.clone()).or_default().push(refusal);
    let old_members = check_servers(request, servers, &mut refuse);

    let survivor = match servers.get(&request.survivor) {
        Some(ObservedServer::Reachable(server)) => Some(server),
        // `check_servers` has refused it.
        Some(_) if !request.servers_declared_lost.contains(&request.survivor) => None,
        _ => {
            refuse(&request.survivor, RecoveryRefusal::Unreachable("it is not among the remaining servers".to_owned()));
            None
        }
    };
    if survivor.is_some_and(|server| !server.member.has_data && !server.adoption_is_unfinished) {
        refuse(&request.survivor, RecoveryRefusal::SurvivorHasNoData);
    }
    let is_recovered = survivor.is_some_and(|server| server.has_data_of_recovered_cluster);
    if !is_recovered {
        if let Some((db_bytes, free_bytes)) = survivor.and_then(|server| server.db_file_bytes.zip(server.free_bytes)) {
            let needed_bytes = db_bytes.saturating_add(WAL_SEGMENT_BYTES);
            if free_bytes < needed_bytes {
                refuse(&request.survivor, RecoveryRefusal::NotEnoughFreeSpace { free_bytes, needed_bytes });
            }
        }
        // A survivor that was not reached may know names that the state lacks.
        let is_unknown = |name: &&String| survivor.is_some() && !servers.contains_key(*name);
        for name in request.servers_declared_lost.iter().filter(is_unknown) {
            refuse(name, RecoveryRefusal::UnknownServerDeclaredLost);
        }
        check_quorum_is_lost(request, servers.keys().cloned().collect(), old_members, &mut refuse);
    }

    if !refusals.is_empty() {
        return RecoveryDecision::Refused(refusals);
    }
    let others =
        servers.keys().filter(|name| **name != request.survivor && !request.servers_declared_lost.contains(*name));
    RecoveryDecision::StopOtherMembersAndRecover(others.cloned().collect())
}

/// The members of the old cluster, by server.
struct OldMembers {
    states: BTreeMap<String, MemberState>,
    reports: BTreeMap<String, MembersOwnVoterReport>,
}

/// Checks each server by itself, and returns the members of the old cluster.
fn check_servers(
    request: &RecoveryRequest,
    servers: &BTreeMap<String, ObservedServer>,
    refuse: &mut impl FnMut(&String, RecoveryRefusal),
) -> OldMembers {
    let tokens = [&*request.old_token, &*request.new_token];
    let mut member_states = BTreeMap::new();
    let mut reports = BTreeMap::new();
    for (name, observation) in servers {
        let is_lost = request.servers_declared_lost.contains(name);
        if is_lost && is_new_cluster_made(servers) {
            continue;
        }
        let server = match check_member_may_be_stopped(observation, is_lost, tokens) {
            Ok(Some(server)) => server,
            Ok(None) => {
                member_states.insert(name.clone(), MemberState::Unreachable);
                continue;
            }
            Err(refusal) => {
                refuse(name, refusal);
                continue;
            }
        };

        let member_state = server.member.member_state(&tokens);
        let is_survivor = *name == request.survivor;
        match &member_state {
            // A survivor that an earlier run has recovered is its own leader, and no vote of the old cluster.
            _ if server.has_data_of_recovered_cluster => continue,
            MemberState::RunningWithLeader => refuse(name, RecoveryRefusal::ClusterHasLeader),
            MemberState::CannotStart(cause)
                if is_survivor
                    && (member_state.start_failed_on_corrupt_files() || *cause == StartFailure::DiskFull) =>
            {
                refuse(name, RecoveryRefusal::SurvivorCannotStart(cause.clone()));
            }
            _ => {}
        }
        member_states.insert(name.clone(), member_state);
        reports.extend(server.reported_voters.clone().map(|report| (name.clone(), report)));
    }
    OldMembers { states: member_states, reports }
}

/// Refuses the recovery if the members with data are a quorum of any set of voters that the cluster may have.
fn check_quorum_is_lost(
    request: &RecoveryRequest,
    servers: BTreeSet<String>,
    mut members: OldMembers,
    refuse: &mut impl FnMut(&String, RecoveryRefusal),
) {
    let with_data = members.states.iter().filter(|(_, member_state)| member_state.has_data_to_vote_with());
    let with_data: BTreeSet<String> = with_data.map(|(name, _)| name.clone()).collect();
    let current_servers = &servers - &request.previously_removed_servers;
    let mut voters = voters_without_leader::voter_set_most_favorable_to_quorum(servers, &with_data, &members.reports);
    let is_list_outdated = !voters.is_disjoint(&request.previously_removed_servers);
    if is_list_outdated && current_servers.intersection(&with_data).count() >= quorum(current_servers.len()) {
        voters = current_servers;
    }
    let voters_with_data: Vec<&String> = voters.intersection(&with_data).collect();
    if voters_with_data.len() < quorum(voters.len()) {
        return;
    }

    members.states.retain(|name, _| voters.contains(name));
    let refusal = RecoveryRefusal::QuorumStillHasData {
        voters_with_data: voters_with_data.len(),
        voters: voters.len(),
        // A quorum of votes needs no remedy that names the cluster or a directory.
        remedy: Remedy::choose_to_regain_quorum("", "", &members.states),
    };
    // One message is enough.
    let survivor = voters_with_data.iter().copied().find(|name| **name == request.survivor);
    refuse(survivor.unwrap_or(voters_with_data[0]), refusal);
}

/// How far a restarted member has applied its log. After a crash, some entries reach the database only by this replay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogReplayProgress {
    /// The index up to which the member's log marks entries as committed.
    pub committed_index: u64,
    /// The index of the member's last raft snapshot. All entries up to it are in the database.
    pub raft_snapshot_index: u64,
    /// The index up to which the member has applied committed entries since it started; 0 before the first one.
    pub applied_index: u64,
}

impl LogReplayProgress {
    /// Whether all committed entries of the log are in the database.
    pub fn is_fully_applied(&self) -> bool {
        self.raft_snapshot_index.max(self.applied_index) >= self.committed_index
    }
}

impl fmt::Display for LogReplayProgress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "it has applied {} of {} committed entries",
            self.raft_snapshot_index.max(self.applied_index),
            self.committed_index
        )
    }
}

#[cfg(test)]
mod tests;
