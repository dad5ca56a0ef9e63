//! The steps of the member loop that install, start and restart the member.

use super::*;

/// The maximum number of times that one run starts a member with its existing data. Without a limit, a process that
/// keeps exiting would keep the loop going.
const MAX_STARTS_WITH_EXISTING_DATA: u8 = 2;

impl<B: Backend> MemberReconciler<'_, B> {
    /// Installs and starts the member, unless its process keeps exiting.
    pub(super) async fn perform_start_step<K: EtcdOrK3sMemberLogic<B>>(
        &mut self,
        mode: StartMode,
    ) -> Result<(), ReconcileMemberError<B::Error>> {
        let resumes = matches!(mode, StartMode::ResumeWithData | StartMode::ResumeWithOldFiles);
        if !K::MAY_EXIT_WHILE_STARTING {
            // It exited after its restart. Another start would give the turn to the next member, as if this one were
            // healthy.
            if mode == StartMode::ResumeWithData && self.has_restarted {
                return Err(self.backend.process_exited_error().await.into());
            }
            if resumes && self.starts_with_existing_data >= MAX_STARTS_WITH_EXISTING_DATA {
                let error = self.backend.process_exited_error().await;
                return self.rejoin_if_exit_was_for_stale_data(Err(error.into())).await;
            }
        }

        // It changes no list, and others that are to make the quorum may wait for their turn.
        if resumes {
            self.release_turn_and_cluster_lock().await;
        }
        if mode == StartMode::Join {
            self.wait_until_peers_agree_on_member_list().await?;
        }
        let outcome = self.install_and_start(mode).await.map(drop);
        self.rejoin_if_exit_was_for_stale_data(outcome).await
    }

    /// Returns `outcome`, but turns a failed start into `Ok` if etcd exited because the data on a new machine is stale.
    /// The member then joins again.
    ///
    /// Only the leader knows how much of the log a member has acknowledged. If data from another machine has less, etcd
    /// exits at the leader's first heartbeat.
    pub(super) async fn rejoin_if_exit_was_for_stale_data(
        &mut self,
        outcome: Result<(), ReconcileMemberError<B::Error>>,
    ) -> Result<(), ReconcileMemberError<B::Error>> {
        if !matches!(outcome, Err(ReconcileMemberError::StepFailed(_)))
            || !self.run_memory.accepted_data_from_other_machine
            || !self.backend.exited_for_missing_log_entries().await
        {
            return outcome;
        }
        self.run_memory.observed_cluster = None;
        self.run_memory.data_lacks_acknowledged_entries = true;
        Ok(())
    }

    /// Tells the other members of this process that this one waits for its restart.
    pub(super) fn announce_pending_restart(&mut self) {
        if self.pending_restart_guard.is_none() {
            self.pending_restart_guard =
                Some(self.session.pending_restarts.mark_member_as_awaiting_restart(&self.desired.server));
        }
    }

    pub(super) fn others_await_restart(&self) -> bool {
        self.pending_restart_guard.as_ref().is_some_and(PendingRestartGuard::others_await_restart)
    }

    /// Returns whether the step was performed. A pause keeps a restart from that.
    pub(super) async fn install_and_start(&mut self, mode: StartMode) -> Result<bool, ReconcileMemberError<B::Error>> {
        let before = (self.install_attempts, self.has_restarted, self.may_start_again_if_process_exits);
        if matches!(mode, StartMode::KeepRunning | StartMode::Restart) {
            self.install_attempts += 1;
        }
        if self.install_attempts > MAX_INSTALL_ATTEMPTS {
            return Err(self.backend.persistent_drift_error(&self.server_observation).into());
        }
        match mode {
            StartMode::Restart | StartMode::RestartToWriteRaftSnapshot => self.mark_restarted_unless_other_failed()?,
            StartMode::Bootstrap | StartMode::Join => self.started_without_data = true,
            StartMode::ResumeWithData | StartMode::ResumeWithOldFiles => {
                self.starts_with_existing_data = self.starts_with_existing_data.saturating_add(1)
            }
            StartMode::KeepRunning => {}
        }
        self.log(match mode {
            StartMode::Bootstrap => "starting as an initial member",
            StartMode::Join => "joining the cluster",
            StartMode::ResumeWithData | StartMode::ResumeWithOldFiles => "starting with its data",
            StartMode::Restart | StartMode::RestartToWriteRaftSnapshot => "restarting",
            StartMode::KeepRunning => "updating its files while it runs",
        });
        self.may_start_again_if_process_exits &= mode == StartMode::KeepRunning;
        // A member that restarts last has given up its first turn.
        if mode == StartMode::Restart {
            self.limits.deadline.record_progress();
        }

        let survey = self.member_survey.take();
        let watch = mode.stops_process().then_some(&self.pause_watch);
        let installed = self.backend.install_and_start(&self.server_observation, mode, survey.as_ref(), watch).await?;
        let Some(observation) = installed else {
            (self.install_attempts, self.has_restarted, self.may_start_again_if_process_exits) = before;
            self.observe_again_after_pause().await?;
            return Ok(false);
        };
        self.server_observation = observation;
        self.record_start(mode);
        Ok(true)
    }

    /// Updates the run's memory after the member was installed and started.
    pub(super) fn record_start(&mut self, mode: StartMode) {
        self.settling.record_start(mode);
        let memory = &mut self.run_memory;
        match mode {
            // The log is checked for old entries again, since the running member can be made to write a snapshot.
            StartMode::ResumeWithOldFiles => {
                memory.log_is_unreadable_by_desired_version = None;
                memory.started_with_old_files = true;
            }
            StartMode::RestartToWriteRaftSnapshot => memory.log_is_unreadable_by_desired_version = Some(false),
            StartMode::Restart | StartMode::ResumeWithData => memory.minor_version_before_change = None,
            _ => {}
        }
        // The state records the verification of an earlier start, perhaps on another machine.
        memory.must_verify_peer_connections |= mode != StartMode::KeepRunning;
        memory.cluster_is_known_to_exist |=
            matches!(mode, StartMode::Restart | StartMode::RestartToWriteRaftSnapshot | StartMode::Join);
        memory.observed_cluster = None;
        memory.reported_role = None;
    }

    /// Records that this run restarts the member. Fails if another member did not come back from its restart, since no
    /// further member is restarted after that.
    pub(super) fn mark_restarted_unless_other_failed(&mut self) -> Result<(), ReconcileMemberError<B::Error>> {
        self.check_no_other_restart_failed()?;
        self.has_restarted = true;
        Ok(())
    }

    pub(super) fn check_no_other_restart_failed(&self) -> Result<(), ReconcileMemberError<B::Error>> {
        let guard = self.pending_restart_guard.as_ref();
        match guard.and_then(PendingRestartGuard::member_whose_restart_failed) {
            Some(server) => Err(ReconcileMemberError::OtherMembersRestartFailed(server)),
            None => Ok(()),
        }
    }
}
