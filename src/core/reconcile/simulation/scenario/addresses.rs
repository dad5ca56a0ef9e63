//! A whole cluster whose servers keep their names, and get addresses that would cost its quorum.

use super::*;

#[derive(Clone, Copy, Debug)]
pub(crate) enum NewAddresses {
    /// The new path is closed, and the old one works.
    Closed,
    /// The addresses lead to other machines, which are empty. The old machines still run.
    OtherMachines,
}

impl Stage {
    /// The change has to be refused before any view is written. The user then takes it back, and moves one server in each apply.
    pub(super) async fn give_new_addresses(&mut self, kind: NewAddresses, servers: Servers) -> Result<(), Violation> {
        let all = self.config.servers.len();
        match kind {
            NewAddresses::Closed if all > 1 => self.config.places.closed.clone_from(&servers),
            NewAddresses::OtherMachines if all - servers.len() < quorum(all) => {
                self.config.places.emptied.clone_from(&servers);
            }
            _ => {}
        }
        self.act(&Act {
            parallelism: 10,
            ..Act::default()
        })
        .await?;
        if !self.has_running_quorum() {
            return Err(format!("{kind:?} of {servers:?} has cost the quorum"));
        }
        for server in servers.into_iter().filter(|_| all >= 3) {
            self.simulation().change_address(server);
            if let NewAddresses::OtherMachines = kind {
                reinstall(&mut self.simulation(), server);
            }
            self.wait()?;
            match self.converge().await? {
                End::Converged => self.simulation().note("moved by itself"),
                end => return Err(format!("the move of s{server} ends as {end:?}")),
            }
        }
        Ok(())
    }
}
