//! A member's operations on a simulated server.

use super::*;

impl Member<'_> {
    /// The log, if the observation reads its start.
    pub(super) fn log_head(&self, seen: &Machine) -> Option<Log> {
        seen.log
            .filter(|_| !seen.runs() || self.plan.suspect || (seen.token.is_none() && !seen.foreign))
    }

    /// Runs a script on the member's server.
    pub(super) async fn script<T>(&self, run: impl FnOnce(&mut Simulation) -> Result<T, Why>) -> Result<T, Why> {
        self.simulation.moment().await;
        let mut world = self.simulation.lock();
        match world.machines[self.plan.server].up {
            true => run(&mut world),
            false => Err(Why::Unreached),
        }
    }

    /// Asks etcd for a change until the member list shows it.
    pub(super) async fn until_listed(
        &self,
        ask: impl Fn(&mut Simulation) -> Result<bool, Violation>,
    ) -> Result<(), Why> {
        self.simulation
            .until_listed(&self.limits, ask, || self.close_stale_connections(None))
            .await
    }

    /// Changes the member's peer URLs in the member list.
    pub(super) async fn update(&self, survey: &Survey, change: impl Fn(&mut Listed)) -> Result<(), Why> {
        let Some(own) = survey.own else { return Ok(()) };
        self.until_listed(|world| {
            let locked = self.is_locked(world, survey);
            world.may_update(self.plan.server, locked)?;
            Ok(world.commit(survey.history, |list| list.get_mut(&own).into_iter().for_each(&change)))
        })
        .await
    }

    pub(super) fn is_locked(&self, world: &Simulation, survey: &Survey) -> bool {
        world.has_lock(survey.history, self.process.number)
    }

    /// Brings the files into place, then starts the member. A server that goes down in between has the files only.
    pub(super) fn files_and_start(
        &self,
        world: &mut Simulation,
        seen: &Machine,
        start: StartMode,
        list: Option<&List>,
    ) -> Result<(), Why> {
        let MemberPlan {
            server,
            ports,
            settings,
            ..
        } = self.plan;
        let authority = world.ca_generation;
        if std::mem::replace(&mut world.machines[*server].ca_generation, authority) > authority {
            world.violated(format!("s{server} trusts a retired CA again"));
        }
        let machine = &mut world.machines[*server];
        let starts = matches!(
            start,
            StartMode::Bootstrap | StartMode::Join | StartMode::ResumeWithData
        );
        match start {
            StartMode::WithOldFiles => machine.resting = false,
            StartMode::RestartForRaftSnapshot => machine.restart_pending = true,
            _ => {
                if machine.permit.is_some() {
                    machine.bootstrap_peers.clone_from(ports);
                }
                machine.restart_pending |= start == StartMode::Restart || (starts && !self.is_installed(seen));
                machine.files = Some(*settings);
                machine.give_to(Some(self.plan.object.clone()));
                machine.peers.clone_from(ports);
                machine.enabled = true;
                machine.resting = false;
                if let (StartMode::Join, Some(list)) = (start, list) {
                    machine.token = Some(self.token);
                    machine.joining = Some(list.clone());
                }
            }
        }
        if start == StartMode::Bootstrap
            && let Err(violation) = world.restore(*server)
        {
            world.violated(violation);
        }
        world.survives(*server)?;
        let ran = world.machines[*server].runs();
        let started = match start {
            StartMode::KeepRunning => Ok(()),
            StartMode::RestartForRaftSnapshot | StartMode::Restart => world.restart(*server),
            // systemd may have started it meanwhile, with the files that there were.
            StartMode::Bootstrap | StartMode::Join | StartMode::ResumeWithData | StartMode::WithOldFiles if ran => {
                Ok(())
            }
            StartMode::Bootstrap | StartMode::Join | StartMode::ResumeWithData | StartMode::WithOldFiles => {
                world.start(*server)
            }
        };
        if let Err(violation) = started {
            world.violated(violation);
        }
        let machine = &mut world.machines[*server];
        if start == StartMode::Restart || (!ran && starts) {
            machine.restart_pending = false;
        }
        if start != StartMode::KeepRunning && !machine.runs() {
            if matches!(start, StartMode::Restart | StartMode::RestartForRaftSnapshot) {
                machine.lost_by = Some(self.process.number);
                world.note("not back from its restart");
            }
            return Err(Why::NotStarted);
        }
        if let (StartMode::RestartForRaftSnapshot, Some(log)) = (start, &mut machine.log) {
            log.old_entries = false;
            world.note("snapshot");
        }
        if start == StartMode::WithOldFiles && self.plan.peer_url_differs {
            world.note("started at its former port");
        }
        Ok(())
    }

    pub(super) fn is_installed(&self, machine: &Machine) -> bool {
        machine.files == Some(self.plan.settings) && machine.peers == self.plan.ports && machine.enabled
    }

    /// The member's status, if it answers and knows a leader.
    pub(super) fn current_status(&self, world: &Simulation) -> Option<MemberStatus> {
        let machine = &world.machines[self.plan.server];
        let log = machine.running_log().filter(|_| machine.up && machine.knows_leader)?;
        let own = world.histories[log.history].list_at(log.length).get(&log.id)?;
        let reported_role = if own.voter {
            ReportedRole::Voter
        } else {
            ReportedRole::Learner
        };
        Some(MemberStatus {
            id: log.id,
            reported_role,
        })
    }
}
