//! The simulated refresh.

use super::state::{MemberResourceState, TerraformState};
use crate::membership::settling::SettlingState;
use crate::membership::terraform::object_id::is_superseded_by_newer_object;
use crate::reconcile::simulation::cluster::bootstrap_phase_after_refresh;
use crate::reconcile::simulation::cluster_history::{initial_member_id, peer_port_bit};
use crate::reconcile::simulation::etcd::Simulation;
use crate::reconcile::simulation::machine::{Machine, ServerId};

impl TerraformState {
    /// Refreshes the state from the simulated servers. It uses the addresses in the state, so a server whose address
    /// has changed counts as unreachable.
    pub(crate) fn refresh(&mut self, simulation: &mut Simulation) {
        let addresses = self.cluster.as_ref().map(|cluster| cluster.addresses.clone());
        let mut moved_servers = Vec::new();
        for (server, address) in addresses.into_iter().flatten() {
            let machine = &mut simulation.machines[server];
            if machine.is_up && machine.address_generation != address {
                machine.is_up = false;
                moved_servers.push(server);
            }
        }
        self.refresh_from_machines(simulation);
        for server in moved_servers {
            simulation.machines[server].is_up = true;
        }
    }

    fn refresh_from_machines(&mut self, simulation: &Simulation) {
        self.deposed_members
            .retain(|(server, _)| !simulation.machines[*server].is_up || !simulation.machines[*server].has_no_member());
        self.members.retain(|server, state| {
            let machine = &simulation.machines[*server];
            state.has_drift = state.has_unwritten_peer_addresses && !machine.is_up;
            if !machine.is_up {
                return true;
            }
            if machine.has_no_member() {
                return false;
            }
            state.refresh(simulation, *server);
            true
        });

        let Some(cluster) = &mut self.cluster else { return };
        let mut reachable =
            cluster.servers.iter().map(|server| &simulation.machines[*server]).filter(|machine| machine.is_up);
        cluster.has_outdated_peer_addresses |= reachable.any(|machine| {
            let entries = machine
                .hosts_entries
                .iter()
                .filter(|(other, _)| !simulation.keeps_unknown_servers_hosts_entry(**other, &cluster.servers));
            entries.ne(&cluster.addresses) || (simulation.is_k3s && machine.token.is_none())
        });
        cluster.bootstrap_phase = bootstrap_phase_after_refresh(
            simulation,
            cluster.bootstrap_phase,
            cluster.token,
            &cluster.initial_members,
            &cluster.peer_ports,
        );
    }
}

impl MemberResourceState {
    /// Refreshes a member whose server is up.
    fn refresh(&mut self, simulation: &Simulation, server: ServerId) {
        let machine = &simulation.machines[server];
        self.refresh_from_files(simulation, machine);
        self.refresh_from_status(simulation, machine);
        self.detect_copied_data(simulation, server);
        self.has_drift |= matches!(simulation.refreshed_settling_state(server), Some(SettlingState::Unsettled { .. }));
        if let Some(minor) = machine.last_run_minor_version() {
            self.running_minor_version = minor;
        }

        // A stopped member may have been removed from its cluster.
        if let Some(data) = machine.data
            && !machine.is_running()
            && let Some(survey) = simulation.survey_members(&self.cluster_servers, server)
            && (survey.own_id.is_none() || !survey.member_list.contains_key(&data.member_id))
        {
            self.has_drift = true;
            self.must_rejoin_without_data = true;
        }
    }

    fn refresh_from_files(&mut self, simulation: &Simulation, machine: &Machine) {
        self.has_unwritten_peer_addresses = false;
        self.must_rejoin_without_data = machine.data.is_none();
        self.has_drift =
            machine.data.is_none() || !machine.is_service_enabled || machine.installed_settings != Some(self.settings);
        self.has_drift |= machine.peers_in_regular_config != self.peer_ports
            || machine.has_foreign_service
            || machine.has_adoption_marker;
        self.has_drift |= simulation.is_k3s && machine.restart_pending;
        // The real plan also shows this while the cluster waits for its other initial members.
        self.has_drift |= machine.lists_restored_leases && machine.knows_leader;
        self.has_drift |= !simulation.is_k3s && machine.token.is_none();
        self.has_drift |=
            is_superseded_by_newer_object(Some(&self.terraform_object_id), machine.owning_terraform_object.as_ref());
    }

    fn refresh_from_status(&mut self, simulation: &Simulation, machine: &Machine) {
        self.listed_peer_url_differs = false;
        self.is_running = machine.is_running();
        if machine.knows_leader
            && let (Some(settings), Some(data)) = (machine.running_settings(), machine.data)
        {
            self.running_minor_version = settings.minor_version;
            let list = simulation.cluster_histories[data.cluster_index].member_list_at_log_length(data.log_length);
            self.is_running &= list.get(&data.member_id).is_some_and(|entry| entry.is_voter);
            self.listed_peer_url_differs = list
                .get(&data.member_id)
                .is_some_and(|entry| entry.peer_port_bit_mask != peer_port_bit(self.settings.peer_port));
            self.has_drift |= self.listed_peer_url_differs;
        }
    }

    fn detect_copied_data(&mut self, simulation: &Simulation, server: ServerId) {
        let machine = &simulation.machines[server];
        // Its own response shows it, or its log. If it runs without responding, its log is compared with the
        // initial members' IDs.
        let has_initial_id = machine
            .data
            .is_some_and(|data| self.cluster_servers.iter().any(|peer| initial_member_id(*peer) == data.member_id));
        let is_detectable = machine.knows_leader || !machine.is_running() || (has_initial_id && !simulation.is_k3s);
        let is_copy = is_detectable && simulation.has_copied_data(server);
        self.has_copied_data = is_copy && !simulation.is_k3s;
        if is_copy {
            self.is_running = false;
            self.has_drift = true;
            self.listed_peer_url_differs = false;
        }
    }
}
