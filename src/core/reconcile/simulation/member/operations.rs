//! A member's operations on a simulated server.

use super::*;

impl SimulatedMember<'_> {
    /// The log, if the observation reads its start.
    pub(super) fn readable_log_header(&self, seen: &Machine) -> Option<MemberData> {
        seen.data.filter(|_| {
            !seen.is_running() || self.plan.may_have_copied_data || (seen.token.is_none() && !seen.has_foreign_service)
        })
    }

    /// Runs a script on the member's server.
    pub(super) async fn run_script<T>(
        &self,
        run: impl FnOnce(&mut Simulation) -> Result<T, CallError>,
    ) -> Result<T, CallError> {
        self.simulation.simulate_latency().await;
        let mut world = self.simulation.lock();
        match world.machines[self.plan.server].is_up {
            true => run(&mut world),
            false => Err(CallError::Unreachable),
        }
    }

    /// Asks etcd for a change until the member list shows it.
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
        self.retry_until_confirmed(|world| {
            let locked = self.holds_cluster_lock(world, survey);
            world.check_url_update_invariants(self.plan.server, locked)?;
            Ok(world.commit(survey.history_index, |list| {
                list.get_mut(&own).into_iter().for_each(&change)
            }))
        })
        .await
    }

    pub(super) fn holds_cluster_lock(&self, world: &Simulation, survey: &Survey) -> bool {
        world.has_lock(survey.history_index, self.process.id)
    }

    /// Brings the files into place, then starts the member. A server that goes down in between has the files only.
    pub(super) fn write_files_and_start(
        &self,
        world: &mut Simulation,
        seen: &Machine,
        start: StartMode,
        list: Option<&MemberEntries>,
    ) -> Result<(), CallError> {
        let MemberPlan {
            server,
            peer_ports,
            settings,
            ..
        } = self.plan;
        let authority = world.ca_generation;
        if std::mem::replace(&mut world.machines[*server].ca_generation, authority) > authority {
            world.record_violation(format!("s{server} trusts a retired CA again"));
        }
        let machine = &mut world.machines[*server];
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
                machine.restart_pending |= start == StartMode::Restart || (starts && !self.is_installed(seen));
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
            && let Err(violation) = world.restore_snapshot(*server)
        {
            world.record_violation(violation);
        }
        world.crash_if_scheduled(*server)?;
        let ran = world.machines[*server].is_running();
        let started = match start {
            StartMode::KeepRunning => Ok(()),
            StartMode::RestartForRaftSnapshot | StartMode::Restart => world.restart_service(*server),
            // systemd may have started it meanwhile, with the files that there were.
            StartMode::Bootstrap | StartMode::Join | StartMode::ResumeWithData | StartMode::WithOldFiles if ran => {
                Ok(())
            }
            StartMode::Bootstrap | StartMode::Join | StartMode::ResumeWithData | StartMode::WithOldFiles => {
                world.start_service(*server)
            }
        };
        if let Err(violation) = started {
            world.record_violation(violation);
        }
        let machine = &mut world.machines[*server];
        if start == StartMode::Restart || (!ran && starts) {
            machine.restart_pending = false;
        }
        if start != StartMode::KeepRunning && !machine.is_running() {
            if matches!(start, StartMode::Restart | StartMode::RestartForRaftSnapshot) {
                machine.failed_restart_by = Some(self.process.id);
                world.count_event("not back from its restart");
            }
            return Err(CallError::StartFailed);
        }
        if let (StartMode::RestartForRaftSnapshot, Some(log)) = (start, &mut machine.data) {
            log.has_v3_5_entries = false;
            world.count_event("snapshot");
        }
        if start == StartMode::WithOldFiles && self.plan.peer_url_differs {
            world.count_event("started at its former port");
        }
        Ok(())
    }

    pub(super) fn is_installed(&self, machine: &Machine) -> bool {
        machine.installed_settings == Some(self.plan.settings)
            && machine.configured_peers == self.plan.peer_ports
            && machine.is_service_enabled
    }

    /// The member's status, if it answers and knows a leader.
    pub(super) fn current_status(&self, world: &Simulation) -> Option<MemberStatus> {
        let machine = &world.machines[self.plan.server];
        let log = machine
            .data_if_running()
            .filter(|_| machine.is_up && machine.knows_leader)?;
        let own = world.cluster_histories[log.history_index]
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
