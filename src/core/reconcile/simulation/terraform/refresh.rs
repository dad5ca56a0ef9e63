//! The simulated refresh.

use super::state::State;
use crate::core::membership::object_id::is_superseded_by_newer_object;
use crate::core::reconcile::simulation::cluster::refreshed;
use crate::core::reconcile::simulation::etcd::Simulation;
use crate::core::reconcile::simulation::history::{initial_member_id, url};
use crate::core::reconcile::simulation::machine::Process as Runs;

impl State {
    /// Reaches servers at the addresses in the state.
    pub(crate) fn refresh(&mut self, world: &mut Simulation) {
        let known = self.cluster.as_ref().map(|cluster| cluster.addresses.clone());
        let mut missed = Vec::new();
        for (server, address) in known.into_iter().flatten() {
            let machine = &mut world.machines[server];
            if machine.up && machine.address != address {
                machine.up = false;
                missed.push(server);
            }
        }
        self.refresh_from_machines(world);
        for server in missed {
            world.machines[server].up = true;
        }
    }

    fn refresh_from_machines(&mut self, world: &Simulation) {
        self.deposed
            .retain(|(server, _)| !world.machines[*server].up || !world.machines[*server].is_empty());
        self.members.retain(|server, state| {
            let machine = &world.machines[*server];
            state.drift = state.unreached && !machine.up;
            if !machine.up {
                return true;
            }
            if machine.is_empty() {
                return false;
            }
            state.unreached = false;
            state.joins_again = machine.log.is_none();
            state.drift = machine.log.is_none() || !machine.enabled || machine.files != Some(state.settings);
            state.drift |= machine.peers != state.ports || machine.foreign || machine.adopting;
            state.drift |= world.k3s && machine.restart_pending;
            state.drift |= !world.k3s && machine.token.is_none();
            state.drift |= is_superseded_by_newer_object(Some(&state.object), machine.object.as_ref());
            state.other_url = false;
            state.runs = machine.runs();
            let log = machine.log.as_ref();
            if let (Runs::Running(wanted), true, Some(log)) = (machine.process, machine.knows_leader, log) {
                state.running_minor = wanted.minor;
                let list = world.histories[log.history].list_at(log.length);
                state.runs &= list.get(&log.id).is_some_and(|own| own.voter);
                state.other_url = list
                    .get(&log.id)
                    .is_some_and(|own| own.urls != url(state.settings.port));
                state.drift |= state.other_url;
            }
            // Its own answer tells, or its log. If it runs without an answer, its log is compared with the founders' IDs.
            let of_a_founder = log.is_some_and(|log| state.servers.iter().any(|one| initial_member_id(*one) == log.id));
            let tells = machine.knows_leader || !machine.runs() || (of_a_founder && !world.k3s);
            let copied = tells && world.is_copy(*server);
            state.copied = copied && !world.k3s;
            if copied {
                (state.runs, state.drift, state.other_url) = (false, true, false);
            }
            if let Some(last) = machine.last_minor() {
                state.running_minor = last;
            }
            let stopped = !machine.runs() && log.is_some();
            let survey = Some(())
                .filter(|()| stopped)
                .and_then(|()| world.survey(&state.servers, *server));
            let id = log.map(|log| log.id);
            if survey.is_some_and(|survey| survey.own.is_none() || !id.is_some_and(|id| survey.list.contains_key(&id)))
            {
                state.drift = true;
                state.joins_again = true;
            }
            true
        });
        let Some(cluster) = &mut self.cluster else { return };
        let mut reached = cluster
            .servers
            .iter()
            .map(|server| &world.machines[*server])
            .filter(|machine| machine.up);
        cluster.views_differ |= reached.any(|machine| {
            let own = machine
                .view
                .iter()
                .filter(|(other, _)| !world.keeps_hosts_file_entry(**other, &cluster.servers));
            own.ne(&cluster.addresses) || (world.k3s && machine.token.is_none())
        });
        cluster.phase = refreshed(
            world,
            cluster.phase,
            cluster.token,
            &cluster.initial_members,
            &cluster.ports,
        );
    }
}
