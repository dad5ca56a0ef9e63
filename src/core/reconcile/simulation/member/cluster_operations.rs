//! A member's operations on the simulated etcd, and on the other servers.

use super::*;

impl EtcdAdmin for SimulatedMemberBackend<'_> {
    type MemberSurvey = MemberSurvey;
    type Lock = HeldClusterLock;
    type Error = CallError;

    async fn survey_members(&self, own_server: Option<&str>) -> Result<Option<MemberSurvey>, CallError> {
        self.simulation.simulate_latency().await;
        let survey =
            self.simulation.lock().survey_members(&self.plan.cluster_servers, server_id_or_sentinel(own_server));
        self.last_member_survey.lock().clone_from(&survey);
        Ok(survey)
    }

    fn member_list(&self, survey: &MemberSurvey) -> MemberList {
        survey.to_member_list(&self.plan.cluster_servers)
    }

    async fn acquire_cluster_lock(
        &self,
        survey: &MemberSurvey,
        limits: &DeadlineAndCancellation,
    ) -> Result<HeldClusterLock, CallError> {
        self.simulation.acquire_cluster_lock(self.process, survey, limits).await
    }

    async fn raft_log(&self) -> Option<impl RaftLog> {
        self.simulation.raft_log(&self.plan.cluster_servers)
    }

    fn settles_members(&self) -> bool {
        self.simulation.lock().has_late_initial_member
    }

    async fn find_voter_data_divergence(
        &self,
        survey: &MemberSurvey,
        _: &crate::reconcile::deadline::Deadline,
    ) -> Option<crate::membership::data::consistency::DataDivergence> {
        self.simulation.lock().find_voter_data_divergence(survey)
    }

    async fn rescue_stranded_member(&self) {
        let mut simulation = self.simulation.lock();
        let Some(survey) = simulation.survey_members(&self.plan.cluster_servers, self.plan.server) else {
            return;
        };
        let rescuers = self.member_list(&survey).rescuers();
        if let Some(leader) = survey.leader
            && !rescuers.is_empty()
            && !self.is_k3s
        {
            simulation.move_leader(survey.cluster_index, leader, |id| rescuers.contains(&id.into()));
        }
    }

    async fn move_leader_away_from_own_member(&self, survey: &MemberSurvey) {
        self.simulation.move_leader_away_from(survey, survey.own_id).await;
    }
}

impl RemoveMember for SimulatedMemberBackend<'_> {
    async fn remove_from_member_list(&self, survey: &MemberSurvey, id: u64) -> Result<(), CallError> {
        let cluster_index = survey.cluster_index;
        let id = to_simulated_id(id);
        self.simulation.lock().check_no_pause_since(Some(survey));
        if survey.own_id == Some(id) {
            self.simulation.lock().cancel_k3s_join(self.plan.server);
        }
        self.retry_until_member_list_confirms(|simulation| {
            simulation
                .log_event(|| format!("s{} has {id} removed from {:?}", self.plan.server, survey.member_list.keys()));
            let holds_lock = self.holds_cluster_lock(simulation, survey);
            simulation.check_removal_invariants(cluster_index, id, survey, holds_lock)?;
            Ok(simulation.remove_member(cluster_index, id))
        })
        .await
    }
}

impl ClusterServerScripts for SimulatedMemberBackend<'_> {
    async fn observe_and_report_start(&self, _: &str) -> Option<ObservedStart> {
        let machine = &self.simulation.lock().machines[self.plan.server];
        let starting_for = machine.starting_for();
        let work = ProcessWork { read_bytes: Some(0), cpu_time: starting_for.filter(|_| !machine.hangs_at_start) };
        Some(ObservedStart { starting_for, work, ..ObservedStart::default() })
    }

    async fn close_stale_connections(&self, _: Option<&MemberSurvey>) {
        self.simulation.close_stale_connections(&self.plan.cluster_servers).await;
    }

    async fn unhealthy_members_will_stay_down(
        &self,
        refusal: &MemberRefusal,
        incoming_servers: &BTreeSet<String>,
    ) -> bool {
        self.simulation.simulate_latency().await;
        let mut simulation = self.simulation.lock();
        simulation.log_event(|| format!("s{} waits: {refusal:?}", self.plan.server));
        let takes_part = |machine: &Machine| machine.is_up && machine.is_running() && machine.knows_leader;
        let stays_down = |server: &ServerId| {
            let machine = &simulation.machines[*server];
            !machine.is_up || (!machine.is_running() && !incoming_servers.contains(&server_name(*server)))
        };
        let mut unhealthy =
            self.plan.cluster_servers.iter().filter(|peer| !takes_part(&simulation.machines[**peer])).peekable();
        unhealthy.peek().is_some() && unhealthy.all(stays_down)
    }

    async fn count_started_initial_members(&self) -> usize {
        self.simulation.simulate_latency().await;
        let simulation = self.simulation.lock();
        let plan = self.plan;
        let others = plan.initial_members.intersection(&plan.cluster_servers);
        let started =
            others.filter(|other| **other != plan.server).map(|other| &simulation.machines[*other]).filter(|machine| {
                machine.is_up
                    && machine.cluster_token_in_bootstrap_permit.is_none()
                    && machine.data_if_running().is_some()
            });
        1 + started.count()
    }
}
