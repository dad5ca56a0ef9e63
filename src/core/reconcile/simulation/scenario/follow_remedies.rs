//! The simulated user follows the remedies. Once the faults have ended, that has to reach a healthy cluster within
//! [`MAX_APPLIES_FOLLOWING_REMEDIES`], if one member has intact data. k3s has no recovery, so it needs the data of a
//! quorum.
//!
//! The user knows the configuration, the state, the messages, and the output of any command that a message names. There
//! is one exception: once a message names a server with copied data, `repair_copied_data` reads from the simulation
//! whose data that is, and which of the two members runs. A real message has the first, and `systemctl` shows the
//! second. Only the checks in [`super::converge_and_destroy`] know more.

use super::advised_user_actions::{self, UserAction};
use super::{ApplyOutcome, ScenarioRunner, wipe_data};
use crate::membership::member::MemberRefusal;
use crate::membership::member_state::{MemberState, StartFailure};
use crate::membership::recovery::RecoveryRefusal;
use crate::membership::remedy::Remedy;
use crate::membership::settling::SettlingState;
use crate::reconcile::quorum_loss_recovery::RecoveryError;
use crate::reconcile::simulation::call_outcome::CallError;
use crate::reconcile::simulation::etcd::InvariantViolation;
use crate::reconcile::simulation::machine::{ProcessState, ServerId, ServerSet};
use crate::reconcile::simulation::provider_process::parse_server_names;
use crate::reconcile::simulation::terraform::TerraformState;

const MAX_APPLIES_FOLLOWING_REMEDIES: usize = 10;

/// Whether the `previous` apply advised applying again so that the `peers` restart, and one of those
/// members failed in the `current` apply.
fn advised_restart_failed_too(peers: &[String], previous: &ApplyOutcome, current: &ApplyOutcome) -> bool {
    let (ApplyOutcome::AppliedWithErrorList(previous), ApplyOutcome::AppliedWithErrorList(current)) =
        (previous, current)
    else {
        return false;
    };
    let peers = parse_server_names(peers);
    previous.iter().any(|(_, error)| matches!(error, CallError::MemberRefused(MemberRefusal::PeersMustRestartFirst(_))))
        && current.iter().any(|(server_id, _)| server_id.is_some_and(|server_id| peers.contains(&server_id)))
}

impl ScenarioRunner {
    /// Applies and follows the advice of the messages until the cluster is healthy. Returns the first refusal that the
    /// user had to act on, or `None` if there was none.
    pub(super) async fn follow_remedies(&mut self) -> Result<Option<ApplyOutcome>, InvariantViolation> {
        let max_applies = self.completed_applies.get() + MAX_APPLIES_FOLLOWING_REMEDIES;
        let mut first_refusal = None;
        let mut previous = ApplyOutcome::Converged;
        for _ in 0..3 * MAX_APPLIES_FOLLOWING_REMEDIES {
            self.let_cluster_settle()?;
            let config = self.config.clone();
            let token = self.state.token();
            self.follow_plan_warnings().await?;
            let outcome = self.apply_once().await?;
            if self.completed_applies.get() > max_applies {
                break;
            }

            self.log_event(|| format!("the user reads {outcome:?}"));
            let actions = match &outcome {
                ApplyOutcome::Converged | ApplyOutcome::ConvergedAfterRemedies(_) => {
                    if first_refusal.is_none() && token != self.state.token() {
                        return Ok(Some(ApplyOutcome::AppliedWithErrorList(Vec::new())));
                    }
                    return Ok(first_refusal);
                }
                ApplyOutcome::PlanRefused(refusal) => {
                    vec![(None, advised_user_actions::actions_for_plan_refusal(*refusal))]
                }
                ApplyOutcome::AppliedWithErrorList(errors) => errors
                    .iter()
                    .map(|(server_id, error)| (*server_id, advised_user_actions::actions_for_apply_error(error)))
                    .collect(),
            };
            self.perform_user_actions(actions, &previous, &outcome).await?;
            if !config.has_same_desired_state(&self.config) || token != self.state.token() {
                first_refusal.get_or_insert(outcome.clone());
            }
            previous = outcome;
        }
        Err(self.describe_unrecoverable_situation(&previous))
    }

    /// Performs the actions that the errors of `outcome` advise, each for its server. `previous` is the outcome of the
    /// apply before.
    async fn perform_user_actions(
        &mut self,
        actions: Vec<(Option<ServerId>, Vec<UserAction>)>,
        previous: &ApplyOutcome,
        outcome: &ApplyOutcome,
    ) -> Result<(), InvariantViolation> {
        let mut followed = Vec::new();
        for (server, actions) in actions {
            for action in actions {
                if let UserAction::RemoveNewServersIfRestartFails(peers) = &action
                    && !advised_restart_failed_too(peers, previous, outcome)
                {
                    continue;
                }
                // Several errors may name the same remedy.
                if !(matches!(action, UserAction::FollowRemedy(_)) && followed.contains(&action)) {
                    followed.push(action.clone());
                    self.perform_user_action(action, server).await?;
                }
            }
        }
        Ok(())
    }

    /// Returns a refreshed copy of Terraform's state, as a plan would show it to the user.
    fn refreshed_state(&self) -> TerraformState {
        let mut state = self.state.clone();
        state.refresh(&mut self.simulation());
        state
    }

    /// Follows the advice in a plan's warnings: about the data of the refreshed members, about a lost quorum, and about
    /// unknown voters.
    async fn follow_plan_warnings(&mut self) -> Result<(), InvariantViolation> {
        for server in self.state.member_servers() {
            self.repair_member_data(server).await?;
        }
        let Some(remedy) = self.state.remedy_if_quorum_is_lost(&self.simulation()) else {
            self.remove_unknown_voters();
            return Ok(());
        };
        // `cluster-lost`: "If the configuration has further servers, apply first".
        if remedy == Remedy::RestoreFromSnapshot && !self.config.servers.is_subset(&self.state.servers()) {
            return Ok(());
        }
        if remedy.creates_new_cluster() {
            self.check_recovery_is_needed()?;
        }
        self.follow_remedy(&remedy).await
    }

    /// Removes the unknown voters that have no intact data, as the warning `unknown-voters` advises: "If such a member
    /// is gone for good, remove it with `etcdctl member remove`".
    fn remove_unknown_voters(&self) {
        let mut simulation = self.simulation();
        for (cluster_index, id, server) in self.state.voters_not_in_state_or_config(&simulation, &self.config.servers) {
            // The user logs in there, and sees whether a member is left.
            if simulation.machines[server].intact_data().is_none() {
                simulation.remove_member(cluster_index, id);
            }
        }
    }

    async fn repair_member_data(&mut self, server: ServerId) -> Result<(), InvariantViolation> {
        self.repair_copied_data(&[server].into()).await?;
        let Some(remedy) = self.state.damaged_data_remedy(&self.simulation(), server) else {
            return Ok(());
        };
        self.follow_remedy(&remedy).await
    }

    /// Performs one action that an error message advises. `refused_server` is the server that the message is about, if
    /// any.
    async fn perform_user_action(
        &mut self,
        action: UserAction,
        refused_server: Option<ServerId>,
    ) -> Result<(), InvariantViolation> {
        let server = refused_server.ok_or_else(|| format!("{action:?} names no server"));
        match action {
            UserAction::FollowRemedy(remedy) => self.follow_remedy(&remedy).await?,
            UserAction::RepairRefusedMembersData => self.repair_member_data(server?).await?,
            UserAction::ReplaceWrongMembers(names) => {
                for server in parse_server_names(&names) {
                    if self.simulation().refreshed_settling_state(server) == Some(SettlingState::Wrong) {
                        self.simulation().machines[server].set_process_state(ProcessState::Stopped);
                        self.let_cluster_settle()?;
                        self.replace_member(server, "wrong member replaced").await?;
                    }
                }
            }
            UserAction::StopRefusedMember => {
                self.simulation().machines[server?].set_process_state(ProcessState::Stopped)
            }
            UserAction::StartStoppedMembers => {
                let mut simulation = self.simulation();
                for server in self.state.servers() {
                    if simulation.machines[server].member_state(self.state.token().unwrap_or_default())
                        == MemberState::Stopped
                    {
                        simulation.start_service(server)?;
                    }
                }
            }
            UserAction::SetVersion(minor) => self.config.member_settings.minor_version = minor,
            UserAction::RevertVersion => {
                self.config.member_settings.minor_version = self
                    .refreshed_state()
                    .running_minor_version(refused_server)
                    .unwrap_or(self.config.member_settings.minor_version)
            }
            UserAction::RevertMemberPortAndVersion => {
                let server = server?;
                // The user wrote these settings, and the error shows whether the member fails with them.
                let machine = self.simulation().machines[server].clone();
                if let Some(settings) = machine.installed_settings.filter(|_| !machine.is_running()) {
                    self.config.peer_ports.insert(server, settings.peer_port);
                    self.config.member_settings.minor_version = settings.minor_version;
                }
            }
            UserAction::PutRemovedServersBackInConfig => {
                let removed = &(&self.state.servers() - &self.config.servers) | &self.state.member_servers();
                self.config.servers.extend(&removed);
                self.config.member_servers.extend(removed);
            }
            UserAction::PutServerBackInConfigIfDown => {
                // The plan warns of a member that is down.
                let down = Some(server?).filter(|server_id| !self.simulation().machines[*server_id].is_running());
                self.config.servers.extend(down);
                self.config.member_servers.extend(down);
            }
            UserAction::RevertServersToState => self.revert_configured_servers_to_state(),
            UserAction::RemoveServersWithoutMember => self.config.servers.clone_from(&self.config.member_servers),
            UserAction::RemoveNewServersIfRestartFails(_) => {
                let new_servers = &self.config.member_servers - &self.state.member_servers();
                self.config.servers.retain(|server| !new_servers.contains(server));
                self.config.member_servers.retain(|server| !new_servers.contains(server));
            }
            UserAction::StateRmMembersWithDeposedObject => self.state.remove_members_with_deposed_object(),
        }
        Ok(())
    }

    /// Reverts the configured peer port of a server to the installed one, which the user knows from an earlier
    /// configuration.
    fn revert_to_installed_peer_port(&mut self, server: ServerId) {
        let settings = self.simulation().machines[server].installed_settings;
        self.config.peer_ports.extend(settings.map(|settings| (server, settings.peer_port)));
    }

    fn revert_configured_servers_to_state(&mut self) {
        let servers = &self.state.servers() | &self.state.member_servers();
        self.config.servers = servers.clone();
        self.config.member_servers = servers;
        self.config.peer_ports = self.state.peer_ports();
    }

    /// Follows the advice to bring back the voters on these servers. The servers in Terraform's state are already back,
    /// so these are voters that the state lacks. If all of them have lost their data, the user runs the guide's
    /// recovery for permanently lost servers.
    async fn recover_if_named_voters_lost_data(&mut self, servers: ServerSet) -> Result<(), InvariantViolation> {
        // The user logs in there, and sees whether a member is left.
        let is_lost = |server: &ServerId| self.simulation().machines[*server].intact_data().is_none();
        if self.simulation().is_k3s || !servers.iter().all(is_lost) {
            return Ok(());
        }
        self.check_recovery_is_needed()?;
        self.recover_from_best_survivor(self.state.servers(), servers).await
    }

    async fn recover_from_best_survivor(
        &mut self,
        survivors: ServerSet,
        lost: ServerSet,
    ) -> Result<(), InvariantViolation> {
        // The refusal of any other survivor names this one.
        let commit_index =
            |server: &ServerId| self.simulation().machines[*server].intact_data().map(|data| data.log_length);
        let survivor = survivors.into_iter().max_by_key(commit_index).ok_or("no survivor is named")?;
        let cannot_start = |refusal: &_| matches!(refusal, RecoveryRefusal::SurvivorCannotStart(_));
        match self.apply_recovery(survivor, lost).await? {
            // An apply corrects what keeps the survivor from starting.
            Ok(()) | Err(RecoveryError::SurvivorStepFailed(_)) => {}
            Err(RecoveryError::Refused(refusals)) if refusals.values().flatten().all(cannot_start) => {}
            Err(error) => return Err(format!("the advised recovery fails: {error:?}")),
        }
        Ok(())
    }

    async fn follow_remedy(&mut self, remedy: &Remedy) -> Result<(), InvariantViolation> {
        self.log_event(|| format!("the user follows {remedy:?}"));
        match remedy {
            Remedy::FixMemberStartFailure { server, cause: StartFailure::ExitsForUnknownReason } => {
                for server_id in parse_server_names([server]) {
                    self.revert_to_installed_peer_port(server_id);
                }
            }
            // All servers are back and connected, and the configuration has no option that stops a member.
            Remedy::ApplyToStartMembers | Remedy::RepairPeerConnections | Remedy::FixMemberStartFailure { .. } => {}
            Remedy::BringServersBack { servers } => {
                self.recover_if_named_voters_lost_data(parse_server_names(servers)).await?
            }
            Remedy::AddResourcesForUnmanagedVoters => self.config.member_servers.clone_from(&self.config.servers),
            Remedy::RepairOthersBeforeRemoval => {
                self.revert_configured_servers_to_state();
                self.repair_non_deposed_members().await?;
            }
            Remedy::ReplaceMember { server, .. } => {
                for server in &parse_server_names([server]) & &self.config.member_servers {
                    self.replace_member(server, "member that can't start replaced").await?;
                }
            }
            Remedy::MoveDataAsideByHand { server, .. } => {
                for server_id in parse_server_names([server]) {
                    wipe_data(&mut self.simulation(), server_id);
                }
            }
            Remedy::RecoverFromSurvivor { survivors, lost_servers, .. } => {
                self.recover_from_best_survivor(parse_server_names(survivors), parse_server_names(lost_servers)).await?
            }
            Remedy::RaiseQuota { .. } => {
                self.simulation().count_event("quota raised");
                self.config.member_settings.options_generation += 1;
            }
            Remedy::FreeDiskSpace { bytes } => {
                if let Some(room) = &mut self.simulation().room_for_new_members {
                    *room += bytes;
                }
            }
            Remedy::RotateCas => self.rotate_cas().await?,
            // The user has no snapshot, and no scenario raises the alarm.
            Remedy::RestoreFromSnapshot | Remedy::RestoreFromDatabaseFile { .. } | Remedy::StopCorruptMember { .. } => {
            }
        }
        Ok(())
    }

    async fn rotate_cas(&mut self) -> Result<(), InvariantViolation> {
        // "Change nothing else." The first and the last step restart the members.
        let desired_config = self.config.clone();
        self.revert_configured_servers_to_state();
        self.config.member_servers = self.refreshed_state().member_servers();
        self.config.servers.clone_from(&self.config.member_servers);
        for restarts in [true, false, true] {
            if restarts {
                self.config.member_settings.options_generation += 1;
            } else {
                self.completed_applies.set(self.completed_applies.get() + 1);
            }
            match self.apply_once().await? {
                ApplyOutcome::AppliedWithErrorList(failures) if !failures.is_empty() => return Ok(()),
                ApplyOutcome::PlanRefused(_) => return Ok(()),
                _ => self.let_cluster_settle()?,
            }
        }
        self.simulation().count_event("CAs rotated");
        self.state.lacks_ca_keys = false;
        self.config.servers = desired_config.servers;
        self.config.member_servers = desired_config.member_servers;
        Ok(())
    }
}
