//! Refuses a destroy that can't stop its cluster, because too many servers are unreachable. The plan checks that, since
//! Terraform deletes other resources before the members. Each delete checks again, since the plan may be old.

use std::time::Duration;

use super::{DistributionRemovalSteps, LeavingMember};
use crate::config::model::cluster::ClusterModel;
use crate::config::refusals;
use crate::core::membership::cluster_token::ClusterToken;
use crate::core::membership::quorum;
use crate::core::topology::Topology;
use crate::fleet::members::borrow_certificate::client_with_borrowed_certificate;
use crate::fleet::members::etcd_client::EtcdClient;
use crate::fleet::members::observe_service::exclude_servers_of_other_clusters;
use crate::fleet::members::survey::QUERY_TIMEOUT;
use crate::fleet::run_phase::{RunPhase, UnrefreshedPlan};
use crate::fleet::servers::connections::Connections;
use crate::fleet::servers::unreachable;
use crate::plugin::diagnostics::Diagnostic;

/// A single server is a quorum only of a cluster that has no other voter to show that.
const MIN_UNREACHED_SERVERS: usize = 2;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);

/// Whether the plan of a delete in a destroy has to check these servers. One block checks for the whole cluster, and none
/// does if the refresh has shown that there is no need.
pub(crate) fn is_check_due<'a>(
    connections: &Connections,
    token: &ClusterToken,
    servers: impl Iterator<Item = &'a String>,
) -> bool {
    let unreached_count = servers.filter(|name| unreachable::was_unreached_in_refresh(name)).count();
    let skips_refresh = RunPhase::current().unrefreshed_plan() == UnrefreshedPlan::RefreshSkipped;
    !connections.allows_unreachable()
        && (unreached_count >= MIN_UNREACHED_SERVERS || skips_refresh)
        && connections.cluster_session(token).once_per_run.mark_reported_if_first_in_run("servers of a destroy")
}

/// The refusal that the deletes of an etcd cluster's members would give for unreachable servers.
pub(crate) async fn refuse_plan_of_etcd(
    connections: &Connections,
    mut cluster: ClusterModel,
    topology: &Topology,
) -> Option<Diagnostic> {
    if exclude_servers_of_other_clusters(connections, &mut cluster).await.no_member_of_this_cluster_is_left {
        return None;
    }
    let client =
        async { client_with_borrowed_certificate(connections, &cluster, topology, CONNECT_TIMEOUT).await.ok() };
    refuse_plan(connections, &cluster, &cluster.name, client).await
}

/// The refusal that the delete of this member would give for unreachable servers.
pub(crate) async fn refuse_plan_of_member(steps: &impl DistributionRemovalSteps) -> Option<Diagnostic> {
    let LeavingMember { connections, cluster, configured_cluster_name, .. } = steps.leaving_member();
    refuse_plan(connections, cluster, configured_cluster_name, steps.etcd_client(None)).await
}

async fn refuse_plan<'a>(
    connections: &Connections,
    cluster: &ClusterModel,
    name: &str,
    client: impl Future<Output = Option<EtcdClient<'a>>>,
) -> Option<Diagnostic> {
    match unreachable::refuse_unless_any_connects(connections, name, &cluster.servers, CONNECT_TIMEOUT).await {
        None => refuse(connections, cluster, name, client).await,
        refusal => refusal,
    }
}

/// Refuses if the cluster has a quorum, and the unreachable servers could form one. Dead servers don't block a destroy,
/// but these are evidently alive.
pub(super) async fn refuse<'a>(
    connections: &Connections,
    cluster: &ClusterModel,
    configured_cluster_name: &str,
    client: impl Future<Output = Option<EtcdClient<'a>>>,
) -> Option<Diagnostic> {
    let unreachable = unreachable::connection_errors_by_server(connections, &cluster.servers, QUERY_TIMEOUT).await;
    let mut unreachable_servers: Vec<&str> = unreachable.into_keys().collect();
    if unreachable_servers.len() < MIN_UNREACHED_SERVERS {
        return None;
    }
    let etcd_client = client.await?;
    let servers: Vec<String> = cluster.servers.keys().cloned().collect();
    let responses = etcd_client.query_statuses(&servers, QUERY_TIMEOUT).await;
    let (_, api, _) = responses.iter().find(|(.., status)| status.has_leader())?;
    api.confirm_quorum(QUERY_TIMEOUT).await.ok()?;
    let mut voters = api.members(QUERY_TIMEOUT).await.ok()?;
    voters.retain(|member| !member.is_learner);
    let names = etcd_client.servers_by_member_id(&voters);
    unreachable_servers.retain(|server| names.values().any(|name| name == server));
    (unreachable_servers.len() >= quorum(voters.len()))
        .then(|| refusals::quorum_unreached(configured_cluster_name, unreachable_servers))
}
