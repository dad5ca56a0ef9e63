//! What happens to whole machines and their disks.

use crate::core::reconcile::simulation::etcd::Simulation;
use crate::core::reconcile::simulation::machine::{Machine, Process, Server};

pub(super) fn wipe(world: &mut Simulation, server: Server) {
    let machine = &mut world.machines[server];
    if machine.runs() {
        machine.end(Process::Crashed);
    }
    machine.tombstone = false;
    if let Some(log) = machine.log.take() {
        let mut logs = world.machines.iter().filter_map(|machine| machine.log.as_ref());
        // Nothing is left of it that could be lost.
        world.histories[log.history].over |= !logs.any(|other| other.history == log.history);
    }
}

pub(super) fn boot(world: &mut Simulation, server: Server) {
    let machine = &mut world.machines[server];
    if !machine.up {
        machine.up = true;
        if machine.enabled {
            machine.process = Process::Crashed;
        }
    }
}

/// Another machine takes the addresses of this one.
pub(super) fn reinstall(world: &mut Simulation, server: Server) {
    if world.machines[server].log.is_some() {
        world.note("reinstalled");
    }
    wipe(world, server);
    let Machine { address, place, .. } = world.machines[server];
    world.machines[server] = Machine {
        address,
        place,
        ..Machine::new()
    };
}
