//! One simulated server and its etcd: its disk, its starts, and its faults.

use std::collections::{BTreeMap, BTreeSet};

use super::history::{Id, List};
use crate::core::membership::damage::DataDamage;
use crate::core::membership::member::ClusterAndMemberId;
use crate::core::membership::member_state::{MemberObservation, MemberState, StartFailure};
use crate::core::membership::object_id::TerraformObjectId;
use crate::core::membership::rollback::RollbackRecord;

/// A server, by its number.
pub(super) type Server = usize;
pub(super) type Servers = BTreeSet<Server>;

pub(super) type Addresses = BTreeMap<Server, u8>;

/// The ports at which the members of servers listen for peers.
pub(super) type Ports = BTreeMap<Server, u8>;

/// A member's desired minor version, options and port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct MemberSettings {
    /// 6 for etcd 3.6.
    pub minor: u64,
    /// Represents all options whose change needs a restart.
    pub options: u32,
    /// Where it listens for peers.
    pub port: u8,
    /// Whether it also listens at a public address.
    pub public: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Log {
    /// The cluster that it is of, as a place in `World::histories`.
    pub history: usize,
    pub id: Id,
    /// Whether one of its values differs from the history's.
    pub damaged: bool,
    pub files: Files,
    /// How much of the history it holds.
    pub length: usize,
    /// The minor version whose format it has: an older one does not start.
    pub minor: u64,
    /// It holds entries of 3.5, which 3.7 can't read.
    pub old_entries: bool,
}

/// Whether etcd can read the files of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Files {
    Readable,
    /// No start has shown it yet.
    Damaged,
    /// The last start failed on them.
    Failed,
}

impl Log {
    pub(super) fn ids(&self) -> ClusterAndMemberId {
        ClusterAndMemberId {
            cluster_id: self.history as u64,
            member_id: self.id.into(),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Process {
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
    pub up: bool,
    /// The user has given it up, and keeps it off.
    pub lost: bool,
    /// Its etcd reaches the servers in the same place.
    pub place: u8,
    /// A script on it is cut off half-way by the machine's going down.
    pub cut: bool,
    /// The next view can't be written there.
    pub full: bool,
    /// Another process has the port that its member is to have.
    pub port_taken: bool,
    /// The snapshot to found from lies there, and it is told to found from it.
    pub snapshot: bool,
    pub restores: bool,
    /// Its permit is for a cluster of its member alone, from the snapshot of a rollback.
    pub alone: bool,
    /// What a rollback has recorded there.
    pub rollback: Option<RollbackRecord>,
    /// The files in `/etc/etcd/<cluster>`.
    pub token: Option<u32>,
    /// The file of the token was emptied. It counts as long as there is no token.
    pub token_damaged: bool,
    /// The object of Terraform's that its member belongs to.
    pub object: Option<TerraformObjectId>,
    pub permit: Option<u32>,
    /// The peers that the permit was issued for.
    pub permit_peers: Ports,
    pub joining: Option<List>,
    /// `initial-cluster` of `founding.yaml`.
    pub bootstrap_peers: Ports,
    /// The mark that the cluster was founded.
    pub has_bootstrapped_marker: bool,
    pub files: Option<MemberSettings>,
    /// `initial-cluster` of `etcd.yaml`.
    pub peers: Ports,
    pub enabled: bool,
    pub restart_pending: bool,
    /// The process of the provider after whose restart it did not come back.
    pub lost_by: Option<u32>,
    /// No object of Terraform's has its member, which was left running since the cluster may stay.
    pub left_running: bool,
    /// Its member was the last one of its cluster, and stopped with its data left in place.
    pub resting: bool,
    /// How often the others had to reach it at another address.
    pub address: u8,
    /// The cluster's block in the hosts file: by which address it reaches each other one.
    pub view: Addresses,
    /// The CA that its member trusts. Each rotation has a higher number.
    pub ca_generation: u32,
    /// Servers whose connections with its etcd are stale: they lead to previous addresses.
    pub stale: Servers,
    pub log: Option<Log>,
    /// Its running etcd writes to files that were deleted, so the log ends with the process.
    pub wal_deleted: bool,
    /// The log on a disk that is not mounted.
    pub unmounted: Option<Log>,
    /// The member whose log lacks entries here that it has acknowledged.
    pub set_back: Option<Id>,
    /// The machine that it has replaced still runs the member.
    pub runs_elsewhere: bool,
    /// k3s has noted that its member was removed.
    pub tombstone: bool,
    /// Its etcd is under a service that the provider did not make.
    pub foreign: bool,
    /// The mark that an adoption has begun.
    pub adopting: bool,
    /// The options of the foreign service, as long as the member may go back to it.
    pub way_back: Option<MemberSettings>,
    pub goes_back: bool,
    pub process: Process,
    /// Whether its etcd believes that there is a leader. It notices a lost leader only after a while.
    pub knows_leader: bool,
}

impl Machine {
    pub(super) fn new() -> Self {
        Self {
            up: true,
            lost: false,
            place: 0,
            cut: false,
            full: false,
            port_taken: false,
            snapshot: false,
            restores: false,
            alone: false,
            rollback: None,
            token: None,
            token_damaged: false,
            object: None,
            permit: None,
            permit_peers: Ports::new(),
            joining: None,
            bootstrap_peers: Ports::new(),
            has_bootstrapped_marker: false,
            files: None,
            peers: Ports::new(),
            enabled: false,
            restart_pending: false,
            lost_by: None,
            left_running: false,
            resting: false,
            address: 0,
            view: Addresses::new(),
            ca_generation: 0,
            stale: Servers::new(),
            log: None,
            wal_deleted: false,
            unmounted: None,
            set_back: None,
            runs_elsewhere: false,
            tombstone: false,
            foreign: false,
            adopting: false,
            way_back: None,
            goes_back: false,
            process: Process::Stopped,
            knows_leader: false,
        }
    }

    /// Whether it has nothing of a member.
    pub(super) fn is_empty(&self) -> bool {
        self.log.is_none() && self.files.is_none() && self.process == Process::Stopped
    }

    pub(super) fn whole_log(&self) -> Option<&Log> {
        self.log.as_ref().filter(|log| log.files == Files::Readable)
    }

    /// `fleet/members/observe_service.rs`.
    pub(super) fn observe_member(&self) -> MemberObservation {
        let failure = match self.log {
            Some(log) if log.files == Files::Failed => Some(StartFailure::DataDamaged(DataDamage::CorruptFiles)),
            _ => self.missing_mount().map(StartFailure::DataDiskUnmounted),
        };
        MemberObservation {
            cluster_token: self.token.map(|token| token.to_string()),
            has_data: self.log.is_some(),
            is_running: self.runs(),
            has_leader: self.knows_leader,
            start_failure: failure.or((self.process == Process::Failed).then_some(StartFailure::ExitsForUnknownReason)),
        }
    }

    pub(super) fn member_state(&self, token: u32) -> MemberState {
        match self.up {
            true => self.observe_member().member_state(&[&token.to_string()]),
            false => MemberState::Unreachable,
        }
    }

    pub(super) fn is_set_back(&self) -> bool {
        self.log.is_some_and(|log| Some(log.id) == self.set_back)
    }

    pub(super) fn has_damaged_token(&self) -> bool {
        self.token_damaged && self.token.is_none()
    }

    /// `host/missing_mount.sh`.
    pub(super) fn missing_mount(&self) -> Option<String> {
        self.unmounted.map(|_| "/data".to_owned())
    }

    pub(super) fn runs(&self) -> bool {
        matches!(self.process, Process::Running(_))
    }

    /// The files that its running etcd was started with.
    pub(super) fn files_run(&self) -> Option<MemberSettings> {
        match self.process {
            Process::Running(files) => Some(files),
            _ => None,
        }
    }

    /// The log of the etcd that runs on it.
    pub(super) fn running_log(&self) -> Option<&Log> {
        self.log.as_ref().filter(|_| self.runs())
    }

    /// The minor version that it ran last, where it does not run (`last` in `observe.sh`).
    pub(super) fn last_minor(&self) -> Option<u64> {
        let files = self
            .files
            .filter(|_| self.log.is_some() && !self.runs() && !self.restart_pending);
        files.map(|files| files.minor)
    }

    /// `fleet/members/claim.rs`: its member belongs to this object.
    pub(super) fn give_to(&mut self, object: Option<TerraformObjectId>) {
        self.object = object;
        self.left_running = false;
    }

    /// `rest_member` of `fleet/scripts/remove_member.sh`.
    pub(super) fn rest(&mut self) {
        self.end(Process::Stopped);
        self.enabled = false;
        self.resting = self.log.is_some();
    }

    pub(super) fn end(&mut self, process: Process) {
        if std::mem::take(&mut self.wal_deleted) {
            self.log = None;
        }
        self.process = process;
        self.knows_leader = false;
    }

    pub(super) fn go_down(&mut self) {
        self.up = false;
        self.cut = false;
        self.end(Process::Stopped);
    }

    /// `fleet/scripts/remove_member.sh`: its member is stopped and taken away, its data renamed.
    pub(super) fn remove_member(&mut self) {
        self.end(Process::Stopped);
        (self.log, self.tombstone) = (None, false);
        self.files = None;
        self.give_to(None);
        self.bootstrap_peers.clear();
        self.has_bootstrapped_marker = false;
        self.peers.clear();
        (self.permit, self.alone, self.rollback) = (None, false, None);
        self.joining = None;
        self.enabled = false;
        self.restart_pending = false;
        self.resting = false;
    }

    /// `backend/etcd/cluster/clear.sh`: that, and everything else of the cluster.
    pub(super) fn clean_up_cluster(&mut self) {
        self.remove_member();
        (self.token, self.token_damaged) = (None, false);
        (self.snapshot, self.restores) = (false, false);
        self.view.clear();
    }
}
