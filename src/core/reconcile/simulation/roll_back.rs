//! Performs the steps of a rollback on simulated servers. The order is the one that ships: [`crate::core::reconcile::roll_back`].

use std::collections::BTreeMap;

use async_trait::async_trait;

use super::etcd::Simulation;
use super::machine::{Process, Server};
use super::recover::Recovering;
use super::turn::{name, servers};
use crate::core::membership::rollback::{
    InstalledMember, ObservedServers, RollbackRecord, RollbackRequest, RollbackServerFacts, RollbackSteps,
};
use crate::core::reconcile::cleanup::{Cause, Failure};
use crate::core::reconcile::roll_back::Backend;

/// Its `servers` are the old and the planned ones. It has no survivor.
pub(super) struct RollingBack<'a>(pub Recovering<'a>);

pub(super) fn first(record: &RollbackRecord) -> Server {
    servers([&record.first_server]).pop_first().expect("a server")
}

#[async_trait]
impl Backend for RollingBack<'_> {
    async fn observe(&self, _: &RollbackRequest) -> ObservedServers {
        let servers = self.0.observe_servers().await;
        let world = self.0.simulation.lock();
        let facts = self.0.servers.iter().map(|server| {
            let machine = &world.machines[*server];
            let facts = RollbackServerFacts {
                installed: machine.files.map(|files| InstalledMember {
                    minor_version: files.minor,
                    quota_bytes: u64::MAX,
                }),
                record: machine.rollback.clone(),
                ..RollbackServerFacts::default()
            };
            (name(*server), facts)
        });
        ObservedServers {
            servers,
            facts: facts.collect(),
        }
    }

    async fn upload(&self, record: &RollbackRecord) -> Result<(), String> {
        self.0.on(first(record), |_| {}).await
    }

    async fn restore(&self, record: &RollbackRecord) -> Result<(), String> {
        self.0.on(first(record), |_| {}).await
    }

    async fn fence(&self, steps: &RollbackSteps) -> BTreeMap<String, Failure> {
        let mut failed = BTreeMap::new();
        for server in servers(&steps.servers_to_stop) {
            let fence = |world: &mut Simulation| {
                let machine = &mut world.machines[server];
                let is_new = machine.log.is_some_and(|log| log.history != self.0.history);
                machine.end(Process::Stopped);
                (machine.enabled, machine.log, machine.token) = (false, None, Some(self.0.token));
                (machine.permit, machine.alone, machine.rollback) = (None, false, Some(steps.record.clone()));
                if is_new {
                    world.violated(format!("s{server} loses the data of the new cluster"));
                }
            };
            if let Err(why) = self.0.on(server, fence).await {
                let cause = Cause::CutOff;
                failed.insert(name(server), Failure { cause, why });
            }
        }
        failed
    }

    async fn start(&self, record: &RollbackRecord) -> Result<(), String> {
        let server = first(record);
        let start = |world: &mut Simulation| {
            let restored = match (world.machines[server].log, world.machines[server].files) {
                (None, Some(files)) => world.restore_alone(server, self.0.token, files),
                _ => Ok(()),
            };
            world.machines[server].enabled = true;
            if let Err(violation) = restored.and_then(|()| world.restart(server)) {
                world.violated(violation);
            }
        };
        self.0.on(server, start).await
    }

    async fn permit(&self, record: &RollbackRecord) -> Result<(), String> {
        let permit = |world: &mut Simulation| {
            world.histories[self.0.history].over = true;
            let machine = &mut world.machines[first(record)];
            (machine.permit, machine.alone) = (Some(self.0.token), true);
        };
        self.0.on(first(record), permit).await
    }
}
