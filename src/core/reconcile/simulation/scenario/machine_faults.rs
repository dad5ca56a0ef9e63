//! What happens to whole machines and their disks.

use crate::core::reconcile::simulation::etcd::Simulation;
use crate::core::reconcile::simulation::machine::{Machine, ProcessState, ServerId};

pub(super) fn wipe_data(world: &mut Simulation, server: ServerId) {
    let machine = &mut world.machines[server];
    if machine.is_running() {
        machine.set_process_state(ProcessState::Crashed);
    }
    machine.has_k3s_tombstone = false;
    if let Some(log) = machine.data.take() {
        let mut logs = world.machines.iter().filter_map(|machine| machine.data.as_ref());
        // Nothing is left of it that could be lost.
        world.cluster_histories[log.history_index].is_defunct |=
            !logs.any(|other| other.history_index == log.history_index);
    }
}

pub(super) fn power_on(world: &mut Simulation, server: ServerId) {
    let machine = &mut world.machines[server];
    if !machine.is_up {
        machine.is_up = true;
        if machine.is_service_enabled {
            machine.process_state = ProcessState::Crashed;
        }
    }
}

/// Another machine takes the addresses of this one.
pub(super) fn reinstall(world: &mut Simulation, server: ServerId) {
    if world.machines[server].data.is_some() {
        world.count_event("reinstalled");
    }
    wipe_data(world, server);
    let Machine {
        address,
        network_partition,
        ..
    } = world.machines[server];
    world.machines[server] = Machine {
        address,
        network_partition,
        ..Machine::new()
    };
}
