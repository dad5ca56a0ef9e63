//! Scenarios: sequences of a user's changes, with faults between them.

mod advised_user_actions;
mod bad_address_changes;
mod blocked_joins;
mod config_changes;
mod converge_and_destroy;
mod data_and_state_inconsistencies;
mod dead_ends;
mod disk_incidents;
mod faults;
mod follow_remedies;
mod lost_addresses;
mod machine_faults;
mod recovery_refusals;
mod rollback;
mod special_events;
mod strategies;

use std::cell::{Cell, RefCell};
use std::time::Duration;

use parking_lot::MutexGuard;
use tokio::time::Instant;

use super::call_outcome::CallError;
use super::cluster::AddressMistakes;
use super::cluster_history::voters;
use super::etcd::{InvariantViolation, Simulation};
use super::machine::{DataFileState, Machine, MemberSettings, PeerPorts, ProcessState, ServerId, ServerSet};
use super::shared_simulation::{SharedSimulation, duration_of_ticks};
use super::terraform::{Config, PlanRefusal, RequestedMemberReplacements, TerraformRun, TerraformState};
use crate::membership::quorum;
use crate::reconcile::pauses::PauseCounter;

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

impl ScenarioStep {
    /// An apply without changes or faults.
    pub(super) fn with_parallelism(parallelism: usize) -> Self {
        Self { parallelism, ..Self::default() }
    }

    fn is_undisturbed(&self) -> bool {
        self.faults_with_ticks.is_empty()
            && self.interrupt_terraform_at_tick.is_none()
            && self.kill_terraform_at_tick.is_none()
    }

    fn time_until_kill(&self) -> Duration {
        self.kill_terraform_at_tick.map_or(HANGING_RUN_TIMEOUT, duration_of_ticks)
    }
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
/// Terraform's default for `-parallelism`.
const DEFAULT_PARALLELISM: usize = 10;
const LOG_TAIL_LINES: usize = 120;
/// The background steps after which restarts, elections and replication are complete.
const STEPS_TO_SETTLE: usize = 4;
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
    pauses: PauseCounter,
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
        simulation.bootstraps_from_snapshot = scenario.bootstraps_from_snapshot;
        simulation.is_k3s = scenario.is_k3s;
        Self {
            pauses: simulation.pause_counter(),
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

    pub(super) fn with_minor_version(mut self, minor_version: u64) -> Self {
        self.config.member_settings.minor_version = minor_version;
        self
    }

    /// Runs all steps of the scenario, lets the cluster converge, and destroys it. Returns how it converged, or the
    /// first violated invariant.
    pub(super) fn run_scenario(&mut self, scenario: &Scenario) -> Result<ApplyOutcome, InvariantViolation> {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_time().start_paused(true).build();
        let runtime = runtime.map_err(|error| error.to_string())?;
        runtime.block_on(async {
            for (index, scenario_step) in scenario.steps.iter().enumerate() {
                if let Some(event) = scenario_step.special_event {
                    self.run_event(event, scenario_step).await?;
                    continue;
                }
                // The first step applies the initial configuration.
                if index > 0 {
                    self.apply_step_changes_to_config(scenario_step);
                }
                self.run_scenario_step(scenario_step).await?;
            }
            self.log_event(|| "all faults are gone".to_owned());
            let outcome = self.remove_faults_and_converge().await?;
            self.log_event(|| format!("{outcome:?}; all of it is to go"));
            self.destroy_cluster().await?;
            Ok(outcome)
        })
    }

    fn simulation(&self) -> MutexGuard<'_, Simulation> {
        self.simulation.lock()
    }

    fn log_event(&self, describe: impl FnOnce() -> String) {
        self.simulation().log_event(describe);
    }

    /// Replays a scenario with logging on, and returns the last lines of its log.
    pub(super) fn replay_and_return_log_tail(scenario: &Scenario) -> String {
        let mut runner = Self::new(scenario);
        runner.simulation().event_log = Some(Vec::new());
        let _ = runner.run_scenario(scenario);
        let lines = runner.simulation().event_log.take().unwrap_or_default();
        let tail_start = lines.len().saturating_sub(LOG_TAIL_LINES);
        lines[tail_start..].join("\n")
    }

    /// Whether any installed member has a different minor version than the configuration. Joining members can't have a
    /// different version than the others.
    fn is_version_change_pending(&self) -> bool {
        let simulation = self.simulation();
        let mut installed = simulation.machines.iter().filter_map(|machine| machine.installed_settings);
        installed.any(|settings| settings.minor_version != self.config.member_settings.minor_version)
    }

    fn plan_apply(
        &mut self,
        replace: &RequestedMemberReplacements,
        parallelism: usize,
    ) -> Result<TerraformRun, PlanRefusal> {
        self.plan(Some(&self.config.clone()), replace, parallelism)
    }

    fn plan_destroy(&mut self, parallelism: usize) -> Result<TerraformRun, PlanRefusal> {
        self.plan(None, &RequestedMemberReplacements::default(), parallelism)
    }

    fn plan(
        &mut self,
        config: Option<&Config>,
        replace: &RequestedMemberReplacements,
        parallelism: usize,
    ) -> Result<TerraformRun, PlanRefusal> {
        self.last_cluster_token += 1;
        TerraformRun::plan(
            &mut self.simulation(),
            &self.state,
            config,
            replace,
            self.last_cluster_token,
            self.provider_process_count,
            parallelism,
        )
    }

    async fn run_scenario_step(&mut self, scenario_step: &ScenarioStep) -> Result<(), InvariantViolation> {
        let prior_config = self.config.clone();
        self.log_event(|| format!("{prior_config:?}"));
        let replace = RequestedMemberReplacements {
            members: servers_from_mask(scenario_step.members_to_replace_mask),
            create_before_destroy: scenario_step.create_before_destroy,
            renames_member_block: scenario_step.renames_member_block && !self.is_version_change_pending(),
        };
        let Ok(run) = self.plan_apply(&replace, scenario_step.parallelism) else {
            // The user takes it back.
            self.config = prior_config;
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
        let second_run = if scenario_step.has_concurrent_run
            && !gives_permit
            && !makes_objects
            && self.state.has_untainted_cluster()
        {
            self.plan_apply(&RequestedMemberReplacements::default(), scenario_step.parallelism).ok().map(RefCell::new)
        } else {
            None
        };
        let killed = self.run_with_faults(&run, second_run.as_ref(), scenario_step).await?;

        self.revert_config_mistakes();
        let run = run.into_inner();
        self.state = if killed { run.kill(&mut self.simulation()) } else { run.state };
        // The state of the second run is lost. If only that run saw the quorum, the proof of it lasts only as long as
        // the servers' disks.
        if second_run.is_some() && self.state.member_servers().is_empty() && !self.state.is_bootstrapped() {
            self.simulation().tokens_with_observed_quorum.retain(|token| Some(*token) != self.state.token());
        }
        Ok(())
    }

    /// Runs Terraform, and perhaps a second run, with the step's faults. Returns whether the first run was killed.
    async fn run_with_faults(
        &self,
        run: &RefCell<TerraformRun>,
        second_run: Option<&RefCell<TerraformRun>>,
        scenario_step: &ScenarioStep,
    ) -> Result<bool, InvariantViolation> {
        let first_calls = async {
            let kill_timer = async {
                match scenario_step.kill_terraform_at_tick {
                    Some(tick) => tokio::time::sleep(duration_of_ticks(tick)).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                () = TerraformRun::run_all_calls(run, &self.simulation) => false,
                () = kill_timer => true,
            }
        };
        let second_calls = async {
            if let Some(run) = second_run {
                TerraformRun::run_all_calls(run, &self.simulation).await;
            }
        };
        let interruption = async {
            if let Some(tick) = scenario_step.interrupt_terraform_at_tick {
                tokio::time::sleep(duration_of_ticks(tick)).await;
                run.borrow_mut().interrupt();
            }
        };
        let disturbances = async {
            tokio::join!(interruption, self.inject_scheduled_faults(scenario_step));
            std::future::pending::<()>().await;
        };
        let all_calls = async {
            let (killed, ()) = tokio::join!(first_calls, second_calls);
            killed
        };
        self.run_with_background_events(async {
            tokio::select! {
                biased;
                () = disturbances => false,
                killed = all_calls => killed,
            }
        })
        .await
    }

    async fn inject_scheduled_faults(&self, scenario_step: &ScenarioStep) {
        let mut faults = scenario_step.faults_with_ticks.clone();
        faults.sort_by_key(|(tick, _)| *tick);
        let start = Instant::now();
        for (tick, fault) in faults {
            tokio::time::sleep_until(start + duration_of_ticks(tick)).await;
            self.inject_fault(fault);
        }
    }

    /// Reverts the user's mistakes in the configuration: wrong addresses, and options with which etcd can't start.
    fn revert_config_mistakes(&mut self) {
        self.config.address_mistakes = AddressMistakes::default();
        while self.simulation().option_values_that_fail_start.contains(&self.config.member_settings.options_generation)
        {
            self.config.member_settings.options_generation += 1;
        }
    }

    /// Runs the future `work` to completion while the simulation's background events run. Fails if an invariant is
    /// violated, or if the future hangs.
    async fn run_with_background_events<T>(&self, work: impl Future<Output = T>) -> Result<T, InvariantViolation> {
        let outcome = tokio::select! {
            biased;
            () = self.simulation.run_background_events() => None,
            output = work => Some(Ok(output)),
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
        for _ in 0..STEPS_TO_SETTLE {
            simulation.run_background_step()?;
        }
        let killed_ids = simulation.killed_provider_process_ids.clone();
        for history in &mut simulation.cluster_histories {
            history.process_holding_lock = history.process_holding_lock.filter(|holder| !killed_ids.contains(holder));
        }
        Ok(())
    }

    /// Whether a quorum of the voters has intact data, so that the provider alone can make the cluster available.
    fn quorum_has_intact_data(&self) -> bool {
        self.has_quorum_of_machines_matching(|_| true)
    }

    /// Whether a quorum of the voters is running, and has the current addresses of the other servers.
    fn has_running_quorum(&self) -> bool {
        let current_addresses = self.simulation().current_addresses_of(&(0..MAX_SERVERS).collect());
        self.has_quorum_of_machines_matching(|machine| {
            machine.is_running()
                && machine.hosts_entries.iter().all(|(other, address)| current_addresses[other] == *address)
        })
    }

    fn has_quorum_of_machines_matching(&self, predicate: impl Fn(&Machine) -> bool) -> bool {
        let simulation = self.simulation();
        let mut active_clusters =
            simulation.cluster_histories.iter().enumerate().filter(|(_, history)| history.is_active());
        active_clusters.next().is_some_and(|(cluster_index, history)| {
            let with_data = voters(history.member_list()).filter(|(id, entry)| {
                let machine = &simulation.machines[entry.server];
                predicate(machine)
                    && machine
                        .intact_data()
                        .is_some_and(|data| data.cluster_index == cluster_index && data.member_id == *id)
            });
            with_data.count() >= quorum(voters(history.member_list()).count())
        })
    }

    /// Runs an apply, kills Terraform after this many ticks of simulated time, and returns the resulting Terraform
    /// state.
    async fn run_terraform_and_kill_it(
        &self,
        run: TerraformRun,
        ticks: usize,
    ) -> Result<TerraformState, InvariantViolation> {
        let run = RefCell::new(run);
        let run_until_killed = async {
            tokio::select! {
                biased;
                () = TerraformRun::run_all_calls(&run, &self.simulation) => {}
                () = tokio::time::sleep(duration_of_ticks(ticks)) => {}
            }
        };
        self.run_with_background_events(run_until_killed).await?;
        self.log_event(|| format!("killed after {ticks} steps"));
        Ok(run.into_inner().kill(&mut self.simulation()))
    }

    async fn run_to_completion(&self, run: TerraformRun) -> Result<TerraformRun, InvariantViolation> {
        self.completed_applies.set(self.completed_applies.get() + 1);
        let run = RefCell::new(run);
        self.run_with_background_events(TerraformRun::run_all_calls(&run, &self.simulation)).await?;
        Ok(run.into_inner())
    }
}
