//! The addresses of servers, and connections from before one changed.

use std::collections::BTreeSet;

use super::Simulation;
use crate::core::reconcile::simulation::machine::{AddressesByServer, ServerId};

impl Simulation {
    /// The addresses that these servers have now.
    pub(crate) fn addresses(&self, servers: &BTreeSet<ServerId>) -> AddressesByServer {
        let servers = servers.iter().copied();
        servers.map(|server| (server, self.machines[server].address)).collect()
    }

    /// Whether a member runs, and does not listen at the address that a server dials.
    pub(crate) fn refuses_connection_from(&self, member: ServerId, from: ServerId) -> bool {
        self.servers_in_second_network.contains(&member) != self.servers_in_second_network.contains(&from)
            && self.machines[member]
                .running_settings()
                .is_some_and(|files| !files.listens_publicly)
    }

    /// The others have to reach a server at another address.
    pub(crate) fn change_address(&mut self, server: ServerId) {
        self.count_event("another address");
        self.machines[server].address += 1;
        let others = self.machines.iter_mut().enumerate();
        for (_, machine) in others.filter(|(other, machine)| *other != server && machine.is_running()) {
            machine.stale_peers.insert(server);
        }
        self.fault_count += 1;
        self.has_unsettled_changes = true;
    }

    /// The etcd of a server connects again where its hosts file has the present address.
    pub(crate) fn reconnect_to_peers(&mut self, server: ServerId) {
        let now: AddressesByServer = (0..)
            .zip(&self.machines)
            .map(|(other, machine)| (other, machine.address))
            .collect();
        let machine = &mut self.machines[server];
        let is_old = |other: &ServerId| {
            machine
                .hosts_entries
                .get(other)
                .is_some_and(|address| *address != now[other])
        };
        machine.stale_peers = now.keys().copied().filter(is_old).collect();
    }
}
