//! How a scenario ends: all faults are removed, the user applies until nothing changes anymore, and then destroys the
//! cluster.

use super::{ApplyOutcome, DEFAULT_PARALLELISM, MAX_SERVERS, ScenarioRunner, power_on, wipe_data};
use crate::membership::k3s::{K3sChangeRefusal, K3sStartRefusal};
use crate::membership::{bootstrap, leaving, member, quorum};
use crate::reconcile::simulation::call_outcome::CallError;
use crate::reconcile::simulation::cluster_history::voters;
use crate::reconcile::simulation::etcd::InvariantViolation;
use crate::reconcile::simulation::machine::{ProcessState, ServerId, ServerSet};
use crate::reconcile::simulation::terraform::RequestedMemberReplacements;

const MAX_APPLIES_TO_CONVERGE: usize = 60;
const MAX_DESTROY_ATTEMPTS: usize = 4;
const MAX_TICKS_BEFORE_KILL: usize = 150;

impl ScenarioRunner {
    /// Removes all faults, lets the simulated user follow the remedies to a healthy cluster, and then applies the
    /// desired configuration again. Returns the final outcome.
    pub(super) async fn remove_faults_and_converge(&mut self) -> Result<ApplyOutcome, InvariantViolation> {
        self.remove_all_faults();
        self.let_cluster_settle()?;
        if !self.enough_data_survived_to_recover() {
            // The applies may complete a bootstrap.
            let outcome = self.converge_repairing_copied_data().await?;
            if outcome == ApplyOutcome::Converged || !self.enough_data_survived_to_recover() {
                return Ok(outcome);
            }
        }

        let desired_config = self.config.clone();
        let Some(refusal) = self.follow_remedies().await? else {
            return Ok(ApplyOutcome::Converged);
        };
        // All members in the place of others at once take two applies, as the refusal says.
        if !desired_config.member_servers.is_disjoint(&self.simulation().servers_in_active_member_list()) {
            self.config = desired_config;
            match self.converge_repairing_copied_data().await? {
                ApplyOutcome::Converged => {}
                outcome if needs_intermediate_config(&outcome) || self.downgrade_waits_for_empty_servers(&outcome) => {
                    self.follow_remedies().await?;
                }
                outcome => {
                    return Err(format!(
                        "the cluster is healthy, and is not brought to the desired state: {outcome:?}"
                    ));
                }
            }
        }
        Ok(ApplyOutcome::ConvergedAfterRemedies(Box::new(refusal)))
    }

    /// Whether enough data has survived that the advised remedies must lead to a healthy cluster: a quorum's data, or
    /// for etcd the data of one member.
    fn enough_data_survived_to_recover(&self) -> bool {
        let quorum_had_data = self.quorum_has_intact_data();
        let simulation = self.simulation();
        let survives = |server: ServerId| {
            simulation.machines[server].intact_data().is_some_and(|data| {
                let history = &simulation.cluster_histories[data.cluster_index];
                let is_member = history.member_list().get(&data.member_id).is_some_and(|entry| entry.server == server);
                history.is_active() && is_member && data.log_length > 0
            })
        };
        quorum_had_data || (!simulation.is_k3s && self.state.servers().into_iter().any(survives))
    }

    pub(super) fn check_recovery_is_needed(&self) -> Result<(), InvariantViolation> {
        if self.quorum_has_intact_data() {
            Err("a quorum has its data, and the advice is to recover or restore".to_owned())
        } else {
            Ok(())
        }
    }

    fn downgrade_waits_for_empty_servers(&self, outcome: &ApplyOutcome) -> bool {
        let waits =
            |(_, error): &(_, CallError)| *error == CallError::MemberRefused(member::MemberRefusal::DowngradeNotReady);
        self.config.servers != self.config.member_servers
            && matches!(outcome, ApplyOutcome::AppliedWithErrorList(errors) if errors.iter().any(waits))
    }

    pub(super) fn remove_all_faults(&self) {
        let mut simulation = self.simulation();
        for server in 0..MAX_SERVERS {
            let machine = &mut simulation.machines[server];
            machine.crashes_in_next_script = false;
            machine.is_disk_full = false;
            machine.is_peer_port_taken = false;
            simulation.machines[server].network_partition = 0;
            simulation.cut_pair = None;
            power_on(&mut simulation, server);
        }
        simulation.injected_fault_count += 1;
    }

    /// Applies the same configuration until nothing changes anymore, and follows each plan's advice about copied data.
    /// Returns the last outcome.
    pub(super) async fn converge_repairing_copied_data(&mut self) -> Result<ApplyOutcome, InvariantViolation> {
        loop {
            let outcome = self.apply_until_outcome_is_stable().await?;
            if outcome == ApplyOutcome::Converged
                || !(self.repair_copied_data(&self.config.member_servers.clone()).await?
                    || self.repair_non_deposed_members().await?)
            {
                return Ok(outcome);
            }
        }
    }

    /// Returns a pair for each server that has a copy of another member's data: that server, and the server of the
    /// original.
    pub(super) fn copied_data_server_pairs(&self) -> Vec<(ServerId, ServerId)> {
        let simulation = self.simulation();
        let original = |copy: ServerId| {
            let data = simulation.machines[copy].data.filter(|_| simulation.has_copied_data(copy))?;
            Some((copy, simulation.cluster_histories[data.cluster_index].member_list().get(&data.member_id)?.server))
        };
        (0..MAX_SERVERS).filter_map(original).collect()
    }

    /// Follows the advice that the messages give about copied data on these servers. Returns whether that changed
    /// which servers have copies.
    pub(super) async fn repair_copied_data(&mut self, servers: &ServerSet) -> Result<bool, InvariantViolation> {
        let copies = self.copied_data_server_pairs();
        for (copy, original) in &copies {
            if !(servers.contains(copy)
                || servers.contains(original) && self.copy_runs_instead_of_original(*copy, *original))
            {
                continue;
            }
            if self.copy_runs_instead_of_original(*copy, *original) {
                let starts = {
                    let mut simulation = self.simulation();
                    simulation.count_event("copy moved back");
                    simulation.machines[*copy].set_process_state(ProcessState::Stopped);
                    simulation.machines[*original].data = simulation.machines[*copy].data.take();
                    simulation.start_service(*original)?;
                    simulation.machines[*original].is_running()
                };
                if !starts {
                    self.replace_member(*original, "copy too old for its member").await?;
                }
            } else if !self.state.member_object_lists_other_server(*copy, *original) {
                let mut simulation = self.simulation();
                simulation.count_event("copy moved away");
                wipe_data(&mut simulation, *copy);
            } else {
                self.replace_member(*copy, "copy replaced").await?;
            }
            self.let_cluster_settle()?;
        }
        Ok(self.copied_data_server_pairs() != copies)
    }

    /// Applies with `-replace` for the member on `server`, unless the plan is refused. `event` is the event to count
    /// for the coverage checks.
    pub(super) async fn replace_member(
        &mut self,
        server: ServerId,
        event: &'static str,
    ) -> Result<(), InvariantViolation> {
        let replace = RequestedMemberReplacements {
            members: ServerSet::from([server]),
            ..RequestedMemberReplacements::default()
        };
        if let Ok(run) = self.plan_apply(&replace, DEFAULT_PARALLELISM) {
            self.simulation().count_event(event);
            self.state = self.run_to_completion(run).await?.state;
        }
        Ok(())
    }

    /// Applies only the members without a deposed object, as with `-target`, and returns whether more members are
    /// healthy afterward. Terraform first deletes a deposed object whose successor was never created, and that delete
    /// may need members that are down.
    pub(super) async fn repair_non_deposed_members(&mut self) -> Result<bool, InvariantViolation> {
        if !self.state.has_deposed_member() {
            return Ok(false);
        }
        let count_healthy = |runner: &Self| {
            let simulation = runner.simulation();
            let machines = simulation.machines.iter();
            machines.filter(|machine| machine.is_running() && machine.knows_leader).count()
        };
        let healthy_before = count_healthy(self);
        if let Ok(mut run) = self.plan_apply(&RequestedMemberReplacements::default(), DEFAULT_PARALLELISM) {
            run.drop_calls_for_deposed_members();
            self.state = self.run_to_completion(run).await?.state;
        }
        self.let_cluster_settle()?;
        self.applies_spent_converging += 1;
        Ok(count_healthy(self) > healthy_before)
    }

    /// Whether the server with the copied data is running, while the original server is stopped and still has its data.
    fn copy_runs_instead_of_original(&self, copy: ServerId, original: ServerId) -> bool {
        let simulation = self.simulation();
        let copy = &simulation.machines[copy];
        let original = &simulation.machines[original];
        copy.is_running() && !original.is_running() && original.data.is_some()
    }

    /// Plans once, and applies the plan if it has changes. A successful apply returns
    /// [`ApplyOutcome::AppliedWithErrorList`] with an empty list of errors.
    pub(super) async fn apply_once(&mut self) -> Result<ApplyOutcome, InvariantViolation> {
        self.let_cluster_settle()?;
        let quorum_had_data = self.quorum_has_intact_data();
        let run = match self.plan_apply(&RequestedMemberReplacements::default(), DEFAULT_PARALLELISM) {
            Ok(run) if run.has_no_pending_or_active_calls() => {
                self.check_converged()?;
                if self.quorum_has_intact_data() && !run.state.is_bootstrapped() {
                    return Err("a refresh of a living cluster does not remember its quorum".to_owned());
                }
                return Ok(ApplyOutcome::Converged);
            }
            Ok(run) => run,
            Err(refusal) => return Ok(ApplyOutcome::PlanRefused(refusal)),
        };
        let run = self.run_to_completion(run).await?;
        self.state = run.state;
        if quorum_had_data && !self.quorum_has_intact_data() {
            return Err(format!("the cluster lived, and an apply ended it: {:?}", run.failed_calls));
        }
        let mut failures = run.failed_calls;
        failures.sort_by_key(|(server, _)| *server);
        Ok(ApplyOutcome::AppliedWithErrorList(failures))
    }

    async fn apply_until_outcome_is_stable(&mut self) -> Result<ApplyOutcome, InvariantViolation> {
        let mut previous_outcome = None;
        loop {
            let outcome = self.apply_once().await?;
            if !matches!(outcome, ApplyOutcome::AppliedWithErrorList(_)) {
                return Ok(outcome);
            }
            if outcome != ApplyOutcome::AppliedWithErrorList(Vec::new()) && previous_outcome.as_ref() == Some(&outcome)
            {
                return Ok(outcome);
            }
            self.applies_spent_converging += 1;
            if self.applies_spent_converging > MAX_APPLIES_TO_CONVERGE {
                return Err(if self.k3s_servers_all_wait_for_bootstrap(&outcome) {
                    "k3s without its founder".to_owned()
                } else {
                    format!("applies change something again and again: {outcome:?}")
                });
            }
            previous_outcome = Some(outcome);
        }
    }

    /// Checks that all configured members exist, are voters, and run with the configured settings.
    fn check_converged(&self) -> Result<(), InvariantViolation> {
        let simulation = self.simulation();
        let history = simulation.cluster_histories.iter().find(|history| history.is_active());
        let Some(history) = history else {
            // A bootstrap waits for members that the configuration does not have yet.
            let initial_members =
                simulation.cluster_histories.iter().map(|history| history.initial_members.len()).max();
            if initial_members.is_some_and(|initial_members| self.config.member_servers.len() < quorum(initial_members))
            {
                return Ok(());
            }
            return Err("nothing is to be done, and there is no cluster".to_owned());
        };

        if simulation.tokens_with_restored_leases.contains(&history.token) {
            return Err("nothing is to be done, and the cluster has the leases of its snapshot".to_owned());
        }
        // There may be others: members whose create failed when they ran already, on servers that are to have none.
        let voter_servers: ServerSet = voters(history.member_list()).map(|(_, entry)| entry.server).collect();
        if !self.config.member_servers.is_subset(&voter_servers) {
            return Err(format!("nothing is to be done, and the members are {:?}", history.member_list()));
        }
        let runs_as_configured = |server: &ServerId| {
            simulation.machines[*server].process_state == ProcessState::Running(self.config.settings_for(*server))
        };
        if let Some(other) = self.config.member_servers.iter().find(|server| !runs_as_configured(server)) {
            return Err(format!(
                "nothing is to be done, and s{other} is {:?}",
                simulation.machines[*other].process_state
            ));
        }
        Ok(())
    }

    fn one_in(&self, times: usize) -> bool {
        self.simulation().rng.one_in(times)
    }

    fn arbitrary_parallelism(&self) -> usize {
        1 + self.simulation().injected_fault_count % DEFAULT_PARALLELISM
    }

    /// Destroys the whole cluster, and checks that the destroy is not refused and completes. Some attempts are killed
    /// first.
    pub(super) async fn destroy_cluster(&mut self) -> Result<(), InvariantViolation> {
        self.simulation().is_destroying_cluster = true;
        let servers_in_state = self.state.member_servers();
        // It may be killed first, more than once.
        while self.one_in(3) {
            self.let_cluster_settle()?;
            let ticks = self.simulation().rng.random_below(MAX_TICKS_BEFORE_KILL);
            let Ok(run) = self.plan_destroy(self.arbitrary_parallelism()) else {
                return Err("a destroy was refused".to_owned());
            };
            self.state = self.run_terraform_and_kill_it(run, ticks).await?;
        }

        let had_quorum = self.has_running_quorum();
        for _ in 0..MAX_DESTROY_ATTEMPTS {
            self.let_cluster_settle()?;
            let Ok(run) = self.plan_destroy(self.arbitrary_parallelism()) else {
                return Err("a destroy was refused".to_owned());
            };
            let run = self.run_to_completion(run).await?;
            self.state = run.state;
            if self.state.is_empty() {
                return Ok(());
            }

            // An interrupted bootstrap is completed first. And without a quorum, processes that don't know each other's
            // calls can't tell that all members leave.
            let simulation = self.simulation();
            let bootstrapped = simulation.cluster_histories.iter().any(|history| history.ever_had_leader);
            let may_lack_quorum = !bootstrapped || (self.provider_process_count > 1 && !had_quorum);
            let is_expected_refusal = |error: &CallError| {
                may_lack_quorum && *error == CallError::MemberRemovalRefused(leaving::LeavingRefusal::NoQuorum)
            };
            // And members that no state knows of are the user's: taken over by an apply, or taken away.
            let has_data = |server: &ServerId| simulation.machines[*server].data.is_some();
            let mut member_servers =
                (0..MAX_SERVERS).filter(has_data).chain(simulation.servers_in_active_member_list());
            let has_unmanaged_members = member_servers.any(|server| {
                !servers_in_state.contains(&server) || simulation.servers_spared_for_newer_owner.contains(&server)
            });
            let mut failures = run.failed_calls.iter();
            if has_unmanaged_members
                || failures.any(|(_, error)| needs_config_change(error) || is_expected_refusal(error))
            {
                return Ok(());
            }
        }
        Err("the cluster can't be destroyed".to_owned())
    }
}

/// Whether the outcome shows that the configuration can't be reached in one apply, or at all.
fn needs_intermediate_config(outcome: &ApplyOutcome) -> bool {
    match outcome {
        ApplyOutcome::Converged | ApplyOutcome::ConvergedAfterRemedies(_) => false,
        ApplyOutcome::AppliedWithErrorList(errors) => errors.iter().any(|(_, error)| needs_config_change(error)),
        ApplyOutcome::PlanRefused(_) => true,
    }
}

fn needs_config_change(error: &CallError) -> bool {
    match error {
        CallError::JoinRefused(_)
        | CallError::UnmanagedMemberBlocksCleanup
        | CallError::MemberDataBlocksCleanup
        | CallError::ServerRemovalRefused(_) => true,
        CallError::MemberRefused(refusal) => matches!(
            refusal,
            member::MemberRefusal::VersionSkew { .. }
                | member::MemberRefusal::JoinVersionMismatch { .. }
                | member::MemberRefusal::NewMembersMustJoinBeforeRestart { .. }
                | member::MemberRefusal::DataVersionIncompatible { .. }
                | member::MemberRefusal::K3s(K3sChangeRefusal::UnresponsiveLearner)
        ),
        CallError::MemberRemovalRefused(refusal) => {
            matches!(refusal, leaving::LeavingRefusal::LastMemberOfRetainedCluster)
        }
        CallError::BootstrapRefused(refusals) => refusals.iter().any(|reason| match reason {
            // The server was down when a previous cluster was destroyed. That destroy gave the command that cleans it
            // up.
            bootstrap::BootstrapRefusal::K3s(refusal) => {
                matches!(refusal, K3sStartRefusal::BelongsToOtherCluster { .. })
            }
            other => *other == bootstrap::BootstrapRefusal::BootstrapPermitLost,
        }),
        _ => false,
    }
}
