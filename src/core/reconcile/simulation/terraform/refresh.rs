//! The simulated refresh.

use super::state::TerraformState;
use crate::membership::terraform_object_id::is_superseded_by_newer_object;
use crate::reconcile::simulation::cluster::bootstrap_phase_after_refresh;
use crate::reconcile::simulation::cluster_history::{initial_member_id, peer_port_bit};
use crate::reconcile::simulation::etcd::Simulation;
use crate::reconcile::simulation::machine::ProcessState;

impl TerraformState {
    /// Refreshes the state from the simulated servers. It uses the addresses in the state, so a server whose address
    /// has changed counts as unreachable.
    pub(crate) fn refresh(&mut self, simulation: &mut Simulation) {
        let known = self.cluster.as_ref().map(|cluster| cluster.addresses.clone());
        let mut missed = Vec::new();
        for (server, address) in known.into_iter().flatten() {
            let machine = &mut simulation.machines[server];
            if machine.is_up && machine.address_generation != address {
                machine.is_up = false;
                missed.push(server);
            }
        }
        self.refresh_from_machines(simulation);
        for server in missed {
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
            state.has_unwritten_peer_addresses = false;
            state.must_rejoin_without_data = machine.data.is_none();
            state.has_drift = machine.data.is_none()
                || !machine.is_service_enabled
                || machine.installed_settings != Some(state.settings);
            state.has_drift |= machine.peers_in_regular_config != state.peer_ports
                || machine.has_foreign_service
                || machine.has_adoption_marker;
            state.has_drift |= simulation.is_k3s && machine.restart_pending;
            state.has_drift |= !simulation.is_k3s && machine.token.is_none();
            state.has_drift |= is_superseded_by_newer_object(
                Some(&state.terraform_object_id),
                machine.owning_terraform_object.as_ref(),
            );
            state.listed_peer_url_differs = false;
            state.is_running = machine.is_running();
            let log = machine.data.as_ref();
            if let (ProcessState::Running(desired), true, Some(log)) =
                (machine.process_state, machine.knows_leader, log)
            {
                state.running_minor_version = desired.minor_version;
                let list = simulation.cluster_histories[log.cluster_index].member_list_at_log_length(log.log_length);
                state.is_running &= list.get(&log.member_id).is_some_and(|own| own.is_voter);
                state.listed_peer_url_differs = list
                    .get(&log.member_id)
                    .is_some_and(|own| own.peer_port_bit_mask != peer_port_bit(state.settings.peer_port));
                state.has_drift |= state.listed_peer_url_differs;
            }
            // Its own response shows it, or its log. If it runs without responding, its log is compared with the
            // initial members' IDs.
            let of_a_founder = log.is_some_and(|log| {
                state
                    .cluster_servers
                    .iter()
                    .any(|one| initial_member_id(*one) == log.member_id)
            });
            let tells = machine.knows_leader || !machine.is_running() || (of_a_founder && !simulation.is_k3s);
            let copied = tells && simulation.has_copied_data(*server);
            state.has_copied_data = copied && !simulation.is_k3s;
            if copied {
                (state.is_running, state.has_drift, state.listed_peer_url_differs) = (false, true, false);
            }
            if let Some(last) = machine.last_run_minor_version() {
                state.running_minor_version = last;
            }
            let stopped = !machine.is_running() && log.is_some();
            let survey = Some(())
                .filter(|()| stopped)
                .and_then(|()| simulation.survey_members(&state.cluster_servers, *server));
            let id = log.map(|log| log.member_id);
            if survey.is_some_and(|survey| {
                survey.own_id.is_none() || !id.is_some_and(|id| survey.member_list.contains_key(&id))
            }) {
                state.has_drift = true;
                state.must_rejoin_without_data = true;
            }
            true
        });
        let Some(cluster) = &mut self.cluster else { return };
        let mut reached = cluster
            .servers
            .iter()
            .map(|server| &simulation.machines[*server])
            .filter(|machine| machine.is_up);
        cluster.has_outdated_peer_addresses |= reached.any(|machine| {
            let own = machine
                .hosts_entries
                .iter()
                .filter(|(other, _)| !simulation.keeps_unknown_servers_hosts_entry(**other, &cluster.servers));
            own.ne(&cluster.addresses) || (simulation.is_k3s && machine.token.is_none())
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
