//! Restarts members on request. The rules are the same as for a restart after a configuration change: `next_step`
//! decides.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

use super::{MaintenanceError, lock_cluster_and_survey_members};
use crate::membership::member::join_and_restart_order::PriorAndPlannedClusterSize;
use crate::membership::member::{
    DesiredMember, ListedPeerUrls, MemberRefusal, MemberRunMemory, ObservedCluster, ObservedMember, StartMode, Step,
    next_step,
};
use crate::membership::member_list::MemberList;
use crate::reconcile::backend_traits::{
    ClusterServerScripts, VoterDataComparison, compare_voter_data_once_per_run, outdates_survey,
};
use crate::reconcile::call_limits::{DeadlineAndCancellation, PEER_HEALTH_WAIT_TIMEOUT, RepairTimer};
use crate::reconcile::cluster_session::ClusterSession;
use crate::reconcile::idle_log::keep_log_moving;
use crate::reconcile::pauses::PauseWatch;
use crate::reconcile::settling::{RestartClearance, Settler, has_affected_member};
use crate::reconcile::start_watch::StartWatch;

/// How often to survey a cluster again while it does not allow the restart.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// How often to check whether a restarted member is healthy again.
const HEALTH_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long a restarted member may be unavailable before the peer ports are tested, and the time between two tests.
/// After a reboot, a network may come up late.
const PEER_PORT_CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// How long a member has to stay connected after a reboot. It may find its leader before the firewall's rules load, and
/// then lose it.
const SETTLING_TIME_AFTER_REBOOT: Duration = Duration::from_secs(10);

/// Performs the steps of a rolling restart, and makes no decisions.
pub trait Backend: ClusterServerScripts {
    /// Why a restarted member does not count as healthy yet.
    type NotReadyReason: Send;

    /// Returns the total number of servers in the cluster.
    fn server_count(&self) -> usize;
    /// Whether a restart is a reboot of the member's machine.
    fn reboots(&self) -> bool;
    /// Restarts the member, unless `watch` shows a pause when all is prepared. Returns whether it did.
    fn restart(
        &self,
        server: &str,
        survey: &Self::MemberSurvey,
        watch: &PauseWatch,
    ) -> impl Future<Output = Result<bool, Self::Error>> + Send;
    /// Returns `Ok` if the restarted member has caught up, and is connected in both directions with all members that
    /// responded in the survey `before`.
    fn check_ready_after_restart(
        &self,
        server: &str,
        before: &Self::MemberSurvey,
    ) -> impl Future<Output = Result<(), Self::NotReadyReason>> + Send;
    /// Fails if a peer port is closed between the restarted member and a member that responded before the restart.
    fn check_peer_ports(
        &self,
        _server: &str,
        _before: &Self::MemberSurvey,
    ) -> impl Future<Output = Result<(), Self::Error>> + Send {
        async move { Ok(()) }
    }
    /// Reports that the member on `server` is healthy again, and how long its restart took.
    fn report_restarted(&self, server: &str, duration: Duration);
    /// Builds the error for a restarted member that did not become healthy before the deadline.
    fn restart_timeout_error(&self, server: &str, reason: Self::NotReadyReason) -> Self::Error;
}

/// Restarts the members of these servers one at a time, the leader last. If one does not come back, no other one is
/// restarted.
pub async fn rolling_restart<B: Backend>(
    backend: &B,
    session: &ClusterSession,
    mut servers: BTreeSet<String>,
    limits: &DeadlineAndCancellation,
) -> Result<(), MaintenanceError<B::Error>> {
    while let Some(server) = next_server_to_restart(backend, &servers).await? {
        let others_await_restart = servers.len() > 1;
        let outcome = restart_member_unless_new_leader(backend, session, &server, others_await_restart, limits).await?;
        if outcome == RestartOutcome::Restarted {
            servers.remove(&server);
        }
    }
    Ok(())
}

async fn next_server_to_restart<B: Backend>(
    backend: &B,
    servers: &BTreeSet<String>,
) -> Result<Option<String>, MaintenanceError<B::Error>> {
    if servers.len() < 2 {
        return Ok(servers.first().cloned());
    }
    let survey = backend.survey_members(None).await.map_err(MaintenanceError::StepFailed)?;
    let list = backend.member_list(&survey.ok_or(MaintenanceError::NoQuorum)?);
    let leader = list.entries.iter().find(|entry| Some(entry.id) == list.leader_id);
    let leader = leader.and_then(|entry| entry.server.as_ref());
    Ok(servers.iter().find(|server| Some(*server) != leader).cloned())
}

#[derive(PartialEq, Eq)]
enum RestartOutcome {
    Restarted,
    /// The member has just become the leader, so the other members restart first.
    Postponed,
}

/// Restarts the member on `server` as soon as the cluster allows it.
async fn restart_member_unless_new_leader<B: Backend>(
    backend: &B,
    session: &ClusterSession,
    server: &str,
    others_await_restart: bool,
    limits: &DeadlineAndCancellation,
) -> Result<RestartOutcome, MaintenanceError<B::Error>> {
    let begin_wait = || limits.deadline.at().min(Instant::now() + PEER_HEALTH_WAIT_TIMEOUT);
    let mut retry_deadline = begin_wait();
    let mut has_read_peer_databases = false;
    let mut is_restart_cleared = false;
    let settler = Settler { admin: backend, session, limits };
    let mut stale_timer = RepairTimer::start();
    let mut rescue_timer = RepairTimer::start();
    let mut memory = MemberRunMemory { others_await_restart, ..MemberRunMemory::default() };
    loop {
        let (turn, survey) = lock_cluster_and_survey_members(backend, session, Some(server), limits).await?;
        let list = backend.member_list(&survey);
        let to_error = |refusal| MaintenanceError::RestartRefused {
            server: server.to_owned(),
            refusal,
            unhealthy_servers: list.unhealthy_servers(),
        };

        let desired = unchanged_member(&list, backend.server_count());
        let mut step = decide_restart_step(&list, &desired, &mut memory);
        if step == Step::InstallAndStart(StartMode::Restart) && !std::mem::replace(&mut is_restart_cleared, true) {
            match Box::pin(settler.settle_before_restart(&list, &desired)).await {
                RestartClearance::Granted => {}
                RestartClearance::GrantedAfterSettling => step = Step::ObserveCluster,
                RestartClearance::Refused(refusal) => step = Step::Refuse(refusal),
            }
        }

        // `None` means that the step has to be decided again.
        let attempt = match step {
            Step::ObserveCluster => {
                retry_deadline = begin_wait();
                Ok(None)
            }
            Step::InstallAndStart(StartMode::Restart) => {
                let check_databases = async {
                    if !std::mem::replace(&mut has_read_peer_databases, true)
                        && outdates_survey(backend.read_peer_databases(&survey, &limits.deadline), limits).await?
                    {
                        return Ok(VoterDataComparison::TookTooLongForMemberSurvey);
                    }
                    compare_voter_data_once_per_run(backend, session, &survey, limits).await
                };
                let comparison = check_databases.await;
                match comparison {
                    Ok(VoterDataComparison::Same) => {
                        let restart =
                            restart_and_wait_until_healthy(backend, server, &survey, turn.pause_watch(), limits);
                        Box::pin(keep_log_moving(backend, server, restart)).await
                    }
                    Ok(VoterDataComparison::Different(divergence)) => {
                        Err(to_error(MemberRefusal::VotersDataDiffers(divergence)))
                    }
                    Ok(VoterDataComparison::TookTooLongForMemberSurvey) => {
                        retry_deadline = begin_wait();
                        Ok(None)
                    }
                    Err(timeout) => Err(MaintenanceError::TimedOutWaitingForTurn(timeout)),
                }
            }
            Step::LetOthersRestartFirst => Ok(Some(RestartOutcome::Postponed)),
            Step::MoveLeader => {
                memory.leader_move_attempts += 1;
                backend.move_leader_away_from_own_member(&survey).await;
                Ok(None)
            }
            Step::Refuse(refusal) if refusal.is_transient() && Instant::now() < retry_deadline => {
                rescue_timer.run_if_due(backend.rescue_stranded_member()).await;
                Ok(None)
            }
            Step::Refuse(refusal) => Err(to_error(refusal)),
            _ => Err(MaintenanceError::MembershipChangePending(server.to_owned())),
        };
        if matches!(attempt, Ok(Some(RestartOutcome::Restarted)))
            && backend.settles_members()
            && has_affected_member(&list)
        {
            Box::pin(settler.settle()).await;
        }
        turn.release().await;
        if let Some(outcome) = attempt? {
            return Ok(outcome);
        }

        stale_timer.run_if_due(backend.close_stale_connections(None)).await;
        limits.sleep_unless_interrupted(RETRY_INTERVAL).await?;
    }
}

/// The desired state of a member that restarts with the files that it has.
fn unchanged_member(list: &MemberList, server_count: usize) -> DesiredMember {
    // A member that does not respond is assumed to run the version of the others.
    let minor = list.own_entry().and_then(|entry| entry.minor_version);
    DesiredMember {
        minor_version: minor
            .unwrap_or_else(|| list.other_members_minor_version_range().map_or(0, |(_, newest)| newest)),
        prior_and_planned_cluster_size: PriorAndPlannedClusterSize {
            prior_servers: server_count,
            planned_servers: server_count,
        },
        ..DesiredMember::default()
    }
}

/// Decides the next step for a member that is to be restarted although its files are up to date.
fn decide_restart_step(list: &MemberList, desired: &DesiredMember, memory: &mut MemberRunMemory) -> Step {
    memory.bridged_pair = list.pair_bridged_by(list.own_id);
    memory.observed_cluster =
        Some(ObservedCluster::HasLeader(list.to_cluster_with_leader(ListedPeerUrls::OnlyDesired, None)));
    next_step(&ObservedMember::running_and_needing_restart(&desired.cluster_token), memory, desired)
}

/// Restarts the member, and waits until it is healthy again. The caller holds the turn throughout, because only then
/// may the next member restart. Returns `None` if a pause has outdated the survey.
async fn restart_and_wait_until_healthy<B: Backend>(
    backend: &B,
    server: &str,
    survey: &B::MemberSurvey,
    watch: &PauseWatch,
    limits: &DeadlineAndCancellation,
) -> Result<Option<RestartOutcome>, MaintenanceError<B::Error>> {
    let started_at = Instant::now();
    limits.deadline.record_progress();
    let mut stale_timer = RepairTimer::start();
    let mut rescue_timer = RepairTimer::start();
    if !backend.restart(server, survey, watch).await.map_err(MaintenanceError::StepFailed)? {
        return Ok(None);
    }

    let mut last_port_check = Instant::now();
    let mut start_watch = StartWatch::new(&limits.deadline);
    while let Err(reason) = check_stays_ready(backend, server, survey, limits).await? {
        rescue_timer.run_if_due(backend.rescue_stranded_member()).await;
        start_watch.observe_if_due(backend.observe_and_report_start(server)).await;
        let has_timed_out = limits.time_remaining().is_zero();
        if has_timed_out || last_port_check.elapsed() >= PEER_PORT_CHECK_INTERVAL {
            backend.check_peer_ports(server, survey).await.map_err(MaintenanceError::StepFailed)?;
            last_port_check = Instant::now();
        }
        if has_timed_out {
            return Err(MaintenanceError::StepFailed(backend.restart_timeout_error(server, reason)));
        }
        stale_timer.run_if_due(backend.close_stale_connections(None)).await;
        limits.sleep_unless_interrupted(HEALTH_POLL_INTERVAL).await?;
    }
    backend.report_restarted(server, started_at.elapsed());
    Ok(Some(RestartOutcome::Restarted))
}

/// Checks that the restarted member is ready, and after a reboot that it stays so.
async fn check_stays_ready<B: Backend>(
    backend: &B,
    server: &str,
    survey: &B::MemberSurvey,
    limits: &DeadlineAndCancellation,
) -> Result<Result<(), B::NotReadyReason>, MaintenanceError<B::Error>> {
    let mut readiness = backend.check_ready_after_restart(server, survey).await;
    let ready_since = Instant::now();
    while backend.reboots() && readiness.is_ok() && ready_since.elapsed() < SETTLING_TIME_AFTER_REBOOT {
        limits.sleep_unless_interrupted(RETRY_INTERVAL).await?;
        readiness = backend.check_ready_after_restart(server, survey).await;
    }
    Ok(readiness)
}

#[cfg(test)]
mod tests;
