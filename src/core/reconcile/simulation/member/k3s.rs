//! The operations of k3s, on simulated servers.

use std::collections::BTreeMap;

use futures::future::join_all;

use super::*;
use crate::core::membership::k3s::step::UnlistedReason;
use crate::core::membership::k3s::{OtherServerState, shared_options};
use crate::core::reconcile::member::k3s::ObservedFleet;
use crate::core::reconcile::simulation::turn::server;

impl Member<'_> {
    /// `install::start`: files, permit, and a restart.
    pub(super) fn start_k3s(&self, world: &mut Simulation, start: StartMode) -> Result<(), Why> {
        let server = self.plan.server;
        let machine = &mut world.machines[server];
        (machine.restart_pending, machine.resting) = (true, false);
        machine.files = Some(self.plan.settings);
        machine.peers.clone_from(&self.plan.ports);
        machine.give_to(Some(self.plan.object.clone()));
        match start {
            StartMode::Bootstrap => (machine.permit, machine.joining) = (Some(self.token), None),
            StartMode::Join => (machine.permit, machine.joining) = (None, Some(List::new())),
            _ => {}
        }
        machine.enabled = true;
        world.survives(server)?;
        if let Err(violation) = world.restart(server) {
            world.violated(violation);
        }
        if start == StartMode::Restart && !world.machines[server].runs() {
            world.machines[server].lost_by = Some(self.process.number);
            world.note("not back from its restart");
            return Err(Why::NotStarted);
        }
        Ok(())
    }
}

#[async_trait]
impl member::k3s::Fleet for Member<'_> {
    /// Each server answers at its own moment.
    async fn observe_all(&self) -> ObservedFleet {
        let seen = self.plan.servers.iter().map(|server| async {
            self.simulation.moment().await;
            (name(*server), self.simulation.lock().k3s_on(*server))
        });
        ObservedFleet {
            servers: join_all(seen).await.into_iter().collect(),
            options: BTreeMap::new(),
        }
    }

    async fn others(&self) -> Vec<OtherServerState> {
        self.simulation.moment().await;
        let world = self.simulation.lock();
        let others = self.plan.servers.iter().filter(|other| **other != self.plan.server);
        let others = others
            .map(|other| &world.machines[*other])
            .filter(|machine| machine.up && machine.files.is_some());
        others
            .map(|machine| {
                if machine.runs() {
                    OtherServerState::Running
                } else {
                    OtherServerState::Stopped
                }
            })
            .collect()
    }

    async fn take_permit(&self, holder: &str) -> Result<bool, Why> {
        self.simulation.moment().await;
        let machine = &mut self.simulation.lock().machines[server(holder).expect("a server")];
        match machine.up {
            true => Ok(machine.permit.take().is_some()),
            false => Err(Why::Unreached),
        }
    }
}

#[async_trait]
impl member::k3s::Backend for Member<'_> {
    fn members(&self) -> usize {
        self.plan.servers.len()
    }

    fn options(&self) -> shared_options::SharedOptions {
        shared_options::SharedOptions::from_config(&BTreeMap::new())
    }

    async fn prepare(&self, _: &Machine) -> Result<Machine, Why> {
        self.observe().await
    }

    async fn fit_in(&self, _: &Machine) -> Result<(), Why> {
        Ok(())
    }

    fn unlisted(&self, _: &Survey) -> UnlistedReason {
        UnlistedReason::Removed
    }

    fn is_in_doubt(&self) -> bool {
        false
    }

    async fn until_ready(&self) -> Result<(), Why> {
        let ready = |world: &mut Simulation| {
            let votes = self
                .current_status(world)
                .is_some_and(|says| says.reported_role == ReportedRole::Voter);
            world.had_quorum.extend(votes.then_some(self.token));
            let machine = &mut world.machines[self.plan.server];
            machine.has_bootstrapped_marker |= votes;
            machine.joining.take_if(|_| votes);
            machine.restart_pending &= !votes;
            match machine.process {
                Runs::Failed | Runs::Stopped => Err(Why::NotStarted),
                Runs::Crashed | Runs::Running(_) => Ok(votes),
            }
        };
        while !self.script(ready).await? {
            if self.limits.remaining().is_zero() {
                return Err(Why::Late);
            }
            self.limits
                .pause(Duration::from_secs(1))
                .await
                .map_err(|_| Why::Stopped)?;
        }
        Ok(())
    }

    async fn note_started(&self) -> Result<(), Why> {
        self.script(|world| {
            if world.machines[self.plan.server].process == Runs::Failed {
                return Err(Why::NotStarted);
            }
            world.note("k3s started without a quorum");
            world.machines[self.plan.server].restart_pending = false;
            Ok(())
        })
        .await
    }
}
