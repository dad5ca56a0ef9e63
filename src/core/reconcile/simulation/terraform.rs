//! A model of Terraform and the blocks. It refreshes and plans like `blocks/resource/member/mod.rs`, `blocks/resource/cluster/mod.rs` and `plan.rs`. It makes the
//! calls in any order that Terraform may choose.

mod calls;
mod checks;
mod refresh;
mod state;
mod warnings;

use std::collections::BTreeMap;

use super::call::{Outcome, Why};
use super::cluster::{self, ClusterCall, Places, is_known};
use super::etcd::Simulation;
use super::machine::{Addresses, MemberSettings, Ports, Server, Servers};
use super::member::MemberPlan;
use super::turn::Process;
use crate::core::membership::bootstrap_phase::BootstrapPhase;
use crate::core::membership::joining::JoinRefusal;
use crate::core::membership::leaving::DeleteReason;
use crate::core::membership::object_id::TerraformObjectId;
use crate::core::membership::ordering::ClusterSize;

pub(super) use state::State;
use state::{ClusterState, MemberState};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Config {
    /// `servers` of the cluster.
    pub servers: Servers,
    /// `for_each` of the members.
    pub members: Servers,
    /// The same for all but the port.
    pub member_settings: MemberSettings,
    /// Where members listen for peers; 0 if nothing is said.
    pub ports: Ports,
    pub places: Places,
}

impl Config {
    /// The desired state of this server's member.
    pub(super) fn settings_for(&self, server: Server) -> MemberSettings {
        MemberSettings {
            port: self.ports.get(&server).copied().unwrap_or_default(),
            ..self.member_settings
        }
    }

    pub(super) fn has_same_desired_state(&self, other: &Self) -> bool {
        (&self.members, self.member_settings, self.ports()) == (&other.members, other.member_settings, other.ports())
    }

    fn ports(&self) -> Ports {
        let ports = self
            .servers
            .iter()
            .map(|server| (*server, self.settings_for(*server).port));
        ports.collect()
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Replace {
    pub members: Servers,
    /// Their successors are created before the delete (`create_before_destroy`).
    pub creates_first: bool,
    /// The block of all members gets another name, without `moved`.
    pub renamed: bool,
}

/// A call that is to be made.
enum Planned {
    Delete(Delete),
    Cluster(ClusterCall),
    Up(Server, Box<MemberPlan>, MemberState),
}

#[derive(Clone, Debug)]
struct Delete {
    server: Server,
    delete_reason: DeleteReason,
    servers: Servers,
    object: TerraformObjectId,
    /// Its block has another name than that of a member which comes. So neither waits for the other.
    orphan: bool,
    /// Whether this process has made a newer object of the same member.
    superseded: bool,
}

/// A call that was made, with what is to become of the state.
enum Made {
    Delete(Delete),
    Cluster(cluster::Made),
    Up(Server, Box<MemberPlan>, MemberState),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ActiveCall {
    /// Whether its object is an orphan.
    Delete(Server, bool),
    Cluster,
    Up,
}

pub(super) struct Run {
    pub state: State,
    /// Whether the cluster is known to be founded.
    is_bootstrapped: Option<bool>,
    after: Option<ClusterState>,
    token: u32,
    processes: Vec<Process>,
    parallelism: usize,
    /// `terraform destroy`, which refreshes in another process than it plans in.
    destroys: bool,
    todo: Vec<Planned>,
    active: BTreeMap<usize, ActiveCall>,
    /// Replaced members whose successors are created first.
    creates_first: Servers,
    next: usize,
    pub failed: Vec<(Option<Server>, Why)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PlanRefused {
    AllServersReplaced,
    Version,
    TwoApplies { running_minor: u64 },
    OlderState,
    Join(JoinRefusal),
}

impl Run {
    /// Refreshes and plans. `token` is for a cluster that is new.
    pub(super) fn plan(
        world: &mut Simulation,
        state: &State,
        config: Option<&Config>,
        replace: &Replace,
        token: u32,
        (processes, parallelism): (usize, usize),
    ) -> Result<Self, PlanRefused> {
        let mut state = state.clone();
        state.refresh(world);
        // Another run may have made members that this state does not have.
        let logs = state
            .members
            .iter()
            .filter_map(|(server, one)| Some((world.machines[*server].log?, *server, one)));
        world.owners = logs
            .map(|(log, server, one)| ((log.history, log.id, server), one.object.clone()))
            .collect();
        let addresses = world.addresses(&config.map(|config| config.servers.clone()).unwrap_or_default());
        let is_bootstrapped = state.cluster.as_ref().and_then(|cluster| match cluster.phase {
            BootstrapPhase::Bootstrapped => Some(true),
            _ => is_known(world, cluster.token, &cluster.initial_members, &cluster.servers),
        });
        if replace.renamed {
            let before = std::mem::take(&mut state.members).into_iter();
            let before = before.map(|(server, one)| (server, MemberState { orphan: true, ..one }));
            state.deposed.extend(before);
        }
        state.check_plan(world, config, &replace.members)?;
        let first = token * 8;
        let mut run = Self {
            token: state.cluster.as_ref().map_or(token, |cluster| cluster.token),
            state,
            is_bootstrapped,
            after: None,
            processes: (0..processes)
                .map(|number| Process::new(first + number as u32))
                .collect(),
            parallelism,
            destroys: config.is_none() && world.chance.once_in(2),
            todo: Vec::new(),
            active: BTreeMap::new(),
            creates_first: Some(&replace.members)
                .filter(|_| replace.creates_first)
                .cloned()
                .unwrap_or_default(),
            next: 0,
            failed: Vec::new(),
        };
        match config {
            None => run.plan_destroy(),
            Some(config) => run.plan_apply(config, addresses, &replace.members, token)?,
        }
        Ok(run)
    }

    fn plan_destroy(&mut self) {
        let members = self.state.members.iter();
        let members = members.map(|(server, one)| Planned::Delete(one.delete(*server, DeleteReason::PermanentRemoval)));
        self.todo = members.chain(self.state.deletes_of_deposed()).collect();
        if let Some(cluster) = &self.state.cluster {
            let previous = cluster.previous(self.is_bootstrapped);
            self.todo.push(Planned::Cluster(ClusterCall::Delete(previous)));
        }
    }

    fn plan_apply(
        &mut self,
        config: &Config,
        addresses: Addresses,
        replace: &Servers,
        token: u32,
    ) -> Result<(), PlanRefused> {
        let after = self.plan_cluster(config, addresses, token)?;
        self.todo.extend(self.state.deletes_of_deposed());
        for (server, one) in &self.state.members {
            let fate = match (config.members.contains(server), replace.contains(server)) {
                (false, _) => DeleteReason::PermanentRemoval,
                (true, true) if !self.creates_first.contains(server) => DeleteReason::Replacement,
                (true, _) => continue,
            };
            self.todo.push(Planned::Delete(one.delete(*server, fate)));
        }
        for server in &config.members {
            let prior = self.state.members.get(server).filter(|_| !replace.contains(server));
            let settings = config.settings_for(*server);
            let fresh = || TerraformObjectId::parse(&format!("{token}on{server}")).expect("one text");
            let object = prior.map_or_else(fresh, |prior| prior.object.clone());
            let planned = MemberState {
                object: object.clone(),
                servers: after.servers.clone(),
                ports: after.ports.clone(),
                addresses: after.addresses.clone(),
                initial_members: after.initial_members.clone(),
                settings,
                running_minor: config.member_settings.minor,
                runs: true,
                verified: true,
                unreached: false,
                drift: false,
                copied: false,
                joins_again: false,
                orphan: false,
                other_url: false,
            };
            let mut verify = true;
            if let Some(prior) = prior {
                let same = prior.ports == planned.ports
                    && prior.initial_members == planned.initial_members
                    && prior.addresses == planned.addresses;
                if same && prior.settings == planned.settings && prior.runs && prior.verified && !prior.drift {
                    continue;
                }
                if config.member_settings.minor.abs_diff(prior.running_minor) > 1 {
                    return Err(PlanRefused::Version);
                }
                verify = !(prior.runs && prior.verified) || prior.joins_again;
            }
            let up = MemberPlan {
                server: *server,
                servers: after.servers.clone(),
                ports: after.ports.clone(),
                initial_members: after.initial_members.clone(),
                settings,
                existed: prior.is_some(),
                object,
                verify,
                peer_url_differs: prior.is_some_and(|prior| prior.settings.port != settings.port || prior.other_url),
                peers_moved: prior.is_some_and(|prior| prior.has_other_addresses(&after.addresses)),
                size: ClusterSize {
                    prior_servers: prior.map_or(&after.servers, |prior| &prior.servers).len(),
                    planned_servers: after.servers.len(),
                },
                suspect: prior.is_some_and(|prior| prior.copied),
            };
            self.todo.push(Planned::Up(*server, Box::new(up), planned));
        }
        self.after = Some(after);
        Ok(())
    }

    /// `blocks/resource/cluster/plan.rs`: returns what the cluster is to be.
    fn plan_cluster(&mut self, config: &Config, addresses: Addresses, token: u32) -> Result<ClusterState, PlanRefused> {
        let fresh = ClusterState {
            token,
            servers: config.servers.clone(),
            ports: config.ports(),
            addresses,
            initial_members: config.servers.clone(),
            phase: BootstrapPhase::PermitsIssued,
            tainted: false,
            views_differ: false,
            recovers: false,
        };
        let before = self.state.cluster.clone();
        let Some(before) = before.clone().filter(|before| !before.tainted) else {
            self.token = token;
            // Terraform first deletes a resource whose create failed.
            self.todo.push(Planned::Cluster(ClusterCall::Create {
                ports: config.ports(),
                tainted_cluster: before.map(|before| before.previous(self.is_bootstrapped)),
            }));
            return Ok(fresh);
        };
        if self.is_bootstrapped != Some(false) && !before.recovers && before.servers.is_disjoint(&config.servers) {
            return Err(PlanRefused::AllServersReplaced);
        }
        let moved = before.ports != fresh.ports || before.addresses != fresh.addresses;
        let changed = moved || config.places != Places::default();
        let founded = self.is_bootstrapped == Some(true);
        let updates = changed || before.phase == BootstrapPhase::NeedsNewPermits || before.views_differ;
        let after = ClusterState {
            token: before.token,
            initial_members: before.initial_members.clone(),
            phase: match before.phase {
                BootstrapPhase::PermitsIssued | BootstrapPhase::NeedsNewPermits if !(founded && updates) => {
                    BootstrapPhase::PermitsIssued
                }
                _ => BootstrapPhase::Bootstrapped,
            },
            ..fresh
        };
        if updates {
            let other_port =
                |(server, port): &(&Server, &u8)| before.ports.get(server).is_some_and(|other| other != *port);
            let moved = after.ports.iter().filter(other_port).map(|(server, _)| *server);
            self.todo.push(Planned::Cluster(ClusterCall::Update {
                ports: config.ports(),
                before: before.previous(self.is_bootstrapped),
                places: config.places.clone(),
                moved: moved.collect(),
            }));
        }
        Ok(after)
    }

    /// Leaves out the deletes of objects that have successors, or were to have them, and the creates of these.
    pub(super) fn leave_deposed(&mut self) {
        let deposed: Servers = self.state.deposed.iter().map(|(server, _)| *server).collect();
        self.todo.retain(|planned| match planned {
            Planned::Delete(delete) => !deposed.contains(&delete.server),
            Planned::Up(server, ..) => !deposed.contains(server),
            Planned::Cluster(_) => true,
        });
    }

    pub(super) fn is_nothing(&self) -> bool {
        self.todo.is_empty() && self.active.is_empty()
    }

    /// Interrupts Terraform: running calls are asked to stop, and no new ones begin.
    pub(super) fn stop(&mut self) {
        self.todo.clear();
        self.processes.iter().for_each(|process| process.stop.cancel());
    }

    /// Kills Terraform. The state has the calls that completed.
    pub(super) fn kill(self, world: &mut Simulation) -> State {
        world.killed.extend(self.processes.iter().map(|process| process.number));
        self.state
    }

    /// Whether a delete is to be made or goes on. `which` gets its server, and whether its object is an orphan.
    fn deletes(&self, which: impl Fn(Server, bool) -> bool) -> bool {
        let todo = self.todo.iter().filter_map(|planned| match planned {
            Planned::Delete(delete) => Some((delete.server, delete.orphan)),
            _ => None,
        });
        let active = self.active.values().filter_map(|active_call| match active_call {
            ActiveCall::Delete(server, orphan) => Some((*server, *orphan)),
            _ => None,
        });
        todo.chain(active).any(|(server, orphan)| which(server, orphan))
    }

    /// An update waits for the deletes of members whose block is still there, and not for those of orphans: so do Terraform 1.11 and 1.15.
    fn may_begin(&self, planned: &Planned) -> bool {
        let cluster = || {
            let goes = self.active.values().any(|one| *one == ActiveCall::Cluster);
            goes || self.todo.iter().any(|one| matches!(one, Planned::Cluster(_)))
        };
        match planned {
            Planned::Delete(..) => true,
            Planned::Cluster(ClusterCall::Update { .. }) => !self.deletes(|_, orphan| !orphan),
            Planned::Cluster(_) => !self.deletes(|_, _| true),
            Planned::Up(server, ..) => !cluster() && !self.deletes(|of, orphan| of == *server && !orphan),
        }
    }

    /// Skips the calls that wait for a failed delete.
    fn skip_after(&mut self, delete: &Delete) {
        let updates = |planned: &Planned| matches!(planned, Planned::Cluster(ClusterCall::Update { .. }));
        if !delete.orphan || !self.todo.iter().any(updates) {
            self.skip(|server| server == delete.server && !delete.orphan);
        }
    }

    /// Skips the calls that depend on a failed delete or a failed change of the cluster.
    fn skip(&mut self, rests_on_it: impl Fn(Server) -> bool) {
        let cluster = self.todo.iter().any(|planned| matches!(planned, Planned::Cluster(_)));
        self.todo.retain(|planned| match planned {
            Planned::Delete(..) => true,
            Planned::Cluster(_) => false,
            Planned::Up(server, ..) => !cluster && !rests_on_it(*server),
        });
    }

    fn process_index_for(&self, server: Option<Server>) -> usize {
        server.map_or(0, |server| server % self.processes.len())
    }

    fn conclude(&mut self, done: Made, outcome: Outcome, world: &mut Simulation) {
        let well = matches!(outcome, Outcome::Done);
        let failed = match &outcome {
            Outcome::Failed(why) => Some(why.clone()),
            _ => None,
        };
        let server = match &done {
            Made::Delete(Delete { server, .. }) | Made::Up(server, ..) => Some(*server),
            Made::Cluster(_) => None,
        };
        match done {
            Made::Delete(delete) if well => self.state.forget(delete.server, &delete.object),
            Made::Delete(delete) => self.skip_after(&delete),
            Made::Cluster(made) => {
                if made.cleaned_up_tainted {
                    self.state.cluster = None;
                }
                if well || (made.wrote && matches!(outcome, Outcome::Failed(_))) {
                    let prior = std::mem::replace(&mut self.state.cluster, self.after.clone());
                    if let Some(cluster) = &mut self.state.cluster {
                        let changed = prior.as_ref().is_none_or(|prior| prior.ports != cluster.ports);
                        // The plan left open what only the servers know.
                        if changed {
                            cluster.initial_members =
                                made.initial_members.unwrap_or_else(|| cluster.initial_members.clone());
                            cluster.phase = if made.is_bootstrapped {
                                BootstrapPhase::Bootstrapped
                            } else {
                                cluster.phase
                            };
                        }
                        if made.stranded {
                            cluster.phase = BootstrapPhase::NeedsNewPermits;
                        }
                        cluster.servers.extend(&made.remaining);
                        let remaining = prior.iter().flat_map(|prior| &prior.ports);
                        let remaining = remaining.filter(|(server, _)| made.remaining.contains(server));
                        cluster.ports.extend(remaining.map(|(server, port)| (*server, *port)));
                        let remaining = prior.iter().flat_map(|prior| &prior.addresses);
                        let remaining = remaining.filter(|(server, _)| made.remaining.contains(server));
                        cluster
                            .addresses
                            .extend(remaining.map(|(server, address)| (*server, *address)));
                        cluster.views_differ = !made.unwritten.is_empty();
                        // Terraform makes again what it could not create.
                        cluster.tainted = !well && prior.is_none();
                    }
                }
                if !well {
                    self.skip(|_| true);
                }
            }
            Made::Up(server, up, mut planned) => {
                let prior = self.state.members.get(&server);
                let views_only = prior.is_some_and(|prior| {
                    prior.settings == up.settings && prior.runs && prior.verified && (!prior.drift || prior.unreached)
                });
                let deposed = self.state.newest_deposed(server);
                let deposed = deposed.filter(|_| self.creates_first.contains(&server));
                match &outcome {
                    Outcome::Done => {
                        if let Some(log) = world.machines[server].log {
                            let of = (log.history, log.id, server);
                            world.owners.insert(of, planned.object.clone());
                        }
                        self.state.members.insert(server, planned);
                        if let Some(at) = deposed {
                            world.note("created before the delete");
                            let delete = self.state.deposed[at].1.delete(server, DeleteReason::PermanentRemoval);
                            self.todo.push(Planned::Delete(Delete {
                                superseded: true,
                                ..delete
                            }));
                        }
                    }
                    Outcome::Stopped { runs: true } => {
                        planned.verified = false;
                        self.state.members.insert(server, planned);
                    }
                    Outcome::Failed(Why::Unreached) if views_only && !world.machines[server].up => {
                        planned.unreached = true;
                        self.state.members.insert(server, planned);
                        world.log_event(|| format!("s{server} can't be reached, and only its view is to change"));
                        return;
                    }
                    // Terraform keeps the object before it.
                    Outcome::Failed(_) | Outcome::Stopped { runs: false } if deposed.is_some() => {
                        let restored = deposed.map(|at| self.state.deposed.remove(at));
                        self.state.members.extend(restored);
                    }
                    _ => {}
                }
            }
        }
        world.log_event(|| {
            format!(
                "{}: {outcome:?}",
                server.map_or("cluster".to_owned(), |server| format!("s{server}"))
            )
        });
        self.failed.extend(failed.map(|why| (server, why)));
    }
}
