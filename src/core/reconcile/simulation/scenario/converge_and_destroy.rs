//! How a scenario ends: all faults are removed, the user applies until nothing changes anymore, and then destroys the
//! cluster.

use super::{ApplyOutcome, MAX_SERVERS, ScenarioRunner, power_on, wipe_data};
use crate::membership::k3s::{K3sChangeRefusal, K3sStartRefusal};
use crate::membership::remedy::Remedy;
use crate::membership::{bootstrap, leaving, member, quorum};
use crate::reconcile::simulation::call_outcome::CallError;
use crate::reconcile::simulation::cluster_history::voters;
use crate::reconcile::simulation::etcd::InvariantViolation;
use crate::reconcile::simulation::machine::{ProcessState, ServerId, ServerSet};
use crate::reconcile::simulation::terraform::{PlanRefusal, RequestedMemberReplacements};

impl ScenarioRunner {
    /// Removes all faults, lets the simulated user follow the remedies to a healthy cluster, and then applies the
    /// desired configuration again. Returns the final outcome.
    pub(super) async fn remove_faults_and_converge(&mut self) -> Result<ApplyOutcome, InvariantViolation> {
        self.remove_all_faults();
        self.let_cluster_settle()?;
        if !self.enough_data_survived_to_recover() {
            // The applies may complete a bootstrap.
            let end = self.converge_repairing_copied_data().await?;
            if end == ApplyOutcome::Converged || !self.enough_data_survived_to_recover() {
                return Ok(end);
            }
        }
        let desired = self.config.clone();
        let Some(refused) = self.follow_remedies().await? else {
            return Ok(ApplyOutcome::Converged);
        };
        // All members in the place of others at once take two applies, as the refusal says.
        if !desired
            .member_servers
            .is_disjoint(&self.simulation().servers_in_active_member_list())
        {
            self.config = desired;
            match self.converge_repairing_copied_data().await? {
                ApplyOutcome::Converged => {}
                end if needs_intermediate_config(&end) || self.downgrade_waits_for_empty_servers(&end) => {
                    drop(self.follow_remedies().await?)
                }
                end => {
                    return Err(format!(
                        "the cluster is healthy, and is not brought to the desired state: {end:?}"
                    ));
                }
            }
        }
        Ok(ApplyOutcome::ConvergedAfterRemedies(Box::new(refused)))
    }

    /// Whether enough data has survived that the advised remedies must lead to a healthy cluster: a quorum's data, or
    /// for etcd the data of one member.
    fn enough_data_survived_to_recover(&self) -> bool {
        let can_live = self.quorum_has_intact_data();
        let simulation = self.simulation();
        let survives = |server: ServerId| {
            simulation.machines[server].intact_data().is_some_and(|log| {
                let of = &simulation.cluster_histories[log.cluster_index];
                let is_member = of
                    .member_list()
                    .get(&log.member_id)
                    .is_some_and(|own| own.server == server);
                of.ever_had_leader && !of.is_lost_or_destroyed && is_member && log.log_length > 0
            })
        };
        can_live || (!simulation.is_k3s && self.state.servers().into_iter().any(survives))
    }

    pub(super) fn check_recovery_is_needed(&self) -> Result<(), InvariantViolation> {
        match self.quorum_has_intact_data() {
            true => Err("a quorum has its data, and the advice is to recover or restore".to_owned()),
            false => Ok(()),
        }
    }

    fn downgrade_waits_for_empty_servers(&self, end: &ApplyOutcome) -> bool {
        let waits =
            |(_, why): &(_, CallError)| *why == CallError::MemberRefused(member::MemberRefusal::DowngradeNotReady);
        self.config.servers != self.config.member_servers
            && matches!(end, ApplyOutcome::AppliedWithErrorList(all) if all.iter().any(waits))
    }

    fn only_learners_have_intact_data(&self) -> bool {
        let simulation = self.simulation();
        let mut logs = simulation.machines.iter().filter_map(|machine| machine.intact_data());
        logs.all(|log| {
            voters(simulation.cluster_histories[log.cluster_index].member_list()).all(|(id, _)| id != log.member_id)
        })
    }

    fn running_member_has_old_member_list(&self) -> bool {
        let simulation = self.simulation();
        let mut logs = simulation
            .machines
            .iter()
            .filter_map(|machine| machine.data_if_running());
        logs.any(|log| {
            simulation.cluster_histories[log.cluster_index].member_list_at_log_length(log.log_length)
                != simulation.cluster_histories[log.cluster_index].member_list()
        })
    }

    /// Whether the k3s servers are stuck because none has data, and each waits for another one to bootstrap. Which of
    /// them times out differs between applies.
    fn k3s_servers_all_wait_for_bootstrap(&self, end: &ApplyOutcome) -> bool {
        let waits = |(_, why): &(_, CallError)| {
            matches!(
                why,
                CallError::TimedOut
                    | CallError::MemberRefused(member::MemberRefusal::K3s(K3sChangeRefusal::BootstrapInProgress(_)))
            )
        };
        let simulation = self.simulation();
        simulation.is_k3s
            && simulation.cluster_histories.iter().any(|of| of.ever_had_leader)
            && simulation.machines.iter().all(|machine| machine.data.is_none())
            && matches!(end, ApplyOutcome::AppliedWithErrorList(all) if !all.is_empty() && all.iter().all(waits))
    }

    fn has_server_of_another_cluster(&self) -> bool {
        let mut tokens = self
            .state
            .servers()
            .into_iter()
            .filter_map(|at| self.simulation().machines[at].token);
        tokens.any(|token| Some(token) != self.state.token())
    }

    fn damaged_members_state_lists_no_peer(&self) -> bool {
        let simulation = self.simulation();
        let listed = simulation.servers_in_active_member_list();
        listed.iter().any(|at| {
            let is_damaged =
                simulation.machines[*at].data.is_some() && simulation.machines[*at].intact_data().is_none();
            is_damaged
                && self.state.member_servers().contains(at)
                && listed
                    .iter()
                    .all(|other| other == at || !self.state.member_object_lists_other_server(*at, *other))
        })
    }

    fn refused_plan_keeps_no_running_member(&self, last: &ApplyOutcome) -> bool {
        let simulation = self.simulation();
        matches!(
            last,
            ApplyOutcome::PlanRefused(PlanRefusal::UpgradeAndJoinNeedTwoApplies { .. })
        ) && !self
            .config
            .servers
            .iter()
            .any(|at| simulation.machines[*at].is_running())
    }

    /// Returns the name of the known dead end that the remedies have led into, or a description if the dead end is
    /// unknown.
    pub(super) fn describe_unrecoverable_situation(&self, last: &ApplyOutcome) -> InvariantViolation {
        let remedy = self.state.remedy_if_quorum_is_lost(&self.simulation());
        let name = match &remedy {
            Some(Remedy::RepairPeerConnections) if !self.copied_data_server_pairs().is_empty() => {
                "copy without a leader"
            }
            Some(Remedy::RepairPeerConnections)
                if !self.quorum_has_intact_data() && self.running_member_has_old_member_list() =>
            {
                "outdated member list"
            }
            Some(Remedy::RestoreFromSnapshot | Remedy::RestoreFromDatabaseFile { .. })
                if self.only_learners_have_intact_data() =>
            {
                "only a learner is whole"
            }
            Some(Remedy::BringServersBack { .. }) => "voter without a server",
            None if self.state.member_servers().is_empty()
                && !self
                    .simulation()
                    .servers_in_active_member_list()
                    .is_subset(&self.state.servers()) =>
            {
                "unknown voter without a warning"
            }
            None if self.simulation().is_k3s && self.has_server_of_another_cluster() => "server of another k3s cluster",
            None if self.damaged_members_state_lists_no_peer() => "damaged member with an old state",
            None if self.refused_plan_keeps_no_running_member(last) => "swap of all running members",
            _ => return format!("the remedies lead in a circle: {remedy:?}, {last:?}"),
        };
        name.to_owned()
    }

    pub(super) fn remove_all_faults(&self) {
        let mut simulation = self.simulation();
        for server in 0..MAX_SERVERS {
            let machine = &mut simulation.machines[server];
            (
                machine.crashes_in_next_script,
                machine.is_disk_full,
                machine.is_peer_port_taken,
            ) = (false, false, false);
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
            let end = self.apply_until_outcome_is_stable().await?;
            if end == ApplyOutcome::Converged
                || !(self.repair_copied_data(&self.config.member_servers.clone()).await?
                    || self.repair_non_deposed_members().await?)
            {
                return Ok(end);
            }
        }
    }

    /// Returns a pair for each server that has a copy of another member's data: that server, and the server of the
    /// original.
    fn copied_data_server_pairs(&self) -> Vec<(ServerId, ServerId)> {
        let simulation = self.simulation();
        let original = |copy: ServerId| {
            let log = simulation.machines[copy]
                .data
                .filter(|_| simulation.has_copied_data(copy))?;
            Some((
                copy,
                simulation.cluster_histories[log.cluster_index]
                    .member_list()
                    .get(&log.member_id)?
                    .server,
            ))
        };
        (0..MAX_SERVERS).filter_map(original).collect()
    }

    /// Follows the advice that the messages give about copied data on the `named` servers. Returns whether that changed
    /// which servers have copies.
    pub(super) async fn repair_copied_data(&mut self, named: &ServerSet) -> Result<bool, InvariantViolation> {
        let copies = self.copied_data_server_pairs();
        for (copy, original) in &copies {
            if !(named.contains(copy)
                || named.contains(original) && self.copy_runs_instead_of_original(*copy, *original))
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

    /// Applies with `-replace` for the member on `server`, unless the plan is refused. `note` is the event to count for
    /// the coverage checks.
    pub(super) async fn replace_member(
        &mut self,
        server: ServerId,
        note: &'static str,
    ) -> Result<(), InvariantViolation> {
        let replace = RequestedMemberReplacements {
            members: ServerSet::from([server]),
            ..RequestedMemberReplacements::default()
        };
        if let Ok(run) = self.plan(&replace, 10, false) {
            self.simulation().count_event(note);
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
        let healthy = |runner: &Self| {
            let simulation = runner.simulation();
            let machines = simulation.machines.iter();
            machines
                .filter(|machine| machine.is_running() && machine.knows_leader)
                .count()
        };
        let before = healthy(self);
        if let Ok(mut run) = self.plan(&RequestedMemberReplacements::default(), 10, false) {
            run.drop_calls_for_deposed_members();
            self.state = self.run_to_completion(run).await?.state;
        }
        self.let_cluster_settle()?;
        self.applies_spent_converging += 1;
        Ok(healthy(self) > before)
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
        let can_live = self.quorum_has_intact_data();
        let run = match self.plan(&RequestedMemberReplacements::default(), 10, false) {
            Ok(run) if run.has_no_pending_or_active_calls() => {
                self.check_converged()?;
                if self.quorum_has_intact_data() && !run.state.is_bootstrapped() {
                    return Err("a refresh of a living cluster does not remember its quorum".to_owned());
                }
                return Ok(ApplyOutcome::Converged);
            }
            Ok(run) => run,
            Err(refused) => return Ok(ApplyOutcome::PlanRefused(refused)),
        };
        let run = self.run_to_completion(run).await?;
        self.state = run.state;
        if can_live && !self.quorum_has_intact_data() {
            return Err(format!(
                "the cluster lived, and an apply ended it: {:?}",
                run.failed_calls
            ));
        }
        let mut failed = run.failed_calls;
        failed.sort_by_key(|(server, _)| *server);
        Ok(ApplyOutcome::AppliedWithErrorList(failed))
    }

    async fn apply_until_outcome_is_stable(&mut self) -> Result<ApplyOutcome, InvariantViolation> {
        let mut before = None;
        loop {
            let end = self.apply_once().await?;
            if !matches!(end, ApplyOutcome::AppliedWithErrorList(_)) {
                return Ok(end);
            }
            if end != ApplyOutcome::AppliedWithErrorList(Vec::new()) && before.as_ref() == Some(&end) {
                return Ok(end);
            }
            self.applies_spent_converging += 1;
            if self.applies_spent_converging > 60 {
                return Err(match self.k3s_servers_all_wait_for_bootstrap(&end) {
                    true => "k3s without its founder".to_owned(),
                    false => format!("applies change something again and again: {end:?}"),
                });
            }
            before = Some(end);
        }
    }

    /// Checks that all configured members exist, are voters, and run with the configured settings.
    fn check_converged(&self) -> Result<(), InvariantViolation> {
        let simulation = self.simulation();
        let of = simulation
            .cluster_histories
            .iter()
            .find(|of| of.ever_had_leader && !of.is_lost_or_destroyed);
        let Some(of) = of else {
            // A bootstrap waits for members that the configuration does not have yet.
            let initial_members = simulation
                .cluster_histories
                .iter()
                .map(|of| of.initial_members.len())
                .max();
            if initial_members.is_some_and(|initial_members| self.config.member_servers.len() < quorum(initial_members))
            {
                return Ok(());
            }
            return Err("nothing is to be done, and there is no cluster".to_owned());
        };
        // There may be others: members whose create failed when they ran already, on servers that are to have none.
        let vote: ServerSet = voters(of.member_list()).map(|(_, one)| one.server).collect();
        if !self.config.member_servers.is_subset(&vote) {
            return Err(format!(
                "nothing is to be done, and the members are {:?}",
                of.member_list()
            ));
        }
        let runs = |server: &ServerId| {
            simulation.machines[*server].process_state == ProcessState::Running(self.config.settings_for(*server))
        };
        if let Some(other) = self.config.member_servers.iter().find(|server| !runs(server)) {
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
        1 + self.simulation().injected_fault_count % 10
    }

    /// Destroys the whole cluster, and checks that the destroy is not refused and completes. Some attempts are killed
    /// first.
    pub(super) async fn destroy_cluster(&mut self) -> Result<(), InvariantViolation> {
        self.simulation().is_destroying_cluster = true;
        let known = self.state.member_servers();
        // It may be killed first, more than once.
        while self.one_in(3) {
            self.let_cluster_settle()?;
            let steps = self.simulation().rng.random_below(150);
            let Ok(run) = self.plan(
                &RequestedMemberReplacements::default(),
                self.arbitrary_parallelism(),
                true,
            ) else {
                return Err("a destroy was refused".to_owned());
            };
            self.state = self.run_terraform_and_kill_it(run, steps).await?;
        }
        let lived = self.has_running_quorum();
        for _ in 0..4 {
            self.let_cluster_settle()?;
            let Ok(run) = self.plan(
                &RequestedMemberReplacements::default(),
                self.arbitrary_parallelism(),
                true,
            ) else {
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
            let bootstrapped = simulation.cluster_histories.iter().any(|of| of.ever_had_leader);
            let blind = !bootstrapped || (self.provider_process_count > 1 && !lived);
            let unfounded =
                |why: &CallError| blind && *why == CallError::MemberRemovalRefused(leaving::LeavingRefusal::NoQuorum);
            // And members that no state knows of are the user's: taken over by an apply, or taken away.
            let holds = |server: &ServerId| simulation.machines[*server].data.is_some();
            let mut contents = (0..MAX_SERVERS)
                .filter(holds)
                .chain(simulation.servers_in_active_member_list());
            let strangers = contents
                .any(|server| !known.contains(&server) || simulation.servers_spared_for_newer_owner.contains(&server));
            let mut failed = run.failed_calls.iter();
            if strangers || failed.any(|(_, why)| needs_config_change(why) || unfounded(why)) {
                return Ok(());
            }
        }
        Err("the cluster can't be destroyed".to_owned())
    }
}

/// Whether the outcome shows that the configuration can't be reached in one apply, or at all.
fn needs_intermediate_config(end: &ApplyOutcome) -> bool {
    match end {
        ApplyOutcome::Converged | ApplyOutcome::ConvergedAfterRemedies(_) => false,
        ApplyOutcome::AppliedWithErrorList(all) => all.iter().any(|(_, why)| needs_config_change(why)),
        ApplyOutcome::PlanRefused(_) => true,
    }
}

fn needs_config_change(why: &CallError) -> bool {
    match why {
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
        CallError::BootstrapRefused(refusals) => refusals.iter().any(|one| match one {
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
