//! The operations of etcd as a service of its own, on simulated servers.

use super::*;
use crate::core::membership::member::{ClusterVersions, OwnershipEvidence};

#[async_trait]
impl member::etcd::Backend for Member<'_> {
    async fn fetch_binary(&self, _: &Machine) -> Result<Option<Machine>, Why> {
        Ok(None)
    }

    /// Of a member that has run 3.6.
    async fn has_old_entries(&self, seen: &Machine) -> Result<bool, Why> {
        let runs = match seen.process {
            Runs::Running(wanted) => Some(wanted.minor),
            _ => seen.last_minor(),
        };
        let looks = self.plan.settings.minor >= 7 && runs == Some(6);
        let old = |world: &mut Simulation| Ok(world.machines[self.plan.server].log.is_some_and(|log| log.old_entries));
        Ok(looks && self.script(old).await?)
    }

    async fn present_minor(&self, seen: &Machine) -> Result<Option<u64>, Why> {
        Ok(match seen.process {
            Runs::Running(wanted) => Some(wanted.minor),
            _ => seen.last_minor(),
        })
    }

    async fn versions(&self, from: Option<u64>) -> Result<ClusterVersions, Why> {
        self.script(|world| Ok(world.versions_for(self.plan.server, &self.plan.servers, from)))
            .await
    }

    async fn set_downgrade(&self, begins: bool) -> Result<(), Why> {
        let target = begins.then_some(self.plan.settings.minor);
        self.script(|world| world.set_downgrade(self.plan.server, target)).await
    }

    async fn inquire(&self, seen: &Machine, survey: Option<&Survey>) -> Result<OwnershipEvidence, Why> {
        self.simulation.moment().await;
        Ok(OwnershipEvidence {
            cluster_id: survey.map(|survey| survey.history as u64),
            member_runs_elsewhere: seen.runs_elsewhere,
        })
    }

    async fn write_token(&self, _: &Machine, has_quorum: bool) -> Result<(), Why> {
        let server = self.plan.server;
        self.script(|world| {
            world.survives(server)?;
            if world.machines[server]
                .log
                .is_some_and(|log| world.histories[log.history].token != self.token)
            {
                world.violated(format!("s{server} gets the token, and has the data of another cluster"));
            }
            world.note("token written again");
            let machine = &mut world.machines[server];
            (machine.token, machine.has_bootstrapped_marker) =
                (Some(self.token), machine.has_bootstrapped_marker || has_quorum);
            Ok(())
        })
        .await
    }

    async fn renew(&self, _: &Machine) -> Result<Machine, Why> {
        unreachable!("no certificate ends here")
    }

    async fn stop(&self) -> Result<(), Why> {
        unreachable!("no authority ends here")
    }

    async fn redial(&self) -> Result<(), Why> {
        self.script(|world| {
            world.note("connected again");
            world.connect_again(self.plan.server);
            Ok(())
        })
        .await
    }

    async fn closed_peers(&self, survey: &Survey) -> Vec<String> {
        let (healthy, world) = (servers(&self.list(survey).healthy_servers()), self.simulation.lock());
        healthy
            .into_iter()
            .filter(|peer| world.refuses(*peer, self.plan.server))
            .map(name)
            .collect()
    }

    async fn is_closed_to_others(&self, survey: &Survey) -> bool {
        let (healthy, world) = (servers(&self.list(survey).healthy_servers()), self.simulation.lock());
        let mut others = self.plan.servers.difference(&healthy);
        others.any(|from| world.machines[*from].up && world.refuses(self.plan.server, *from))
    }

    async fn add_learner(&self, survey: &Survey) -> Result<(), Why> {
        let has_certificates = self.simulation.lock().machines[self.plan.server].files.is_some();
        if let Some(refusal) = self
            .simulation
            .lock()
            .join_refusal(self.plan.settings, has_certificates)
        {
            return Err(Why::Join(refusal));
        }
        self.until_listed(|world| {
            let locked = self.is_locked(world, survey);
            world.may_add(survey.history, survey, locked)?;
            Ok(world.add_learner(survey.history, self.plan.server, self.plan.settings.port))
        })
        .await
    }

    async fn add_url(&self, survey: &Survey) -> Result<(), Why> {
        self.update(survey, |own| own.urls |= url(self.plan.settings.port))
            .await
    }

    async fn settle_url(&self, survey: &Survey) -> Result<(), Why> {
        self.simulation.lock().note("another port");
        self.update(survey, |own| own.urls = url(self.plan.settings.port)).await
    }

    /// `adopt.sh`. The server may go down before its foreign service is stopped, or after.
    async fn adopt(&self, seen: &Machine, survey: Option<&Survey>) -> Result<Machine, Why> {
        let server = self.plan.server;
        self.script(|world| {
            world.log_event(|| format!("s{server} is adopted"));
            let locked = survey.is_some_and(|survey| self.is_locked(world, survey));
            if seen.runs()
                && let Err(violation) = world.may_restart(server, survey, self.process.number, locked)
            {
                world.violated(violation);
            }
            let machine = &mut world.machines[server];
            (machine.adopting, machine.token) = (true, Some(self.token));
            if machine.foreign {
                machine.way_back = machine.files;
            }
            machine.give_to(Some(self.plan.object.clone()));
            if world.chance.once_in(2) {
                world.survives(server)?;
            }
            (world.machines[server].foreign, world.machines[server].enabled) = (false, false);
            world.survives(server)?;
            world.machines[server].files = Some(self.plan.settings);
            world.machines[server].enabled = true;
            if let Err(violation) = world.restart(server) {
                world.violated(violation);
            }
            Ok(world.machines[server].clone())
        })
        .await
    }

    /// `go_back.sh`. The server may go down while neither service has the member, or before the mark is removed.
    async fn go_back(&self, _: &Machine) -> Result<Why, Why> {
        let server = self.plan.server;
        self.script(|world| {
            let files = world.machines[server].way_back.ok_or(Why::EndedWhileStarting)?;
            let listed = world.machines[server]
                .log
                .and_then(|log| world.histories[log.history].list().get(&log.id));
            if listed.is_some_and(|own| !own.by_address) {
                world.violated(format!("s{server} goes back, and is listed by its name"));
            }
            let machine = &mut world.machines[server];
            if !machine.foreign {
                machine.end(Runs::Stopped);
                (machine.enabled, machine.goes_back) = (false, true);
            }
            if world.chance.once_in(2) {
                world.survives(server)?;
            }
            let machine = &mut world.machines[server];
            (machine.foreign, machine.enabled, machine.files) = (true, true, Some(files));
            if !machine.runs()
                && let Err(violation) = world.start(server)
            {
                world.violated(violation);
            }
            world.survives(server)?;
            world.note("gone back");
            let machine = &mut world.machines[server];
            (machine.adopting, machine.goes_back, machine.token) = (false, false, None);
            Ok(Why::EndedWhileStarting)
        })
        .await
    }

    async fn rename(&self, survey: &Survey) -> Result<bool, Why> {
        let by_address = survey.own.is_some_and(|own| survey.list[&own].by_address);
        if by_address {
            self.simulation.lock().machines[self.plan.server].way_back = None;
            self.update(survey, |own| own.by_address = false).await?;
        }
        Ok(by_address)
    }

    async fn undo_rename(&self, survey: &Survey) {
        // Without a quorum it keeps its name.
        let _ = self.update(survey, |own| own.by_address = true).await;
    }

    async fn end_adoption(&self) -> Result<(), Why> {
        self.script(|world| {
            world.note("adopted");
            world.machines[self.plan.server].adopting = false;
            Ok(())
        })
        .await
    }
}
