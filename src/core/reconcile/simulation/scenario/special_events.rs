//! Special events such as adoption, recovery and maintenance actions. Each begins with a healthy cluster, meets faults,
//! and must end with a healthy cluster.

use super::*;
use crate::membership::recovery;
use crate::reconcile::maintenance::MaintenanceError;
use crate::reconcile::maintenance::defragment::defragment;
use crate::reconcile::maintenance::restart::rolling_restart;
use crate::reconcile::quorum_loss_recovery::{self, recover};
use crate::reconcile::simulation::cluster::server_names;
use crate::reconcile::simulation::maintenance::MaintenanceActionBackend;
use crate::reconcile::simulation::numbered_token;
use crate::reconcile::simulation::provider_process::{ProviderProcess, server_name};
use crate::reconcile::simulation::quorum_loss_recovery::RecoveryBackend;

/// A scenario step that is not an ordinary change of the configuration.
#[derive(Clone, Copy, Debug)]
pub(crate) enum SpecialEvent {
    /// The members run under a service that the provider did not create, and were imported. If the step changes
    /// options, the provider's service can't start with them.
    Adoption,
    /// The servers in this bit mask are permanently lost, and the user requests a recovery.
    RecoveryAfterLosingServers(u16),
    /// The user rolls back to a snapshot. The servers in this bit mask are permanently lost. If all servers are lost,
    /// new ones replace them.
    RollbackToSnapshot(u16),
    /// Between two runs, the servers in this bit mask are reinstalled and lose their data volumes. This can happen at
    /// any stage of the cluster.
    ReinstallServers(u16),
    /// The user restarts each member, one at a time, and without an apply.
    RestartEachByHand,
    /// A disk incident hits the servers in this bit mask, but their data survives.
    DiskIncident(DiskIncidentWithIntactData, u16),
    /// One value in a member's database is corrupted, and the user applies the step's changes. The number selects the
    /// member.
    CorruptOneMembersValue(usize),
    /// The cluster grows or gets a new CA, and the user then applies the step's changes with the Terraform state from
    /// before that.
    ApplyWithOutdatedState { rotates_ca: bool },
    /// Something keeps new members from joining, and the user replaces a member anyway.
    BlockedJoin(blocked_joins::JoinBlocker),
    /// The servers in this bit mask get new addresses that would break the quorum.
    BadAddressChange(bad_address_changes::BadAddressChange, u16),
    /// The servers in this bit mask get new addresses, while their members listen on the previous ones.
    LostAddresses(u16),
    /// The WAL of every running member is deleted, and the user changes an option.
    WalDeleted,
    /// The first server's disk turns read-only, and the user removes that server.
    FailedDisk,
    /// Each start takes this many seconds, and the user changes an option.
    SlowStarts(u64),
    /// Each start hangs for the time of an apply in which the user changes an option.
    HangingStarts,
    /// The first k3s server is replaced, and its firewall opens only after this many seconds.
    LateFirewall(u64),
    /// Two calls of `etcd_restart` run at the same time.
    ConcurrentRestarts,
    /// The actions `etcd_defragment` and `etcd_restart` run at the same time.
    DefragmentDuringRestart,
}

impl ScenarioRunner {
    pub(super) async fn run_event(
        &mut self,
        event: SpecialEvent,
        scenario_step: &ScenarioStep,
    ) -> Result<(), InvariantViolation> {
        if let SpecialEvent::ReinstallServers(mask) = event {
            self.log_event(|| format!("{event:?}"));
            for server in servers_from_mask(mask) {
                replace_with_empty_machine(&mut self.simulation(), server);
            }
            return self.run_scenario_step(scenario_step).await;
        }
        if let SpecialEvent::RestartEachByHand = event {
            return self.config.member_servers.iter().try_for_each(|server| {
                self.simulation().restart_service(*server)?;
                self.let_cluster_settle()
            });
        }

        let outcome = self.remove_faults_and_converge().await?;
        self.applies_spent_converging = 0;
        let active_cluster = self.simulation().cluster_histories.iter().position(|history| history.is_active());
        let all_vote = self.simulation().servers_in_active_member_list() == self.config.servers
            && self.config.member_servers == self.config.servers;
        let Some(cluster_index) = active_cluster.filter(|_| outcome == ApplyOutcome::Converged && all_vote) else {
            return Ok(());
        };
        self.log_event(|| format!("{event:?}"));
        self.run_event_in_healthy_cluster(event, cluster_index, scenario_step).await
    }

    async fn run_event_in_healthy_cluster(
        &mut self,
        event: SpecialEvent,
        cluster_index: usize,
        scenario_step: &ScenarioStep,
    ) -> Result<(), InvariantViolation> {
        let faults = &with_only_transient_faults(scenario_step, event);
        let servers = |mask| &servers_from_mask(mask) & &self.config.servers;
        match event {
            SpecialEvent::CorruptOneMembersValue(member) => self.run_corrupt_member_event(member, scenario_step).await,
            SpecialEvent::ApplyWithOutdatedState { rotates_ca } => {
                self.run_outdated_state_event(rotates_ca, scenario_step).await
            }
            SpecialEvent::BlockedJoin(blocker) => self.run_blocked_join_event(blocker, scenario_step).await,
            SpecialEvent::Adoption => self.run_adoption_event(cluster_index, faults).await,
            SpecialEvent::RecoveryAfterLosingServers(mask) => {
                self.run_recovery_event(cluster_index, servers(mask), faults).await
            }
            SpecialEvent::RollbackToSnapshot(mask) => {
                self.run_rollback_event(cluster_index, servers(mask), faults).await
            }
            SpecialEvent::DiskIncident(incident, mask) => {
                self.run_disk_incident_event(cluster_index, incident, servers(mask), faults).await
            }
            SpecialEvent::BadAddressChange(kind, mask) => self.run_bad_address_change(kind, servers(mask)).await,
            SpecialEvent::LostAddresses(mask) => self.run_lost_addresses_event(servers(mask)).await,
            SpecialEvent::SlowStarts(seconds) => self.run_slow_starts_event(Duration::from_secs(seconds)).await,
            SpecialEvent::LateFirewall(seconds) => {
                self.simulation().machines[0].ports_closed_until =
                    Some(tokio::time::Instant::now() + Duration::from_secs(seconds));
                let replacement =
                    ScenarioStep { members_to_replace_mask: 1, ..ScenarioStep::with_parallelism(DEFAULT_PARALLELISM) };
                self.run_scenario_step(&replacement).await?;
                match self.simulation().machines[0].has_closed_ports() {
                    true => Err("the apply has not waited for the firewall".to_owned()),
                    false => Ok(()),
                }
            }
            SpecialEvent::HangingStarts => self.run_hanging_starts_event().await,
            SpecialEvent::FailedDisk => self.run_failed_disk_event().await,
            SpecialEvent::WalDeleted => self.run_wal_deleted_event(scenario_step.parallelism).await,
            SpecialEvent::ConcurrentRestarts | SpecialEvent::DefragmentDuringRestart => {
                self.run_concurrent_maintenance_actions(event, faults).await
            }
            SpecialEvent::ReinstallServers(_) | SpecialEvent::RestartEachByHand => Ok(()),
        }
    }

    /// Runs a restart or a defragmentation concurrently with a second call that restarts all members, and checks the
    /// outcomes. If the scenario has two processes, only the cluster's lock orders the calls.
    async fn run_concurrent_maintenance_actions(
        &mut self,
        event: SpecialEvent,
        scenario_step: &ScenarioStep,
    ) -> Result<(), InvariantViolation> {
        self.last_cluster_token += 1;
        let processes = ProviderProcess::for_run(self.last_cluster_token, self.provider_process_count, &self.pauses);
        let calls = [0, processes.len() - 1].map(|number| MaintenanceActionBackend {
            simulation: &self.simulation,
            process: &processes[number],
            servers: &self.config.servers,
            restarted_or_defragmented_servers: parking_lot::Mutex::default(),
        });
        let servers = server_names(&self.config.servers);
        let [first_call, second_call] = &calls;
        let limits = first_call.process.deadline_and_cancellation_after(Duration::from_secs(120));

        let first_action = async {
            match event {
                SpecialEvent::ConcurrentRestarts => {
                    rolling_restart(first_call, &first_call.process.session, servers.clone(), &limits).await
                }
                _ => defragment(first_call, &first_call.process.session, &servers, &limits).await.map(drop),
            }
        };
        let actions = async {
            tokio::join!(
                first_action,
                rolling_restart(second_call, &second_call.process.session, servers.clone(), &limits)
            )
        };
        let interruption = async {
            if let Some(tick) = scenario_step.interrupt_terraform_at_tick {
                tokio::time::sleep(duration_of_ticks(tick)).await;
                limits.stop_token.cancel();
            }
        };
        let actions = tokio::time::timeout(scenario_step.time_until_kill(), actions);
        let (outcomes, ..) = self
            .run_with_background_events(async {
                tokio::join!(actions, self.inject_scheduled_faults(scenario_step), interruption)
            })
            .await?;
        self.simulation().killed_provider_process_ids.extend(processes.iter().map(|process| process.id));

        if let Ok((first_outcome, second_outcome)) = outcomes {
            self.check_action_outcome(first_call, first_outcome, scenario_step)?;
            self.check_action_outcome(second_call, second_outcome, scenario_step)?;
        }
        match self.remove_faults_and_converge().await? {
            ApplyOutcome::Converged => Ok(()),
            outcome => Err(format!("after an action the cluster ends as {outcome:?}")),
        }
    }

    /// Checks that an action has paused each member once, or had a reason to end early.
    fn check_action_outcome(
        &self,
        call: &MaintenanceActionBackend<'_>,
        outcome: Result<(), MaintenanceError<CallError>>,
        scenario_step: &ScenarioStep,
    ) -> Result<(), InvariantViolation> {
        let mut paused = call.restarted_or_defragmented_servers.lock().clone();
        paused.sort_unstable();
        match outcome {
            Ok(()) if paused.iter().eq(call.servers) => self.simulation().count_event("all paused by an action"),
            // A call fails at once if its survey finds no quorum. A small cluster has none while the other call
            // pauses a member.
            Err(MaintenanceError::NoQuorum)
                if call.servers.len() < 3 || self.simulation().event_counts.contains_key("leader restarted") => {}
            Err(_) if !scenario_step.is_undisturbed() => self.simulation().count_event("an action ended early"),
            outcome => return Err(format!("an action ends as {outcome:?}, and has paused {paused:?}")),
        }
        Ok(())
    }

    async fn run_slow_starts_event(&mut self, duration: Duration) -> Result<(), InvariantViolation> {
        for machine in &mut self.simulation().machines {
            machine.start_duration = duration;
        }
        let roll = ScenarioStep { changes_options: true, ..ScenarioStep::with_parallelism(DEFAULT_PARALLELISM) };
        self.apply_step_changes_to_config(&roll);
        self.run_scenario_step(&roll).await?;
        for server in &self.config.member_servers {
            let machine = &mut self.simulation().machines[*server];
            if machine.running_settings() != Some(self.config.member_settings) || machine.starting_for().is_some() {
                return Err(format!("the apply has not waited for the restart of s{server}"));
            }
            machine.start_duration = Duration::ZERO;
        }
        Ok(())
    }

    async fn run_hanging_starts_event(&mut self) -> Result<(), InvariantViolation> {
        for machine in &mut self.simulation().machines {
            machine.start_duration = Duration::MAX;
            machine.hangs_at_start = true;
        }
        let began_at = tokio::time::Instant::now();
        let roll = ScenarioStep { changes_options: true, ..ScenarioStep::with_parallelism(DEFAULT_PARALLELISM) };
        self.apply_step_changes_to_config(&roll);
        self.run_scenario_step(&roll).await?;
        for machine in &mut self.simulation().machines {
            machine.start_duration = Duration::ZERO;
            machine.hangs_at_start = false;
        }
        match began_at.elapsed().as_secs() / 60 {
            1..15 => Ok(()),
            minutes => Err(format!("the apply has waited {minutes} minutes for a member that hangs")),
        }
    }

    async fn run_wal_deleted_event(&mut self, parallelism: usize) -> Result<(), InvariantViolation> {
        let members = self.config.member_servers.clone();
        let settings = self.config.member_settings;
        for server in &members {
            self.simulation().machines[*server].wal_deleted = true;
        }
        let roll = ScenarioStep { changes_options: true, parallelism, ..ScenarioStep::default() };
        self.apply_step_changes_to_config(&roll);
        self.run_scenario_step(&roll).await?;
        self.config.member_settings = settings;
        // "Restart the service of one such member and apply."
        for server in members {
            if !self.simulation().machines[server].wal_deleted {
                return Err(format!("an apply has stopped s{server}, which had no WAL"));
            }
            self.simulation().restart_service(server)?;
            self.converge_repairing_copied_data().await?;
            self.simulation().count_event("joined again without a WAL");
        }
        Ok(())
    }

    async fn run_failed_disk_event(&mut self) -> Result<(), InvariantViolation> {
        self.simulation().machines[0].has_failed_disk = true;
        self.config.servers.remove(&0);
        self.config.member_servers.remove(&0);
        let outcome = self.remove_faults_and_converge().await?;
        replace_with_empty_machine(&mut self.simulation(), 0);
        match outcome {
            ApplyOutcome::Converged => Ok(()),
            other => Err(format!("the removal of a server with a failed disk ends as {other:?}")),
        }
    }

    async fn run_adoption_event(
        &mut self,
        cluster_index: usize,
        scenario_step: &ScenarioStep,
    ) -> Result<(), InvariantViolation> {
        let prior_list = self.simulation().cluster_histories[cluster_index].member_list().clone();
        if !self.simulation().commit_member_list_change(cluster_index, |list| {
            for entry in list.values_mut() {
                entry.has_pre_adoption_peer_url = true;
            }
        }) {
            return Ok(());
        }
        for server in &self.config.member_servers {
            let machine = &mut self.simulation().machines[*server];
            machine.has_foreign_service = true;
            machine.token = None;
            machine.owning_terraform_object = None;
        }
        self.run_scenario_step(scenario_step).await?;
        let undisturbed = scenario_step.is_undisturbed();
        if undisturbed
            && self.config.member_servers.iter().any(|server| !self.simulation().machines[*server].is_running())
        {
            return Err("an adoption has left a member down".to_owned());
        }
        let outcome = self.remove_faults_and_converge().await?;
        match self.simulation().cluster_histories[cluster_index].member_list() {
            final_list if *final_list == prior_list && outcome == ApplyOutcome::Converged => Ok(()),
            final_list => {
                Err(format!("an adoption ends as {outcome:?}, with {final_list:?} in place of {prior_list:?}"))
            }
        }
    }

    /// Simulates an apply with a `recovery` from `survivor`. `lost_servers` has the voters that Terraform's state
    /// lacks. The inner result is that of the recovery.
    pub(super) async fn apply_recovery(
        &mut self,
        survivor: ServerId,
        lost_servers: ServerSet,
    ) -> Result<Result<(), quorum_loss_recovery::RecoveryError>, InvariantViolation> {
        self.last_cluster_token += 1;
        self.completed_applies.set(self.completed_applies.get() + 1);
        let simulation = self.simulation.clone();
        let servers = self.state.servers();
        let old_cluster_index = self.simulation().machines[survivor].data.map_or(0, |data| data.cluster_index);
        let request = recovery::RecoveryRequest {
            old_token: numbered_token(self.state.token().unwrap_or_default()),
            new_token: numbered_token(self.last_cluster_token),
            survivor: server_name(survivor),
            servers_declared_lost: server_names(&lost_servers),
            previously_removed_servers: [].into(),
        };
        let backend = RecoveryBackend {
            simulation: &simulation,
            servers: servers.clone(),
            lost_servers,
            survivor,
            old_cluster_index,
            new_token: self.last_cluster_token,
        };

        let mut outcome = self.recover_giving_up_other_data(&backend, &request).await?;
        if matches!(outcome, Err(quorum_loss_recovery::RecoveryError::SurvivorStepFailed(_))) {
            // "Apply again: the recovery continues from this step."
            self.completed_applies.set(self.completed_applies.get() + 1);
            outcome = self.recover_giving_up_other_data(&backend, &request).await?;
        }
        self.log_event(|| format!("recovery from s{survivor}: {outcome:?}"));
        if outcome.is_ok() {
            self.simulation().count_event("recovered as advised");
            // The same apply goes on with the members.
            self.completed_applies.set(self.completed_applies.get() - 1);
            self.state.update_as_recovery_plan_does(backend.new_token, survivor, &backend.lost_servers);
            self.config.peer_ports = self.state.peer_ports();
            self.reinstall_other_machines(&servers);
            self.config.servers = servers.clone();
            self.config.member_servers = servers;
        }
        Ok(outcome)
    }

    /// Resets all machines outside `servers`, as the user would reinstall them, since servers with files of the old
    /// cluster are refused.
    pub(super) fn reinstall_other_machines(&self, servers: &ServerSet) {
        for server in (0..MAX_SERVERS).filter(|server| !servers.contains(server)) {
            self.simulation().machines[server] = Machine::new();
        }
    }

    /// Runs a destroy with a Terraform state from before a recovery, and checks that it stops no member of the
    /// recovered cluster.
    pub(super) async fn check_pre_recovery_destroy_is_harmless(
        &mut self,
        old_state: TerraformState,
    ) -> Result<(), InvariantViolation> {
        let new_state = std::mem::replace(&mut self.state, old_state);
        if let Ok(run) = self.plan_destroy(DEFAULT_PARALLELISM) {
            self.run_to_completion(run).await?;
        }
        self.state = new_state;
        let simulation = self.simulation();
        match self.config.member_servers.iter().find(|server| !simulation.machines[**server].is_running()) {
            Some(server) => Err(format!("a destroy with an older state has stopped s{server}")),
            None => Ok(()),
        }
    }

    async fn run_recovery_event(
        &mut self,
        old_cluster_index: usize,
        lost_servers: ServerSet,
        scenario_step: &ScenarioStep,
    ) -> Result<(), InvariantViolation> {
        let remaining_servers = &self.config.servers - &lost_servers;
        let simulation = self.simulation.clone();
        let (Some(&survivor), Some(old_token)) = (remaining_servers.last(), self.state.token()) else {
            return Ok(());
        };
        self.last_cluster_token += 1;
        let request = recovery::RecoveryRequest {
            old_token: numbered_token(old_token),
            new_token: numbered_token(self.last_cluster_token),
            survivor: server_name(survivor),
            servers_declared_lost: server_names(&lost_servers),
            previously_removed_servers: [].into(),
        };
        let backend = RecoveryBackend {
            simulation: &simulation,
            servers: self.config.servers.clone(),
            lost_servers,
            survivor,
            old_cluster_index,
            new_token: self.last_cluster_token,
        };
        let lose_servers = || {
            for server in &backend.lost_servers {
                self.inject_fault(Fault::PowerOff(*server));
            }
            self.let_cluster_settle()
        };

        lose_servers()?;
        let first_try =
            tokio::time::timeout(scenario_step.time_until_kill(), recover(&backend, &request, &self.pauses));
        let _ = self
            .run_with_background_events(async { tokio::join!(first_try, self.inject_scheduled_faults(scenario_step)) })
            .await?;

        self.remove_all_faults();
        lose_servers()?;
        match self.recover_giving_up_other_data(&backend, &request).await? {
            Ok(()) => self.simulation().count_event("recovered"),
            Err(_)
                if self.quorum_has_intact_data()
                    && backend.servers_with_intact_old_cluster_data(&self.simulation()).len()
                        >= quorum(backend.servers.len()) =>
            {
                return Ok(());
            }
            Err(error) => {
                return Err(format!("the quorum is lost, and the cluster is not recovered: {error:?}"));
            }
        }

        let old_state = self.state.clone();
        let old_config = self.config.clone();
        self.state.update_as_recovery_plan_does(backend.new_token, survivor, &backend.lost_servers);
        self.config.servers = remaining_servers.clone();
        self.config.member_servers = remaining_servers;
        let outcome = self.converge_repairing_copied_data().await?;
        if outcome == ApplyOutcome::Converged {
            self.check_pre_recovery_apply_is_harmless(old_state.clone(), old_config, &backend.lost_servers).await?;
        }
        self.reinstall_other_machines(&self.config.servers);
        match outcome {
            ApplyOutcome::Converged => self.check_pre_recovery_destroy_is_harmless(old_state).await,
            outcome => Err(format!("a recovered cluster ends as {outcome:?}")),
        }
    }
}

/// Returns the step with the faults that end by themselves, and without changes other than an adoption's options.
fn with_only_transient_faults(scenario_step: &ScenarioStep, event: SpecialEvent) -> ScenarioStep {
    // These need the user.
    let is_transient = |(_, fault): &(usize, Fault)| {
        !matches!(
            fault,
            Fault::WipeData(_) | Fault::CorruptDataFiles(_) | Fault::CopyDataFromTo(..) | Fault::StopService(_)
        )
    };
    let cannot_start = matches!(event, SpecialEvent::Adoption) && scenario_step.changes_options;
    ScenarioStep {
        changes_options: cannot_start,
        new_options_are_invalid: cannot_start,
        parallelism: scenario_step.parallelism,
        kill_terraform_at_tick: scenario_step.kill_terraform_at_tick,
        interrupt_terraform_at_tick: scenario_step.interrupt_terraform_at_tick,
        faults_with_ticks: scenario_step.faults_with_ticks.iter().copied().filter(is_transient).collect(),
        ..ScenarioStep::default()
    }
}
