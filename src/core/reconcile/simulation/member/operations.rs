//! A member's operations on a simulated server.

use super::*;

impl SimulatedMember<'_> {
    /// Returns the member's log in the cases in which a real observation would read the IDs at its start, and `None`
    /// otherwise.
    pub(super) fn readable_log_header(&self, observation: &Machine) -> Option<MemberData> {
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
    pub(super) async fn retry_until_confirmed(
        &self,
        ask: impl Fn(&mut Simulation) -> Result<bool, InvariantViolation>,
    ) -> Result<(), CallError> {
        self.simulation
            .retry_until_confirmed(&self.limits, ask, || self.close_stale_connections(None))
            .await
    }

    /// Changes the member's peer URLs in the member list.
    pub(super) async fn update_own_list_entry(
        &self,
        survey: &Survey,
        change: impl Fn(&mut MemberEntry),
    ) -> Result<(), CallError> {
        let Some(own) = survey.own_id else { return Ok(()) };
        self.retry_until_confirmed(|simulation| {
            let locked = self.holds_cluster_lock(simulation, survey);
            simulation.check_url_update_invariants(self.plan.server, locked)?;
            Ok(simulation.commit(survey.history_index, |list| {
                list.get_mut(&own).into_iter().for_each(&change)
            }))
        })
        .await
    }

    pub(super) fn holds_cluster_lock(&self, simulation: &Simulation, survey: &Survey) -> bool {
        simulation.has_lock(survey.history_index, self.process.id)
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
            StartMode::WithOldFiles => machine.is_stopped_with_data = false,
            StartMode::RestartForRaftSnapshot => machine.restart_pending = true,
            _ => {
                if machine.bootstrap_permit.is_some() {
                    machine.bootstrap_peers.clone_from(peer_ports);
                }
                machine.restart_pending |= start == StartMode::Restart || (starts && !self.is_installed(observation));
                machine.installed_settings = Some(*settings);
                machine.set_owner(Some(self.plan.object_id.clone()));
                machine.configured_peers.clone_from(peer_ports);
                machine.is_service_enabled = true;
                machine.is_stopped_with_data = false;
                if let (StartMode::Join, Some(list)) = (start, list) {
                    machine.token = Some(self.cluster_token);
                    machine.join_permit = Some(list.clone());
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
            StartMode::RestartForRaftSnapshot | StartMode::Restart => simulation.restart_service(*server),
            // systemd may have started it meanwhile, with the files that there were.
            StartMode::Bootstrap | StartMode::Join | StartMode::ResumeWithData | StartMode::WithOldFiles if ran => {
                Ok(())
            }
            StartMode::Bootstrap | StartMode::Join | StartMode::ResumeWithData | StartMode::WithOldFiles => {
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
            if matches!(start, StartMode::Restart | StartMode::RestartForRaftSnapshot) {
                machine.failed_restart_by = Some(self.process.id);
                simulation.count_event("not back from its restart");
            }
            return Err(CallError::StartFailed);
        }
        if let (StartMode::RestartForRaftSnapshot, Some(log)) = (start, &mut machine.data) {
            log.has_v3_5_entries = false;
            simulation.count_event("snapshot");
        }
        if start == StartMode::WithOldFiles && self.plan.peer_url_differs {
            simulation.count_event("started at its former port");
        }
        Ok(())
    }

    pub(super) fn is_installed(&self, machine: &Machine) -> bool {
        machine.installed_settings == Some(self.plan.settings)
            && machine.configured_peers == self.plan.peer_ports
            && machine.is_service_enabled
    }

    /// Returns the member's status, or `None` unless it responds and knows a leader.
    pub(super) fn current_status(&self, simulation: &Simulation) -> Option<MemberStatus> {
        let machine = &simulation.machines[self.plan.server];
        let log = machine
            .data_if_running()
            .filter(|_| machine.is_up && machine.knows_leader)?;
        let own = simulation.cluster_histories[log.history_index]
            .member_list_at(log.log_length)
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
