//! Performs the steps of maintenance actions on simulated servers, for the production loops in
//! [`crate::reconcile::maintenance`].

use std::time::Duration;

use parking_lot::Mutex;

use super::call_outcome::CallError;
use super::etcd::{MemberSurvey, Simulation};
use super::machine::{ServerId, ServerSet};
use super::member_removal::HeldClusterLock;
use super::provider_process::{ProviderProcess, parse_server_name, server_id_or_sentinel, server_name};
use super::shared_simulation::SharedSimulation;
use crate::membership::maintenance::{SurveyedMember, VersionAndProgress};
use crate::membership::member_list::MemberList;
use crate::reconcile::backend_traits::{ClusterServerScripts, EtcdAdmin, RaftLog};
use crate::reconcile::call_limits::DeadlineAndCancellation;
use crate::reconcile::maintenance::{defragment, restart};
use crate::reconcile::pauses::PauseWatch;

const HEALTH_POLL_INTERVAL: Duration = Duration::from_millis(100);
const MAX_HEALTH_POLLS: usize = 100;

/// The simulated backend for one invocation of a restart or defragment action.
pub(super) struct MaintenanceActionBackend<'a> {
    pub simulation: &'a SharedSimulation,
    pub process: &'a ProviderProcess,
    pub servers: &'a ServerSet,
    /// The servers whose members this action has restarted or defragmented.
    pub restarted_or_defragmented_servers: Mutex<Vec<ServerId>>,
}

impl MaintenanceActionBackend<'_> {
    /// Takes a member out of service briefly, and checks the invariants for that. The simulation restarts the member
    /// for both actions, since a member serves no requests during a defragmentation either.
    fn restart_member_and_check_invariants(&self, server: ServerId, survey: &MemberSurvey) -> Result<(), CallError> {
        let mut simulation = self.simulation.lock();
        simulation.check_no_pause_since(Some(survey));
        if !simulation.machines[server].is_up {
            return Err(CallError::Unreachable);
        }
        simulation.log_event(|| format!("s{server} is paused by an action"));
        let holds_lock = simulation.has_turn(survey, self.process.id);
        let check = simulation.check_restart_invariants(server, Some(survey), self.process.id, holds_lock);
        simulation.crash_if_scheduled(server)?;
        if let Err(violation) = check.and_then(|()| simulation.restart_service(server)) {
            simulation.record_violation(violation);
        }
        self.restarted_or_defragmented_servers.lock().push(server);
        Ok(())
    }
}

fn has_healthy_member(simulation: &Simulation, server: ServerId) -> bool {
    let data = simulation.machines[server].data_if_running();
    data.is_some_and(|data| simulation.is_healthy(data.cluster_index, data.member_id))
}

impl EtcdAdmin for MaintenanceActionBackend<'_> {
    type MemberSurvey = MemberSurvey;
    type Lock = HeldClusterLock;
    type Error = CallError;

    async fn survey_members(&self, own_server: Option<&str>) -> Result<Option<MemberSurvey>, CallError> {
        self.simulation.simulate_latency().await;
        Ok(self.simulation.lock().survey_members(self.servers, server_id_or_sentinel(own_server)))
    }

    fn member_list(&self, survey: &MemberSurvey) -> MemberList {
        survey.to_member_list(self.servers)
    }

    async fn acquire_cluster_lock(
        &self,
        survey: &MemberSurvey,
        limits: &DeadlineAndCancellation,
    ) -> Result<HeldClusterLock, CallError> {
        self.simulation.acquire_cluster_lock(self.process, survey, limits).await
    }

    async fn raft_log(&self) -> Option<impl RaftLog> {
        self.simulation.raft_log(self.servers)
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

    async fn move_leader_away_from_own_member(&self, survey: &MemberSurvey) {
        self.simulation.move_leader_away_from(survey, survey.own_id).await;
        self.simulation.lock().check_no_voter_was_stranded(survey);
    }
}

impl ClusterServerScripts for MaintenanceActionBackend<'_> {
    async fn close_stale_connections(&self, _: Option<&MemberSurvey>) {
        self.simulation.close_stale_connections(self.servers).await;
    }
}

impl restart::Backend for MaintenanceActionBackend<'_> {
    type NotReadyReason = ();

    fn server_count(&self) -> usize {
        self.servers.len()
    }

    fn reboots(&self) -> bool {
        false
    }

    async fn restart(&self, name: &str, survey: &MemberSurvey, watch: &PauseWatch) -> Result<bool, CallError> {
        self.simulation.simulate_latency().await;
        if watch.has_paused() {
            return Ok(false);
        }
        self.restart_member_and_check_invariants(parse_server_name(name).ok_or(CallError::Unreachable)?, survey)?;
        Ok(true)
    }

    async fn check_ready_after_restart(&self, name: &str, _: &MemberSurvey) -> Result<(), ()> {
        self.simulation.simulate_latency().await;
        let is_healthy =
            parse_server_name(name).is_some_and(|server| has_healthy_member(&self.simulation.lock(), server));
        if is_healthy { Ok(()) } else { Err(()) }
    }

    fn report_restarted(&self, _: &str, _: Duration) {}

    fn restart_timeout_error(&self, _: &str, _: ()) -> CallError {
        CallError::TimedOut
    }
}

impl defragment::Backend for MaintenanceActionBackend<'_> {
    fn members_and_leader_id(&self, survey: &MemberSurvey) -> (Vec<SurveyedMember>, u64) {
        let members = survey.member_list.iter().map(|(id, entry)| SurveyedMember {
            id: (*id).into(),
            name: server_name(entry.server),
            is_voter: entry.is_voter,
            status: survey.healthy_members.get(id).map(|minor| VersionAndProgress {
                version: (3, *minor, 0),
                applied_index: 0,
                committed_index: 0,
            }),
        });
        (members.collect(), survey.leader.map_or(0, u64::from))
    }

    async fn move_leader_to(&self, survey: &MemberSurvey, _: u64) {
        self.simulation.move_leader_away_from(survey, survey.leader).await;
        self.simulation.lock().check_no_voter_was_stranded(survey);
    }

    async fn server_name_db_usage_and_free_bytes(&self, _: &MemberSurvey, _: u64) -> Option<(String, u64, u64)> {
        self.simulation.simulate_latency().await;
        None
    }

    async fn defragment(&self, survey: &MemberSurvey, id: u64) -> Result<u64, CallError> {
        let server = parse_server_name(&survey.server_names_by_id()[&id]).ok_or(CallError::Unreachable)?;
        self.restart_member_and_check_invariants(server, survey)?;
        for _ in 0..MAX_HEALTH_POLLS {
            tokio::time::sleep(HEALTH_POLL_INTERVAL).await;
            if has_healthy_member(&self.simulation.lock(), server) {
                return Ok(0);
            }
        }
        Err(CallError::TimedOut)
    }
}
