//! One simulated server and its etcd: its disk, its starts, and its faults.

use super::cluster_history::{MemberEntries, MemberId};
use super::old_voters::RaftFiles;
pub(super) use super::server_ids::{AddressesByServer, PeerPorts, ServerId, ServerSet};
use crate::membership::data::damage::DataDamage;
use crate::membership::member::ClusterAndMemberId;
use crate::membership::member_state::{MemberObservation, MemberState, StartFailure};
use crate::membership::recovery::snapshot_rollback::RollbackRecordOnServer;
use crate::membership::settling::WrongVoters;
use crate::membership::terraform::object_id::TerraformObjectId;
use crate::reconcile::simulation::numbered_token;

/// The settings of a simulated member: its minor version, options and peer port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct MemberSettings {
    /// The minor version of etcd, such as 6 for etcd 3.6.
    pub minor_version: u64,
    /// One number that represents all options whose change needs a restart.
    pub options_generation: u32,
    /// The port on which the member listens for peers.
    pub peer_port: u8,
    /// Whether the member also listens on a public address.
    pub listens_publicly: bool,
}

/// The data directory of a simulated member: its identity, and its copy of the cluster's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct MemberData {
    /// The cluster that the data belongs to, as an index into `Simulation::cluster_histories`.
    pub cluster_index: usize,
    pub member_id: MemberId,
    /// Whether a value in the member's database differs from what the cluster committed.
    pub has_corrupt_value: bool,
    pub file_state: DataFileState,
    /// The number of the cluster's committed log entries that the member has.
    pub log_length: usize,
    /// The minor version of the data's format. An older etcd does not start with this data.
    pub storage_minor_version: u64,
    /// Whether the log has entries from etcd 3.5, which 3.7 can't read.
    pub has_etcd_3_5_log_entries: bool,
    pub raft: RaftFiles,
}

/// Whether etcd can read the files of a member's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DataFileState {
    Readable,
    /// The files are damaged, but no start of etcd has revealed that yet.
    DamagedUndetected,
    /// The files are damaged, and the last start of etcd failed because of them.
    DamagedAndStartFailed,
}

impl MemberData {
    pub(super) fn cluster_and_member_id(&self) -> ClusterAndMemberId {
        ClusterAndMemberId { cluster_id: self.cluster_index as u64, member_id: self.member_id.into() }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ProcessState {
    Stopped,
    /// The process exited with an error, and is not restarted.
    FailedWithoutRestart,
    /// The process exited, and is about to be restarted automatically.
    CrashedAwaitingRestart,
    /// The process is running, with the settings that it was started with.
    Running(MemberSettings),
}

#[derive(Clone, Debug)]
pub(super) struct Machine {
    /// Whether the machine is powered on and reachable over SSH.
    pub is_up: bool,
    /// Whether the user has given the machine up, and keeps it powered off.
    pub is_permanently_lost: bool,
    /// The network partition that the machine is in. Its etcd reaches only the servers in the same partition.
    pub network_partition: u8,
    /// Whether the machine will go down in the middle of the next script that runs on it.
    pub crashes_in_next_script: bool,
    /// Whether the disk is full, so that the next write of the server's view fails.
    pub is_disk_full: bool,
    /// Whether no file can be removed from the server.
    pub has_failed_disk: bool,
    /// Whether another process is using the port that the member needs.
    pub is_peer_port_taken: bool,
    /// Whether the snapshot to bootstrap from has been uploaded to the machine.
    pub has_uploaded_snapshot: bool,
    pub bootstraps_from_snapshot: bool,
    /// Whether the machine has the list of the restored snapshot's leases that are still to be revoked.
    pub lists_restored_leases: bool,
    /// Whether the machine's permit is for a single-member cluster from the snapshot of a rollback.
    pub has_rollback_bootstrap_permit: bool,
    /// The record that a rollback has written on the machine, if any.
    pub rollback_record: Option<RollbackRecordOnServer>,
    /// The record for which a rollback has restored its snapshot next to the member's data.
    pub staged_rollback: Option<RollbackRecordOnServer>,
    /// The cluster token in `/etc/etcd/<cluster>`; `None` if the machine has none. The fields that follow model the
    /// other files there.
    pub token: Option<u32>,
    /// Whether the token file was emptied. The flag has an effect only while `token` is `None`.
    pub token_file_is_damaged: bool,
    /// The Terraform object that owns the machine's member, if any.
    pub owning_terraform_object: Option<TerraformObjectId>,
    pub cluster_token_in_bootstrap_permit: Option<u32>,
    /// The peers that the bootstrap permit was issued for.
    pub bootstrap_permit_peers: PeerPorts,
    pub member_list_in_join_permit: Option<MemberEntries>,
    /// The peers in `initial-cluster` of `founding.yaml`, the configuration for the bootstrap.
    pub peers_in_bootstrap_config: PeerPorts,
    /// Whether the machine has the marker file that says that the cluster was bootstrapped.
    pub has_bootstrapped_marker: bool,
    pub installed_settings: Option<MemberSettings>,
    /// The peers in `initial-cluster` of `etcd.yaml`, the regular configuration.
    pub peers_in_regular_config: PeerPorts,
    pub is_service_enabled: bool,
    pub restart_pending: bool,
    pub wrong_voters_finding: Option<WrongVoters>,
    /// The provider process that restarted the member, if the member did not come back from that restart.
    pub process_whose_restart_failed: Option<u32>,
    /// Whether a delete left the member running without an owning Terraform object, because the cluster may continue to
    /// exist.
    pub left_running_by_delete: bool,
    /// Whether a delete stopped the member as one of the last of its cluster, and left its data in place.
    pub was_stopped_by_delete_with_data: bool,
    /// The machine's address, modeled as the number of times that it has changed.
    pub address_generation: u8,
    /// Whether the running etcd listens on an address that the machine has lost, so that no peer reaches it.
    pub listens_on_lost_address: bool,
    /// The cluster's entries in the machine's hosts file: the address at which it dials each other server.
    pub hosts_entries: AddressesByServer,
    /// The number of the CA that the member trusts. Each rotation increases the number.
    pub ca_generation: u32,
    /// The servers to which this machine's etcd has stale connections, which lead to their previous addresses.
    pub peers_with_stale_connections: ServerSet,
    pub data: Option<MemberData>,
    /// Whether the running etcd writes to WAL files that were deleted, so that its data is lost when the process exits.
    pub wal_deleted: bool,
    /// How long a new process takes until it responds.
    pub start_duration: std::time::Duration,
    /// Whether the process does no work during that time.
    pub hangs_at_start: bool,
    /// Until this time, a k3s server that joins reaches no other.
    pub ports_closed_until: Option<tokio::time::Instant>,
    pub process_changed_at: Option<tokio::time::Instant>,
    /// The member's data, while it is on a disk that is not mounted.
    pub data_on_unmounted_disk: Option<MemberData>,
    /// The ID of a member whose log on this machine lacks entries that it has acknowledged.
    pub member_id_lacking_acked_entries: Option<MemberId>,
    /// Whether the machine that this one replaced is still running the same member.
    pub replaced_machine_still_runs_member: bool,
    /// Whether k3s has recorded that the machine's member was removed from the cluster.
    pub k3s_marked_member_as_removed: bool,
    /// Whether the machine's etcd is managed by a service that the provider did not create.
    pub has_foreign_service: bool,
    /// Whether the machine has the marker file that says that an adoption has begun.
    pub has_adoption_marker: bool,
    /// The settings of the member's original service, for as long as its adoption can be reverted.
    pub pre_adoption_settings: Option<MemberSettings>,
    pub is_reverting_adoption: bool,
    pub process_state: ProcessState,
    /// Whether the machine's etcd believes that there is a leader. It notices a lost leader only after a while.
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
            has_failed_disk: false,
            start_duration: std::time::Duration::ZERO,
            hangs_at_start: false,
            ports_closed_until: None,
            process_changed_at: None,
            is_peer_port_taken: false,
            has_uploaded_snapshot: false,
            bootstraps_from_snapshot: false,
            lists_restored_leases: false,
            has_rollback_bootstrap_permit: false,
            rollback_record: None,
            staged_rollback: None,
            token: None,
            token_file_is_damaged: false,
            owning_terraform_object: None,
            cluster_token_in_bootstrap_permit: None,
            bootstrap_permit_peers: PeerPorts::new(),
            member_list_in_join_permit: None,
            peers_in_bootstrap_config: PeerPorts::new(),
            has_bootstrapped_marker: false,
            installed_settings: None,
            peers_in_regular_config: PeerPorts::new(),
            is_service_enabled: false,
            restart_pending: false,
            wrong_voters_finding: None,
            process_whose_restart_failed: None,
            left_running_by_delete: false,
            was_stopped_by_delete_with_data: false,
            address_generation: 0,
            listens_on_lost_address: false,
            hosts_entries: AddressesByServer::new(),
            ca_generation: 0,
            peers_with_stale_connections: ServerSet::new(),
            data: None,
            wal_deleted: false,
            data_on_unmounted_disk: None,
            member_id_lacking_acked_entries: None,
            replaced_machine_still_runs_member: false,
            k3s_marked_member_as_removed: false,
            has_foreign_service: false,
            has_adoption_marker: false,
            pre_adoption_settings: None,
            is_reverting_adoption: false,
            process_state: ProcessState::Stopped,
            knows_leader: false,
        }
    }

    /// Whether the machine has no data, no installed files and no process of a member.
    pub(super) fn has_no_member(&self) -> bool {
        self.data.is_none() && self.installed_settings.is_none() && self.process_state == ProcessState::Stopped
    }

    pub(super) fn intact_data(&self) -> Option<&MemberData> {
        self.data.as_ref().filter(|data| data.file_state == DataFileState::Readable)
    }

    /// Returns the member's token, data, process and cause of failure, as the real provider would observe them on the
    /// server.
    pub(super) fn observe_member(&self) -> MemberObservation {
        let failure = match self.data {
            Some(data) if data.file_state == DataFileState::DamagedAndStartFailed => {
                Some(StartFailure::DataDamaged(DataDamage::CorruptFiles))
            }
            _ if self.data_on_unmounted_disk.is_some() => {
                self.unmounted_data_mount_point().map(StartFailure::DataDiskUnmounted)
            }
            _ if self.process_state == ProcessState::FailedWithoutRestart => Some(StartFailure::ExitsForUnknownReason),
            _ => None,
        };
        MemberObservation {
            cluster_token: self.token.map(numbered_token),
            has_data: self.data.is_some(),
            is_running: self.is_running(),
            has_leader: self.knows_leader,
            start_failure: failure,
        }
    }

    pub(super) fn member_state(&self, token: u32) -> MemberState {
        if self.is_up {
            self.observe_member().member_state(&[&numbered_token(token)])
        } else {
            MemberState::Unreachable
        }
    }

    pub(super) fn log_lacks_acknowledged_entries(&self) -> bool {
        self.data.is_some_and(|data| Some(data.member_id) == self.member_id_lacking_acked_entries)
    }

    pub(super) fn has_damaged_token(&self) -> bool {
        self.token_file_is_damaged && self.token.is_none()
    }

    /// Returns the mount point of the data disk if that disk is not mounted, like `host/file_system/missing_mount.sh`.
    pub(super) fn unmounted_data_mount_point(&self) -> Option<String> {
        self.data_on_unmounted_disk.map(|_| "/data".to_owned())
    }

    pub(super) fn is_running(&self) -> bool {
        matches!(self.process_state, ProcessState::Running(_))
    }

    /// Returns the settings that the running etcd was started with, or `None` if etcd is not running.
    pub(super) fn running_settings(&self) -> Option<MemberSettings> {
        match self.process_state {
            ProcessState::Running(settings) => Some(settings),
            _ => None,
        }
    }

    /// Returns the member's data, or `None` if etcd is not running on the machine.
    pub(super) fn data_if_running(&self) -> Option<&MemberData> {
        self.data.as_ref().filter(|_| self.is_running())
    }

    /// Returns the minor version that a stopped member ran last, like `last` in `observe.sh`. Returns `None` if the
    /// member is running, has no data, or has a pending restart.
    pub(super) fn last_run_minor_version(&self) -> Option<u64> {
        if self.data.is_none() || self.is_running() || self.restart_pending {
            return None;
        }
        self.installed_settings.map(|settings| settings.minor_version)
    }

    /// Records which Terraform object owns the machine's member, like `fleet/members/ownership_claim.rs`.
    pub(super) fn set_owning_terraform_object(&mut self, object: Option<TerraformObjectId>) {
        self.owning_terraform_object = object;
        self.left_running_by_delete = false;
    }

    /// Stops and disables the member, and leaves its data in place, like `rest_member` in
    /// `fleet/shell_fragments/remove_member.sh`.
    pub(super) fn stop_and_keep_data(&mut self) {
        self.set_process_state(ProcessState::Stopped);
        self.is_service_enabled = false;
        self.was_stopped_by_delete_with_data = self.data.is_some();
    }

    pub(super) fn set_process_state(&mut self, process: ProcessState) {
        if std::mem::take(&mut self.wal_deleted) {
            self.data = None;
        }
        self.process_state = process;
        self.listens_on_lost_address = false;
        self.process_changed_at = (!self.start_duration.is_zero()).then(tokio::time::Instant::now);
        self.knows_leader = false;
    }

    /// The age of a process that does not respond yet.
    pub(super) fn starting_for(&self) -> Option<std::time::Duration> {
        Some(self.process_changed_at?.elapsed()).filter(|age| self.is_running() && *age < self.start_duration)
    }

    pub(super) fn has_closed_ports(&self) -> bool {
        self.ports_closed_until.is_some_and(|until| tokio::time::Instant::now() < until)
    }

    pub(super) fn power_off(&mut self) {
        self.is_up = false;
        self.crashes_in_next_script = false;
        self.set_process_state(ProcessState::Stopped);
    }

    /// Stops the member, removes its files, and moves its data aside, like `fleet/shell_fragments/remove_member.sh`.
    pub(super) fn uninstall_member(&mut self) {
        self.set_process_state(ProcessState::Stopped);
        self.data = None;
        self.k3s_marked_member_as_removed = false;
        self.installed_settings = None;
        self.set_owning_terraform_object(None);
        self.peers_in_bootstrap_config.clear();
        self.has_bootstrapped_marker = false;
        self.peers_in_regular_config.clear();
        self.cluster_token_in_bootstrap_permit = None;
        self.has_rollback_bootstrap_permit = false;
        self.lists_restored_leases = false;
        self.rollback_record = None;
        self.staged_rollback = None;
        self.member_list_in_join_permit = None;
        self.is_service_enabled = false;
        self.restart_pending = false;
        self.wrong_voters_finding = None;
        self.was_stopped_by_delete_with_data = false;
    }

    /// Removes the member and all other files of the cluster from the machine, like `backend/etcd/cluster/clear.sh`.
    pub(super) fn remove_all_cluster_files(&mut self) {
        self.uninstall_member();
        self.token = None;
        self.token_file_is_damaged = false;
        self.has_uploaded_snapshot = false;
        self.bootstraps_from_snapshot = false;
        self.hosts_entries.clear();
    }
}
