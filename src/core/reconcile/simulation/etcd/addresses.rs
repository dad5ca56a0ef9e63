//! The addresses of servers, and connections from before one changed.

use std::collections::BTreeSet;

use super::Simulation;
use crate::core::reconcile::simulation::machine::{Addresses, Server};

impl Simulation {
    /// The addresses that these servers have now.
    pub(crate) fn addresses(&self, servers: &BTreeSet<Server>) -> Addresses {
        let servers = servers.iter().copied();
        servers.map(|server| (server, self.machines[server].address)).collect()
    }

    /// Whether a member runs, and does not listen at the address that a server dials.
    pub(crate) fn refuses(&self, member: Server, from: Server) -> bool {
        self.outside.contains(&member) != self.outside.contains(&from)
            && self.machines[member].files_run().is_some_and(|files| !files.public)
    }

    /// The others have to reach a server at another address.
    pub(crate) fn change_address(&mut self, server: Server) {
        self.note("another address");
        self.machines[server].address += 1;
        let others = self.machines.iter_mut().enumerate();
        for (_, machine) in others.filter(|(other, machine)| *other != server && machine.runs()) {
            machine.stale.insert(server);
        }
        self.faults += 1;
        self.unsettled = true;
    }

    /// The etcd of a server connects again where its hosts file has the present address.
    pub(crate) fn connect_again(&mut self, server: Server) {
        let now: Addresses = (0..)
            .zip(&self.machines)
            .map(|(other, machine)| (other, machine.address))
            .collect();
        let machine = &mut self.machines[server];
        let is_old = |other: &Server| machine.view.get(other).is_some_and(|address| *address != now[other]);
        machine.stale = now.keys().copied().filter(is_old).collect();
    }
}
