//! A member's operations on a simulated server.

use super::*;

impl SimulatedMemberBackend<'_> {
    /// Returns the member's log in the cases in which a real observation would read the IDs at its start, and `None`
    /// otherwise.
    pub(super) fn data_if_wal_ids_would_be_read(&self, observation: &Machine) -> Option<MemberData> {
        observation.data.filter(|_| {
            !observation.is_running()
                || self.plan.may_have_copied_data
                || (observation.token.is_none() && !observation.has_foreign_service)
        })
    }

    /// Simulates a script on the member's server: calls `run` after a short delay, and fails if the server is down.
    pub(super) async fn run_script<T>(
        &self,
        run: impl FnOnce(&mut Simulation) -> Result<T, CallError>,
    ) -> Result<T, CallError> {
        self.simulation.simulate_latency().await;
        let mut simulation = self.simulation.lock();
        match simulation.machines[self.plan.server].is_up {
            true => run(&mut simulation),
            false => Err(CallError::Unreachable),
        }
    }

    /// Repeats a request to the simulated etcd until the member list shows the change.
    pub(super) async fn retry_until_member_list_confirms(
        &self,
        ask: impl Fn(&mut Simulation) -> Result<bool, InvariantViolation>,
    ) -> Result<(), CallError> {
        self.simulation
            .retry_until_member_list_confirms(&self.limits, ask, || self.close_stale_connections(None))
            .await
    }

    /// Changes the member's peer URLs in the member list.
    pub(super) async fn update_own_peer_urls(
        &self,
        survey: &MemberSurvey,
        change: impl Fn(&mut MemberEntry),
    ) -> Result<(), CallError> {
        let Some(own) = survey.own_id else { return Ok(()) };
        self.retry_until_member_list_confirms(|simulation| {
            let locked = self.holds_cluster_lock(simulation, survey);
            simulation.check_peer_url_update_invariants(self.plan.server, locked)?;
            Ok(simulation.commit_member_list_change(survey.cluster_index, |list| {
                list.get_mut(&own).into_iter().for_each(&change)
            }))
        })
        .await
    }

    pub(super) fn holds_cluster_lock(&self, simulation: &Simulation, survey: &MemberSurvey) -> bool {
        simulation.process_holds_cluster_lock(survey.cluster_index, self.process.id)
    }

    /// Writes the member's files, and then starts the member. A server that goes down in between is left with the files
    /// but no running member.
    pub(super) fn write_files_and_start(
        &self,
        simulation: &mut Simulation,
        observation: &Machine,
        start: StartMode,
        list: Option<&MemberEntries>,
    ) -> Result<(), CallError> {
        let MemberPlan {
            server,
            peer_ports,
            settings,
            ..
        } = self.plan;
        let ca = simulation.ca_generation;
        if std::mem::replace(&mut simulation.machines[*server].ca_generation, ca) > ca {
            simulation.record_violation(format!("s{server} trusts a retired CA again"));
        }
        let machine = &mut simulation.machines[*server];
        let starts = matches!(
            start,
            StartMode::Bootstrap | StartMode::Join | StartMode::ResumeWithData
        );
        match start {
            StartMode::ResumeWithOldFiles => machine.was_stopped_by_delete_with_data = false,
            StartMode::RestartToWriteRaftSnapshot => machine.restart_pending = true,
            _ => {
                if machine.cluster_token_in_bootstrap_permit.is_some() {
                    machine.peers_in_bootstrap_config.clone_from(peer_ports);
                }
                machine.restart_pending |=
                    start == StartMode::Restart || (starts && !self.is_installed_as_planned(observation));
                machine.installed_settings = Some(*settings);
                machine.set_owning_terraform_object(Some(self.plan.terraform_object_id.clone()));
                machine.peers_in_regular_config.clone_from(peer_ports);
                machine.is_service_enabled = true;
                machine.was_stopped_by_delete_with_data = false;
                if let (StartMode::Join, Some(list)) = (start, list) {
                    machine.token = Some(self.cluster_token);
                    machine.member_list_in_join_permit = Some(list.clone());
                }
            }
        }
        if start == StartMode::Bootstrap
            && let Err(violation) = simulation.restore_snapshot(*server)
        {
            simulation.record_violation(violation);
        }
        simulation.crash_if_scheduled(*server)?;
        let ran = simulation.machines[*server].is_running();
        let started = match start {
            StartMode::KeepRunning => Ok(()),
            StartMode::RestartToWriteRaftSnapshot | StartMode::Restart => simulation.restart_service(*server),
            // systemd may have started it meanwhile, with the files that there were.
            StartMode::Bootstrap | StartMode::Join | StartMode::ResumeWithData | StartMode::ResumeWithOldFiles
                if ran =>
            {
                Ok(())
            }
            StartMode::Bootstrap | StartMode::Join | StartMode::ResumeWithData | StartMode::ResumeWithOldFiles => {
                simulation.start_service(*server)
            }
        };
        if let Err(violation) = started {
            simulation.record_violation(violation);
        }
        let machine = &mut simulation.machines[*server];
        if start == StartMode::Restart || (!ran && starts) {
            machine.restart_pending = false;
        }
        if start != StartMode::KeepRunning && !machine.is_running() {
            if matches!(start, StartMode::Restart | StartMode::RestartToWriteRaftSnapshot) {
                machine.process_whose_restart_failed = Some(self.process.id);
                simulation.count_event("not back from its restart");
            }
            return Err(CallError::StartFailed);
        }
        if let (StartMode::RestartToWriteRaftSnapshot, Some(log)) = (start, &mut machine.data) {
            log.has_etcd_3_5_log_entries = false;
            simulation.count_event("snapshot");
        }
        if start == StartMode::ResumeWithOldFiles && self.plan.listed_peer_url_may_differ {
            simulation.count_event("started at its former port");
        }
        Ok(())
    }

    pub(super) fn is_installed_as_planned(&self, machine: &Machine) -> bool {
        machine.installed_settings == Some(self.plan.settings)
            && machine.peers_in_regular_config == self.plan.peer_ports
            && machine.is_service_enabled
    }

    /// Returns the member's status, or `None` unless it responds and knows a leader.
    pub(super) fn status_if_member_has_leader(&self, simulation: &Simulation) -> Option<MemberStatus> {
        let machine = &simulation.machines[self.plan.server];
        let log = machine
            .data_if_running()
            .filter(|_| machine.is_up && machine.knows_leader)?;
        let own = simulation.cluster_histories[log.cluster_index]
            .member_list_at_log_length(log.log_length)
            .get(&log.member_id)?;
        let reported_role = if own.is_voter {
            ReportedRole::Voter
        } else {
            ReportedRole::Learner
        };
        Some(MemberStatus {
            id: log.member_id,
            reported_role,
        })
    }
}
