//! Restarts members on request. The rules are the same as for a restart after a configuration change: [`next_step`]
//! decides.

use std::collections::BTreeSet;
use std::time::Duration;

use async_trait::async_trait;
use tokio::time::Instant;

use super::{MaintenanceError, take_turn_and_survey};
use crate::membership::member::{
    DesiredMember, ListedPeerUrls, MemberRefusal, ObservedCluster, ObservedMember, RunMemory, StartMode, Step,
    next_step,
};
use crate::membership::member_list::MemberList;
use crate::membership::ordering::ClusterSize;
use crate::reconcile::limits::{CallLimits, HEALTH_TIMEOUT, StaleConnectionTimer};
use crate::reconcile::ports::{DataComparison, Fleet, compare_data_once};
use crate::reconcile::session::Session;

/// How often to survey a cluster again while it does not allow the restart.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// How often to check whether a restarted member is healthy again.
const RECOVERY_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long a restarted member may be unavailable before the peer ports are tested, and the time between two tests.
/// After a reboot, a network may come up late.
const PORT_CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// Performs the steps of a rolling restart, and makes no decisions.
#[async_trait]
pub trait Backend: Fleet {
    /// Why a restarted member does not count as healthy yet.
    type NotReadyReason: Send;

    /// Returns the total number of servers in the cluster.
    fn server_count(&self) -> usize;
    async fn restart(&self, server: &str, survey: &Self::Survey) -> Result<(), Self::Error>;
    /// Returns `Ok` if the restarted member has caught up, and is connected in both directions with all members that
    /// responded in the survey `before`.
    async fn check_ready_after_restart(&self, server: &str, before: &Self::Survey) -> Result<(), Self::NotReadyReason>;
    /// Fails if a peer port is closed between the restarted member and a member that responded before the restart.
    async fn check_peer_ports(&self, _server: &str, _before: &Self::Survey) -> Result<(), Self::Error> {
        Ok(())
    }
    /// Reports that the member on `server` is healthy again, and how long its restart took.
    fn report_restarted(&self, server: &str, after: Duration);
    /// Builds the error for a restarted member that did not become healthy before the deadline.
    fn restart_timeout_error(&self, server: &str, last: Self::NotReadyReason) -> Self::Error;
}

/// Restarts the members of these servers one at a time, the leader last. If one does not come back, no other one is
/// restarted.
///
/// # Errors
/// [`MaintenanceError`].
pub async fn rolling_restart<B: Backend>(
    backend: &B,
    session: &Session,
    mut servers: BTreeSet<String>,
    limits: &CallLimits,
) -> Result<(), MaintenanceError<B::Error>> {
    while let Some(server) = next_server_to_restart(backend, &servers).await? {
        if restart_one(backend, session, &server, servers.len() > 1, limits).await? {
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
    let survey = backend.survey(None).await.map_err(MaintenanceError::StepFailed)?;
    let list = backend.member_list(&survey.ok_or(MaintenanceError::NoQuorum)?);
    let leader = list.entries.iter().find(|one| Some(one.id) == list.leader_id);
    let leader = leader.and_then(|one| one.server.as_ref());
    Ok(servers.iter().find(|server| Some(*server) != leader).cloned())
}

/// Restarts the member on `server` as soon as the cluster allows it, and returns `true`. Returns `false` without a
/// restart if the member has just become the leader, so that the other members restart first.
async fn restart_one<B: Backend>(
    backend: &B,
    session: &Session,
    server: &str,
    others_await_restart: bool,
    limits: &CallLimits,
) -> Result<bool, MaintenanceError<B::Error>> {
    let wait = limits.deadline.min(Instant::now() + HEALTH_TIMEOUT);
    let mut waited = StaleConnectionTimer::start();
    let mut memory = RunMemory {
        others_await_restart,
        ..RunMemory::default()
    };
    loop {
        let (turn, survey) = take_turn_and_survey(backend, session, Some(server), limits).await?;
        let list = backend.member_list(&survey);
        let refused = |refusal| MaintenanceError::RestartRefused {
            server: server.to_owned(),
            refusal,
            unhealthy_servers: list.unhealthy_servers(),
        };
        let outcome = match decide_restart_step(&list, backend.server_count(), &mut memory) {
            Step::InstallAndStart(StartMode::Restart) => match compare_data_once(backend, session, &survey).await {
                DataComparison::Same => restart_and_wait(backend, server, &survey, limits)
                    .await
                    .map(|()| Some(true)),
                DataComparison::Different(found) => Err(refused(MemberRefusal::DataDiffers(found))),
                DataComparison::SurveyOutdated => Ok(None),
            },
            Step::LetOthersRestartFirst => Ok(Some(false)),
            Step::MoveLeader => {
                memory.leader_move_attempts += 1;
                backend.move_leader(&survey).await;
                Ok(None)
            }
            Step::Refuse(refusal) if refusal.is_transient() && Instant::now() < wait => Ok(None),
            Step::Refuse(refusal) => Err(refused(refusal)),
            _ => Err(MaintenanceError::MembershipChangePending(server.to_owned())),
        };
        turn.end().await;
        if let Some(restarted) = outcome? {
            return Ok(restarted);
        }
        waited.run_if_due(backend.close_stale_connections(None)).await;
        limits.pause(RETRY_INTERVAL).await?;
    }
}

/// Decides the next step for a member that is to be restarted although its files are up to date.
fn decide_restart_step(list: &MemberList, servers: usize, memory: &mut RunMemory) -> Step {
    // A member that does not respond is assumed to run the version of the others.
    let minor = list.own_entry().and_then(|own| own.minor_version);
    let desired = DesiredMember {
        minor_version: minor.unwrap_or_else(|| list.minor_version_range().map_or(0, |(_, newest)| newest)),
        cluster_size: ClusterSize {
            prior_servers: servers,
            planned_servers: servers,
        },
        ..DesiredMember::default()
    };
    memory.cluster = Some(ObservedCluster::HasLeader(
        list.to_cluster_with_leader(ListedPeerUrls::OnlyDesired, None),
    ));
    next_step(
        &ObservedMember::needing_restart(&desired.cluster_token),
        memory,
        &desired,
    )
}

/// Restarts the member, and waits until it is healthy again. The caller holds the turn throughout, because only then
/// may the next member restart.
async fn restart_and_wait<B: Backend>(
    backend: &B,
    server: &str,
    survey: &B::Survey,
    limits: &CallLimits,
) -> Result<(), MaintenanceError<B::Error>> {
    let (began, mut waited) = (Instant::now(), StaleConnectionTimer::start());
    backend
        .restart(server, survey)
        .await
        .map_err(MaintenanceError::StepFailed)?;
    let mut dialed = Instant::now();
    while let Err(last) = backend.check_ready_after_restart(server, survey).await {
        let is_over = limits.time_remaining().is_zero();
        if is_over || dialed.elapsed() >= PORT_CHECK_INTERVAL {
            backend
                .check_peer_ports(server, survey)
                .await
                .map_err(MaintenanceError::StepFailed)?;
            dialed = Instant::now();
        }
        if is_over {
            return Err(MaintenanceError::StepFailed(
                backend.restart_timeout_error(server, last),
            ));
        }
        waited.run_if_due(backend.close_stale_connections(None)).await;
        limits.pause(RECOVERY_POLL_INTERVAL).await?;
    }
    backend.report_restarted(server, began.elapsed());
    Ok(())
}
