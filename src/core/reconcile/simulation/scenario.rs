//! Scenarios: sequences of a user's changes, with faults between them.

mod advised_user_actions;
mod bad_address_changes;
mod blocked_joins;
mod converge_and_destroy;
mod data_and_state_inconsistencies;
mod disk_incidents;
mod faults;
mod follow_remedies;
mod machine_faults;
mod rollback;
mod special_events;
mod strategies;

use std::cell::{Cell, RefCell};
use std::sync::MutexGuard;
use std::time::Duration;

use tokio::time::Instant;

use super::call_outcome::CallError;
use super::cluster::AddressMistakes;
use super::cluster_history::voters;
use super::etcd::{InvariantViolation, Simulation};
use super::machine::{DataFileState, Machine, MemberSettings, PeerPorts, ProcessState, ServerId, ServerSet};
use super::shared_simulation::{SharedSimulation, duration_of_ticks};
use super::terraform::{Config, PlanRefusal, RequestedMemberReplacements, TerraformRun, TerraformState};
use crate::membership::quorum;

pub(super) use disk_incidents::DiskIncidentWithIntactData;
pub(super) use faults::Fault;
use machine_faults::{power_on, replace_with_empty_machine, wipe_data};
pub(super) use special_events::SpecialEvent;
pub(super) use strategies::{
    any_bad_address_scenario, any_blocked_join_scenario, any_disk_incident_scenario, any_inconsistency_scenario,
    any_maintenance_scenario, any_rollback_scenario, any_scenario,
};

/// One step of a scenario: the user's next change, and the faults during its apply. Sets of servers are bit masks.
#[derive(Clone, Debug, Default)]
pub(super) struct ScenarioStep {
    pub special_event: Option<SpecialEvent>,
    /// The servers to add to the configuration if they are not in it, or to remove if they are.
    pub add_or_remove_server_mask: u16,
    /// The servers that stay in the cluster's `servers`, but get no member.
    pub servers_without_member_mask: u16,
    pub changes_options: bool,
    /// Whether etcd fails to start with the new options.
    pub new_options_are_invalid: bool,
    pub changes_version: bool,
    pub members_to_replace_mask: u16,
    /// Whether the successors of replaced members are created before the old objects are deleted.
    pub create_before_destroy: bool,
    /// Whether the resource block of all members is renamed, without a `moved` block.
    pub renames_member_block: bool,
    /// Two servers that get each other's addresses by mistake.
    pub servers_with_swapped_addresses: Option<(ServerId, ServerId)>,
    /// The servers whose members are to listen for peers on a different port.
    pub new_peer_port_server_mask: u16,
    /// The servers that get new addresses, which the user enters in the configuration.
    pub new_address_server_mask: u16,
    /// Whether the added servers are in another network, so that all members must listen on a public address.
    pub adds_second_network: bool,
    pub parallelism: usize,
    /// Whether a second Terraform run applies the same configuration at the same time.
    pub has_concurrent_run: bool,
    pub kill_terraform_at_tick: Option<usize>,
    pub interrupt_terraform_at_tick: Option<usize>,
    pub faults_with_ticks: Vec<(usize, Fault)>,
}

#[derive(Clone, Debug)]
pub(super) struct Scenario {
    /// The seed of the random number generator, which decides the order and timing of events.
    pub seed: u64,
    pub initial_member_count: usize,
    pub provider_process_count: usize,
    pub bootstraps_from_snapshot: bool,
    pub is_k3s: bool,
    pub steps: Vec<ScenarioStep>,
}

/// The number of different peer ports that a simulated member can have.
const PEER_PORT_COUNT: u8 = 4;
/// The maximum number of servers in a scenario.
const MAX_SERVERS: usize = 9;
/// The simulated time after which a Terraform run counts as hanging.
const HANGING_RUN_TIMEOUT: Duration = Duration::from_secs(6 * 3600);

fn servers_from_mask(mask: u16) -> ServerSet {
    (0..MAX_SERVERS).filter(|server| mask & (1 << server) != 0).collect()
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ApplyOutcome {
    /// Everything is as configured, and a second run finds nothing to do.
    Converged,
    /// The cluster converged, but only after the user acted on a refusal. The value is that first refusal.
    ConvergedAfterRemedies(Box<ApplyOutcome>),
    /// The apply failed with these errors, each with its server. An empty list represents an apply that made changes
    /// and succeeded.
    AppliedWithErrorList(Vec<(Option<ServerId>, CallError)>),
    PlanRefused(PlanRefusal),
}

/// Runs one scenario. It holds the simulation, Terraform's state, and the user's configuration.
pub(super) struct ScenarioRunner {
    pub simulation: SharedSimulation,
    state: TerraformState,
    config: Config,
    last_cluster_token: u32,
    provider_process_count: usize,
    applies_spent_converging: usize,
    /// The number of applies that have run to completion.
    completed_applies: Cell<usize>,
}

impl ScenarioRunner {
    pub(super) fn new(scenario: &Scenario) -> Self {
        let servers: ServerSet = (0..scenario.initial_member_count).collect();
        let mut simulation = Simulation::new(MAX_SERVERS, scenario.seed);
        (simulation.bootstraps_from_snapshot, simulation.is_k3s) = (scenario.bootstraps_from_snapshot, scenario.is_k3s);
        Self {
            simulation: SharedSimulation::new(simulation),
            state: TerraformState::default(),
            config: Config {
                member_servers: servers.clone(),
                servers,
                member_settings: MemberSettings {
                    minor_version: 5,
                    options_generation: 0,
                    peer_port: 0,
                    listens_publicly: false,
                },
                peer_ports: PeerPorts::new(),
                address_mistakes: AddressMistakes::default(),
            },
            last_cluster_token: 0,
            provider_process_count: scenario.provider_process_count,
            applies_spent_converging: 0,
            completed_applies: Cell::new(0),
        }
    }

    /// Runs all steps of the scenario, lets the cluster converge, and destroys it. Returns how it converged, or the
    /// first violated invariant.
    pub(super) fn run_scenario(&mut self, scenario: &Scenario) -> Result<ApplyOutcome, InvariantViolation> {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_time().start_paused(true).build();
        let runtime = runtime.map_err(|error| error.to_string())?;
        runtime.block_on(async {
            for (number, scenario_step) in scenario.steps.iter().enumerate() {
                if let Some(event) = scenario_step.special_event {
                    self.run_event(event, scenario_step).await?;
                    continue;
                }
                self.apply_step_changes_to_config(scenario_step, number == 0);
                self.run_scenario_step(scenario_step).await?;
            }
            self.log_event(|| "all faults are gone".to_owned());
            let end = self.remove_faults_and_converge().await?;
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

    /// Replays a scenario with logging on, and returns the last lines of its log.
    pub(super) fn replay_and_return_log_tail(scenario: &Scenario) -> String {
        let mut runner = Self::new(scenario);
        runner.simulation().event_log = Some(Vec::new());
        let _ = runner.run_scenario(scenario);
        let told = runner.simulation().event_log.take().unwrap_or_default();
        let last = told.len().saturating_sub(120);
        told[last..].join("\n")
    }

    fn apply_step_changes_to_config(&mut self, scenario_step: &ScenarioStep, first: bool) {
        let config = &mut self.config;
        config.address_mistakes = AddressMistakes::default();
        if first {
            return;
        }
        let servers: ServerSet = config
            .servers
            .symmetric_difference(&servers_from_mask(scenario_step.add_or_remove_server_mask))
            .copied()
            .collect();
        if scenario_step.adds_second_network {
            config.member_settings.listens_publicly = true;
            self.simulation
                .lock()
                .servers_in_second_network
                .extend(&servers - &config.servers);
        }
        if !servers.is_empty() {
            config.servers = servers;
        }
        config.member_servers = config
            .servers
            .difference(&servers_from_mask(scenario_step.servers_without_member_mask))
            .copied()
            .collect();
        if config.member_servers.is_empty() {
            config.member_servers.clone_from(&config.servers);
        }
        config.member_settings.options_generation += u32::from(scenario_step.changes_options);
        if scenario_step.changes_options && scenario_step.new_options_are_invalid {
            self.simulation
                .lock()
                .option_values_that_fail_start
                .insert(config.member_settings.options_generation);
        }
        for server in servers_from_mask(scenario_step.new_peer_port_server_mask).intersection(&config.servers) {
            let port = config.peer_ports.entry(*server).or_default();
            *port = (*port + 1) % PEER_PORT_COUNT;
        }
        let known = self.state.member_servers();
        for server in servers_from_mask(scenario_step.new_address_server_mask).intersection(&config.member_servers) {
            if known.contains(server) {
                self.simulation.lock().give_server_new_address(*server);
            }
        }
        if let Some((one, other)) = scenario_step.servers_with_swapped_addresses {
            let simulation = self.simulation.lock();
            let holds =
                |server| config.servers.contains(&server) && simulation.machines[server].installed_settings.is_some();
            config.address_mistakes.swapped_servers =
                Some((one, other)).filter(|_| one != other && holds(one) && holds(other));
        }
        // Versions are changed where the plan knows what all members run. Those that no state knows of, or that could
        // not be reached since an upgrade, the user has to look after.
        let known = self.state.member_servers();
        let simulation = self.simulation.lock();
        let installed = simulation.machines.iter().enumerate();
        let mut installed = installed.filter_map(|(server, machine)| Some((server, machine.installed_settings?)));
        let present = config.member_settings.minor_version;
        // A change that has stopped half-way is taken back.
        let other = installed
            .clone()
            .map(|(_, files)| files.minor_version)
            .find(|minor| *minor != present);
        let next = match other {
            _ if simulation.is_k3s => (present + 1).min(7),
            Some(other) => other,
            None if present == 7 || (present == 6 && scenario_step.changes_options) => present - 1,
            None => present + 1,
        };
        let all_fit = installed.all(|(server, files)| {
            known.contains(&server)
                && (files.minor_version == present || (files.minor_version == next && !simulation.is_k3s))
                && !simulation
                    .option_values_that_fail_start
                    .contains(&files.options_generation)
        });
        if scenario_step.changes_version
            && all_fit
            && !scenario_step.renames_member_block
            && !self.state.has_deposed_member()
        {
            config.member_settings.minor_version = next;
        }
    }

    /// Whether any installed member has a different minor version than the configuration. Joining members can't have a
    /// different version than the others.
    fn is_version_change_pending(&self) -> bool {
        let simulation = self.simulation();
        let mut installed = simulation
            .machines
            .iter()
            .filter_map(|machine| machine.installed_settings);
        installed.any(|files| files.minor_version != self.config.member_settings.minor_version)
    }

    fn plan(
        &mut self,
        replace: &RequestedMemberReplacements,
        parallelism: usize,
        destroy: bool,
    ) -> Result<TerraformRun, PlanRefusal> {
        self.last_cluster_token += 1;
        let config = Some(&self.config).filter(|_| !destroy);
        let how = (self.provider_process_count, parallelism);
        TerraformRun::plan(
            &mut self.simulation(),
            &self.state,
            config,
            replace,
            self.last_cluster_token,
            how,
        )
    }

    async fn run_scenario_step(&mut self, scenario_step: &ScenarioStep) -> Result<(), InvariantViolation> {
        let before = self.config.clone();
        self.log_event(|| format!("{before:?}"));
        let replace = RequestedMemberReplacements {
            members: servers_from_mask(scenario_step.members_to_replace_mask),
            create_before_destroy: scenario_step.create_before_destroy,
            renames_member_block: scenario_step.renames_member_block && !self.is_version_change_pending(),
        };
        let Ok(run) = self.plan(&replace, scenario_step.parallelism, false) else {
            // The user takes it back.
            self.config = before;
            self.revert_config_mistakes();
            return Ok(());
        };
        let run = RefCell::new(run);
        // Nothing tells which of two objects is the newer one. Only Terraform's lock of the state keeps two runs from
        // making one each.
        let makes_objects = scenario_step.create_before_destroy
            || scenario_step.renames_member_block
            || self.state.has_deposed_member();
        // The same lock keeps two runs from giving a new permit of k3s each.
        let gives_permit = self.simulation().is_k3s && run.borrow().state.needs_new_bootstrap_permits();
        let second = match scenario_step.has_concurrent_run
            && !gives_permit
            && !makes_objects
            && self.state.has_untainted_cluster()
        {
            true => self
                .plan(
                    &RequestedMemberReplacements::default(),
                    scenario_step.parallelism,
                    false,
                )
                .ok()
                .map(RefCell::new),
            false => None,
        };
        let killed = {
            let first = async {
                let killed = async {
                    match scenario_step.kill_terraform_at_tick {
                        Some(step) => tokio::time::sleep(duration_of_ticks(step)).await,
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
                if let Some(step) = scenario_step.interrupt_terraform_at_tick {
                    tokio::time::sleep(duration_of_ticks(step)).await;
                    run.borrow_mut().interrupt();
                }
            };
            let meanwhile = async {
                tokio::join!(stopped, self.inject_scheduled_faults(scenario_step));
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
        // The state of the second run is lost. If only that run saw the quorum, the proof of it lasts only as long as
        // the servers' disks.
        if second.is_some() && self.state.member_servers().is_empty() && !self.state.is_bootstrapped() {
            self.simulation()
                .tokens_with_observed_quorum
                .retain(|token| Some(*token) != self.state.token());
        }
        Ok(())
    }

    async fn inject_scheduled_faults(&self, scenario_step: &ScenarioStep) {
        let mut faults = scenario_step.faults_with_ticks.clone();
        faults.sort_by_key(|(when, _)| *when);
        let start = Instant::now();
        for (when, fault) in faults {
            tokio::time::sleep_until(start + duration_of_ticks(when)).await;
            self.inject_fault(fault);
        }
    }

    /// Reverts the user's mistakes in the configuration: wrong addresses, and options with which etcd can't start.
    fn revert_config_mistakes(&mut self) {
        self.config.address_mistakes = AddressMistakes::default();
        while self
            .simulation()
            .option_values_that_fail_start
            .contains(&self.config.member_settings.options_generation)
        {
            self.config.member_settings.options_generation += 1;
        }
    }

    /// Runs the future `over` to completion while the simulation's background events run. Fails if an invariant is
    /// violated, or if the future hangs.
    async fn run_with_background_events<T>(&self, over: impl Future<Output = T>) -> Result<T, InvariantViolation> {
        let outcome = tokio::select! {
            biased;
            () = self.simulation.run_background_events() => None,
            over = over => Some(Ok(over)),
            () = tokio::time::sleep(HANGING_RUN_TIMEOUT) => Some(Err("a run has no end".to_owned())),
        };
        match self.simulation().first_violation.take() {
            Some(violation) => Err(violation),
            None => outcome.unwrap_or_else(|| Err("nature ended".to_owned())),
        }
    }

    /// Advances the simulation far enough for everything that happens by itself, such as restarts, elections, and the
    /// expiry of killed processes' locks.
    fn let_cluster_settle(&self) -> Result<(), InvariantViolation> {
        let mut simulation = self.simulation();
        for _ in 0..4 {
            simulation.run_background_step()?;
        }
        let killed = simulation.killed_provider_process_ids.clone();
        for of in &mut simulation.cluster_histories {
            of.process_holding_lock = of.process_holding_lock.filter(|lock| !killed.contains(lock));
        }
        Ok(())
    }

    /// Whether a quorum of the voters has intact data, so that the provider alone can make the cluster available.
    fn quorum_has_intact_data(&self) -> bool {
        self.has_quorum_of_machines_matching(|_| true)
    }

    /// Whether a quorum of the voters is running, and has the current addresses of the other servers.
    fn has_running_quorum(&self) -> bool {
        let now = self.simulation().current_addresses_of(&(0..MAX_SERVERS).collect());
        self.has_quorum_of_machines_matching(|machine| {
            machine.is_running()
                && machine
                    .hosts_entries
                    .iter()
                    .all(|(other, address)| now[other] == *address)
        })
    }

    fn has_quorum_of_machines_matching(&self, counts: impl Fn(&Machine) -> bool) -> bool {
        let simulation = self.simulation();
        let mut led = simulation
            .cluster_histories
            .iter()
            .enumerate()
            .filter(|(_, of)| of.ever_had_leader && !of.is_lost_or_destroyed);
        led.next().is_some_and(|(history, of)| {
            let with_data = voters(of.member_list()).filter(|(id, one)| {
                let machine = &simulation.machines[one.server];
                counts(machine)
                    && machine
                        .intact_data()
                        .is_some_and(|log| log.cluster_index == history && log.member_id == *id)
            });
            with_data.count() >= quorum(voters(of.member_list()).count())
        })
    }

    /// Runs an apply, kills Terraform after `steps` ticks of simulated time, and returns the resulting Terraform state.
    async fn run_terraform_and_kill_it(
        &self,
        run: TerraformRun,
        steps: usize,
    ) -> Result<TerraformState, InvariantViolation> {
        let run = RefCell::new(run);
        let cut = async {
            tokio::select! {
                biased;
                () = TerraformRun::run_all_calls(&run, &self.simulation) => {}
                () = tokio::time::sleep(duration_of_ticks(steps)) => {}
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
