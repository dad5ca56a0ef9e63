//! Names that change machines in a plan. Members are deleted before the cluster's update could refuse, so this is asked while the plan is made:
//! a name that is given to the machine of another member is refused there. A new name for the machine of a name that leaves is done: the
//! old member leaves, and the new one joins.

use std::collections::BTreeMap;

use futures::future::join_all;

use crate::backend::etcd::cluster::cleanup::PriorCluster;
use crate::backend::etcd::cluster::servers::observe;
use crate::config::model::bootstrap_phase::BOOTSTRAPPED;
use crate::config::model::cluster::ClusterModel;
use crate::config::model::renamed_servers::{planned_server_models, shifted_server_names};
use crate::config::schema::cluster::CLUSTER;
use crate::core::membership::server_location::LocationError;
use crate::fleet::servers::connections::Connections;
use crate::fleet::servers::server_location;
use crate::plugin::diagnostics::Diagnostic;
use crate::plugin::value::Value;

/// How long a plan waits for a machine that may hold another name's member.
const CONNECT_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(10);

/// Asks the machines at those places, by the keys that are pinned for them, whether they hold the members of their previous names.
pub async fn check_shifted_names(connections: &Connections, prior: &Value, planned: &Value) -> Option<Diagnostic> {
    let shifted = shifted_server_names(prior, planned);
    if shifted.is_empty() {
        return None;
    }
    if prior.known(CLUSTER.founding()) != Some(BOOTSTRAPPED) {
        return None;
    }
    let before = super::bootstrap_status::decode_prior_state(prior).ok()??;
    let asked = shifted.into_iter().map(|(name, other)| {
        let before = &before;
        async move {
            let member = member_name_on_machine(connections, &before.cluster, before, &other).await?;
            (member == other).then(|| (name, vec![LocationError::HoldsOtherMember(other)]))
        }
    });
    let wrong: BTreeMap<String, Vec<LocationError>> = join_all(asked).await.into_iter().flatten().collect();
    if wrong.is_empty() {
        return None;
    }
    Some(server_location::misplaced_servers_error(
        &before.cluster.name,
        &wrong,
        &planned_server_models(planned),
    ))
}

/// The member that the machine of a server holds, as the state has that server.
async fn member_name_on_machine(
    connections: &Connections,
    cluster: &ClusterModel,
    before: &PriorCluster,
    name: &str,
) -> Option<String> {
    let host = connections
        .connect(cluster.servers.get(name)?, CONNECT_TIMEOUT, false)
        .await
        .ok()?;
    let mut seen = observe(&host, &before.topology, name, None)
        .await
        .ok()?
        .to_decision_input();
    seen.flag_foreign_token(cluster.token());
    seen.machine.member_name
}
