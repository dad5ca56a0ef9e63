//! A cluster that is made or changed, on simulated servers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;

use super::{Cluster, Places, address, holding, names, went_down};
use crate::core::membership::k3s::ObservedServer;
use crate::core::membership::k3s::data_ownership::servers_with_recognized_data;
use crate::core::membership::member_list::MemberList;
use crate::core::membership::preflight::{self, DialOutcome, DialedPair, PreflightMeasurements};
use crate::core::membership::rerouting::NewPathTest;
use crate::core::membership::server_location::{self, LocationError};
use crate::core::reconcile::cleanup::{Cause, CleanupBackend, CleanupReport, Failure, Members};
use crate::core::reconcile::cluster::{Backend, Change, Each, Observed, ObservedFleet, Permit};
use crate::core::reconcile::limits::Limits;
use crate::core::reconcile::ports::Admin;
use crate::core::reconcile::simulation::etcd::{Simulation, Survey};
use crate::core::reconcile::simulation::leave::HeldLock;
use crate::core::reconcile::simulation::machine::{Ports, Server, Servers};
use crate::core::reconcile::simulation::turn::name;

/// The cluster as it is to be.
pub(super) struct View<'a> {
    pub cluster: &'a Cluster<'a>,
    pub servers: &'a Servers,
    pub ports: &'a Ports,
    pub places: &'a Places,
    pub change: &'a Change,
    /// Whether an observed server had a certificate to lend.
    pub borrowed: AtomicBool,
}

#[async_trait]
impl CleanupBackend for View<'_> {
    async fn is_bootstrapped(&self) -> Option<bool> {
        self.cluster.is_bootstrapped().await
    }

    async fn clean_up(
        &self,
        names: &BTreeSet<String>,
        members: Members,
    ) -> BTreeMap<String, Result<CleanupReport, Failure>> {
        self.cluster.clean_up(names, members).await
    }
}

#[async_trait]
impl Admin for View<'_> {
    type Survey = Survey;
    type Lock = HeldLock;
    type Error = String;

    async fn survey(&self, _: Option<&str>) -> Result<Option<Survey>, String> {
        self.cluster.simulation.moment().await;
        let previous = self.cluster.previous.filter(|_| self.borrowed.load(Ordering::Relaxed));
        Ok(previous.and_then(|previous| self.cluster.simulation.lock().survey(&previous.servers, Server::MAX)))
    }

    fn list(&self, survey: &Survey) -> MemberList {
        survey.to_member_list(self.cluster.previous.map_or(self.servers, |previous| &previous.servers))
    }

    async fn lock(&self, survey: &Survey, limits: &Limits) -> Result<HeldLock, String> {
        let lock = self
            .cluster
            .simulation
            .take_lock(self.cluster.process, survey, limits)
            .await;
        lock.map_err(|why| format!("{why:?}"))
    }
}

impl View<'_> {
    /// The addresses of the servers in `emptied` lead to empty machines.
    async fn observe_each(&self, names: &BTreeSet<String>, emptied: &Servers) -> Each {
        let observe = |server: Server, world: &mut Simulation| {
            if emptied.contains(&server) {
                return Ok(Observed::default());
            }
            let machine = &world.machines[server];
            let mut holding = holding(machine, self.ports);
            if machine.port_taken && (!machine.runs() || self.change.moved.contains(&name(server))) {
                holding.ports_in_use.push((2380, "nginx".to_owned()));
            }
            Ok(Observed {
                holding,
                runs: machine.runs(),
                machine: server_location::MachineIdentity {
                    system_id: Some(format!("machine {server}")),
                    member_name: machine.files.map(|_| name(server)),
                    other_cluster_token: None,
                    interface_addresses: BTreeSet::from([address(server)]),
                },
                aside: Vec::new(),
            })
        };
        let seen = self.cluster.on_each(names, self.places, observe).await.into_iter();
        seen.map(|(name, seen)| (name, seen.map_err(|failure| failure.why)))
            .collect()
    }
}

/// `backend/k3s/cluster/own_data.rs`. Each cluster has an authority of its own.
fn recognise(world: &Simulation, token: u32, servers: &mut BTreeMap<String, ObservedServer>) {
    let authorities: BTreeMap<String, String> = world
        .machines
        .iter()
        .enumerate()
        .filter_map(|(server, machine)| Some((name(server), machine.log?.history.to_string())))
        .collect();
    let reached = servers.iter().filter_map(|(name, seen)| match seen {
        ObservedServer::Reachable(holding) => {
            Some((name.as_str(), (holding, authorities.get(name).map(String::as_str))))
        }
        ObservedServer::Unreachable(_) => None,
    });
    let own = servers_with_recognized_data(&token.to_string(), servers.len(), &reached.collect());
    for name in own.into_iter().map(str::to_owned).collect::<Vec<_>>() {
        if let Some(ObservedServer::Reachable(holding)) = servers.get_mut(&name) {
            holding.cluster_id = Some(token.to_string());
        }
    }
}

#[async_trait]
impl Backend for View<'_> {
    type Observations = ObservedFleet;
    type Snapshot = ();

    async fn read_snapshot(&self) -> Result<Option<()>, String> {
        Ok(self.cluster.simulation.lock().restores.then_some(()))
    }

    async fn observe(&self, leave: &BTreeSet<String>) -> ObservedFleet {
        let each = |names| self.observe_each(names, &self.places.emptied);
        let staying = names(self.servers);
        let (staying, leaving) = tokio::join!(each(&staying), each(leave));
        let mut k3s = self.cluster.simulation.lock().k3s_on_all(self.servers);
        for (name, _) in staying.iter().filter(|(_, seen)| seen.is_err()) {
            k3s.insert(name.clone(), ObservedServer::Unreachable("down".to_owned()));
        }
        if self.cluster.previous.is_some() {
            recognise(&self.cluster.simulation.lock(), self.cluster.token, &mut k3s);
        }
        let lends = staying
            .values()
            .chain(leaving.values())
            .flatten()
            .any(|seen| seen.machine.member_name.is_some());
        self.borrowed.store(lends, Ordering::Relaxed);
        ObservedFleet { staying, leaving, k3s }
    }

    fn fleet(&self, look: &ObservedFleet) -> ObservedFleet {
        look.clone()
    }

    async fn find_misdirected_addresses(
        &self,
        _: &Self::Observations,
        _: &Each,
    ) -> BTreeMap<String, Vec<LocationError>> {
        BTreeMap::new()
    }

    async fn observe_old_machines(&self, names: &BTreeSet<String>) -> Each {
        self.observe_each(names, &Servers::new()).await
    }

    /// Only the paths to [`Places::closed`] are returned: after any other change of an address, the old path is dead.
    async fn try_new_paths(&self, _: &ObservedFleet, _: &BTreeSet<String>) -> Vec<NewPathTest> {
        self.cluster.simulation.moment().await;
        let world = self.cluster.simulation.lock();
        let pairs = self
            .servers
            .iter()
            .flat_map(|from| self.places.closed.iter().map(move |to| (*from, *to)));
        let working =
            pairs.filter(|(from, to)| from != to && world.machines[*to].runs() && world.are_connected(*from, *to));
        let path = |(from, to)| NewPathTest {
            pair: DialedPair {
                from: name(from),
                to: name(to),
                address: address(to).to_string(),
                port: 2380,
                may_be_at_different_sites: false,
                uses_ssh_link: false,
                expected_sources: Vec::new(),
                outcome: DialOutcome::PortClosed("no answer".to_owned()),
            },
            listens_only_after_restart: false,
        };
        working.map(path).collect()
    }

    async fn preflight(&self, look: &ObservedFleet, fresh: &BTreeSet<String>) -> PreflightMeasurements {
        self.cluster.simulation.moment().await;
        let tried = |name: &&String| fresh.contains(*name) || self.change.moved.contains(*name);
        let servers = look.staying.iter().filter(|(name, _)| tried(name));
        let servers = servers.filter_map(|(name, seen)| {
            let found = preflight::ServerMeasurements {
                ports_in_use: seen.as_ref().ok()?.holding.ports_in_use.clone(),
                ..preflight::ServerMeasurements::default()
            };
            Some((name.clone(), found))
        });
        PreflightMeasurements {
            servers: servers.collect(),
            ..PreflightMeasurements::default()
        }
    }

    async fn retire(&self, survey: &Survey, id: u64) -> Result<(), String> {
        self.cluster.simulation.moment().await;
        let (mut world, id) = (self.cluster.simulation.lock(), u32::try_from(id).unwrap_or(u32::MAX));
        let locked = world.has_lock(survey.history, self.cluster.process.number);
        if let Err(violation) = world.may_remove(survey.history, id, survey, locked) {
            world.violated(violation);
        }
        world.note("previous member retired");
        world.remove(survey.history, id).then_some(()).ok_or_else(String::new)
    }

    async fn end_preflight(&self, _: &ObservedFleet) {}

    async fn upload_snapshot(&self, (): &()) -> BTreeMap<String, String> {
        let bring = |server: Server, world: &mut Simulation| {
            world.machines[server].snapshot = true;
            Ok(())
        };
        let brought = self
            .cluster
            .on_each(&names(self.servers), self.places, bring)
            .await
            .into_iter();
        brought
            .filter_map(|(name, brought)| Some((name, brought.err()?.why)))
            .collect()
    }

    /// `prepare` on each server.
    async fn write(
        &self,
        look: Option<&ObservedFleet>,
        permit: Option<Permit<'_, ()>>,
    ) -> BTreeMap<String, Result<(), Failure>> {
        let token = self.cluster.token;
        {
            let mut world = self.cluster.simulation.lock();
            let previous = self.cluster.previous.map(|previous| &previous.servers);
            if let Err(violation) = world.may_write(self.change, look, permit.is_some(), previous) {
                world.violated(violation);
            }
            if !self.places.closed.is_empty() || !self.places.emptied.is_empty() {
                world.violated(format!("views are written with {:?}", self.places));
            }
        }
        let write = |server: Server, world: &mut Simulation| {
            let mut view = world.addresses(self.servers);
            if let Some(previous) = self
                .cluster
                .previous
                .filter(|previous| permit.is_none() && !previous.recovers)
            {
                let known = &previous.servers | self.servers;
                view.extend(
                    world.machines[server]
                        .view
                        .iter()
                        .filter(|(other, _)| world.keeps_hosts_file_entry(**other, &known)),
                );
            }
            let machine = &mut world.machines[server];
            if std::mem::take(&mut machine.full) {
                world.note("view not written");
                return Err(Failure {
                    cause: Cause::Failed,
                    why: "its disk is full".to_owned(),
                });
            }
            machine.view = view;
            if world.k3s {
                machine.token = Some(token);
            }
            let permit = permit.filter(|permit| permit.initial_members.contains(&name(self.places.machine(server))));
            if permit.is_some() {
                if machine.log.is_some() {
                    // `not_founded.sh`: another run has founded it meanwhile.
                    return Err(Failure {
                        cause: Cause::Failed,
                        why: "started meanwhile".to_owned(),
                    });
                }
                machine.token = Some(token);
            }
            if std::mem::take(&mut machine.cut) {
                return Err(went_down(server, world));
            }
            if let Some(permit) = permit {
                if let Err(violation) = world.check_bootstrap_invariants(token, self.ports) {
                    world.violated(violation);
                }
                let machine = &mut world.machines[server];
                machine.restores = permit.snapshot.is_some();
                machine.bootstrap_peers.clear();
                machine.has_bootstrapped_marker = false;
                machine.permit = Some(token);
                machine.permit_peers.clone_from(self.ports);
            }
            Ok(())
        };
        self.cluster.on_each(&names(self.servers), self.places, write).await
    }
}
