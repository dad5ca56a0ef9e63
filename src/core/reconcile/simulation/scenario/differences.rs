//! A member whose data differs, and a state that is older than its cluster. Both begin with a whole cluster.

use super::*;

impl Act {
    /// Its changes of servers, options, version and members, without faults: a comparison that can't be made blocks nothing.
    fn changes_alone(&self) -> Self {
        Self {
            servers: self.servers,
            roll: self.roll,
            upgrade: self.upgrade,
            replace: self.replace,
            parallelism: self.parallelism,
            ..Self::default()
        }
    }
}

impl Stage {
    pub(super) async fn damage(&mut self, member: usize, act: &Act) -> Result<(), Violation> {
        let members = &self.config.members;
        let Some(&server) = members
            .iter()
            .nth(member % members.len())
            .filter(|_| members.len() >= 3)
        else {
            return Ok(());
        };
        if let Some(log) = &mut self.simulation().machines[server].log {
            log.damaged = true;
        }
        let (before, act) = (self.config.clone(), act.changes_alone());
        self.configure(&act, false);
        self.act(&act).await?;
        let (damaged, voters) = self.simulation().damaged();
        if damaged.len() > 1 || (damaged.len() == 1 && voters < before.members.len()) {
            return Err(format!("the damage of s{server} is on {damaged:?} of {voters} voters"));
        }
        if !damaged.is_empty() {
            // The advice of the refusal.
            self.config = before;
            self.wait()?;
            self.replace(server, "damaged member replaced").await?;
        }
        match self.simulation().damaged().0 {
            left if left.is_empty() => Ok(()),
            left => Err(format!("the data of {left:?} still differs after its replacement")),
        }
    }

    pub(super) async fn older_state(&mut self, rotates: bool, act: &Act) -> Result<(), Violation> {
        let older = (self.state.clone(), self.config.clone());
        if rotates {
            self.state.ca_generation += 1;
            for server in &self.config.members {
                self.simulation().machines[*server].ca_generation = self.state.ca_generation;
            }
        } else {
            let added = (0..SERVERS).filter(|server| !older.1.servers.contains(server));
            self.config.servers.extend(added.take(2));
            self.config.members.clone_from(&self.config.servers);
            if self.converge().await? != End::Converged {
                return Ok(());
            }
        }
        let newer = (
            std::mem::replace(&mut self.state, older.0),
            std::mem::replace(&mut self.config, older.1),
        );
        // Another port has the cluster write its views, and a roll has the members write their CA.
        let act = Act {
            roll: rotates || act.roll,
            moved: act.moved,
            parallelism: act.parallelism,
            ..Act::default()
        };
        self.configure(&act, false);
        self.act(&act).await?;
        self.simulation().note("older state applied");
        let (listed, ports) = (self.simulation().listed(), self.config.ports.clone());
        let forgets = |server: &&Server| {
            listed
                .iter()
                .any(|voter| !self.simulation().machines[**server].view.contains_key(voter))
        };
        if let Some(server) = self.config.servers.iter().find(forgets) {
            return Err(format!("an older state takes the name of a voter from s{server}"));
        }
        (self.state, self.config) = newer;
        self.config.ports = ports;
        Ok(())
    }
}
