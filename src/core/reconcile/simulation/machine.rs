//! One simulated server and its etcd: its disk, its starts, and its faults.

use std::collections::{BTreeMap, BTreeSet};

use super::history::{MemberEntries, MemberId};
use crate::core::membership::damage::DataDamage;
use crate::core::membership::member::ClusterAndMemberId;
use crate::core::membership::member_state::{MemberObservation, MemberState, StartFailure};
use crate::core::membership::object_id::TerraformObjectId;
use crate::core::membership::rollback::RollbackRecord;

/// A server, by its number.
pub(super) type ServerId = usize;
pub(super) type ServerSet = BTreeSet<ServerId>;

pub(super) type AddressesByServer = BTreeMap<ServerId, u8>;

/// The ports at which the members of servers listen for peers.
pub(super) type PeerPorts = BTreeMap<ServerId, u8>;

/// A member's desired minor version, options and port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct MemberSettings {
    /// 6 for etcd 3.6.
    pub minor_version: u64,
    /// Represents all options whose change needs a restart.
    pub options: u32,
    /// Where it listens for peers.
    pub peer_port: u8,
    /// Whether it also listens at a public address.
    pub listens_publicly: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct MemberData {
    /// The cluster that it is of, as a place in `World::histories`.
    pub history_index: usize,
    pub member_id: MemberId,
    /// Whether one of its values differs from the history's.
    pub has_corrupt_value: bool,
    pub file_state: DataFileState,
    /// How much of the history it holds.
    pub log_length: usize,
    /// The minor version whose format it has: an older one does not start.
    pub storage_minor_version: u64,
    /// It holds entries of 3.5, which 3.7 can't read.
    pub has_v3_5_entries: bool,
}

/// Whether etcd can read the files of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DataFileState {
    Readable,
    /// No start has shown it yet.
    DamagedUndetected,
    /// The last start failed on them.
    DamagedAndStartFailed,
}

impl MemberData {
    pub(super) fn ids(&self) -> ClusterAndMemberId {
        ClusterAndMemberId {
            cluster_id: self.history_index as u64,
            member_id: self.member_id.into(),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ProcessState {
    Stopped,
    /// It ended with an error, and is not started again.
    Failed,
    /// It ended, and is about to be started again.
    Crashed,
    /// It runs, started from these files.
    Running(MemberSettings),
}

#[derive(Clone, Debug)]
pub(super) struct Machine {
    /// Whether it runs and can be reached over SSH.
    pub is_up: bool,
    /// The user has given it up, and keeps it off.
    pub is_permanently_lost: bool,
    /// Its etcd reaches the servers in the same place.
    pub network_partition: u8,
    /// A script on it is cut off half-way by the machine's going down.
    pub crashes_in_next_script: bool,
    /// The next view can't be written there.
    pub is_disk_full: bool,
    /// Another process has the port that its member is to have.
    pub is_peer_port_taken: bool,
    /// The snapshot to found from lies there, and it is told to found from it.
    pub has_snapshot: bool,
    pub bootstraps_from_snapshot: bool,
    /// Its permit is for a cluster of its member alone, from the snapshot of a rollback.
    pub has_rollback_permit: bool,
    /// What a rollback has recorded there.
    pub rollback_record: Option<RollbackRecord>,
    /// The files in `/etc/etcd/<cluster>`.
    pub token: Option<u32>,
    /// The file of the token was emptied. It counts as long as there is no token.
    pub token_file_is_damaged: bool,
    /// The object of Terraform's that its member belongs to.
    pub owning_object: Option<TerraformObjectId>,
    pub bootstrap_permit: Option<u32>,
    /// The peers that the permit was issued for.
    pub bootstrap_permit_peers: PeerPorts,
    pub join_permit: Option<MemberEntries>,
    /// `initial-cluster` of `founding.yaml`.
    pub bootstrap_peers: PeerPorts,
    /// The mark that the cluster was founded.
    pub has_bootstrapped_marker: bool,
    pub installed_settings: Option<MemberSettings>,
    /// `initial-cluster` of `etcd.yaml`.
    pub configured_peers: PeerPorts,
    pub is_service_enabled: bool,
    pub restart_pending: bool,
    /// The process of the provider after whose restart it did not come back.
    pub failed_restart_by: Option<u32>,
    /// No object of Terraform's has its member, which was left running since the cluster may stay.
    pub left_running: bool,
    /// Its member was the last one of its cluster, and stopped with its data left in place.
    pub is_stopped_with_data: bool,
    /// How often the others had to reach it at another address.
    pub address: u8,
    /// The cluster's block in the hosts file: by which address it reaches each other one.
    pub hosts_entries: AddressesByServer,
    /// The CA that its member trusts. Each rotation has a higher number.
    pub ca_generation: u32,
    /// Servers whose connections with its etcd are stale: they lead to previous addresses.
    pub stale_peers: ServerSet,
    pub data: Option<MemberData>,
    /// Its running etcd writes to files that were deleted, so the log ends with the process.
    pub wal_deleted: bool,
    /// The log on a disk that is not mounted.
    pub data_on_unmounted_disk: Option<MemberData>,
    /// The member whose log lacks entries here that it has acknowledged.
    pub member_with_stale_log: Option<MemberId>,
    /// The machine that it has replaced still runs the member.
    pub old_machine_runs_member: bool,
    /// k3s has noted that its member was removed.
    pub has_k3s_tombstone: bool,
    /// Its etcd is under a service that the provider did not make.
    pub has_foreign_service: bool,
    /// The mark that an adoption has begun.
    pub has_adoption_marker: bool,
    /// The options of the foreign service, as long as the member may go back to it.
    pub pre_adoption_settings: Option<MemberSettings>,
    pub is_reverting_adoption: bool,
    pub process_state: ProcessState,
    /// Whether its etcd believes that there is a leader. It notices a lost leader only after a while.
    pub knows_leader: bool,
}

impl Machine {
    pub(super) fn new() -> Self {
        Self {
            is_up: true,
            is_permanently_lost: false,
            network_partition: 0,
            crashes_in_next_script: false,
            is_disk_full: false,
            is_peer_port_taken: false,
            has_snapshot: false,
            bootstraps_from_snapshot: false,
            has_rollback_permit: false,
            rollback_record: None,
            token: None,
            token_file_is_damaged: false,
            owning_object: None,
            bootstrap_permit: None,
            bootstrap_permit_peers: PeerPorts::new(),
            join_permit: None,
            bootstrap_peers: PeerPorts::new(),
            has_bootstrapped_marker: false,
            installed_settings: None,
            configured_peers: PeerPorts::new(),
            is_service_enabled: false,
            restart_pending: false,
            failed_restart_by: None,
            left_running: false,
            is_stopped_with_data: false,
            address: 0,
            hosts_entries: AddressesByServer::new(),
            ca_generation: 0,
            stale_peers: ServerSet::new(),
            data: None,
            wal_deleted: false,
            data_on_unmounted_disk: None,
            member_with_stale_log: None,
            old_machine_runs_member: false,
            has_k3s_tombstone: false,
            has_foreign_service: false,
            has_adoption_marker: false,
            pre_adoption_settings: None,
            is_reverting_adoption: false,
            process_state: ProcessState::Stopped,
            knows_leader: false,
        }
    }

    /// Whether it has nothing of a member.
    pub(super) fn has_no_member(&self) -> bool {
        self.data.is_none() && self.installed_settings.is_none() && self.process_state == ProcessState::Stopped
    }

    pub(super) fn intact_data(&self) -> Option<&MemberData> {
        self.data
            .as_ref()
            .filter(|log| log.file_state == DataFileState::Readable)
    }

    /// `fleet/members/observe_service.rs`.
    pub(super) fn observe_member(&self) -> MemberObservation {
        let failure = match self.data {
            Some(log) if log.file_state == DataFileState::DamagedAndStartFailed => {
                Some(StartFailure::DataDamaged(DataDamage::CorruptFiles))
            }
            _ => self.missing_mount().map(StartFailure::DataDiskUnmounted),
        };
        MemberObservation {
            cluster_token: self.token.map(|token| token.to_string()),
            has_data: self.data.is_some(),
            is_running: self.is_running(),
            has_leader: self.knows_leader,
            start_failure: failure
                .or((self.process_state == ProcessState::Failed).then_some(StartFailure::ExitsForUnknownReason)),
        }
    }

    pub(super) fn member_state(&self, token: u32) -> MemberState {
        match self.is_up {
            true => self.observe_member().member_state(&[&token.to_string()]),
            false => MemberState::Unreachable,
        }
    }

    pub(super) fn has_stale_log(&self) -> bool {
        self.data
            .is_some_and(|log| Some(log.member_id) == self.member_with_stale_log)
    }

    pub(super) fn has_damaged_token(&self) -> bool {
        self.token_file_is_damaged && self.token.is_none()
    }

    /// `host/missing_mount.sh`.
    pub(super) fn missing_mount(&self) -> Option<String> {
        self.data_on_unmounted_disk.map(|_| "/data".to_owned())
    }

    pub(super) fn is_running(&self) -> bool {
        matches!(self.process_state, ProcessState::Running(_))
    }

    /// The files that its running etcd was started with.
    pub(super) fn running_settings(&self) -> Option<MemberSettings> {
        match self.process_state {
            ProcessState::Running(files) => Some(files),
            _ => None,
        }
    }

    /// The log of the etcd that runs on it.
    pub(super) fn data_if_running(&self) -> Option<&MemberData> {
        self.data.as_ref().filter(|_| self.is_running())
    }

    /// The minor version that it ran last, where it does not run (`last` in `observe.sh`).
    pub(super) fn last_run_minor_version(&self) -> Option<u64> {
        let files = self
            .installed_settings
            .filter(|_| self.data.is_some() && !self.is_running() && !self.restart_pending);
        files.map(|files| files.minor_version)
    }

    /// `fleet/members/ownership_claim.rs`: its member belongs to this object.
    pub(super) fn set_owner(&mut self, object: Option<TerraformObjectId>) {
        self.owning_object = object;
        self.left_running = false;
    }

    /// `rest_member` of `fleet/scripts/remove_member.sh`.
    pub(super) fn stop_and_keep_data(&mut self) {
        self.set_process_state(ProcessState::Stopped);
        self.is_service_enabled = false;
        self.is_stopped_with_data = self.data.is_some();
    }

    pub(super) fn set_process_state(&mut self, process: ProcessState) {
        if std::mem::take(&mut self.wal_deleted) {
            self.data = None;
        }
        self.process_state = process;
        self.knows_leader = false;
    }

    pub(super) fn go_down(&mut self) {
        self.is_up = false;
        self.crashes_in_next_script = false;
        self.set_process_state(ProcessState::Stopped);
    }

    /// `fleet/scripts/remove_member.sh`: its member is stopped and taken away, its data renamed.
    pub(super) fn remove_member(&mut self) {
        self.set_process_state(ProcessState::Stopped);
        (self.data, self.has_k3s_tombstone) = (None, false);
        self.installed_settings = None;
        self.set_owner(None);
        self.bootstrap_peers.clear();
        self.has_bootstrapped_marker = false;
        self.configured_peers.clear();
        (self.bootstrap_permit, self.has_rollback_permit, self.rollback_record) = (None, false, None);
        self.join_permit = None;
        self.is_service_enabled = false;
        self.restart_pending = false;
        self.is_stopped_with_data = false;
    }

    /// `backend/etcd/cluster/clear.sh`: that, and everything else of the cluster.
    pub(super) fn clean_up_cluster(&mut self) {
        self.remove_member();
        (self.token, self.token_file_is_damaged) = (None, false);
        (self.has_snapshot, self.bootstraps_from_snapshot) = (false, false);
        self.hosts_entries.clear();
    }
}
