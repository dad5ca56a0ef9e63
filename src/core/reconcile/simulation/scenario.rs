//! Stories: sequences of a user's changes, with faults between them.

mod addresses;
mod advice;
mod any;
mod differences;
mod ending;
mod events;
mod faults;
mod joins;
mod machines;
mod remedies;
mod rollback;
mod volumes;

use std::cell::{Cell, RefCell};
use std::sync::MutexGuard;
use std::time::Duration;

use tokio::time::Instant;

use super::call::Why;
use super::cluster::Places;
use super::etcd::{Simulation, Violation};
use super::history::voters;
use super::machine::{Files, Machine, MemberSettings, Ports, Process as Runs, Server, Servers};
use super::shared::{Shared, at};
use super::terraform::{Config, PlanRefused, Replace, Run, State};
use crate::core::membership::quorum;

pub(super) use any::{
    any_action, any_blocked_join_scenario, any_difference, any_disk_incident_scenario, any_new_addresses, any_rollback,
    any_scenario,
};
pub(super) use events::Event;
pub(super) use faults::Fault;
use machines::{boot, reinstall, wipe};
pub(super) use volumes::DiskIncident;

/// The user's next change. Sets of servers are bit masks.
#[derive(Clone, Debug, Default)]
pub(super) struct Act {
    pub event: Option<Event>,
    /// Servers that come or go.
    pub servers: u16,
    /// Servers that stay the cluster's without a member.
    pub without: u16,
    pub roll: bool,
    /// etcd does not start with the new options.
    pub unfit: bool,
    pub upgrade: bool,
    pub replace: u16,
    /// Successors of replaced members are created before the delete (`create_before_destroy`).
    pub creates_first: bool,
    /// The block of all members gets another name, without `moved`.
    pub renamed: bool,
    /// Two servers that get each other's addresses by mistake.
    pub swapped: Option<(Server, Server)>,
    /// Servers whose members are to have another port for peers.
    pub moved: u16,
    /// Servers that get other addresses, which the user writes down.
    pub other_addresses: u16,
    /// The servers that come are in another network, so all get a public address.
    pub leaves_network: bool,
    pub parallelism: usize,
    /// A second run of the same, at the same time.
    pub twice: bool,
    pub killed: Option<usize>,
    pub stopped: Option<usize>,
    pub faults: Vec<(usize, Fault)>,
}

#[derive(Clone, Debug)]
pub(super) struct Scenario {
    /// Of the order in which things go on.
    pub seed: u64,
    pub initial_member_count: usize,
    pub processes: usize,
    /// Whether it is founded from a snapshot.
    pub restored: bool,
    pub k3s: bool,
    pub acts: Vec<Act>,
}

/// Ports for peers that a member may have.
const PORTS: u8 = 4;
/// Servers that a story may have.
const SERVERS: usize = 9;
/// When a run has to be over.
const LONGEST: Duration = Duration::from_secs(6 * 3600);

fn bits(mask: u16) -> Servers {
    (0..SERVERS).filter(|server| mask & (1 << server) != 0).collect()
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum End {
    /// Everything is as configured, and a second run finds nothing to do.
    Converged,
    /// So it is after what was refused at first was tried again.
    ConvergedAfter(Box<End>),
    /// It was refused, for these reasons, and is so again.
    Refused(Vec<(Option<Server>, Why)>),
    PlanRefused(PlanRefused),
}

/// A story that is told.
pub(super) struct Stage {
    pub simulation: Shared,
    state: State,
    config: Config,
    token: u32,
    processes: usize,
    rounds: usize,
    /// How many applies have run to their end.
    applies: Cell<usize>,
}

impl Stage {
    pub(super) fn new(story: &Scenario) -> Self {
        let servers: Servers = (0..story.initial_member_count).collect();
        let mut world = Simulation::new(SERVERS, story.seed);
        (world.restores, world.k3s) = (story.restored, story.k3s);
        Self {
            simulation: Shared::new(world),
            state: State::default(),
            config: Config {
                members: servers.clone(),
                servers,
                member_settings: MemberSettings {
                    minor: 5,
                    options: 0,
                    port: 0,
                    public: false,
                },
                ports: Ports::new(),
                places: Places::default(),
            },
            token: 0,
            processes: story.processes,
            rounds: 0,
            applies: Cell::new(0),
        }
    }

    /// Plays it from beginning to end.
    pub(super) fn play(&mut self, story: &Scenario) -> Result<End, Violation> {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_time().start_paused(true).build();
        let runtime = runtime.map_err(|error| error.to_string())?;
        runtime.block_on(async {
            for (number, act) in story.acts.iter().enumerate() {
                if let Some(event) = act.event {
                    self.event(event, act).await?;
                    continue;
                }
                self.configure(act, number == 0);
                self.act(act).await?;
            }
            self.log_event(|| "all faults are gone".to_owned());
            let end = self.heal_and_converge().await?;
            self.log_event(|| format!("{end:?}; all of it is to go"));
            self.take_down().await?;
            Ok(end)
        })
    }

    fn simulation(&self) -> MutexGuard<'_, Simulation> {
        self.simulation.lock()
    }

    fn log_event(&self, what: impl FnOnce() -> String) {
        self.simulation().log_event(what);
    }

    /// Replays a story and returns its log.
    pub(super) fn replay_with_log(story: &Scenario) -> String {
        let mut stage = Self::new(story);
        stage.simulation().event_log = Some(Vec::new());
        let _ = stage.play(story);
        let told = stage.simulation().event_log.take().unwrap_or_default();
        let last = told.len().saturating_sub(120);
        told[last..].join("\n")
    }

    fn configure(&mut self, act: &Act, first: bool) {
        let config = &mut self.config;
        config.places = Places::default();
        if first {
            return;
        }
        let servers: Servers = config
            .servers
            .symmetric_difference(&bits(act.servers))
            .copied()
            .collect();
        if act.leaves_network {
            config.member_settings.public = true;
            self.simulation.lock().outside.extend(&servers - &config.servers);
        }
        if !servers.is_empty() {
            config.servers = servers;
        }
        config.members = config.servers.difference(&bits(act.without)).copied().collect();
        if config.members.is_empty() {
            config.members.clone_from(&config.servers);
        }
        config.member_settings.options += u32::from(act.roll);
        if act.roll && act.unfit {
            self.simulation.lock().unfit.insert(config.member_settings.options);
        }
        for server in bits(act.moved).intersection(&config.servers) {
            let port = config.ports.entry(*server).or_default();
            *port = (*port + 1) % PORTS;
        }
        let known = self.state.members();
        for server in bits(act.other_addresses).intersection(&config.members) {
            if known.contains(server) {
                self.simulation.lock().change_address(*server);
            }
        }
        if let Some((one, other)) = act.swapped {
            let world = self.simulation.lock();
            let holds = |server| config.servers.contains(&server) && world.machines[server].files.is_some();
            config.places.swapped = Some((one, other)).filter(|_| one != other && holds(one) && holds(other));
        }
        // Versions are changed where the plan knows what all members run. Those that no state knows of, or that could not be reached since
        // an upgrade, the user has to look after.
        let known = self.state.members();
        let world = self.simulation.lock();
        let installed = world.machines.iter().enumerate();
        let mut installed = installed.filter_map(|(server, machine)| Some((server, machine.files?)));
        let present = config.member_settings.minor;
        // A change that has stopped half-way is taken back.
        let other = installed
            .clone()
            .map(|(_, files)| files.minor)
            .find(|minor| *minor != present);
        let next = match other {
            _ if world.k3s => (present + 1).min(7),
            Some(other) => other,
            None if present == 7 || (present == 6 && act.roll) => present - 1,
            None => present + 1,
        };
        let all_fit = installed.all(|(server, files)| {
            known.contains(&server)
                && (files.minor == present || (files.minor == next && !world.k3s))
                && !world.unfit.contains(&files.options)
        });
        if act.upgrade && all_fit && !act.renamed && !self.state.has_deposed() {
            config.member_settings.minor = next;
        }
    }

    /// Whether members are to be upgraded. Those that join can't have another version than the others.
    fn upgrades(&self) -> bool {
        let world = self.simulation();
        let mut installed = world.machines.iter().filter_map(|machine| machine.files);
        installed.any(|files| files.minor != self.config.member_settings.minor)
    }

    fn plan(&mut self, replace: &Replace, parallelism: usize, destroy: bool) -> Result<Run, PlanRefused> {
        self.token += 1;
        let config = Some(&self.config).filter(|_| !destroy);
        let how = (self.processes, parallelism);
        Run::plan(&mut self.simulation(), &self.state, config, replace, self.token, how)
    }

    async fn act(&mut self, act: &Act) -> Result<(), Violation> {
        let before = self.config.clone();
        self.log_event(|| format!("{before:?}"));
        let replace = Replace {
            members: bits(act.replace),
            creates_first: act.creates_first,
            renamed: act.renamed && !self.upgrades(),
        };
        let Ok(run) = self.plan(&replace, act.parallelism, false) else {
            // The user takes it back.
            self.config = before;
            self.take_back();
            return Ok(());
        };
        let run = RefCell::new(run);
        // Nothing tells which of two objects is the newer one. Only Terraform's lock of the state keeps two runs from making one each.
        let makes_objects = act.creates_first || act.renamed || self.state.has_deposed();
        // The same lock keeps two runs from giving a new permit of k3s each.
        let gives_permit = self.simulation().k3s && run.borrow().state.is_stranded();
        let second = match act.twice && !gives_permit && !makes_objects && self.state.has_cluster() {
            true => self
                .plan(&Replace::default(), act.parallelism, false)
                .ok()
                .map(RefCell::new),
            false => None,
        };
        let killed = {
            let first = async {
                let killed = async {
                    match act.killed {
                        Some(step) => tokio::time::sleep(at(step)).await,
                        None => std::future::pending().await,
                    }
                };
                tokio::select! {
                    biased;
                    () = Run::drive(&run, &self.simulation) => false,
                    () = killed => true,
                }
            };
            let other = async {
                if let Some(run) = &second {
                    Run::drive(run, &self.simulation).await;
                }
            };
            let stopped = async {
                if let Some(step) = act.stopped {
                    tokio::time::sleep(at(step)).await;
                    run.borrow_mut().stop();
                }
            };
            let meanwhile = async {
                tokio::join!(stopped, self.faults(act));
                std::future::pending::<()>().await;
            };
            let both = async { tokio::join!(first, other).0 };
            self.until_done(async {
                tokio::select! {
                    biased;
                    () = meanwhile => false,
                    killed = both => killed,
                }
            })
            .await?
        };
        self.take_back();
        let run = run.into_inner();
        self.state = match killed {
            true => run.kill(&mut self.simulation()),
            false => run.state,
        };
        // The state of the second run is lost. If only that run saw the quorum, the proof of it lasts only as long as the servers' disks.
        if second.is_some() && self.state.members().is_empty() && !self.state.is_bootstrapped() {
            self.simulation()
                .had_quorum
                .retain(|token| Some(*token) != self.state.token());
        }
        Ok(())
    }

    async fn faults(&self, act: &Act) {
        let mut faults = act.faults.clone();
        faults.sort_by_key(|(when, _)| *when);
        let start = Instant::now();
        for (when, fault) in faults {
            tokio::time::sleep_until(start + at(when)).await;
            self.happen(fault);
        }
    }

    /// The user takes back what was wrong.
    fn take_back(&mut self) {
        self.config.places = Places::default();
        while self.simulation().unfit.contains(&self.config.member_settings.options) {
            self.config.member_settings.options += 1;
        }
    }

    /// Time passes until all of this is over.
    async fn until_done<T>(&self, over: impl Future<Output = T>) -> Result<T, Violation> {
        let outcome = tokio::select! {
            biased;
            () = self.simulation.nature() => None,
            over = over => Some(Ok(over)),
            () = tokio::time::sleep(LONGEST) => Some(Err("a run has no end".to_owned())),
        };
        match self.simulation().violation.take() {
            Some(violation) => Err(violation),
            None => outcome.unwrap_or_else(|| Err("nature ended".to_owned())),
        }
    }

    /// Long enough for everything that comes about by itself.
    fn wait(&self) -> Result<(), Violation> {
        let mut world = self.simulation();
        for _ in 0..4 {
            world.settle()?;
        }
        let killed = world.killed.clone();
        for of in &mut world.histories {
            of.lock = of.lock.filter(|lock| !killed.contains(lock));
        }
        Ok(())
    }

    /// Whether nothing but the provider is needed for the cluster to live.
    fn can_live(&self) -> bool {
        self.has_quorum_where(|_| true)
    }

    /// Whether a quorum runs, and has the present addresses of the others.
    fn has_running_quorum(&self) -> bool {
        let now = self.simulation().addresses(&(0..SERVERS).collect());
        self.has_quorum_where(|machine| {
            machine.runs() && machine.view.iter().all(|(other, address)| now[other] == *address)
        })
    }

    fn has_quorum_where(&self, counts: impl Fn(&Machine) -> bool) -> bool {
        let world = self.simulation();
        let mut led = world.histories.iter().enumerate().filter(|(_, of)| of.led && !of.over);
        led.next().is_some_and(|(history, of)| {
            let with_data = voters(of.list()).filter(|(id, one)| {
                let machine = &world.machines[one.server];
                counts(machine)
                    && machine
                        .whole_log()
                        .is_some_and(|log| log.history == history && log.id == *id)
            });
            with_data.count() >= quorum(voters(of.list()).count())
        })
    }

    /// Kills the run after so many steps, and returns its state.
    async fn run_and_kill(&self, run: Run, steps: usize) -> Result<State, Violation> {
        let run = RefCell::new(run);
        let cut = async {
            tokio::select! {
                biased;
                () = Run::drive(&run, &self.simulation) => {}
                () = tokio::time::sleep(at(steps)) => {}
            }
        };
        self.until_done(cut).await?;
        self.log_event(|| format!("killed after {steps} steps"));
        Ok(run.into_inner().kill(&mut self.simulation()))
    }

    async fn run(&self, run: Run) -> Result<Run, Violation> {
        self.applies.set(self.applies.get() + 1);
        let run = RefCell::new(run);
        self.until_done(Run::drive(&run, &self.simulation)).await?;
        Ok(run.into_inner())
    }
}
