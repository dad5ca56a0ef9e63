//! Adoption and recovery. Both begin with a whole cluster, meet faults, and must end with a whole cluster.

use super::*;
use crate::membership::recovery;
use crate::reconcile::recover::recover;
use crate::reconcile::world::establish::names;
use crate::reconcile::world::recover::Recovering;
use crate::reconcile::world::turn::name;

/// An act that is no ordinary change of the configuration.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Event {
    /// The members run under a foreign service, and were imported.
    Adoption,
    /// The servers of these bits are gone for good, and the user asks for a recovery.
    Disaster(u16),
}

impl Stage {
    pub(super) async fn event(&mut self, event: Event, act: &Act) -> Result<(), Violation> {
        let end = self.bring_to_its_end().await?;
        self.rounds = 0;
        let lives = self.world().histories.iter().position(|of| of.led && !of.over);
        let all_vote = self.world().listed() == self.config.servers && self.config.members == self.config.servers;
        let Some(history) = lives.filter(|_| end == End::Whole && all_vote) else {
            return Ok(());
        };
        self.tell(|| format!("{event:?}"));
        // These need the user.
        let passes = |(_, fault): &(usize, Fault)| !matches!(fault, Fault::Wipe(_) | Fault::Copy(..) | Fault::Stop(_));
        let act = Act {
            parallelism: act.parallelism,
            killed: act.killed,
            stopped: act.stopped,
            faults: act.faults.iter().copied().filter(passes).collect(),
            ..Act::default()
        };
        match event {
            Event::Adoption => self.adopt(history, &act).await,
            Event::Disaster(lost) => self.recover(history, &bits(lost) & &self.config.servers, &act).await,
        }
    }

    async fn adopt(&mut self, history: usize, act: &Act) -> Result<(), Violation> {
        let before = self.world().histories[history].list().clone();
        if !self
            .world()
            .commit(history, |list| list.values_mut().for_each(|one| one.by_address = true))
        {
            return Ok(());
        }
        for server in &self.config.members {
            let machine = &mut self.world().machines[*server];
            (machine.foreign, machine.token, machine.object) = (true, None, None);
        }
        self.act(act).await?;
        let end = self.bring_to_its_end().await?;
        match self.world().histories[history].list() {
            now if *now == before && end == End::Whole => Ok(()),
            now => Err(format!(
                "an adoption ends as {end:?}, with {now:?} in place of {before:?}"
            )),
        }
    }

    async fn recover(&mut self, history: usize, lost: Servers, act: &Act) -> Result<(), Violation> {
        let (left, world) = (&self.config.servers - &lost, self.world.clone());
        let (Some(&survivor), Some(before)) = (left.last(), self.state.token()) else {
            return Ok(());
        };
        self.token += 1;
        let wanted = recovery::Wanted {
            before: before.to_string(),
            after: self.token.to_string(),
            survivor: name(survivor),
            lost: names(&lost),
        };
        let backend = Recovering {
            world: &world,
            servers: self.config.servers.clone(),
            lost,
            survivor,
            history,
            token: self.token,
        };
        let lose = || {
            backend.lost.iter().for_each(|server| self.happen(Fault::Down(*server)));
            self.wait()
        };
        lose()?;
        let first_try = tokio::time::timeout(act.killed.map_or(LONGEST, at), recover(&backend, &wanted));
        let _ = self
            .until_done(async { tokio::join!(first_try, self.faults(act)) })
            .await?;
        self.end_faults();
        lose()?;
        match self.until_done(recover(&backend, &wanted)).await? {
            Ok(()) => self.world().note("recovered"),
            Err(_)
                if self.can_live() && backend.with_old_data(&self.world()).len() >= quorum(backend.servers.len()) =>
            {
                return Ok(());
            }
            Err(obstacle) => {
                return Err(format!(
                    "the quorum is lost, and the cluster is not recovered: {obstacle:?}"
                ));
            }
        }
        self.state.recover(backend.token, survivor, &backend.lost);
        (self.config.servers, self.config.members) = (left.clone(), left);
        let end = self.converge().await?;
        // Servers with files of the old cluster are refused, so the user installs them again.
        for server in (0..SERVERS).filter(|server| !self.config.servers.contains(server)) {
            self.world().machines[server] = Machine::new();
        }
        (end == End::Whole)
            .then_some(())
            .ok_or_else(|| format!("a recovered cluster ends as {end:?}"))
    }
}
