//! Queries the members and their servers for the members' states.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::Instant;

use super::{DownMember, MemberStates};
use crate::config::model::cluster::ClusterModel;
use crate::config::model::server::ServerModel;
use crate::core::membership::data::damage::{DataDamage, detect_copied_data};
use crate::core::membership::member_state::{MemberState, StartFailure};
use crate::etcd::api::{Alarm, MemberApi, Status};
use crate::fleet::members::etcd_client::{EtcdClient, EtcdClientError};
use crate::fleet::members::survey::QUERY_TIMEOUT;
use crate::fleet::members::{local_member_list, observe_service};
use crate::fleet::servers::clock_skew::SevereClockSkew;
use crate::fleet::servers::connections::{ConnectionError, Connections};

const MAX_ELECTION_WAIT: Duration = Duration::from_secs(15);
const ELECTION_POLL_INTERVAL: Duration = Duration::from_millis(300);
/// The election timeout of a cluster whose model has none.
const ASSUMED_ELECTION_TIMEOUT_MS: u32 = 5000;

/// The result of probing one member: it responds, it only runs, or it is down.
enum MemberProbeResult {
    Responds(String, Box<(MemberApi, Status)>),
    /// The member's service runs, and there was no client to query it with.
    ServiceRunsButNotQueried,
    Down(DownMember),
}

/// Queries a member's status and, if it does not respond, observes its server to find out why.
async fn probe_member(
    etcd_client: Option<&EtcdClient<'_>>,
    connections: &Connections,
    cluster: &ClusterModel,
    unit: &str,
    name: &str,
    server: &ServerModel,
) -> MemberProbeResult {
    let down_by_clock = |clock_skew: SevereClockSkew| {
        MemberProbeResult::Down(DownMember::new(name, MemberState::CannotStart(StartFailure::ClockSkew), clock_skew))
    };
    let response = match etcd_client {
        Some(etcd_client) => Some(etcd_client.query_status(name, QUERY_TIMEOUT).await),
        None => None,
    };
    let status_error = match response {
        Some(Ok(response)) => return MemberProbeResult::Responds(name.to_owned(), Box::new(response)),
        Some(Err(EtcdClientError::SshConnectionFailed(error @ ConnectionError::SshConnectFailed(_)))) => {
            return MemberProbeResult::Down(DownMember::unreachable(name, error));
        }
        Some(Err(EtcdClientError::ClockSkew(clock_skew))) => return down_by_clock(clock_skew),
        Some(Err(error)) => Some(error),
        None => None,
    };
    let host = match connections.connect(server, QUERY_TIMEOUT).await {
        Ok(host) => host,
        Err(error) => return MemberProbeResult::Down(DownMember::unreachable(name, error)),
    };
    // A member that rejects its peers' certificates may never begin to serve.
    if status_error.is_some()
        && cluster.tls_enabled()
        && let Some(clock_skew) = SevereClockSkew::detect(&host, name).await
    {
        return down_by_clock(clock_skew);
    }
    let observed = match observe_service::observe_member_service(&host, cluster, unit).await {
        Ok(observed) => observed,
        Err(error) => return MemberProbeResult::Down(DownMember::unreachable(name, error)),
    };
    let state = observed.member_observation.member_state(&[cluster.token()]);
    let service = &observed.service_state;
    let description = match (&state, status_error) {
        (MemberState::RunningWithLeader | MemberState::RunningWithoutLeader, None) => {
            return MemberProbeResult::ServiceRunsButNotQueried;
        }
        (MemberState::RunningWithLeader | MemberState::RunningWithoutLeader, Some(error)) => {
            format!("its etcd does not answer ({error})")
        }
        (MemberState::CannotStart(cause), _) if service == "activating" => {
            format!("its process keeps exiting. {cause}")
        }
        (MemberState::CannotStart(cause), _) => format!("its service is {service}. {cause}"),
        (MemberState::NoData, _) => format!("its service is {service}, and the server has no member data"),
        (MemberState::BelongsToOtherCluster(token), _) => {
            format!("the server belongs to a different cluster, with the token {token:?}")
        }
        (MemberState::Stopped | MemberState::Unreachable, _) => format!("its service is {service}"),
    };
    let is_bootstrapped = connections.cluster_session(cluster.token()).cluster_observations.is_bootstrapped();
    let awaits_bootstrap =
        state == MemberState::NoData && observed.has_bootstrap_permit && is_bootstrapped != Some(true);
    MemberProbeResult::Down(DownMember {
        data_dir: observed.data_dir,
        awaits_bootstrap,
        ..DownMember::new(name, state, description)
    })
}

/// Probes the members on all servers at once. Without an etcd client, only their services are observed. Waits for an
/// election, such as after the leader has just stopped.
pub(crate) async fn observe_member_states(
    etcd_client: Option<&EtcdClient<'_>>,
    connections: &Connections,
    cluster: &ClusterModel,
    unit: &str,
) -> MemberStates {
    let election_timeout =
        Duration::from_millis(cluster.election_timeout.unwrap_or(ASSUMED_ELECTION_TIMEOUT_MS).into());
    // The last observation is complete even at the deadline: it shows a cluster that has no leader yet.
    let deadline = Instant::now() + (election_timeout * 5).min(MAX_ELECTION_WAIT);
    loop {
        let member_states = Box::pin(observe_member_states_once(etcd_client, connections, cluster, unit)).await;
        if !member_states.may_soon_elect_leader()
            || Instant::now() >= deadline
            || connections.sleep_unless_stopped(ELECTION_POLL_INTERVAL).await.is_err()
        {
            return member_states;
        }
    }
}

async fn observe_member_states_once(
    etcd_client: Option<&EtcdClient<'_>>,
    connections: &Connections,
    cluster: &ClusterModel,
    unit: &str,
) -> MemberStates {
    let servers = cluster.servers.iter();
    let queries = servers.map(|(name, server)| probe_member(etcd_client, connections, cluster, unit, name, server));
    let mut responses = Vec::new();
    let mut down = Vec::new();
    for result in join_all(queries).await {
        match result {
            MemberProbeResult::Responds(name, response) => {
                let (api, status) = *response;
                responses.push((name, api, status));
            }
            MemberProbeResult::Down(member) => down.push(member),
            MemberProbeResult::ServiceRunsButNotQueried => {}
        }
    }
    if !responses.iter().any(|(.., status)| status.is_leader()) {
        join_all(responses.iter_mut().map(|(_, api, status)| async move {
            if !api.may_have_leader(status, QUERY_TIMEOUT).await {
                status.leader_id = 0;
            }
        }))
        .await;
    }
    let (responses, leaderless): (Vec<_>, Vec<_>) = responses.into_iter().partition(|(.., status)| status.has_leader());
    down.extend(leaderless.iter().map(|(name, ..)| DownMember::leaderless(name)));
    down.sort_by(|a, b| a.server.cmp(&b.server));
    let Some((etcd_client, (_, api, _))) = etcd_client.zip(responses.first()) else {
        let running = down.iter().filter(|member| member.state.is_running());
        let responses = &leaderless;
        let queries = running.map(|member| async move {
            Some((
                member.server.clone(),
                local_member_list::query_local_member_list(etcd_client?, &member.server, responses)
                    .await?
                    .membership_report,
            ))
        });
        let reports = join_all(queries).await.into_iter().flatten().collect();
        return MemberStates::leaderless(cluster.servers.keys().cloned().collect(), &reports, down);
    };
    // A learner gives no list.
    let voter = responses.iter().find(|(.., status)| !status.is_learner);
    let members = voter.map_or(api, |(_, api, _)| api).members(QUERY_TIMEOUT).await.ok();
    let names = etcd_client.servers_by_member_id(members.as_deref().unwrap_or_default());
    let alarms = match responses.iter().find(|(_, _, status)| !status.errors.is_empty()) {
        Some((_, api, _)) => api.alarms(QUERY_TIMEOUT).await.unwrap_or_default(),
        None => BTreeSet::new(),
    };
    let corrupt = alarms.iter().find(|(_, alarm)| *alarm == Alarm::Corrupt);
    let server_with_corrupt_alarm = corrupt.and_then(|(id, _)| names.get(id).cloned());
    down.extend(responses.iter().filter_map(|(server, _, status)| {
        let DataDamage::CopiedFromOtherServer { source_server } = detect_copied_data(server, status.member_id, &names)?
        else {
            return None;
        };
        let description = format!("its etcd has a copy of the data of {source_server}, and runs as that member");
        let cause = StartFailure::DataDamaged(DataDamage::CopiedFromOtherServer { source_server });
        Some(DownMember::new(server, MemberState::CannotStart(cause), description))
    }));
    down.sort_by(|a, b| a.server.cmp(&b.server));
    let listed = members.map(|members| {
        let listed = members.iter().map(|member| (names.get(&member.id).cloned(), !member.is_learner));
        listed.collect()
    });
    let mut states = MemberStates {
        has_leader: true,
        server_with_corrupt_alarm,
        ..MemberStates::new(cluster.servers.keys().cloned().collect(), listed, down)
    };
    // A k3s with expired certificates refuses the provider, but still votes over its old connections.
    states.is_quorum_confirmed = etcd_client.is_for_k3s()
        && states.has_quorum() == Some(false)
        && api.confirm_quorum(QUERY_TIMEOUT).await.is_ok();
    states
}
