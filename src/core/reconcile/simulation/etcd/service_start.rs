//! The start of a service: the guard, and then etcd itself.

use super::*;
use crate::reconcile::simulation::call_outcome::CallError;

impl Simulation {
    /// Simulates a start of the member's service: first `etcd/service_unit/guard.sh`, and then etcd itself. A failed start only
    /// changes the process state; an error is a violated invariant.
    pub(crate) fn start_service(&mut self, server: ServerId) -> Result<(), InvariantViolation> {
        let machine = &self.machines[server];
        let Some(settings) = machine.installed_settings.filter(|_| machine.is_up) else {
            return Ok(());
        };
        self.members_have_events_to_process = true;
        self.reconnect_to_peers(server);

        let joins = self.is_k3s && self.machines[server].data.is_none();
        if self.is_k3s {
            if let Err(process) = self.start_k3s(server, settings) {
                self.machines[server].set_process_state(process);
                return Ok(());
            }
        } else if self.machines[server].data.is_none() {
            if let Some(permitted_members) = self.machines[server].member_list_in_join_permit.take() {
                self.machines[server].cluster_token_in_bootstrap_permit = None;
                self.machines[server].data = self.join_existing_cluster(server, &permitted_members, settings);
            } else if self.machines[server].peers_in_bootstrap_config.is_empty()
                || self.machines[server].has_rollback_bootstrap_permit
            {
                // A permit without the configuration for it waits for that.
                self.machines[server].set_process_state(ProcessState::FailedWithoutRestart);
                return Ok(());
            } else if let Some(token) = self.machines[server].cluster_token_in_bootstrap_permit.take() {
                self.machines[server].data = self.bootstrap_member(server, token, settings)?;
            }
        }

        let machine = &mut self.machines[server];
        if machine.replaced_machine_still_runs_member {
            return Err(format!("s{server} starts, and its previous machine runs the same member"));
        }
        if machine.log_lacks_acknowledged_entries() {
            machine.set_process_state(ProcessState::FailedWithoutRestart);
            return Ok(());
        }
        // The joining permit of k3s stays until a start with data.
        if !joins {
            machine.member_list_in_join_permit = None;
        }
        machine.cluster_token_in_bootstrap_permit = None;
        self.start_etcd(server, settings)
    }

    /// Simulates etcd's own start, which fails unless it can read its data and accepts its options.
    fn start_etcd(&mut self, server: ServerId, settings: MemberSettings) -> Result<(), InvariantViolation> {
        let machine = &mut self.machines[server];
        let Some(data) = &mut machine.data else {
            machine.set_process_state(ProcessState::FailedWithoutRestart);
            return Ok(());
        };
        if data.file_state != DataFileState::Readable {
            data.file_state = DataFileState::DamagedAndStartFailed;
            machine.set_process_state(ProcessState::FailedWithoutRestart);
            return Ok(());
        }

        let history = &self.cluster_histories[data.cluster_index];
        let listed =
            history.member_list().get(&data.member_id).filter(|entry| entry.server == server && history.is_active());
        if listed.is_some_and(|entry| !entry.has_peer_port(settings.peer_port)) {
            return Err(format!("s{server} starts at port {}, and the others dial it elsewhere", settings.peer_port));
        }

        let unreadable = settings.minor_version < data.storage_minor_version
            || (settings.minor_version >= 7 && data.has_etcd_3_5_log_entries);
        if unreadable || self.option_values_that_fail_start.contains(&settings.options_generation) {
            machine.set_process_state(ProcessState::FailedWithoutRestart);
            return Ok(());
        }
        if self.is_k3s {
            data.storage_minor_version = settings.minor_version;
        }
        data.has_etcd_3_5_log_entries |= settings.minor_version <= 5;
        machine.set_process_state(ProcessState::Running(settings));
        self.replay_log(server, settings.minor_version);
        Ok(())
    }

    /// Simulates `restore.sh`: creates the member's data from the snapshot before the first start, and leaves the
    /// permit unused.
    pub(crate) fn restore_snapshot(&mut self, server: ServerId) -> Result<(), InvariantViolation> {
        let machine = &self.machines[server];
        match (machine.data, machine.cluster_token_in_bootstrap_permit, machine.installed_settings) {
            (None, Some(token), Some(settings)) if machine.has_rollback_bootstrap_permit => {
                self.restore_snapshot_as_sole_member(server, token, settings)?
            }
            (None, Some(token), Some(settings)) if machine.bootstraps_from_snapshot => {
                self.machines[server].data = self.bootstrap_member(server, token, settings)?;
            }
            _ => {}
        }
        Ok(())
    }

    /// Creates the data of a rollback's first member, as a new single-member cluster. Fails if another server can still
    /// vote in an old cluster.
    pub(crate) fn restore_snapshot_as_sole_member(
        &mut self,
        server: ServerId,
        token: u32,
        settings: MemberSettings,
    ) -> Result<(), InvariantViolation> {
        let can_vote = |machine: &Machine| machine.data.is_some() && !machine.is_permanently_lost;
        if let Some(other) = self.machines.iter().position(can_vote) {
            return Err(format!("s{server} begins a cluster, and s{other} can still vote in another one"));
        }
        for history in &mut self.cluster_histories {
            history.is_lost_or_destroyed = true;
        }
        self.machines[server].data = Some(MemberData {
            has_corrupt_value: false,
            file_state: DataFileState::Readable,
            cluster_index: self.cluster_histories.len(),
            member_id: initial_member_id(server),
            log_length: 1,
            storage_minor_version: settings.minor_version,
            has_etcd_3_5_log_entries: false,
            raft: Default::default(),
        });
        self.cluster_histories.push(ClusterHistory::new(token, &[(server, settings.peer_port)].into()));
        Ok(())
    }

    /// Marks a point in the middle of a script at which the server can crash. If a crash is scheduled for the server,
    /// this takes it down and fails.
    pub(crate) fn crash_if_scheduled(&mut self, server: ServerId) -> Result<(), CallError> {
        if !self.machines[server].crashes_in_next_script {
            return Ok(());
        }
        self.machines[server].power_off();
        self.injected_fault_count += 1;
        self.members_have_events_to_process = true;
        Err(CallError::Unreachable)
    }

    pub(crate) fn restart_service(&mut self, server: ServerId) -> Result<(), InvariantViolation> {
        if let Some(data) = self.machines[server].data_if_running().copied()
            && self.cluster_histories[data.cluster_index].leader == Some(data.member_id)
            && !self.has_copied_data(server)
        {
            self.cluster_histories[data.cluster_index].leader = None;
        }
        self.machines[server].set_process_state(ProcessState::Stopped);
        self.start_service(server)
    }

    /// Simulates etcd's start with the cluster state `existing`, and returns the new member's log. Returns `None`
    /// unless the first peer that responds has exactly the members in `permitted_members`.
    fn join_existing_cluster(
        &mut self,
        server: ServerId,
        permitted_members: &MemberEntries,
        settings: MemberSettings,
    ) -> Option<MemberData> {
        let mut peers = permitted_members.values().filter(|member| self.are_connected(server, member.server));
        let peer = peers.find_map(|member| self.machines[member.server].data_if_running())?;
        let cluster_index = peer.cluster_index;
        let list = self.cluster_histories[cluster_index].member_list_at_log_length(peer.log_length);
        let (&member_id, entry) = list.iter().find(|(_, entry)| entry.server == server)?;
        // It starts with no other peer URL than the list has (`advertiseMatchesCluster`).
        if !list.keys().eq(permitted_members.keys()) || entry.peer_port_bit_mask != peer_port_bit(settings.peer_port) {
            return None;
        }

        self.count_event("join");
        Some(MemberData {
            has_corrupt_value: self.is_leader_data_corrupt(cluster_index),
            file_state: DataFileState::Readable,
            cluster_index,
            member_id,
            log_length: 0,
            storage_minor_version: settings.minor_version,
            has_etcd_3_5_log_entries: false,
            raft: Default::default(),
        })
    }

    /// Simulates etcd's start with the cluster state `new` and a bootstrap permit, and returns the new member's log.
    fn bootstrap_member(
        &mut self,
        server: ServerId,
        token: u32,
        settings: MemberSettings,
    ) -> Result<Option<MemberData>, InvariantViolation> {
        let machine = &self.machines[server];
        if machine.bootstraps_from_snapshot != self.bootstraps_from_snapshot
            || machine.bootstraps_from_snapshot && !machine.has_uploaded_snapshot
        {
            return Err(format!("s{server} founds without the data that it is to have"));
        }

        let initial_members = machine.peers_in_bootstrap_config.clone();
        let is_same_cluster = |history: &ClusterHistory| {
            history.token == token && history.initial_members == initial_members && !history.is_lost_or_destroyed
        };
        let member_id = initial_member_id(server);
        let cluster_index = match self.cluster_histories.iter().position(is_same_cluster) {
            Some(cluster_index) => cluster_index,
            None => {
                self.cluster_histories.push(ClusterHistory::new(token, &initial_members));
                self.cluster_histories.len() - 1
            }
        };
        let history = &self.cluster_histories[cluster_index];
        if history.ever_had_leader && history.member_list().get(&member_id).is_some_and(|entry| entry.has_started) {
            return Err(format!("s{server} founds, and has founded before"));
        }
        self.count_event("found");
        Ok(Some(MemberData {
            has_corrupt_value: false,
            file_state: DataFileState::Readable,
            cluster_index,
            member_id,
            log_length: 1,
            storage_minor_version: settings.minor_version,
            has_etcd_3_5_log_entries: settings.minor_version <= 5,
            raft: Default::default(),
        }))
    }
}
