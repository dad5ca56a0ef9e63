//! How a member waits: for its turn, for others, for its own answer, and for its connections.

use super::*;

impl<B: Backend> Run<'_, B> {
    pub(super) fn stopped(&self) -> ReconcileMemberError<B::Error> {
        ReconcileMemberError::Stopped {
            runs: self.backend.observed(&self.observation).service == MemberServiceState::Running,
        }
    }

    /// Waits for the turn among the calls of this process.
    pub(super) async fn take_turn(&mut self) -> Result<(), ReconcileMemberError<B::Error>> {
        if self.turn.is_none() {
            let turn = Turn::take(self.session, self.limits.deadline).await;
            self.turn = Some(turn.map_err(ReconcileMemberError::Late)?);
        }
        if self.limits.stopped() {
            return Err(self.stopped());
        }
        Ok(())
    }

    /// Takes the turn and observes the cluster. No other call changes the cluster until the turn ends.
    pub(super) async fn take_turn_and_survey(&mut self) -> Result<(), ReconcileMemberError<B::Error>> {
        let (backend, limits) = (self.backend, self.limits);
        self.take_turn().await?;
        let turn = self.turn.as_mut().expect("the turn was just taken");
        let (own, seen) = (Some(self.desired.server.as_str()), &mut self.observation);
        let observe_again = async move { backend.observe().await.map(|now| *seen = now) };
        let survey = survey_under_lock(backend, turn, own, limits, observe_again).await?;
        self.saw(survey.as_ref());
        self.survey = survey;
        Ok(())
    }

    pub(super) fn cluster(&self, survey: Option<&B::Survey>) -> ObservedCluster {
        survey.map_or(ObservedCluster::NoQuorum, |survey| {
            let list = self.backend.list(survey);
            ObservedCluster::HasLeader(
                list.to_cluster_with_leader(self.backend.peer_url(survey), self.backend.data_id(&self.observation)),
            )
        })
    }

    pub(super) fn saw(&mut self, survey: Option<&B::Survey>) {
        self.scope = survey.map(|survey| self.backend.list(survey).healthy_servers());
        self.memory.copied_data_damage = self.backend.copied(&self.observation, survey);
        self.memory.cluster = Some(self.cluster(survey));
        self.memory.ownership_evidence = None;
    }

    pub(super) async fn end_turn(&mut self) {
        self.use_survey();
        if let Some(turn) = self.turn.take() {
            turn.end().await;
        }
    }

    pub(super) async fn let_others_first(&mut self) -> Result<(), ReconcileMemberError<B::Error>> {
        self.end_turn().await;
        let Some(restarting) = &self.restarting else {
            return Ok(());
        };
        restarting.set_yielding(true);
        while restarting.others_wait() {
            self.limits.pause(SOON).await.map_err(|_| self.stopped())?;
            if Instant::now() >= self.limits.deadline {
                return Err(ReconcileMemberError::Late(Late));
            }
        }
        restarting.set_yielding(false);
        Ok(())
    }

    /// Some refusals pass by themselves: others get the turn meanwhile.
    pub(super) async fn wait_or_refuse(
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
        let at_work = &self.session.departures.coming() - &self.session.member_failures.failed();
        let first_member = self.desired.member.restoring_server.as_ref();
        if refusal == MemberRefusal::NoClusterToJoin
            && first_member.is_some_and(|first| at_work.contains(first))
            && now + AGAIN < self.limits.deadline
        {
            self.patience = None;
        }
        let over = self.patience.as_ref().is_some_and(|patience| now >= patience.until);
        if !refusal.is_transient() || over || self.waits_in_vain().await {
            let damage = self
                .memory
                .copied_data_damage
                .take()
                .filter(|_| refusal == MemberRefusal::CopiedData);
            return Err(ReconcileMemberError::Refused(refusal, damage));
        }
        let mut patience = match self.patience.take() {
            Some(patience) => patience,
            None => {
                let stay_down = self
                    .backend
                    .others_stay_down(&refusal, &self.session.departures.coming())
                    .await;
                // Only the replacement of a member in this run ends a difference of the data.
                let time = if stay_down || matches!(refusal, MemberRefusal::DataDiffers(_)) {
                    SHORT_PATIENCE
                } else {
                    PATIENCE
                };
                Patience {
                    until: self.limits.deadline.min(now + time),
                    waited: Waited::from_now(),
                }
            }
        };
        tracing::debug!(%refusal, "not yet");
        // A stale connection may be the reason for the wait.
        patience
            .waited
            .run_if_due(self.backend.close_stale_connections(None))
            .await;
        self.patience = Some(patience);
        self.limits.pause(AGAIN).await.map_err(|_| self.stopped())?;
        // A member that has exited meanwhile needs a start, and no quorum for a restart.
        if self.restarting.is_some()
            && self.backend.observed(&self.observation).service == MemberServiceState::Running
            && !self.backend.runs().await?
        {
            self.observation = self.backend.observe().await?;
        }
        Ok(())
    }

    /// Whether the quorum needs members that can't start. The others are asked only during a long wait.
    async fn waits_in_vain(&mut self) -> bool {
        if self.others_checked.get_or_insert_with(Instant::now).elapsed() < SHORT_PATIENCE {
            return false;
        }
        let mending = &self.session.departures.coming() - &self.session.member_failures.failed();
        let is_blocked = self.backend.is_quorum_blocked(&mending).await;
        self.others_checked = Some(Instant::now());
        is_blocked
    }

    /// Tells the members that wait for the turn why it does not come.
    fn note_if_overdue(&self, began: Instant) {
        if self.turn.is_some() && began.elapsed() >= SHORT_PATIENCE {
            self.session.member_failures.note_overdue(&self.desired.server);
        }
    }

    /// A joining etcd takes the member list from the first peer that answers, and exits if that one has not heard of it. A peer that stays behind
    /// may be out of its reach too, so the start is tried in the end.
    pub(super) async fn await_lists(&self) -> Result<(), ReconcileMemberError<B::Error>> {
        let Some(survey) = &self.survey else { return Ok(()) };
        let until = Instant::now() + PATIENCE.min(self.limits.remaining() / 2);
        let mut waited = Waited::from_now();
        while self.backend.is_any_list_old(survey).await && Instant::now() < until {
            waited.run_if_due(self.backend.close_stale_connections(None)).await;
            self.limits.pause(SOON).await.map_err(|_| self.stopped())?;
        }
        Ok(())
    }

    pub(super) async fn record_status(&mut self, status: B::Status) {
        if !self.began_empty {
            self.memory.copied_data_damage = self.backend.detect_wrong_identity(&status).await;
        }
        self.memory.reported_role = Some(self.backend.reported_role(&status));
        self.status = Some(status);
    }

    /// Waits until the member answers as one of a cluster with a leader. After a restart a voter has to have caught up too: only then may the next
    /// one be restarted.
    pub(super) async fn await_health(&mut self) -> Result<(), ReconcileMemberError<B::Error>> {
        let (backend, began) = (self.backend, Instant::now());
        let mut waited = Waited::from_now();
        loop {
            let last = match backend
                .query_status(self.restarted || self.memory.accepted_moved_data)
                .await?
            {
                Ok(status) => {
                    self.record_status(status).await;
                    return Ok(());
                }
                Err(last) => last,
            };
            if !backend.runs().await? {
                let may_go_back = self.memory.adoption_handover_done && Instant::now() < self.limits.deadline;
                if may_go_back || (std::mem::take(&mut self.may_resume) && !self.restarted) {
                    self.observation = backend.observe().await?;
                    return Ok(());
                }
                return Err(backend.exited_error().await.into());
            }
            self.note_if_overdue(began);
            // etcd waits on a stale connection as long as the kernel does, and sends into it meanwhile.
            waited.run_if_due(backend.close_stale_connections(None)).await;
            self.pause_running(SOON).await?;
            if Instant::now() >= self.limits.deadline || self.waits_in_vain().await {
                return Err(backend.no_response_error(began.elapsed(), last).await.into());
            }
        }
    }

    /// Waits until every member reaches every other one, as far as they answered before. If it `yields`, members that wait for a restart get
    /// the turn first.
    pub(super) async fn verify(&mut self, yields: bool) -> Result<B::Verified, ReconcileMemberError<B::Error>> {
        let (backend, began) = (self.backend, Instant::now());
        let mut until = self.limits.deadline.min(began + VERIFY);
        let (mut pause, longest) = VERIFY_BACKOFF_RANGE;
        let (mut waited, mut last) = (Waited::from_now(), None);
        loop {
            let missing = match backend.pairs(self.scope.as_ref(), last.take()).await? {
                Pairs::Connected(verified) => return Ok(verified),
                Pairs::Missing(missing) => missing,
            };
            if yields && self.session.restarts.only_others_wait(&self.desired.server) {
                self.end_turn().await;
                until = self.limits.deadline.min(Instant::now() + VERIFY);
            }
            self.note_if_overdue(began);
            if Instant::now() >= until {
                return Err(backend.not_connected_error(began.elapsed(), missing).await.into());
            }
            last = Some(missing);
            waited.run_if_due(backend.close_stale_connections(None)).await;
            self.pause_running(pause).await?;
            pause = (pause * 2).min(longest);
        }
    }

    async fn pause_running(&self, time: Duration) -> Result<(), ReconcileMemberError<B::Error>> {
        let paused = self.limits.pause(time).await;
        paused.map_err(|_| ReconcileMemberError::Stopped { runs: true })
    }
}
