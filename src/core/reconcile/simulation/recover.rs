//! Performs the steps of a recovery on simulated servers. The order is the one that ships: [`crate::core::reconcile::recover`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use async_trait::async_trait;

use super::etcd::Simulation;
use super::history::{History, Listed, initial_member_id, voters};
use super::machine::{Log, Process, Server, Servers};
use super::shared::Shared;
use super::turn::{name, servers};
use crate::core::membership::recovery::{ObservedServer, RecoveryRequest, ServerContents};
use crate::core::membership::voters::MembershipReport;
use crate::core::reconcile::cleanup::{Cause, Failure};
use crate::core::reconcile::recover::Backend;

pub(super) struct Recovering<'a> {
    pub simulation: &'a Shared,
    pub servers: Servers,
    pub lost: Servers,
    pub survivor: Server,
    /// The cluster that lost its quorum.
    pub history: usize,
    pub token: u32,
}

impl Simulation {
    /// `ask` of `fleet/members/own_list.rs`.
    pub(super) fn query_membership_report(&self, server: Server) -> Option<MembershipReport> {
        let log = self.machines[server].running_log()?;
        if log.length == 0 {
            return Some(MembershipReport::NoEntryApplied);
        }
        let list = self.histories[log.history].list_at(log.length);
        Some(match list.get(&log.id).is_none_or(|own| own.voter) {
            true => MembershipReport::Voters(voters(list).map(|(_, one)| name(one.server)).collect()),
            false => MembershipReport::IsLearner,
        })
    }
}

impl Recovering<'_> {
    /// The servers that are not lost, and have whole data of the old cluster.
    pub(super) fn with_old_data(&self, world: &Simulation) -> Servers {
        let has_data = |server: &Server| {
            world.machines[*server]
                .whole_log()
                .is_some_and(|log| log.history == self.history)
        };
        self.servers.difference(&self.lost).copied().filter(has_data).collect()
    }

    pub(super) async fn observe_servers(&self) -> BTreeMap<String, ObservedServer> {
        self.simulation.moment().await;
        let world = self.simulation.lock();
        let seen = |server: Server| match &world.machines[server] {
            machine if !self.servers.contains(&server) && machine.runs() => ObservedServer::LiveVoterNotInState,
            machine if self.servers.contains(&server) && machine.up => ObservedServer::Reachable(ServerContents {
                adoption_is_unfinished: machine.foreign || machine.adopting,
                member: machine.observe_member(),
                membership_report: world.query_membership_report(server),
                revision: None,
                nested_mount_point: None,
                has_recovered_data: machine.log.is_some_and(|log| log.history != self.history),
            }),
            _ => ObservedServer::Unreachable("down".to_owned()),
        };
        let said: Vec<MembershipReport> = self
            .servers
            .iter()
            .filter_map(|server| world.query_membership_report(*server))
            .collect();
        (&self.servers | &servers(said.iter().filter_map(MembershipReport::voters).flatten()))
            .iter()
            .map(|server| (name(*server), seen(*server)))
            .collect()
    }

    /// A script. The server may go down before it has any effect, or before it answers.
    pub(super) async fn on(&self, server: Server, run: impl FnOnce(&mut Simulation)) -> Result<(), String> {
        self.simulation.moment().await;
        let mut world = self.simulation.lock();
        if !world.machines[server].up {
            return Err("down".to_owned());
        }
        if !world.machines[server].cut || world.chance.once_in(2) {
            run(&mut world);
        }
        world.survives(server).map_err(|_| "went down".to_owned())
    }
}

#[async_trait]
impl Backend for Recovering<'_> {
    type Reader = ();

    async fn observe(&self, _: &RecoveryRequest) -> BTreeMap<String, ObservedServer> {
        self.observe_servers().await
    }

    async fn fence(&self, _: &RecoveryRequest, names: &BTreeSet<String>) -> BTreeMap<String, Failure> {
        let mut failed = BTreeMap::new();
        for server in servers(names) {
            let fenced = self.on(server, |world| {
                let of = &world.histories[self.history];
                let with_data = self.with_old_data(world);
                let has_own_data = |(id, one): &(_, &Listed)| {
                    with_data.contains(&one.server) && world.machines[one.server].log.is_some_and(|log| log.id == *id)
                };
                if voters(of.list()).filter(has_own_data).count() >= of.quorum() {
                    world.violated(format!("s{server} is fenced, and a quorum still has its data"));
                }
                let machine = &mut world.machines[server];
                machine.end(Process::Stopped);
                (machine.enabled, machine.log, machine.token) = (false, None, Some(self.token));
            });
            failed.extend(fenced.await.err().map(|why| {
                (
                    name(server),
                    Failure {
                        cause: Cause::CutOff,
                        why,
                    },
                )
            }));
        }
        failed
    }

    async fn read_log(&self, _: &RecoveryRequest) -> Result<(), String> {
        let starts = |world: &mut Simulation| {
            let is_old = world.machines[self.survivor]
                .log
                .is_some_and(|log| log.history == self.history);
            if let Some(Err(violation)) = is_old.then(|| world.restart(self.survivor)) {
                world.violated(violation);
            }
        };
        self.on(self.survivor, starts).await?;
        let machine = &self.simulation.lock().machines[self.survivor];
        let is_made = machine.log.is_some_and(|log| log.history != self.history);
        (is_made || machine.runs())
            .then_some(())
            .ok_or_else(|| "it does not start".to_owned())
    }

    async fn remake(&self, _: &RecoveryRequest, (): ()) -> Result<(), String> {
        let survivor = self.survivor;
        self.on(survivor, |world| {
            if let Some(other) = self.with_old_data(world).iter().find(|other| **other != survivor) {
                world.violated(format!(
                    "s{survivor} is recovered, and s{other} can still vote in the old cluster"
                ));
            }
            let machine = &mut world.machines[survivor];
            if let Some((log, files)) = machine.log.zip(machine.files)
                && log.history == self.history
            {
                machine.log = Some(Log {
                    history: world.histories.len(),
                    id: initial_member_id(survivor),
                    length: 1,
                    ..log
                });
                machine.token = Some(self.token);
                world.histories[self.history].over = true;
                world
                    .histories
                    .push(History::new(self.token, &[(survivor, files.port)].into()));
            }
            if let Err(violation) = world.restart(survivor) {
                world.violated(violation);
            }
        })
        .await
    }

    async fn until_it_leads(&self, _: &RecoveryRequest) -> Result<(), String> {
        tokio::time::sleep(Duration::from_secs(20)).await;
        let leads = self.simulation.lock().machines[self.survivor].knows_leader;
        leads.then_some(()).ok_or_else(|| "no leader".to_owned())
    }
}
