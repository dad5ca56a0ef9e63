//! The waits of the member loop: for the turn, for other members, for the member's own health, and for its peer
//! connections.

use super::*;

impl<B: Backend> MemberReconciler<'_, B> {
    pub(super) fn interrupted_error(&self) -> ReconcileMemberError<B::Error> {
        ReconcileMemberError::Interrupted {
            is_running: self.backend.decision_input(&self.observation).service == MemberServiceState::Running,
        }
    }

    /// Takes this member's turn to change the cluster, after waiting for the other calls of this process. Does nothing
    /// if the member holds the turn already.
    pub(super) async fn take_turn(&mut self) -> Result<(), ReconcileMemberError<B::Error>> {
        if self.turn.is_none() {
            let turn = Turn::take(self.session, self.limits.deadline).await;
            self.turn = Some(turn.map_err(ReconcileMemberError::TurnTimedOut)?);
        }
        if self.limits.is_interrupted() {
            return Err(self.interrupted_error());
        }
        Ok(())
    }

    /// Takes the turn and the cluster's lock, surveys the members, and records the result. No other call changes the
    /// cluster until the turn ends.
    pub(super) async fn take_turn_and_survey(&mut self) -> Result<(), ReconcileMemberError<B::Error>> {
        let (backend, limits) = (self.backend, self.limits);
        self.take_turn().await?;
        let turn = self.turn.as_mut().expect("the turn was just taken");
        let (own, observation) = (Some(self.desired.server.as_str()), &mut self.observation);
        let observe_again = async move { backend.observe().await.map(|now| *observation = now) };
        let survey = survey_under_lock(backend, turn, own, limits, observe_again).await?;
        self.record_survey(survey.as_ref());
        self.survey = survey;
        Ok(())
    }

    pub(super) fn observed_cluster_from_survey(&self, survey: Option<&B::Survey>) -> ObservedCluster {
        survey.map_or(ObservedCluster::NoQuorum, |survey| {
            let list = self.backend.member_list(survey);
            ObservedCluster::HasLeader(list.to_cluster_with_leader(
                self.backend.listed_peer_urls(survey),
                self.backend.member_id_in_data(&self.observation),
            ))
        })
    }

    pub(super) fn record_survey(&mut self, survey: Option<&B::Survey>) {
        self.servers_to_verify = survey.map(|survey| self.backend.member_list(survey).healthy_servers());
        self.run_memory.copied_data_damage = self.backend.detect_copied_data(&self.observation, survey);
        self.run_memory.cluster = Some(self.observed_cluster_from_survey(survey));
        self.run_memory.ownership_evidence = None;
    }

    pub(super) async fn end_turn(&mut self) {
        self.take_survey();
        if let Some(turn) = self.turn.take() {
            turn.end().await;
        }
    }

    pub(super) async fn let_others_restart_first(&mut self) -> Result<(), ReconcileMemberError<B::Error>> {
        self.end_turn().await;
        let Some(restarting) = &self.pending_restart else {
            return Ok(());
        };
        restarting.set_yields_to_others(true);
        while restarting.others_await_restart() {
            self.limits
                .pause(FAST_POLL_INTERVAL)
                .await
                .map_err(|_| self.interrupted_error())?;
            if Instant::now() >= self.limits.deadline {
                return Err(ReconcileMemberError::TurnTimedOut(TurnTimeout));
            }
        }
        restarting.set_yields_to_others(false);
        Ok(())
    }

    /// Ends the turn and pauses if `refusal` is temporary, so that other members can act before the loop tries again.
    /// Fails with the refusal if it is permanent, or if the wait has timed out.
    pub(super) async fn wait_out_refusal(
        &mut self,
        refusal: MemberRefusal,
    ) -> Result<(), ReconcileMemberError<B::Error>> {
        self.end_turn().await;
        // It would wait for the one that did not come back.
        if refusal.is_transient() {
            self.check_no_restart_failed()?;
        }
        let now = Instant::now();
        // A download and a restore take their time.
        let at_work = &self.session.member_changes.incoming_members() - &self.session.member_failures.failed_members();
        let first_member = self.desired.member.restoring_server.as_ref();
        if refusal == MemberRefusal::NoClusterToJoin
            && first_member.is_some_and(|first| at_work.contains(first))
            && now + RETRY_INTERVAL < self.limits.deadline
        {
            self.refusal_wait = None;
        }
        let over = self.refusal_wait.as_ref().is_some_and(|wait| now >= wait.deadline);
        if !refusal.is_transient() || over || self.is_quorum_impossible().await {
            let damage = self
                .run_memory
                .copied_data_damage
                .take()
                .filter(|_| refusal == MemberRefusal::CopiedData);
            return Err(ReconcileMemberError::Refused(refusal, damage));
        }
        let mut wait = match self.refusal_wait.take() {
            Some(wait) => wait,
            None => {
                let stay_down = self
                    .backend
                    .missing_members_stay_down(&refusal, &self.session.member_changes.incoming_members())
                    .await;
                // Only the replacement of a member in this run ends a difference of the data.
                let time = if stay_down || matches!(refusal, MemberRefusal::DataDiffers(_)) {
                    SHORT_HEALTH_TIMEOUT
                } else {
                    HEALTH_TIMEOUT
                };
                RefusalWait {
                    deadline: self.limits.deadline.min(now + time),
                    stale_timer: StaleConnectionTimer::start(),
                }
            }
        };
        tracing::debug!(%refusal, "not yet");
        // A stale connection may be the reason for the wait.
        wait.stale_timer
            .run_if_due(self.backend.close_stale_connections(None))
            .await;
        self.refusal_wait = Some(wait);
        self.limits
            .pause(RETRY_INTERVAL)
            .await
            .map_err(|_| self.interrupted_error())?;
        // A member that has exited meanwhile needs a start, and no quorum for a restart.
        if self.pending_restart.is_some()
            && self.backend.decision_input(&self.observation).service == MemberServiceState::Running
            && !self.backend.is_running().await?
        {
            self.observation = self.backend.observe().await?;
        }
        Ok(())
    }

    /// Whether a quorum would need members that can't start. The other servers are queried only during a long wait;
    /// until then the result is `false`.
    async fn is_quorum_impossible(&mut self) -> bool {
        if self.quorum_checked_at.get_or_insert_with(Instant::now).elapsed() < SHORT_HEALTH_TIMEOUT {
            return false;
        }
        let repairable =
            &self.session.member_changes.incoming_members() - &self.session.member_failures.failed_members();
        let is_blocked = self.backend.is_quorum_blocked(&repairable).await;
        self.quorum_checked_at = Some(Instant::now());
        is_blocked
    }

    /// Records this member as overdue if it holds the turn and has been waiting for long, so that the members that wait
    /// for the turn can report the cause.
    fn record_if_holding_turn_long(&self, began: Instant) {
        if self.turn.is_some() && began.elapsed() >= SHORT_HEALTH_TIMEOUT {
            self.session.member_failures.record_overdue(&self.desired.server);
        }
    }

    /// Waits until all peers report the current member list, since a joining etcd takes the list from the first peer
    /// that responds, and exits if it is not in that list. A timeout is not an error: a peer that stays behind may be
    /// unreachable for the new member too, so the start is tried anyway.
    pub(super) async fn wait_for_current_member_lists(&self) -> Result<(), ReconcileMemberError<B::Error>> {
        let Some(survey) = &self.survey else { return Ok(()) };
        let until = Instant::now() + HEALTH_TIMEOUT.min(self.limits.time_remaining() / 2);
        let mut waited = StaleConnectionTimer::start();
        while self.backend.is_any_member_list_stale(survey).await && Instant::now() < until {
            waited.run_if_due(self.backend.close_stale_connections(None)).await;
            self.limits
                .pause(FAST_POLL_INTERVAL)
                .await
                .map_err(|_| self.interrupted_error())?;
        }
        Ok(())
    }

    pub(super) async fn record_status(&mut self, status: B::Status) {
        if !self.started_without_data {
            self.run_memory.copied_data_damage = self.backend.detect_wrong_identity(&status).await;
        }
        self.run_memory.reported_role = Some(self.backend.reported_role(&status));
        self.status = Some(status);
    }

    /// Waits until the member responds as part of a cluster that has a leader. After a restart, a voter must also have
    /// caught up, because only then may the next member be restarted.
    pub(super) async fn wait_until_healthy(&mut self) -> Result<(), ReconcileMemberError<B::Error>> {
        let (backend, began) = (self.backend, Instant::now());
        let mut waited = StaleConnectionTimer::start();
        loop {
            let last = match backend
                .query_status(self.has_restarted || self.run_memory.accepted_moved_data)
                .await?
            {
                Ok(status) => {
                    self.record_status(status).await;
                    return Ok(());
                }
                Err(last) => last,
            };
            if !backend.is_running().await? {
                let may_go_back = self.run_memory.adoption_handover_done && Instant::now() < self.limits.deadline;
                if may_go_back || (std::mem::take(&mut self.may_start_after_exit) && !self.has_restarted) {
                    self.observation = backend.observe().await?;
                    return Ok(());
                }
                return Err(backend.exited_error().await.into());
            }
            self.record_if_holding_turn_long(began);
            // etcd waits on a stale connection as long as the kernel does, and sends into it meanwhile.
            waited.run_if_due(backend.close_stale_connections(None)).await;
            self.pause_with_member_running(FAST_POLL_INTERVAL).await?;
            if Instant::now() >= self.limits.deadline || self.is_quorum_impossible().await {
                return Err(backend.no_response_error(began.elapsed(), last).await.into());
            }
        }
    }

    /// Waits until all members that responded to the last survey are connected to each other. If `yields` is true,
    /// members that wait for a restart get the turn first.
    pub(super) async fn verify_peer_connections(
        &mut self,
        yields: bool,
    ) -> Result<B::Verification, ReconcileMemberError<B::Error>> {
        let (backend, began) = (self.backend, Instant::now());
        let mut until = self.limits.deadline.min(began + VERIFY_TIMEOUT);
        let (mut pause, longest) = VERIFY_BACKOFF_RANGE;
        let (mut waited, mut last) = (StaleConnectionTimer::start(), None);
        loop {
            let missing = match backend
                .check_peer_connections(self.servers_to_verify.as_ref(), last.take())
                .await?
            {
                PeerConnectivity::Connected(verified) => return Ok(verified),
                PeerConnectivity::Missing(missing) => missing,
            };
            if yields && self.session.restarts.are_only_others_pending(&self.desired.server) {
                self.end_turn().await;
                until = self.limits.deadline.min(Instant::now() + VERIFY_TIMEOUT);
            }
            self.record_if_holding_turn_long(began);
            if Instant::now() >= until {
                return Err(backend.not_connected_error(began.elapsed(), missing).await.into());
            }
            last = Some(missing);
            waited.run_if_due(backend.close_stale_connections(None)).await;
            self.pause_with_member_running(pause).await?;
            pause = (pause * 2).min(longest);
        }
    }

    async fn pause_with_member_running(&self, time: Duration) -> Result<(), ReconcileMemberError<B::Error>> {
        let paused = self.limits.pause(time).await;
        paused.map_err(|_| ReconcileMemberError::Interrupted { is_running: true })
    }
}
