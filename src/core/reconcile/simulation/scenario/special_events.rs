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
    /// The WAL of every running member is deleted, and the user changes an option.
    WalDeleted,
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
            servers_from_mask(mask)
                .into_iter()
                .for_each(|server| replace_with_empty_machine(&mut self.simulation(), server));
            return self.run_scenario_step(scenario_step).await;
        }
        let end = self.remove_faults_and_converge().await?;
        self.applies_spent_converging = 0;
        let lives = self
            .simulation()
            .cluster_histories
            .iter()
            .position(|of| of.ever_had_leader && !of.is_lost_or_destroyed);
        let all_vote = self.simulation().servers_in_active_member_list() == self.config.servers
            && self.config.member_servers == self.config.servers;
        let Some(history) = lives.filter(|_| end == ApplyOutcome::Converged && all_vote) else {
            return Ok(());
        };
        self.log_event(|| format!("{event:?}"));
        match event {
            SpecialEvent::CorruptOneMembersValue(member) => {
                return self.run_corrupt_member_event(member, scenario_step).await;
            }
            SpecialEvent::ApplyWithOutdatedState { rotates_ca } => {
                return self.run_outdated_state_event(rotates_ca, scenario_step).await;
            }
            SpecialEvent::BlockedJoin(blocker) => return self.run_blocked_join_event(blocker, scenario_step).await,
            _ => {}
        }
        // These need the user.
        let passes = |(_, fault): &(usize, Fault)| {
            !matches!(
                fault,
                Fault::WipeData(_) | Fault::CorruptDataFiles(_) | Fault::CopyDataFromTo(..) | Fault::StopService(_)
            )
        };
        let cannot_start = matches!(event, SpecialEvent::Adoption) && scenario_step.changes_options;
        let scenario_step = ScenarioStep {
            changes_options: cannot_start,
            new_options_are_invalid: cannot_start,
            parallelism: scenario_step.parallelism,
            kill_terraform_at_tick: scenario_step.kill_terraform_at_tick,
            interrupt_terraform_at_tick: scenario_step.interrupt_terraform_at_tick,
            faults_with_ticks: scenario_step.faults_with_ticks.iter().copied().filter(passes).collect(),
            ..ScenarioStep::default()
        };
        match event {
            SpecialEvent::Adoption => self.run_adoption_event(history, &scenario_step).await,
            SpecialEvent::RecoveryAfterLosingServers(lost) => {
                self.run_recovery_event(history, &servers_from_mask(lost) & &self.config.servers, &scenario_step)
                    .await
            }
            SpecialEvent::RollbackToSnapshot(lost) => {
                self.run_rollback_event(history, &servers_from_mask(lost) & &self.config.servers, &scenario_step)
                    .await
            }
            SpecialEvent::DiskIncident(incident, mask) => {
                self.run_disk_incident_event(
                    history,
                    (incident, &servers_from_mask(mask) & &self.config.servers),
                    &scenario_step,
                )
                .await
            }
            SpecialEvent::BadAddressChange(kind, mask) => {
                self.run_bad_address_change(kind, &servers_from_mask(mask) & &self.config.servers)
                    .await
            }
            SpecialEvent::WalDeleted => self.run_wal_deleted_event(scenario_step.parallelism).await,
            SpecialEvent::ConcurrentRestarts | SpecialEvent::DefragmentDuringRestart => {
                self.run_concurrent_maintenance_actions(event, &scenario_step).await
            }
            SpecialEvent::ReinstallServers(_)
            | SpecialEvent::CorruptOneMembersValue(_)
            | SpecialEvent::ApplyWithOutdatedState { .. }
            | SpecialEvent::BlockedJoin(_) => Ok(()),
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
        let processes = (0..self.provider_process_count as u32)
            .map(|number| ProviderProcess::new(self.last_cluster_token * 8 + number));
        let processes: Vec<ProviderProcess> = processes.collect();
        let calls = [0, processes.len() - 1].map(|number| MaintenanceActionBackend {
            simulation: &self.simulation,
            process: &processes[number],
            servers: &self.config.servers,
            restarted_or_defragmented_servers: std::sync::Mutex::default(),
        });
        let all = server_names(&self.config.servers);
        let [one, other] = &calls;
        let limits = one.process.deadline_and_cancellation_after(Duration::from_secs(120));
        let first = async {
            match event {
                SpecialEvent::ConcurrentRestarts => {
                    rolling_restart(one, &one.process.session, all.clone(), &limits).await
                }
                _ => defragment(one, &one.process.session, &all, &limits).await.map(drop),
            }
        };
        let both = async {
            tokio::join!(
                first,
                rolling_restart(other, &other.process.session, all.clone(), &limits)
            )
        };
        let stopped = async {
            if let Some(step) = scenario_step.interrupt_terraform_at_tick {
                tokio::time::sleep(duration_of_ticks(step)).await;
                limits.stop_token.cancel();
            }
        };
        let both = tokio::time::timeout(
            scenario_step
                .kill_terraform_at_tick
                .map_or(HANGING_RUN_TIMEOUT, duration_of_ticks),
            both,
        );
        let (ended, ..) = self
            .run_with_background_events(async {
                tokio::join!(both, self.inject_scheduled_faults(scenario_step), stopped)
            })
            .await?;
        self.simulation()
            .killed_provider_process_ids
            .extend(processes.iter().map(|process| process.id));
        let undisturbed = scenario_step.faults_with_ticks.is_empty()
            && scenario_step.interrupt_terraform_at_tick.is_none()
            && scenario_step.kill_terraform_at_tick.is_none();
        let outcomes = ended.map_or_else(|_| Vec::new(), |(first, second)| vec![first, second]);
        for (call, outcome) in calls.iter().zip(outcomes) {
            let mut paused = call.restarted_or_defragmented_servers.lock().unwrap().clone();
            paused.sort_unstable();
            match outcome {
                Ok(()) if paused.iter().eq(call.servers) => self.simulation().count_event("all paused by an action"),
                // A call fails at once if its survey finds no quorum. A small cluster has none while the other call
                // pauses a member.
                Err(MaintenanceError::NoQuorum)
                    if call.servers.len() < 3 || self.simulation().event_counts.contains_key("leader restarted") => {}
                Err(_) if !undisturbed => self.simulation().count_event("an action ended early"),
                outcome => return Err(format!("an action ends as {outcome:?}, and has paused {paused:?}")),
            }
        }
        match self.remove_faults_and_converge().await? {
            ApplyOutcome::Converged => Ok(()),
            end => Err(format!("after an action the cluster ends as {end:?}")),
        }
    }

    async fn run_wal_deleted_event(&mut self, parallelism: usize) -> Result<(), InvariantViolation> {
        let members = self.config.member_servers.clone();
        let desired = self.config.member_settings;
        members
            .iter()
            .for_each(|at| self.simulation().machines[*at].wal_deleted = true);
        self.run_scenario_step(&ScenarioStep {
            changes_options: true,
            parallelism,
            ..ScenarioStep::default()
        })
        .await?;
        self.config.member_settings = desired;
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

    async fn run_adoption_event(
        &mut self,
        history: usize,
        scenario_step: &ScenarioStep,
    ) -> Result<(), InvariantViolation> {
        let before = self.simulation().cluster_histories[history].member_list().clone();
        if !self.simulation().commit_member_list_change(history, |list| {
            list.values_mut().for_each(|one| one.has_pre_adoption_peer_url = true)
        }) {
            return Ok(());
        }
        for server in &self.config.member_servers {
            let machine = &mut self.simulation().machines[*server];
            (
                machine.has_foreign_service,
                machine.token,
                machine.owning_terraform_object,
            ) = (true, None, None);
        }
        self.run_scenario_step(scenario_step).await?;
        let undisturbed = scenario_step.faults_with_ticks.is_empty()
            && scenario_step.interrupt_terraform_at_tick.is_none()
            && scenario_step.kill_terraform_at_tick.is_none();
        if undisturbed
            && self
                .config
                .member_servers
                .iter()
                .any(|at| !self.simulation().machines[*at].is_running())
        {
            return Err("an adoption has left a member down".to_owned());
        }
        let end = self.remove_faults_and_converge().await?;
        match self.simulation().cluster_histories[history].member_list() {
            now if *now == before && end == ApplyOutcome::Converged => Ok(()),
            now => Err(format!(
                "an adoption ends as {end:?}, with {now:?} in place of {before:?}"
            )),
        }
    }

    /// Simulates an apply with a `recovery` from `survivor`. `lost` names the voters that Terraform's state lacks. The
    /// inner result is that of the recovery.
    pub(super) async fn apply_recovery(
        &mut self,
        survivor: ServerId,
        lost_servers: ServerSet,
    ) -> Result<Result<(), quorum_loss_recovery::RecoveryError>, InvariantViolation> {
        self.last_cluster_token += 1;
        self.completed_applies.set(self.completed_applies.get() + 1);
        let simulation = self.simulation.clone();
        let servers = self.state.servers();
        let old_cluster_index = self.simulation().machines[survivor]
            .data
            .map_or(0, |log| log.cluster_index);
        let desired = recovery::RecoveryRequest {
            old_token: self.state.token().unwrap_or_default().to_string(),
            new_token: self.last_cluster_token.to_string(),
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
        let mut outcome = self.run_with_background_events(recover(&backend, &desired)).await?;
        if matches!(outcome, Err(quorum_loss_recovery::RecoveryError::SurvivorStepFailed(_))) {
            // "Apply again: the recovery continues from this step."
            self.completed_applies.set(self.completed_applies.get() + 1);
            outcome = self.run_with_background_events(recover(&backend, &desired)).await?;
        }
        self.log_event(|| format!("recovery from s{survivor}: {outcome:?}"));
        if outcome.is_ok() {
            self.simulation().count_event("recovered as advised");
            // The same apply goes on with the members.
            self.completed_applies.set(self.completed_applies.get() - 1);
            self.state
                .update_as_recovery_plan_does(backend.new_token, survivor, &backend.lost_servers);
            self.config.peer_ports = self.state.peer_ports();
            self.reinstall_other_machines(&servers);
            (self.config.servers, self.config.member_servers) = (servers.clone(), servers);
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
        older: TerraformState,
    ) -> Result<(), InvariantViolation> {
        let newer = std::mem::replace(&mut self.state, older);
        if let Ok(run) = self.plan(&RequestedMemberReplacements::default(), 10, true) {
            self.run_to_completion(run).await?;
        }
        self.state = newer;
        let simulation = self.simulation();
        match self
            .config
            .member_servers
            .iter()
            .find(|server| !simulation.machines[**server].is_running())
        {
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
        let left = &self.config.servers - &lost_servers;
        let simulation = self.simulation.clone();
        let (Some(&survivor), Some(before)) = (left.last(), self.state.token()) else {
            return Ok(());
        };
        self.last_cluster_token += 1;
        let desired = recovery::RecoveryRequest {
            old_token: before.to_string(),
            new_token: self.last_cluster_token.to_string(),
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
        let lose = || {
            backend
                .lost_servers
                .iter()
                .for_each(|server| self.inject_fault(Fault::PowerOff(*server)));
            self.let_cluster_settle()
        };
        lose()?;
        let first_try = tokio::time::timeout(
            scenario_step
                .kill_terraform_at_tick
                .map_or(HANGING_RUN_TIMEOUT, duration_of_ticks),
            recover(&backend, &desired),
        );
        let _ = self
            .run_with_background_events(async { tokio::join!(first_try, self.inject_scheduled_faults(scenario_step)) })
            .await?;
        self.remove_all_faults();
        lose()?;
        match self.run_with_background_events(recover(&backend, &desired)).await? {
            Ok(()) => self.simulation().count_event("recovered"),
            Err(_)
                if self.quorum_has_intact_data()
                    && backend.servers_with_intact_old_cluster_data(&self.simulation()).len()
                        >= quorum(backend.servers.len()) =>
            {
                return Ok(());
            }
            Err(error) => {
                return Err(format!(
                    "the quorum is lost, and the cluster is not recovered: {error:?}"
                ));
            }
        }
        let older = self.state.clone();
        self.state
            .update_as_recovery_plan_does(backend.new_token, survivor, &backend.lost_servers);
        (self.config.servers, self.config.member_servers) = (left.clone(), left);
        let end = self.converge_repairing_copied_data().await?;
        self.reinstall_other_machines(&self.config.servers);
        match end {
            ApplyOutcome::Converged => self.check_pre_recovery_destroy_is_harmless(older).await,
            end => Err(format!("a recovered cluster ends as {end:?}")),
        }
    }
}
