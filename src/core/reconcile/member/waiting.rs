//! The waits of the member loop: for the turn, for other members, for the member's own health, and for its peer
//! connections.

use super::*;
use std::collections::BTreeSet;

impl<B: Backend> MemberReconciler<'_, B> {
    pub(super) fn interrupted_error(&self) -> ReconcileMemberError<B::Error> {
        ReconcileMemberError::Interrupted {
            member_is_running: self.backend.to_observed_member(&self.server_observation).service_state
                == MemberServiceState::Running,
        }
    }

    /// Sleeps, and fails as soon as Terraform asks to stop.
    pub(super) async fn sleep(&self, duration: Duration) -> Result<(), ReconcileMemberError<B::Error>> {
        let result = self.limits.sleep_unless_interrupted(duration).await;
        result.map_err(|_| self.interrupted_error())
    }

    /// The members that this run creates or updates, and that have not failed.
    fn members_expected_to_start(&self) -> BTreeSet<String> {
        &self.session.member_changes.created_or_updated_members() - &self.session.member_failures.failed_members()
    }

    /// Takes this member's turn to change the cluster, after waiting for the other calls of this process. Does nothing
    /// if the member holds the turn already.
    pub(super) async fn wait_for_turn_to_change_cluster(&mut self) -> Result<(), ReconcileMemberError<B::Error>> {
        if self.cluster_change_turn.is_none() {
            let turn = ClusterChangeTurn::wait_and_take(self.session, &self.limits.deadline).await;
            self.cluster_change_turn = Some(turn.map_err(ReconcileMemberError::TimedOutWaitingForTurn)?);
            if !std::mem::replace(&mut self.has_had_turn, true) {
                self.rescue_timer = RepairTimer::start();
                self.limits.deadline.record_progress();
            }
        }
        if self.limits.is_interrupted() {
            return Err(self.interrupted_error());
        }
        Ok(())
    }

    /// Takes the turn and the cluster's lock, surveys the members, and records the result. No other call changes the
    /// cluster until the turn ends.
    pub(super) async fn lock_cluster_and_survey_members(&mut self) -> Result<(), ReconcileMemberError<B::Error>> {
        let backend = self.backend;
        let limits = self.limits;
        self.wait_for_turn_to_change_cluster().await?;
        let turn = self.cluster_change_turn.as_mut().expect("the turn was just taken");
        let own_server = Some(self.desired.server.as_str());
        let observation = &mut self.server_observation;
        let observe_again = async move { backend.observe_server().await.map(|latest| *observation = latest) };
        let survey = survey_members_under_cluster_lock(backend, turn, own_server, limits, observe_again).await?;
        self.record_member_survey(survey.as_ref());
        self.member_survey = survey;
        Ok(())
    }

    pub(super) fn observed_cluster_from_survey(&self, survey: Option<&B::MemberSurvey>) -> ObservedCluster {
        survey.map_or(ObservedCluster::NoQuorum, |survey| {
            let list = self.backend.member_list(survey);
            ObservedCluster::HasLeader(list.to_cluster_with_leader(
                self.backend.listed_peer_urls(survey),
                self.backend.member_id_in_data(&self.server_observation),
            ))
        })
    }

    pub(super) fn record_member_survey(&mut self, survey: Option<&B::MemberSurvey>) {
        let list = survey.map(|survey| self.backend.member_list(survey));
        self.run_memory.bridged_pair = list.as_ref().and_then(|list| list.pair_bridged_by(list.own_id));
        self.servers_to_verify_connections_with = list.map(|list| list.healthy_servers());
        self.run_memory.copied_data_damage = self.backend.detect_copied_data(&self.server_observation, survey);
        self.run_memory.observed_cluster = Some(self.observed_cluster_from_survey(survey));
        self.run_memory.data_ownership_evidence = None;
    }

    pub(super) async fn release_turn_and_cluster_lock(&mut self) {
        self.consume_member_survey();
        if let Some(turn) = self.cluster_change_turn.take() {
            turn.release().await;
        }
    }

    pub(super) async fn let_others_restart_first(&mut self) -> Result<(), ReconcileMemberError<B::Error>> {
        self.release_turn_and_cluster_lock().await;
        let Some(restart_guard) = &self.pending_restart_guard else {
            return Ok(());
        };
        self.log("waiting for the others to restart first");
        restart_guard.start_yielding();
        while restart_guard.others_await_restart() {
            self.sleep(FAST_POLL_INTERVAL).await?;
            if self.limits.deadline.has_passed() {
                return Err(ReconcileMemberError::TimedOutWaitingForTurn(TimedOutWaitingForTurn));
            }
        }
        restart_guard.stop_yielding();
        Ok(())
    }

    /// Ends the turn and pauses if `refusal` is temporary, so that other members can act before the loop tries again.
    /// Fails with the refusal if it is permanent, or if the wait has timed out.
    pub(super) async fn sleep_if_transient_or_else_refuse(
        &mut self,
        refusal: MemberRefusal,
    ) -> Result<(), ReconcileMemberError<B::Error>> {
        if refusal.is_transient() {
            self.rescue_stranded_member_if_due().await;
        }
        self.release_turn_and_cluster_lock().await;
        // It would wait for the one that did not come back.
        if refusal.is_transient() {
            self.check_no_other_restart_failed()?;
        }

        let now = Instant::now();
        // A download and a restore take their time.
        let starting_members = self.members_expected_to_start();
        let restoring_server = self.desired.member.other_server_restoring_snapshot.as_ref();
        if refusal == MemberRefusal::NoClusterToJoin
            && restoring_server.is_some_and(|server| starting_members.contains(server))
            && now + RETRY_INTERVAL < self.limits.deadline.at()
        {
            self.transient_refusal_timers = None;
        }
        let has_timed_out = self.transient_refusal_timers.as_ref().is_some_and(|timers| now >= timers.deadline);
        if !refusal.is_transient() || has_timed_out || self.is_quorum_impossible_after_long_wait().await {
            let damage = self
                .run_memory
                .copied_data_damage
                .take()
                .filter(|_| refusal == MemberRefusal::DataCopiedBetweenServers);
            return Err(ReconcileMemberError::Refused(refusal, damage));
        }

        let mut timers = match self.transient_refusal_timers.take() {
            Some(timers) => timers,
            None => self.begin_wait(&refusal, now).await,
        };
        tracing::debug!(%refusal, "not yet");
        // A stale connection may be the reason for the wait.
        timers.stale_connection_timer.run_if_due(self.backend.close_stale_connections(None)).await;
        self.transient_refusal_timers = Some(timers);
        self.sleep(RETRY_INTERVAL).await?;

        // A member that has exited meanwhile needs a start, and no quorum for a restart.
        if self.pending_restart_guard.is_some()
            && self.backend.to_observed_member(&self.server_observation).service_state == MemberServiceState::Running
            && !self.backend.is_running().await?
        {
            self.server_observation = self.backend.observe_server().await?;
        }
        Ok(())
    }

    /// Starts the timers of a wait for other members. The wait is short if they are unlikely to come back.
    async fn begin_wait(&self, refusal: &MemberRefusal, now: Instant) -> TransientRefusalTimers {
        self.log(&format!("waiting for other members ({})", <&str>::from(refusal)));
        let peers_stay_down = self
            .backend
            .unhealthy_members_will_stay_down(refusal, &self.session.member_changes.created_or_updated_members())
            .await;
        // Only the replacement of a member in this run ends a difference of the data.
        let timeout = if peers_stay_down || matches!(refusal, MemberRefusal::VotersDataDiffers(_)) {
            STOPPED_PEER_WAIT_TIMEOUT
        } else {
            PEER_HEALTH_WAIT_TIMEOUT
        };
        TransientRefusalTimers {
            deadline: self.limits.deadline.at().min(now + timeout),
            stale_connection_timer: RepairTimer::start(),
        }
    }

    /// Whether a quorum would need members that can't start. The other servers are queried only during a long wait;
    /// until then the result is `false`.
    async fn is_quorum_impossible_after_long_wait(&mut self) -> bool {
        let last_check = self.last_quorum_possible_check_at.get_or_insert_with(Instant::now);
        if last_check.elapsed() < STOPPED_PEER_WAIT_TIMEOUT {
            return false;
        }
        let repairable = self.members_expected_to_start();
        let is_blocked = self.backend.too_many_voters_cannot_start(&repairable).await;
        self.last_quorum_possible_check_at = Some(Instant::now());
        is_blocked
    }

    async fn rescue_stranded_member_if_due(&mut self) {
        if self.cluster_change_turn.as_ref().is_some_and(ClusterChangeTurn::holds_cluster_lock) {
            self.rescue_timer.run_if_due(self.backend.rescue_stranded_member()).await;
        }
    }

    /// Records this member as overdue if it holds the turn and has been waiting for long, so that the members that wait
    /// for the turn can report the cause.
    fn record_if_slow_while_blocking_others(&self, started_at: Instant) {
        if self.cluster_change_turn.is_some() && started_at.elapsed() >= STOPPED_PEER_WAIT_TIMEOUT {
            self.session.member_failures.record_slow_member_blocking_others(&self.desired.server);
        }
    }

    /// Waits until all peers report the current member list, since a joining etcd takes the list from the first peer
    /// that responds, and exits if it is not in that list. A timeout is not an error: a peer that stays behind may be
    /// unreachable for the new member too, so the start is tried anyway.
    pub(super) async fn wait_until_peers_agree_on_member_list(&self) -> Result<(), ReconcileMemberError<B::Error>> {
        let Some(survey) = &self.member_survey else {
            return Ok(());
        };
        let deadline = Instant::now() + PEER_HEALTH_WAIT_TIMEOUT.min(self.limits.time_remaining() / 2);
        let mut stale_timer = RepairTimer::start();
        while self.backend.any_peer_has_stale_member_list(survey).await && Instant::now() < deadline {
            stale_timer.run_if_due(self.backend.close_stale_connections(None)).await;
            self.sleep(FAST_POLL_INTERVAL).await?;
        }
        Ok(())
    }

    pub(super) async fn record_status_and_check_identity(&mut self, status: B::MemberStatus) {
        if !self.started_without_data {
            self.run_memory.copied_data_damage = self.backend.detect_other_servers_member_id(&status).await;
        }
        self.run_memory.reported_role = Some(self.backend.reported_role(&status));
        self.member_status = Some(status);
    }

    /// Waits like [`Self::wait_until_healthy`]. An initial member needs no entries, since it gets no database.
    pub(super) async fn wait_until_healthy_beside_moving_log(&mut self) -> Result<(), ReconcileMemberError<B::Error>> {
        if self.started_without_data && !self.run_memory.cluster_is_known_to_exist {
            return self.wait_until_healthy().await;
        }
        let desired = self.desired;
        Box::pin(keep_log_moving(self.backend, &desired.server, self.wait_until_healthy())).await
    }

    /// Waits until the member responds as part of a cluster that has a leader. After a restart, a voter must also have
    /// caught up, because only then may the next member be restarted.
    async fn wait_until_healthy(&mut self) -> Result<(), ReconcileMemberError<B::Error>> {
        let backend = self.backend;
        let started_at = Instant::now();
        self.rescue_timer = RepairTimer::start();
        let mut stale_timer = RepairTimer::start();
        let mut start_watch = StartWatch::new(&self.limits.deadline);
        loop {
            let must_catch_up = self.has_restarted || self.run_memory.accepted_data_from_other_machine;
            let reason = match backend.query_status(must_catch_up).await? {
                Ok(status) => {
                    self.record_status_and_check_identity(status).await;
                    return Ok(());
                }
                Err(reason) => reason,
            };

            if !backend.is_running().await? {
                let may_revert_adoption =
                    self.run_memory.started_for_adoption_with_old_url && Instant::now() < self.limits.deadline.at();
                if may_revert_adoption
                    || (std::mem::take(&mut self.may_start_again_if_process_exits) && !self.has_restarted)
                {
                    self.server_observation = backend.observe_server().await?;
                    return Ok(());
                }
                return Err(backend.process_exited_error().await.into());
            }

            self.record_if_slow_while_blocking_others(started_at);
            self.rescue_stranded_member_if_due().await;
            // etcd waits on a stale connection as long as the kernel does, and sends into it meanwhile.
            stale_timer.run_if_due(backend.close_stale_connections(None)).await;
            self.sleep_while_member_is_running(FAST_POLL_INTERVAL).await?;
            let start = start_watch.observe_if_due(backend.observe_and_report_start(&self.desired.server)).await;
            if start.is_some_and(|start| start.leader_db_size.is_none()) {
                start_watch.record_starts_of_peers(backend.observe_starts_of_peers(&self.desired.server).await);
            }
            if self.limits.deadline.has_passed()
                || start.is_some_and(|start| start.transfer_cannot_fit())
                || self.is_quorum_impossible_after_long_wait().await
            {
                return Err(backend.no_response_error(started_at.elapsed(), reason).await.into());
            }
        }
    }

    /// Waits until all members that responded to the last survey are connected to each other. If that may take a
    /// restart, members that wait for a restart get the turn first.
    pub(super) async fn verify_peer_connections<K: EtcdOrK3sMemberLogic<B>>(
        &mut self,
    ) -> Result<B::PeerConnectionVerification, ReconcileMemberError<B::Error>> {
        let backend = self.backend;
        let started_at = Instant::now();
        self.rescue_timer = RepairTimer::start();
        let mut deadline = self.limits.deadline.at().min(started_at + VERIFY_CONNECTIONS_TIMEOUT);
        let (mut pause, max_pause) = VERIFY_CONNECTIONS_BACKOFF_RANGE;
        let mut stale_timer = RepairTimer::start();
        let mut last_missing = None;
        loop {
            let missing = match backend
                .check_peer_connections(self.servers_to_verify_connections_with.as_ref(), last_missing.take())
                .await?
            {
                PeerConnectivity::Connected(verification) => {
                    self.log("healthy, and connected to its peers");
                    return Ok(verification);
                }
                PeerConnectivity::ConnectionsMissing(missing) => missing,
            };

            if K::PEERS_MAY_NEED_RESTART_TO_RECONNECT
                && self.session.pending_restarts.only_other_members_await_restart(&self.desired.server)
            {
                self.release_turn_and_cluster_lock().await;
                deadline = self.limits.deadline.at().min(Instant::now() + VERIFY_CONNECTIONS_TIMEOUT);
            }
            self.record_if_slow_while_blocking_others(started_at);
            self.rescue_stranded_member_if_due().await;
            if Instant::now() >= deadline {
                return Err(backend.peers_not_connected_error(started_at.elapsed(), missing).await.into());
            }
            last_missing = Some(missing);
            stale_timer.run_if_due(backend.close_stale_connections(None)).await;
            self.sleep_while_member_is_running(pause).await?;
            pause = (pause * 2).min(max_pause);
        }
    }

    async fn sleep_while_member_is_running(&self, duration: Duration) -> Result<(), ReconcileMemberError<B::Error>> {
        let result = self.limits.sleep_unless_interrupted(duration).await;
        result.map_err(|_| ReconcileMemberError::Interrupted { member_is_running: true })
    }
}
