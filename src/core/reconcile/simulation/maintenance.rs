//! Performs the steps of maintenance actions on simulated servers, for the production loops in
//! [`crate::reconcile::maintenance`].

use std::sync::Mutex;
use std::time::Duration;

use async_trait::async_trait;

use super::call_outcome::CallError;
use super::etcd::{Simulation, Survey};
use super::leave::HeldLock;
use super::machine::{ServerId, ServerSet};
use super::provider_process::{ProviderProcess, parse_server_name, server_name, surveying_server};
use super::shared::SharedSimulation;
use crate::membership::maintenance::{SurveyedMember, VersionAndProgress};
use crate::membership::member_list::MemberList;
use crate::reconcile::limits::CallLimits;
use crate::reconcile::maintenance::{defragment, restart};
use crate::reconcile::ports::{EtcdAdmin, Fleet};

/// The simulated backend for one invocation of a restart or defragment action.
pub(super) struct ActionBackend<'a> {
    pub simulation: &'a SharedSimulation,
    pub process: &'a ProviderProcess,
    pub servers: &'a ServerSet,
    /// The servers whose members this action has restarted or defragmented.
    pub paused_servers: Mutex<Vec<ServerId>>,
}

impl ActionBackend<'_> {
    /// Takes a member out of service briefly, and checks the invariants for that. The simulation restarts the member
    /// for both actions, since a member serves no requests during a defragmentation either.
    async fn pause_member(&self, server: ServerId, survey: &Survey) -> Result<(), CallError> {
        self.simulation.simulate_latency().await;
        let mut simulation = self.simulation.lock();
        if !simulation.machines[server].is_up {
            return Err(CallError::Unreachable);
        }
        simulation.log_event(|| format!("s{server} is paused by an action"));
        let locked = simulation.has_lock(survey.history_index, self.process.id);
        let allowed = simulation.check_restart_invariants(server, Some(survey), self.process.id, locked);
        simulation.crash_if_scheduled(server)?;
        if let Err(violation) = allowed.and_then(|()| simulation.restart_service(server)) {
            simulation.record_violation(violation);
        }
        self.paused_servers.lock().unwrap().push(server);
        Ok(())
    }
}

fn has_healthy_member(simulation: &Simulation, server: ServerId) -> bool {
    let log = simulation.machines[server].data_if_running();
    log.is_some_and(|log| simulation.is_healthy(log.history_index, log.member_id))
}

#[async_trait]
impl EtcdAdmin for ActionBackend<'_> {
    type Survey = Survey;
    type Lock = HeldLock;
    type Error = CallError;

    async fn survey(&self, own: Option<&str>) -> Result<Option<Survey>, CallError> {
        self.simulation.simulate_latency().await;
        Ok(self.simulation.lock().survey(self.servers, surveying_server(own)))
    }

    fn member_list(&self, survey: &Survey) -> MemberList {
        survey.to_member_list(self.servers)
    }

    async fn acquire_cluster_lock(&self, survey: &Survey, limits: &CallLimits) -> Result<HeldLock, CallError> {
        self.simulation.acquire_cluster_lock(self.process, survey, limits).await
    }

    async fn compare_voter_data(&self, survey: &Survey) -> Option<crate::membership::consistency::DataDivergence> {
        self.simulation.lock().compare_voter_data(survey)
    }

    async fn move_leader(&self, survey: &Survey) {
        self.simulation.move_leader(survey, survey.own_id).await;
    }
}

#[async_trait]
impl Fleet for ActionBackend<'_> {
    async fn close_stale_connections(&self, _: Option<&Survey>) {
        self.simulation.close_stale_connections(self.servers).await;
    }
}

#[async_trait]
impl restart::Backend for ActionBackend<'_> {
    type NotReadyReason = ();

    fn server_count(&self) -> usize {
        self.servers.len()
    }

    async fn restart(&self, name: &str, survey: &Survey) -> Result<(), CallError> {
        self.pause_member(parse_server_name(name).ok_or(CallError::Unreachable)?, survey)
            .await
    }

    async fn check_ready_after_restart(&self, name: &str, _: &Survey) -> Result<(), ()> {
        self.simulation.simulate_latency().await;
        let back = parse_server_name(name).is_some_and(|server| has_healthy_member(&self.simulation.lock(), server));
        back.then_some(()).ok_or(())
    }

    fn report_restarted(&self, _: &str, _: Duration) {}

    fn restart_timeout_error(&self, _: &str, (): ()) -> CallError {
        CallError::TimedOut
    }
}

#[async_trait]
impl defragment::Backend for ActionBackend<'_> {
    fn members_and_leader(&self, survey: &Survey) -> (Vec<SurveyedMember>, u64) {
        let members = survey.member_list.iter().map(|(id, one)| SurveyedMember {
            id: (*id).into(),
            name: server_name(one.server),
            is_voter: one.is_voter,
            status: survey.healthy_members.get(id).map(|minor| VersionAndProgress {
                version: (3, *minor, 0),
                applied_index: 0,
                committed_index: 0,
            }),
        });
        (members.collect(), survey.leader.map_or(0, u64::from))
    }

    async fn move_leader_to(&self, survey: &Survey, _: u64) {
        self.simulation.move_leader(survey, survey.leader).await;
    }

    async fn defragment(&self, survey: &Survey, id: u64) -> Result<u64, CallError> {
        let server = parse_server_name(&survey.server_names_by_id()[&id]).ok_or(CallError::Unreachable)?;
        self.pause_member(server, survey).await?;
        for _ in 0..100 {
            tokio::time::sleep(Duration::from_millis(100)).await;
            if has_healthy_member(&self.simulation.lock(), server) {
                return Ok(0);
            }
        }
        Err(CallError::TimedOut)
    }
}
