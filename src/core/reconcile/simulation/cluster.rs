//! Performs the steps of making, changing and destroying a cluster on simulated servers. The loop is the one that ships:
//! [`crate::core::reconcile::cluster`]. All servers are worked on at once, each at its own moment.

mod view;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use async_trait::async_trait;
use futures::future::join_all;

use super::call::{Outcome, Why};
use super::etcd::Simulation;
use super::machine::{Machine, Ports, Server, Servers};
use super::shared::Shared;
use super::turn::{Process, name, servers};
use crate::core::membership::bootstrap::{ObservedServer, ServerContents, is_bootstrapped};
use crate::core::membership::bootstrap_phase::BootstrapPhase;
use crate::core::membership::{k3s, server_location};
use crate::core::reconcile::cleanup::{
    Cause, CleanupBackend, CleanupReport, Failure, Left, Members, clean_up_all_servers, remaining,
};
use crate::core::reconcile::cluster::{self, Before, Change, ClusterOutcome, Kind, reconcile_cluster};
use view::View;

const WITHIN: Duration = Duration::from_secs(60);

/// A change of the cluster that was planned.
#[derive(Clone, Debug)]
pub(super) enum ClusterCall {
    /// Creates the cluster, after clearing the leftovers of a failed create.
    Create {
        ports: Ports,
        tainted_cluster: Option<Previous>,
    },
    Update {
        ports: Ports,
        before: Previous,
        places: Places,
        /// Servers whose members are to have another port for peers.
        moved: Servers,
    },
    Delete(Previous),
}

/// The mistakes in the addresses of a change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Places {
    /// Two servers that got each other's addresses.
    pub swapped: Option<(Server, Server)>,
    /// Servers whose peers can't reach their new addresses. The old ones still work.
    pub closed: Servers,
    /// Servers whose new addresses lead to empty machines. The old machines still run.
    pub emptied: Servers,
}

impl Places {
    /// The machine at whose address a server is.
    fn machine(&self, server: Server) -> Server {
        match self.swapped {
            Some((one, other)) if server == one => other,
            Some((one, other)) if server == other => one,
            _ => server,
        }
    }
}

/// The cluster as its state has it.
#[derive(Clone, Debug)]
pub(super) struct Previous {
    pub token: u32,
    pub servers: Servers,
    pub initial_members: Servers,
    /// Whether the plan has seen that it is founded.
    pub is_bootstrapped: bool,
    /// Whether the refresh has seen that its permits are gone.
    pub stranded: bool,
    pub recovers: bool,
}

/// The outcome that goes into the state.
#[derive(Debug, Default)]
pub(super) struct Made {
    /// The leftovers of a failed create were cleared.
    pub cleaned_up_tainted: bool,
    pub wrote: bool,
    pub is_bootstrapped: bool,
    pub stranded: bool,
    pub initial_members: Option<Servers>,
    /// Servers that don't have their view.
    pub unwritten: Servers,
    /// Servers that are still the cluster's.
    pub remaining: Servers,
}

/// The servers in the form that the decision on founding takes.
pub(super) fn bootstrap_decision_input(
    world: &Simulation,
    servers: &Servers,
    ports: &Ports,
) -> BTreeMap<String, ObservedServer> {
    let seen = |server: &Server| match &world.machines[*server] {
        machine if machine.up => ObservedServer::Reachable(holding(machine, ports)),
        _ => ObservedServer::Unreachable("down".to_owned()),
    };
    servers.iter().map(|server| (name(*server), seen(server))).collect()
}

fn holding(machine: &Machine, ports: &Ports) -> ServerContents {
    ServerContents {
        cluster_token: machine.token.map(|token| token.to_string()),
        has_bootstrap_permit: machine.permit.is_some() && machine.permit_peers == *ports,
        member_data_dir: machine.log.map(|_| "data".to_owned()),
        initial_members: Some(machine.bootstrap_peers.keys().copied().map(name).collect())
            .filter(|founders: &BTreeSet<_>| !founders.is_empty()),
        has_bootstrapped_marker: machine.has_bootstrapped_marker,
        ports_in_use: Vec::new(),
        token_file_is_damaged: machine.has_damaged_token(),
        unmounted_mount_point: machine.missing_mount(),
    }
}

/// The phase after a refresh.
pub(super) fn refreshed(
    world: &Simulation,
    phase: BootstrapPhase,
    token: u32,
    founders: &Servers,
    ports: &Ports,
) -> BootstrapPhase {
    let (token, servers) = (token.to_string(), &ports.keys().copied().collect());
    match world.k3s {
        true => phase.refresh_k3s(&token, &world.k3s_on_all(servers)).phase,
        false => {
            phase
                .refresh_etcd(
                    &token,
                    &names(founders),
                    &bootstrap_decision_input(world, servers, ports),
                )
                .phase
        }
    }
}

/// Whether the cluster was founded, as far as its servers tell.
pub(super) fn is_known(world: &Simulation, token: u32, founders: &Servers, servers: &Servers) -> Option<bool> {
    if world.k3s {
        return k3s::is_bootstrapped(&world.k3s_on_all(servers));
    }
    is_bootstrapped(
        &token.to_string(),
        &names(founders),
        &bootstrap_decision_input(world, servers, &Ports::new()),
    )
}

pub(super) fn names(servers: &Servers) -> BTreeSet<String> {
    servers.iter().copied().map(name).collect()
}

impl ClusterCall {
    pub(super) async fn run(&self, simulation: &Shared, process: &Process, token: u32) -> (Made, Outcome) {
        let on = |previous| Cluster::from_prior_state(previous, simulation, process);
        match self {
            Self::Delete(previous) => (Made::default(), on(previous).delete().await),
            Self::Create { ports, tainted_cluster } => {
                if let Some(previous) = tainted_cluster {
                    let outcome = on(previous).delete().await;
                    if !matches!(outcome, Outcome::Done) {
                        return (Made::default(), outcome);
                    }
                }
                let new = Cluster {
                    simulation,
                    process,
                    token,
                    previous: None,
                };
                let (made, outcome) = new.create_or_update(ports, &Places::default(), &Servers::new()).await;
                let tainted_cluster = tainted_cluster.is_some();
                (
                    Made {
                        cleaned_up_tainted: tainted_cluster,
                        ..made
                    },
                    outcome,
                )
            }
            Self::Update {
                ports,
                before,
                places,
                moved,
            } => on(before).create_or_update(ports, places, moved).await,
        }
    }
}

struct Cluster<'a> {
    simulation: &'a Shared,
    process: &'a Process,
    token: u32,
    previous: Option<&'a Previous>,
}

impl<'a> Cluster<'a> {
    fn from_prior_state(previous: &'a Previous, simulation: &'a Shared, process: &'a Process) -> Self {
        Self {
            simulation,
            process,
            token: previous.token,
            previous: Some(previous),
        }
    }

    async fn delete(&self) -> Outcome {
        let servers = self.previous.map(|previous| names(&previous.servers));
        outcome(&clean_up_all_servers(self, &servers.unwrap_or_default()).await)
    }

    async fn create_or_update(&self, ports: &Ports, places: &Places, moved: &Servers) -> (Made, Outcome) {
        let servers: &Servers = &ports.keys().copied().collect();
        let place = |server: &Server| {
            let place = server_location::LocatedServer {
                network: "A".to_owned(),
                private_address: address(places.machine(*server)),
                public_address: None,
                is_new_or_moved: false,
                machine: None,
            };
            (name(*server), place)
        };
        let before = self.previous;
        let is_new = |server: &&Server| {
            before.is_none_or(|before| !before.servers.contains(*server))
                || places.machine(**server) != **server
                || places.emptied.contains(*server)
        };
        let kind = match self.simulation.lock().k3s {
            true => Kind::K3s {
                stranded: before.is_some_and(|before| before.stranded),
            },
            false => Kind::Etcd,
        };
        let change = Change {
            kind,
            token: self.token.to_string(),
            servers: servers.iter().map(place).collect(),
            before: before.map(|before| Before {
                servers: names(&before.servers),
                initial_members: names(&before.initial_members),
                stranded: before.stranded,
                recovers: before.recovers,
            }),
            fresh: servers
                .iter()
                .filter(|server| kind == Kind::Etcd && is_new(server))
                .copied()
                .map(name)
                .collect(),
            moved: names(moved),
            reroutes: !places.closed.is_empty() || self.has_new_address(servers),
            relocated: names(&places.emptied),
            renewed: self.renewed(servers),
        };
        let view = View {
            cluster: self,
            servers,
            ports,
            places,
            change: &change,
            borrowed: false.into(),
        };
        let done = reconcile_cluster(&view, &self.process.session, &change, WITHIN).await;
        self.simulation.lock().cluster_changed(&done);
        let outcome = match &done.error {
            Some(obstacle) => Outcome::Failed(why(obstacle)),
            None if !done.failed.is_empty() || !done.not_brought.is_empty() => Outcome::Failed(Why::Unreached),
            None => outcome(&done.left),
        };
        (made(&done), outcome)
    }

    /// Whether one of these servers has an outdated address of another one.
    fn has_new_address(&self, servers: &Servers) -> bool {
        let world = self.simulation.lock();
        let now = world.addresses(servers);
        let mut views = servers.iter().flat_map(|server| &world.machines[*server].view);
        self.previous.is_some() && views.any(|(other, address)| now.get(other).is_some_and(|now| now != address))
    }

    /// The empty machines of a k3s cluster. They have got other private addresses, unless the user would have to start servers by hand for that.
    fn renewed(&self, servers: &Servers) -> BTreeSet<String> {
        let world = self.simulation.lock();
        let Some(previous) = self.previous.filter(|_| world.k3s) else {
            return BTreeSet::new();
        };
        let is_empty = |server: &Server| {
            let machine = &world.machines[*server];
            machine.up && machine.log.is_none() && !machine.runs() && machine.missing_mount().is_none()
        };
        let renewed = servers.intersection(&previous.servers).copied().filter(is_empty);
        let renewed = renewed.map(name).collect();
        let survey = world.survey(&previous.servers, Server::MAX);
        match survey
            .map(|survey| k3s::addresses::old_member_ids_to_remove(&survey.to_member_list(&previous.servers), &renewed))
        {
            Some(Ok(listed)) if !listed.is_empty() => renewed,
            _ => BTreeSet::new(),
        }
    }

    /// Does something on each server, at its own moment.
    async fn on_each<T>(
        &self,
        names: &BTreeSet<String>,
        places: &Places,
        work: impl Fn(Server, &mut Simulation) -> Result<T, Failure>,
    ) -> BTreeMap<String, Result<T, Failure>> {
        let work = &work;
        let all = servers(names).into_iter().map(|server| async move {
            self.simulation.moment().await;
            let failed = |cause| Failure {
                cause,
                why: "down".to_owned(),
            };
            if self.process.stop.is_cancelled() {
                return (name(server), Err(failed(Cause::Failed)));
            }
            let mut world = self.simulation.lock();
            let machine = places.machine(server);
            let outcome = match world.machines[machine].up {
                true => work(machine, &mut world),
                false => Err(failed(Cause::Unreached)),
            };
            (name(server), outcome)
        });
        join_all(all).await.into_iter().collect()
    }
}

/// The server goes down in the middle of a script.
fn went_down(server: Server, world: &mut Simulation) -> Failure {
    world.machines[server].go_down();
    world.faults += 1;
    world.unsettled = true;
    Failure {
        cause: Cause::CutOff,
        why: "went down".to_owned(),
    }
}

fn address(server: Server) -> IpAddr {
    Ipv4Addr::new(10, 0, 0, u8::try_from(server).unwrap_or(u8::MAX)).into()
}

fn made(done: &ClusterOutcome<()>) -> Made {
    let unwritten = done.unwritten.keys().chain(done.failed.keys());
    Made {
        cleaned_up_tainted: false,
        wrote: done.wrote,
        is_bootstrapped: done.is_bootstrapped,
        stranded: done.stranded,
        initial_members: done.initial_members.as_ref().map(servers),
        unwritten: servers(unwritten),
        remaining: servers(&remaining(&done.left)),
    }
}

fn why(obstacle: &cluster::ReconcileClusterError) -> Why {
    match obstacle {
        cluster::ReconcileClusterError::BootstrapRefused(reasons) => {
            Why::BootstrapRefused(reasons.values().flatten().cloned().collect())
        }
        cluster::ReconcileClusterError::ServerRemovalRefused(refused) => {
            Why::ServerRemovalRefused(refused.values().cloned().collect())
        }
        obstacle => Why::Cluster(format!("{obstacle:?}")),
    }
}

/// How it came out that the cluster was taken off servers.
fn outcome(left: &[(String, Left)]) -> Outcome {
    let why = left.iter().find_map(|(_, left)| match left {
        Left::Ran(cleared) if cleared.runs => Some(Why::StillInUse),
        Left::Ran(cleared) if cleared.holds.is_some() => Some(Why::HoldsData),
        Left::Ran(_) | Left::Behind(_) => None,
        Left::Failed(_) => Some(Why::Unreached),
        Left::Untouched(why) => Some(Why::Cluster(format!("{why:?}"))),
    });
    why.map_or(Outcome::Done, Outcome::Failed)
}

#[async_trait]
impl CleanupBackend for Cluster<'_> {
    async fn is_bootstrapped(&self) -> Option<bool> {
        self.simulation.moment().await;
        match self.previous {
            None => Some(false),
            Some(previous) if previous.is_bootstrapped => Some(true),
            Some(previous) => is_known(
                &self.simulation.lock(),
                self.token,
                &previous.initial_members,
                &previous.servers,
            ),
        }
    }

    /// `clear.sh` on each server.
    async fn clean_up(
        &self,
        names: &BTreeSet<String>,
        members: Members,
    ) -> BTreeMap<String, Result<CleanupReport, Failure>> {
        let token = self.token;
        let clear = |server: Server, world: &mut Simulation| {
            let machine = &world.machines[server];
            let mut cleared = CleanupReport::default();
            if let Some(other) = machine.token.filter(|other| *other != token) {
                cleared.other = Some(other.to_string());
                return Ok(cleared);
            }
            if members == Members::RefuseRunning && machine.left_running {
                world.machines[server].rest();
            }
            let machine = &world.machines[server];
            if members != Members::Take && machine.runs() {
                cleared.runs = true;
                return Ok(cleared);
            }
            let needed = members == Members::RefuseRunning && machine.has_bootstrapped_marker && !machine.resting;
            if (members == Members::Refuse || needed) && machine.log.is_some() {
                cleared.holds = Some("data".to_owned());
                return Ok(cleared);
            }
            let cut = std::mem::take(&mut world.machines[server].cut);
            if !cut || world.chance.once_in(2) {
                if let Err(violation) = world.may_take_data(server) {
                    world.violated(violation);
                }
                world.machines[server].clean_up_cluster();
            }
            if cut {
                world.note("cut off while it was cleared");
                return Err(went_down(server, world));
            }
            Ok(cleared)
        };
        self.on_each(names, &Places::default(), clear).await
    }
}
