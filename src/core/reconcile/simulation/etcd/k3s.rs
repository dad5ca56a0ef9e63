//! What k3s does by itself: it bootstraps alone, adds itself as a learner, and promotes learners.

use super::*;
use crate::membership::k3s::{DatastoreState, K3sStateOnServer, ObservedServer};
use crate::reconcile::simulation::machine::ServerSet;
use crate::reconcile::simulation::provider_process::server_name;

impl Simulation {
    /// Simulates `backend/k3s/guard.sh`, and the start of k3s up to the point where it has data. If the start fails,
    /// the error is the resulting state of the service.
    pub(super) fn start_k3s(&mut self, server: ServerId, files: MemberSettings) -> Result<(), ProcessState> {
        let machine = &mut self.machines[server];
        let (history, id, log_length) = if machine.k3s_marked_member_as_removed {
            (
                machine.cluster_token_in_bootstrap_permit,
                machine.member_list_in_join_permit,
            ) = (None, None);
            return Err(ProcessState::FailedWithoutRestart);
        } else if machine.data.is_some() {
            return Ok(());
        } else if let Some(token) = machine.cluster_token_in_bootstrap_permit.take() {
            self.count_event("k3s founded");
            self.cluster_histories
                .push(ClusterHistory::new(token, &[(server, files.peer_port)].into()));
            (self.cluster_histories.len() - 1, initial_member_id(server), 1)
        } else if machine.member_list_in_join_permit.is_some() {
            // If it can't join, systemd starts it again.
            let (history, id) = self
                .self_join_as_learner(server, files)
                .ok_or(ProcessState::CrashedAwaitingRestart)?;
            self.count_event("k3s joined");
            (history, id, 0)
        } else {
            return Err(ProcessState::FailedWithoutRestart);
        };
        self.machines[server].data = Some(MemberData {
            has_corrupt_value: self.is_leader_data_corrupt(history),
            cluster_index: history,
            member_id: id,
            log_length,
            storage_minor_version: files.minor_version,
            file_state: DataFileState::Readable,
            has_etcd_3_5_log_entries: false,
        });
        Ok(())
    }

    fn self_join_as_learner(&mut self, server: ServerId, files: MemberSettings) -> Option<(usize, MemberId)> {
        let history = (0..self.cluster_histories.len()).find(|history| self.reaches_leader(*history, server))?;
        // Without its address in the translation, the leader never reaches it.
        self.machines[self.leader_with_quorum(history)?]
            .hosts_entries
            .get(&server)?;
        self.add_learner(history, server, files.peer_port);
        let mut list = self.cluster_histories[history].member_list().iter();
        list.find(|(_, one)| one.server == server && !one.has_started)
            .map(|(id, _)| (history, *id))
    }

    /// Simulates `k3s_server/stop_joining.sh`: removes the server's join permit, and stops k3s if it has no data yet.
    pub(crate) fn cancel_k3s_join(&mut self, server: ServerId) {
        let machine = &mut self.machines[server];
        if self.is_k3s && machine.is_up && machine.member_list_in_join_permit.take().is_some() && machine.data.is_none()
        {
            machine.set_process_state(ProcessState::Stopped);
        }
    }

    /// Simulates the leader's k3s, which occasionally promotes a learner that has caught up.
    pub(super) fn maybe_promote_k3s_learner(&mut self, history: usize) {
        let learner = self.cluster_histories[history]
            .member_list()
            .iter()
            .find(|(_, one)| !one.is_voter && one.has_started);
        if let Some((&id, _)) = learner
            && self.is_k3s
            && self.rng.one_in(8)
            && self.is_healthy(history, id)
            && self.promote(history, id)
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
        servers
            .iter()
            .map(|server| (server_name(*server), self.observe_k3s_server(*server)))
            .collect()
    }
}
