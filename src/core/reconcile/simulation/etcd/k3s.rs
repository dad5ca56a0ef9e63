//! What k3s does by itself: it bootstraps alone, adds itself as a learner, and promotes learners.

use super::*;
use crate::membership::k3s::{DatastoreState, K3sStateOnServer, ObservedServer};
use crate::reconcile::simulation::machine::ServerSet;
use crate::reconcile::simulation::provider_process::server_name;

impl Simulation {
    /// Simulates `backend/k3s/guard.sh`, and the start of k3s up to the point where it has data. If the start fails,
    /// the error is the resulting state of the service.
    pub(super) fn start_k3s(&mut self, server: ServerId, settings: MemberSettings) -> Result<(), ProcessState> {
        let machine = &mut self.machines[server];
        let (cluster_index, id, log_length) = if machine.k3s_marked_member_as_removed {
            machine.cluster_token_in_bootstrap_permit = None;
            machine.member_list_in_join_permit = None;
            return Err(ProcessState::FailedWithoutRestart);
        } else if machine.data.is_some() {
            return Ok(());
        } else if let Some(token) = machine.cluster_token_in_bootstrap_permit.take() {
            self.count_event("k3s founded");
            self.cluster_histories.push(ClusterHistory::new(token, &[(server, settings.peer_port)].into()));
            (self.cluster_histories.len() - 1, initial_member_id(server), 1)
        } else if machine.member_list_in_join_permit.is_some() {
            // If it can't join, systemd starts it again.
            let (cluster_index, id) =
                self.self_join_as_learner(server, settings).ok_or(ProcessState::CrashedAwaitingRestart)?;
            self.count_event("k3s joined");
            (cluster_index, id, 0)
        } else {
            return Err(ProcessState::FailedWithoutRestart);
        };
        self.machines[server].data = Some(MemberData {
            has_corrupt_value: self.is_leader_data_corrupt(cluster_index),
            cluster_index,
            member_id: id,
            log_length,
            storage_minor_version: settings.minor_version,
            file_state: DataFileState::Readable,
            has_etcd_3_5_log_entries: false,
            raft: Default::default(),
        });
        Ok(())
    }

    fn self_join_as_learner(&mut self, server: ServerId, settings: MemberSettings) -> Option<(usize, MemberId)> {
        let cluster_index =
            (0..self.cluster_histories.len()).find(|cluster_index| self.reaches_leader(*cluster_index, server))?;
        // Without its address in the translation, the leader never reaches it.
        let leader = &self.machines[self.leader_with_quorum(cluster_index)?];
        if !leader.hosts_entries.contains_key(&server) {
            return None;
        }
        self.add_learner(cluster_index, server, settings.peer_port);
        let mut list = self.cluster_histories[cluster_index].member_list().iter();
        list.find(|(_, entry)| entry.server == server && !entry.has_started).map(|(id, _)| (cluster_index, *id))
    }

    /// Simulates `k3s/server/stop_joining.sh`: removes the server's join permit, and stops k3s if it has no data yet.
    pub(crate) fn cancel_k3s_join(&mut self, server: ServerId) {
        let machine = &mut self.machines[server];
        if self.is_k3s && machine.is_up && machine.member_list_in_join_permit.take().is_some() && machine.data.is_none()
        {
            machine.set_process_state(ProcessState::Stopped);
        }
    }

    /// Simulates the leader's k3s, which occasionally promotes a learner that has caught up.
    pub(super) fn maybe_promote_k3s_learner(&mut self, cluster_index: usize) {
        let learner = self.cluster_histories[cluster_index]
            .member_list()
            .iter()
            .find(|(_, entry)| !entry.is_voter && entry.has_started);
        if let Some((&id, _)) = learner
            && self.is_k3s
            && self.rng.one_in(8)
            && self.is_healthy(cluster_index, id)
            && self.promote(cluster_index, id)
        {
            self.count_event("k3s promoted");
            // It takes no turn for that.
            self.injected_fault_count += 1;
        }
    }

    /// Returns the k3s data, permit and service state of a server, as `backend/k3s/observe.sh` would report them.
    pub(crate) fn observe_k3s_server(&self, server: ServerId) -> ObservedServer {
        let machine = &self.machines[server];
        if !machine.is_up {
            return ObservedServer::Unreachable("down".to_owned());
        }
        ObservedServer::Reachable(K3sStateOnServer {
            cluster_id: machine.token.map(|token| token.to_string()),
            has_bootstrap_permit: machine.cluster_token_in_bootstrap_permit.is_some(),
            has_bootstrapped_marker: machine.has_bootstrapped_marker,
            unmounted_mount_point: machine.unmounted_data_mount_point(),
            datastore_state: match machine.data {
                Some(_) if machine.k3s_marked_member_as_removed => DatastoreState::RemovedMemberData,
                Some(_) => DatastoreState::EtcdData,
                None => DatastoreState::Empty,
            },
            is_running: machine.is_running() || machine.process_state == ProcessState::CrashedAwaitingRestart,
            ..K3sStateOnServer::default()
        })
    }

    pub(crate) fn observe_k3s_servers(&self, servers: &ServerSet) -> BTreeMap<String, ObservedServer> {
        servers.iter().map(|server| (server_name(*server), self.observe_k3s_server(*server))).collect()
    }
}
