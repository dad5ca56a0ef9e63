//! Stories: sequences of a user's changes, with faults between them.

mod addresses;
mod advice;
mod blocked_joins;
mod disk_incidents;
mod ending;
mod events;
mod faults;
mod inconsistencies;
mod machine_faults;
mod remedies;
mod rollback;
mod strategies;

use std::cell::{Cell, RefCell};
use std::sync::MutexGuard;
use std::time::Duration;

use tokio::time::Instant;

use super::call_outcome::CallError;
use super::cluster::AddressMistakes;
use super::etcd::{InvariantViolation, Simulation};
use super::history::voters;
use super::machine::{DataFileState, Machine, MemberSettings, PeerPorts, ProcessState as Runs, ServerId, ServerSet};
use super::shared::{SharedSimulation, time_of_step};
use super::terraform::{Config, PlanRefusal, Replacements, TerraformRun, TerraformState};
use crate::core::membership::quorum;

pub(super) use disk_incidents::DiskIncident;
pub(super) use events::Event;
pub(super) use faults::Fault;
use machine_faults::{power_on, reinstall, wipe_data};
pub(super) use strategies::{
    any_bad_address_scenario, any_blocked_join_scenario, any_disk_incident_scenario, any_inconsistency_scenario,
    any_maintenance_scenario, any_rollback_scenario, any_scenario,
};

/// The user's next change. Sets of servers are bit masks.
#[derive(Clone, Debug, Default)]
pub(super) struct ScenarioStep {
    pub event: Option<Event>,
    /// Servers that come or go.
    pub toggled_servers: u16,
    /// Servers that stay the cluster's without a member.
    pub servers_without_member: u16,
    pub changes_options: bool,
    /// etcd does not start with the new options.
    pub new_options_are_invalid: bool,
    pub changes_version: bool,
    pub members_to_replace: u16,
    /// Successors of replaced members are created before the delete (`create_before_destroy`).
    pub create_before_destroy: bool,
    /// The block of all members gets another name, without `moved`.
    pub renames_member_block: bool,
    /// Two servers that get each other's addresses by mistake.
    pub swapped_servers: Option<(ServerId, ServerId)>,
    /// Servers whose members are to have another port for peers.
    pub servers_with_new_peer_port: u16,
    /// Servers that get other addresses, which the user writes down.
    pub servers_with_new_address: u16,
    /// The servers that come are in another network, so all get a public address.
    pub adds_second_network: bool,
    pub parallelism: usize,
    /// A second run of the same, at the same time.
    pub has_concurrent_run: bool,
    pub killed_at_step: Option<usize>,
    pub interrupted_at_step: Option<usize>,
    pub faults: Vec<(usize, Fault)>,
}

#[derive(Clone, Debug)]
pub(super) struct Scenario {
    /// Of the order in which things go on.
    pub seed: u64,
    pub initial_member_count: usize,
    pub process_count: usize,
    /// Whether it is founded from a snapshot.
    pub bootstraps_from_snapshot: bool,
    pub is_k3s: bool,
    pub steps: Vec<ScenarioStep>,
}

/// Ports for peers that a member may have.
const PEER_PORT_COUNT: u8 = 4;
/// Servers that a story may have.
const MAX_SERVERS: usize = 9;
/// When a run has to be over.
const MAX_RUN_DURATION: Duration = Duration::from_secs(6 * 3600);

fn servers_from_mask(mask: u16) -> ServerSet {
    (0..MAX_SERVERS).filter(|server| mask & (1 << server) != 0).collect()
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ApplyOutcome {
    /// Everything is as configured, and a second run finds nothing to do.
    Converged,
    /// So it is after what was refused at first was tried again.
    ConvergedAfterRemedies(Box<ApplyOutcome>),
    /// It was refused, for these reasons, and is so again.
    ApplyFailed(Vec<(Option<ServerId>, CallError)>),
    PlanRefused(PlanRefusal),
}

/// A story that is told.
pub(super) struct ScenarioRunner {
    pub simulation: SharedSimulation,
    state: TerraformState,
    config: Config,
    last_token: u32,
    process_count: usize,
    convergence_rounds: usize,
    /// How many applies have run to their end.
    completed_applies: Cell<usize>,
}

impl ScenarioRunner {
    pub(super) fn new(story: &Scenario) -> Self {
        let servers: ServerSet = (0..story.initial_member_count).collect();
        let mut world = Simulation::new(MAX_SERVERS, story.seed);
        (world.bootstraps_from_snapshot, world.is_k3s) = (story.bootstraps_from_snapshot, story.is_k3s);
        Self {
            simulation: SharedSimulation::new(world),
            state: TerraformState::default(),
            config: Config {
                members: servers.clone(),
                servers,
                member_settings: MemberSettings {
                    minor_version: 5,
                    options: 0,
                    peer_port: 0,
                    listens_publicly: false,
                },
                peer_ports: PeerPorts::new(),
                address_mistakes: AddressMistakes::default(),
            },
            last_token: 0,
            process_count: story.process_count,
            convergence_rounds: 0,
            completed_applies: Cell::new(0),
        }
    }

    /// Plays it from beginning to end.
    pub(super) fn run_scenario(&mut self, story: &Scenario) -> Result<ApplyOutcome, InvariantViolation> {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_time().start_paused(true).build();
        let runtime = runtime.map_err(|error| error.to_string())?;
        runtime.block_on(async {
            for (number, act) in story.steps.iter().enumerate() {
                if let Some(event) = act.event {
                    self.run_event(event, act).await?;
                    continue;
                }
                self.edit_config(act, number == 0);
                self.apply_step(act).await?;
            }
            self.log_event(|| "all faults are gone".to_owned());
            let end = self.heal_and_converge().await?;
            self.log_event(|| format!("{end:?}; all of it is to go"));
            self.destroy_cluster().await?;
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
        let _ = stage.run_scenario(story);
        let told = stage.simulation().event_log.take().unwrap_or_default();
        let last = told.len().saturating_sub(120);
        told[last..].join("\n")
    }

    fn edit_config(&mut self, act: &ScenarioStep, first: bool) {
        let config = &mut self.config;
        config.address_mistakes = AddressMistakes::default();
        if first {
            return;
        }
        let servers: ServerSet = config
            .servers
            .symmetric_difference(&servers_from_mask(act.toggled_servers))
            .copied()
            .collect();
        if act.adds_second_network {
            config.member_settings.listens_publicly = true;
            self.simulation
                .lock()
                .servers_in_second_network
                .extend(&servers - &config.servers);
        }
        if !servers.is_empty() {
            config.servers = servers;
        }
        config.members = config
            .servers
            .difference(&servers_from_mask(act.servers_without_member))
            .copied()
            .collect();
        if config.members.is_empty() {
            config.members.clone_from(&config.servers);
        }
        config.member_settings.options += u32::from(act.changes_options);
        if act.changes_options && act.new_options_are_invalid {
            self.simulation
                .lock()
                .invalid_options
                .insert(config.member_settings.options);
        }
        for server in servers_from_mask(act.servers_with_new_peer_port).intersection(&config.servers) {
            let port = config.peer_ports.entry(*server).or_default();
            *port = (*port + 1) % PEER_PORT_COUNT;
        }
        let known = self.state.member_servers();
        for server in servers_from_mask(act.servers_with_new_address).intersection(&config.members) {
            if known.contains(server) {
                self.simulation.lock().change_address(*server);
            }
        }
        if let Some((one, other)) = act.swapped_servers {
            let world = self.simulation.lock();
            let holds =
                |server| config.servers.contains(&server) && world.machines[server].installed_settings.is_some();
            config.address_mistakes.swapped_servers =
                Some((one, other)).filter(|_| one != other && holds(one) && holds(other));
        }
        // Versions are changed where the plan knows what all members run. Those that no state knows of, or that could not be reached since
        // an upgrade, the user has to look after.
        let known = self.state.member_servers();
        let world = self.simulation.lock();
        let installed = world.machines.iter().enumerate();
        let mut installed = installed.filter_map(|(server, machine)| Some((server, machine.installed_settings?)));
        let present = config.member_settings.minor_version;
        // A change that has stopped half-way is taken back.
        let other = installed
            .clone()
            .map(|(_, files)| files.minor_version)
            .find(|minor| *minor != present);
        let next = match other {
            _ if world.is_k3s => (present + 1).min(7),
            Some(other) => other,
            None if present == 7 || (present == 6 && act.changes_options) => present - 1,
            None => present + 1,
        };
        let all_fit = installed.all(|(server, files)| {
            known.contains(&server)
                && (files.minor_version == present || (files.minor_version == next && !world.is_k3s))
                && !world.invalid_options.contains(&files.options)
        });
        if act.changes_version && all_fit && !act.renames_member_block && !self.state.has_deposed() {
            config.member_settings.minor_version = next;
        }
    }

    /// Whether members are to be upgraded. Those that join can't have another version than the others.
    fn is_version_change_pending(&self) -> bool {
        let world = self.simulation();
        let mut installed = world.machines.iter().filter_map(|machine| machine.installed_settings);
        installed.any(|files| files.minor_version != self.config.member_settings.minor_version)
    }

    fn plan(&mut self, replace: &Replacements, parallelism: usize, destroy: bool) -> Result<TerraformRun, PlanRefusal> {
        self.last_token += 1;
        let config = Some(&self.config).filter(|_| !destroy);
        let how = (self.process_count, parallelism);
        TerraformRun::plan(
            &mut self.simulation(),
            &self.state,
            config,
            replace,
            self.last_token,
            how,
        )
    }

    async fn apply_step(&mut self, act: &ScenarioStep) -> Result<(), InvariantViolation> {
        let before = self.config.clone();
        self.log_event(|| format!("{before:?}"));
        let replace = Replacements {
            members: servers_from_mask(act.members_to_replace),
            create_before_destroy: act.create_before_destroy,
            renames_member_block: act.renames_member_block && !self.is_version_change_pending(),
        };
        let Ok(run) = self.plan(&replace, act.parallelism, false) else {
            // The user takes it back.
            self.config = before;
            self.revert_config_mistakes();
            return Ok(());
        };
        let run = RefCell::new(run);
        // Nothing tells which of two objects is the newer one. Only Terraform's lock of the state keeps two runs from making one each.
        let makes_objects = act.create_before_destroy || act.renames_member_block || self.state.has_deposed();
        // The same lock keeps two runs from giving a new permit of k3s each.
        let gives_permit = self.simulation().is_k3s && run.borrow().state.needs_new_permits();
        let second =
            match act.has_concurrent_run && !gives_permit && !makes_objects && self.state.has_untainted_cluster() {
                true => self
                    .plan(&Replacements::default(), act.parallelism, false)
                    .ok()
                    .map(RefCell::new),
                false => None,
            };
        let killed = {
            let first = async {
                let killed = async {
                    match act.killed_at_step {
                        Some(step) => tokio::time::sleep(time_of_step(step)).await,
                        None => std::future::pending().await,
                    }
                };
                tokio::select! {
                    biased;
                    () = TerraformRun::run_all_calls(&run, &self.simulation) => false,
                    () = killed => true,
                }
            };
            let other = async {
                if let Some(run) = &second {
                    TerraformRun::run_all_calls(run, &self.simulation).await;
                }
            };
            let stopped = async {
                if let Some(step) = act.interrupted_at_step {
                    tokio::time::sleep(time_of_step(step)).await;
                    run.borrow_mut().interrupt();
                }
            };
            let meanwhile = async {
                tokio::join!(stopped, self.inject_scheduled_faults(act));
                std::future::pending::<()>().await;
            };
            let both = async { tokio::join!(first, other).0 };
            self.run_with_background_events(async {
                tokio::select! {
                    biased;
                    () = meanwhile => false,
                    killed = both => killed,
                }
            })
            .await?
        };
        self.revert_config_mistakes();
        let run = run.into_inner();
        self.state = match killed {
            true => run.kill(&mut self.simulation()),
            false => run.state,
        };
        // The state of the second run is lost. If only that run saw the quorum, the proof of it lasts only as long as the servers' disks.
        if second.is_some() && self.state.member_servers().is_empty() && !self.state.is_bootstrapped() {
            self.simulation()
                .tokens_with_observed_quorum
                .retain(|token| Some(*token) != self.state.token());
        }
        Ok(())
    }

    async fn inject_scheduled_faults(&self, act: &ScenarioStep) {
        let mut faults = act.faults.clone();
        faults.sort_by_key(|(when, _)| *when);
        let start = Instant::now();
        for (when, fault) in faults {
            tokio::time::sleep_until(start + time_of_step(when)).await;
            self.inject_fault(fault);
        }
    }

    /// The user takes back what was wrong.
    fn revert_config_mistakes(&mut self) {
        self.config.address_mistakes = AddressMistakes::default();
        while self
            .simulation()
            .invalid_options
            .contains(&self.config.member_settings.options)
        {
            self.config.member_settings.options += 1;
        }
    }

    /// Time passes until all of this is over.
    async fn run_with_background_events<T>(&self, over: impl Future<Output = T>) -> Result<T, InvariantViolation> {
        let outcome = tokio::select! {
            biased;
            () = self.simulation.run_background_events() => None,
            over = over => Some(Ok(over)),
            () = tokio::time::sleep(MAX_RUN_DURATION) => Some(Err("a run has no end".to_owned())),
        };
        match self.simulation().first_violation.take() {
            Some(violation) => Err(violation),
            None => outcome.unwrap_or_else(|| Err("nature ended".to_owned())),
        }
    }

    /// Long enough for everything that comes about by itself.
    fn let_cluster_settle(&self) -> Result<(), InvariantViolation> {
        let mut world = self.simulation();
        for _ in 0..4 {
            world.run_background_step()?;
        }
        let killed = world.killed_processes.clone();
        for of in &mut world.cluster_histories {
            of.lock_holder = of.lock_holder.filter(|lock| !killed.contains(lock));
        }
        Ok(())
    }

    /// Whether nothing but the provider is needed for the cluster to live.
    fn quorum_has_intact_data(&self) -> bool {
        self.has_quorum_where(|_| true)
    }

    /// Whether a quorum runs, and has the present addresses of the others.
    fn has_running_quorum(&self) -> bool {
        let now = self.simulation().addresses(&(0..MAX_SERVERS).collect());
        self.has_quorum_where(|machine| {
            machine.is_running()
                && machine
                    .hosts_entries
                    .iter()
                    .all(|(other, address)| now[other] == *address)
        })
    }

    fn has_quorum_where(&self, counts: impl Fn(&Machine) -> bool) -> bool {
        let world = self.simulation();
        let mut led = world
            .cluster_histories
            .iter()
            .enumerate()
            .filter(|(_, of)| of.ever_had_leader && !of.is_defunct);
        led.next().is_some_and(|(history, of)| {
            let with_data = voters(of.member_list()).filter(|(id, one)| {
                let machine = &world.machines[one.server];
                counts(machine)
                    && machine
                        .intact_data()
                        .is_some_and(|log| log.history_index == history && log.member_id == *id)
            });
            with_data.count() >= quorum(voters(of.member_list()).count())
        })
    }

    /// Kills the run after so many steps, and returns its state.
    async fn run_and_kill(&self, run: TerraformRun, steps: usize) -> Result<TerraformState, InvariantViolation> {
        let run = RefCell::new(run);
        let cut = async {
            tokio::select! {
                biased;
                () = TerraformRun::run_all_calls(&run, &self.simulation) => {}
                () = tokio::time::sleep(time_of_step(steps)) => {}
            }
        };
        self.run_with_background_events(cut).await?;
        self.log_event(|| format!("killed after {steps} steps"));
        Ok(run.into_inner().kill(&mut self.simulation()))
    }

    async fn run_to_completion(&self, run: TerraformRun) -> Result<TerraformRun, InvariantViolation> {
        self.completed_applies.set(self.completed_applies.get() + 1);
        let run = RefCell::new(run);
        self.run_with_background_events(TerraformRun::run_all_calls(&run, &self.simulation))
            .await?;
        Ok(run.into_inner())
    }
}
