//! Clears the servers that a recovery or a rollback has given up, when they are added to the cluster again.

use std::collections::BTreeMap;
use std::time::Duration;

use super::cleanup::PriorCluster;
use super::server_scripts::{clean_up_server, observe};
use crate::config::model::cluster::ClusterModel;
use crate::core::membership::cluster_token::ClusterToken;
use crate::core::reconcile::cleanup::LeftoverMemberPolicy;
use crate::core::topology::Topology;
use crate::etcd::replaced_cluster::TokenDigest;
use crate::fleet::members::borrow_certificate::client_with_borrowed_certificate;
use crate::fleet::members::survey::survey_cluster_for_member;
use crate::fleet::servers::connections::Connections;
use crate::fleet::servers::parallel::run_on_each_server;
use crate::host::Host;

/// Moves aside the data of each new server whose member is stopped, and belongs to a cluster that this one has
/// replaced. Returns where that data is now. The cluster loop refuses every server that this leaves as it is.
pub(crate) async fn move_replaced_data_aside(
    connections: &Connections,
    prior: &PriorCluster,
    (cluster, topology): (&ClusterModel, &Topology),
    timeout: Duration,
) -> BTreeMap<String, String> {
    let replaced = &Vec::from_iter(prior.cluster.replaced_tokens());
    let mut new_servers = cluster.servers.clone();
    new_servers.retain(|name, _| !prior.cluster.servers.contains_key(name));
    if replaced.is_empty() || new_servers.is_empty() || !has_leader(connections, prior, timeout).await {
        return BTreeMap::new();
    }
    let clear = |name, host: Host| async move {
        let observed = observe(&host, topology, name, None).await?;
        let is_replaced = |token: &ClusterToken| replaced.contains(&TokenDigest::new(&cluster.name, token));
        let Some(token) =
            observed.cluster_files.cluster_token.filter(|token| is_replaced(token) && !observed.member_is_running)
        else {
            return Ok(None);
        };
        Ok(clean_up_server(&host, topology, name, &token, LeftoverMemberPolicy::StopAndMoveDataAside)
            .await?
            .preserved_data_path)
    };
    let results = run_on_each_server(connections, &new_servers, timeout, clear).await;
    results.into_iter().filter_map(|(name, path)| Some((name, path.ok()??))).collect()
}

/// Without a leader, the old data may be needed after all.
async fn has_leader(connections: &Connections, prior: &PriorCluster, timeout: Duration) -> bool {
    match client_with_borrowed_certificate(connections, &prior.cluster, &prior.topology, timeout).await {
        Ok(client) => survey_cluster_for_member(&client, "", None, &prior.topology).await.is_some(),
        Err(_) => false,
    }
}
