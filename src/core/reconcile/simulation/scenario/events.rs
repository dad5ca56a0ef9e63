//! Adoption, recovery and actions. They begin with a whole cluster, meet faults, and must end with a whole cluster.

use super::*;
use crate::core::membership::recovery;
use crate::core::reconcile::maintenance::MaintenanceError;
use crate::core::reconcile::maintenance::defragment::defragment;
use crate::core::reconcile::maintenance::restart::restart;
use crate::core::reconcile::recover::{self as recovering, recover};
use crate::core::reconcile::simulation::cluster::names;
use crate::core::reconcile::simulation::maintenance::Action;
use crate::core::reconcile::simulation::recover::Recovering;
use crate::core::reconcile::simulation::turn::{Process, name};

/// An act that is no ordinary change of the configuration.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Event {
    /// The members run under a foreign service, and were imported. If the act changes options, the new service can't start with them.
    Adoption,
    /// The servers of these bits are gone for good, and the user asks for a recovery.
    Disaster(u16),
    /// The user rolls back to a snapshot. The servers of these bits are gone for good. If that is all, new ones come.
    Rollback(u16),
    /// Between two runs the servers of these bits get a new system, without their data volumes. It may come at any stage of the cluster.
    Reinstall(u16),
    /// The servers of these bits keep their data, and something else happens to them.
    DiskIncident(DiskIncident, u16),
    /// One value of a member differs, and the user applies the act's changes. The number chooses the member.
    Damage(usize),
    /// The cluster grows or gets another CA, and the user applies the act's changes with the state from before.
    OlderState { rotates: bool },
    /// New members can't join as they are, and the user replaces one.
    BlockedJoin(joins::JoinBlocker),
    /// The servers of these bits get new addresses that would cost the quorum.
    NewAddresses(addresses::NewAddresses, u16),
    /// The WAL of every running member is deleted, and the user changes an option.
    WalDeleted,
    /// Two calls of `etcd_restart` run at the same time.
    Restart,
    /// `etcd_defragment` runs beside `etcd_restart`.
    Defragmentation,
}

impl Stage {
    pub(super) async fn event(&mut self, event: Event, act: &Act) -> Result<(), Violation> {
        if let Event::Reinstall(mask) = event {
            self.log_event(|| format!("{event:?}"));
            bits(mask)
                .into_iter()
                .for_each(|server| reinstall(&mut self.simulation(), server));
            return self.act(act).await;
        }
        let end = self.heal_and_converge().await?;
        self.rounds = 0;
        let lives = self.simulation().histories.iter().position(|of| of.led && !of.over);
        let all_vote = self.simulation().listed() == self.config.servers && self.config.members == self.config.servers;
        let Some(history) = lives.filter(|_| end == End::Converged && all_vote) else {
            return Ok(());
        };
        self.log_event(|| format!("{event:?}"));
        match event {
            Event::Damage(member) => return self.damage(member, act).await,
            Event::OlderState { rotates } => return self.older_state(rotates, act).await,
            Event::BlockedJoin(hindrance) => return self.hinder_joins(hindrance, act).await,
            _ => {}
        }
        // These need the user.
        let passes = |(_, fault): &(usize, Fault)| {
            !matches!(
                fault,
                Fault::Wipe(_) | Fault::Corrupt(_) | Fault::Copy(..) | Fault::Stop(_)
            )
        };
        let cannot_start = matches!(event, Event::Adoption) && act.roll;
        let act = Act {
            roll: cannot_start,
            unfit: cannot_start,
            parallelism: act.parallelism,
            killed: act.killed,
            stopped: act.stopped,
            faults: act.faults.iter().copied().filter(passes).collect(),
            ..Act::default()
        };
        match event {
            Event::Adoption => self.adopt(history, &act).await,
            Event::Disaster(lost) => self.recover(history, &bits(lost) & &self.config.servers, &act).await,
            Event::Rollback(lost) => self.roll_back(history, &bits(lost) & &self.config.servers, &act).await,
            Event::DiskIncident(mishap, mask) => {
                self.run_disk_incident_event(history, (mishap, &bits(mask) & &self.config.servers), &act)
                    .await
            }
            Event::NewAddresses(kind, mask) => self.give_new_addresses(kind, &bits(mask) & &self.config.servers).await,
            Event::WalDeleted => self.delete_wal(act.parallelism).await,
            Event::Restart | Event::Defragmentation => self.invoke(event, &act).await,
            Event::Reinstall(_) | Event::Damage(_) | Event::OlderState { .. } | Event::BlockedJoin(_) => Ok(()),
        }
    }

    /// The second call restarts all members too. If the story has two processes, only the cluster's lock orders the calls.
    async fn invoke(&mut self, event: Event, act: &Act) -> Result<(), Violation> {
        self.token += 1;
        let processes = (0..self.processes as u32).map(|number| Process::new(self.token * 8 + number));
        let processes: Vec<Process> = processes.collect();
        let calls = [0, processes.len() - 1].map(|number| Action {
            simulation: &self.simulation,
            process: &processes[number],
            servers: &self.config.servers,
            paused: std::sync::Mutex::default(),
        });
        let (all, [one, other]) = (names(&self.config.servers), &calls);
        let limits = one.process.limits(Duration::from_secs(120));
        let first = async {
            match event {
                Event::Restart => restart(one, &one.process.session, all.clone(), &limits).await,
                _ => defragment(one, &one.process.session, &all, &limits).await.map(drop),
            }
        };
        let both = async { tokio::join!(first, restart(other, &other.process.session, all.clone(), &limits)) };
        let stopped = async {
            if let Some(step) = act.stopped {
                tokio::time::sleep(at(step)).await;
                limits.stop.cancel();
            }
        };
        let both = tokio::time::timeout(act.killed.map_or(LONGEST, at), both);
        let (ended, ..) = self
            .until_done(async { tokio::join!(both, self.faults(act), stopped) })
            .await?;
        self.simulation()
            .killed
            .extend(processes.iter().map(|process| process.number));
        let undisturbed = act.faults.is_empty() && act.stopped.is_none() && act.killed.is_none();
        let outcomes = ended.map_or_else(|_| Vec::new(), |(first, second)| vec![first, second]);
        for (call, outcome) in calls.iter().zip(outcomes) {
            let mut paused = call.paused.lock().unwrap().clone();
            paused.sort_unstable();
            match outcome {
                Ok(()) if paused.iter().eq(call.servers) => self.simulation().note("all paused by an action"),
                // A call fails at once if its survey finds no quorum. A small cluster has none while the other call pauses a member.
                Err(MaintenanceError::NoQuorum)
                    if call.servers.len() < 3 || self.simulation().event_counts.contains_key("leader restarted") => {}
                Err(_) if !undisturbed => self.simulation().note("an action ended early"),
                outcome => return Err(format!("an action ends as {outcome:?}, and has paused {paused:?}")),
            }
        }
        match self.heal_and_converge().await? {
            End::Converged => Ok(()),
            end => Err(format!("after an action the cluster ends as {end:?}")),
        }
    }

    async fn delete_wal(&mut self, parallelism: usize) -> Result<(), Violation> {
        let (members, wanted) = (self.config.members.clone(), self.config.member_settings);
        members
            .iter()
            .for_each(|at| self.simulation().machines[*at].wal_deleted = true);
        self.act(&Act {
            roll: true,
            parallelism,
            ..Act::default()
        })
        .await?;
        self.config.member_settings = wanted;
        // "Restart the service of one such member and apply."
        for server in members {
            if !self.simulation().machines[server].wal_deleted {
                return Err(format!("an apply has stopped s{server}, which had no WAL"));
            }
            self.simulation().restart(server)?;
            self.converge().await?;
            self.simulation().note("joined again without a WAL");
        }
        Ok(())
    }

    async fn adopt(&mut self, history: usize, act: &Act) -> Result<(), Violation> {
        let before = self.simulation().histories[history].list().clone();
        if !self
            .simulation()
            .commit(history, |list| list.values_mut().for_each(|one| one.by_address = true))
        {
            return Ok(());
        }
        for server in &self.config.members {
            let machine = &mut self.simulation().machines[*server];
            (machine.foreign, machine.token, machine.object) = (true, None, None);
        }
        self.act(act).await?;
        let undisturbed = act.faults.is_empty() && act.stopped.is_none() && act.killed.is_none();
        if undisturbed
            && self
                .config
                .members
                .iter()
                .any(|at| !self.simulation().machines[*at].runs())
        {
            return Err("an adoption has left a member down".to_owned());
        }
        let end = self.heal_and_converge().await?;
        match self.simulation().histories[history].list() {
            now if *now == before && end == End::Converged => Ok(()),
            now => Err(format!(
                "an adoption ends as {end:?}, with {now:?} in place of {before:?}"
            )),
        }
    }

    /// An apply with a `recovery`. `lost` are voters that the state lacks.
    pub(super) async fn recover_from(
        &mut self,
        survivor: Server,
        lost: Servers,
    ) -> Result<Result<(), recovering::RecoveryError>, Violation> {
        self.token += 1;
        self.applies.set(self.applies.get() + 1);
        let (world, servers) = (self.simulation.clone(), self.state.servers());
        let history = self.simulation().machines[survivor].log.map_or(0, |log| log.history);
        let wanted = recovery::RecoveryRequest {
            old_token: self.state.token().unwrap_or_default().to_string(),
            new_token: self.token.to_string(),
            survivor: name(survivor),
            lost_servers: names(&lost),
            removed_servers: [].into(),
        };
        let backend = Recovering {
            simulation: &world,
            servers: servers.clone(),
            lost,
            survivor,
            history,
            token: self.token,
        };
        let mut outcome = self.until_done(recover(&backend, &wanted)).await?;
        if matches!(outcome, Err(recovering::RecoveryError::Survivor(_))) {
            // "Apply again: the recovery continues from this step."
            self.applies.set(self.applies.get() + 1);
            outcome = self.until_done(recover(&backend, &wanted)).await?;
        }
        self.log_event(|| format!("recovery from s{survivor}: {outcome:?}"));
        if outcome.is_ok() {
            self.simulation().note("recovered as advised");
            // The same apply goes on with the members.
            self.applies.set(self.applies.get() - 1);
            self.state.recover(backend.token, survivor, &backend.lost);
            self.config.ports = self.state.ports();
            self.forget_other_machines(&servers);
            (self.config.servers, self.config.members) = (servers.clone(), servers);
        }
        Ok(outcome)
    }

    /// Servers with files of the old cluster are refused, so the user installs them again.
    pub(super) fn forget_other_machines(&self, servers: &Servers) {
        for server in (0..SERVERS).filter(|server| !servers.contains(server)) {
            self.simulation().machines[server] = Machine::new();
        }
    }

    /// No delete with a state from before a recovery may touch the recovered cluster.
    pub(super) async fn destroy_with(&mut self, older: State) -> Result<(), Violation> {
        let newer = std::mem::replace(&mut self.state, older);
        if let Ok(run) = self.plan(&Replace::default(), 10, true) {
            self.run(run).await?;
        }
        self.state = newer;
        let world = self.simulation();
        match self
            .config
            .members
            .iter()
            .find(|server| !world.machines[**server].runs())
        {
            Some(server) => Err(format!("a destroy with an older state has stopped s{server}")),
            None => Ok(()),
        }
    }

    async fn recover(&mut self, history: usize, lost: Servers, act: &Act) -> Result<(), Violation> {
        let (left, world) = (&self.config.servers - &lost, self.simulation.clone());
        let (Some(&survivor), Some(before)) = (left.last(), self.state.token()) else {
            return Ok(());
        };
        self.token += 1;
        let wanted = recovery::RecoveryRequest {
            old_token: before.to_string(),
            new_token: self.token.to_string(),
            survivor: name(survivor),
            lost_servers: names(&lost),
            removed_servers: [].into(),
        };
        let backend = Recovering {
            simulation: &world,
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
            Ok(()) => self.simulation().note("recovered"),
            Err(_)
                if self.can_live()
                    && backend.with_old_data(&self.simulation()).len() >= quorum(backend.servers.len()) =>
            {
                return Ok(());
            }
            Err(obstacle) => {
                return Err(format!(
                    "the quorum is lost, and the cluster is not recovered: {obstacle:?}"
                ));
            }
        }
        let older = self.state.clone();
        self.state.recover(backend.token, survivor, &backend.lost);
        (self.config.servers, self.config.members) = (left.clone(), left);
        let end = self.converge().await?;
        self.forget_other_machines(&self.config.servers);
        match end {
            End::Converged => self.destroy_with(older).await,
            end => Err(format!("a recovered cluster ends as {end:?}")),
        }
    }
}
