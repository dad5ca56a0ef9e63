//! Observes the servers for a refresh.

use super::READ;
use super::observation::Observation;
use super::servers::{observe_and_borrow, observe_bootstrapped};
use crate::config::model::cluster::ClusterModel;
use crate::core::membership::bootstrap_phase::BootstrapPhase;
use crate::core::topology::Topology;
use crate::fleet::members::preconnect::PendingTunnel;
use crate::fleet::servers::connections::Connections;
use crate::fleet::servers::parallel::{ResultsByServer, run_on_each_server};

/// Observes all servers at once, and begins the connections that the refreshes of their members will need.
pub(crate) async fn observed(
    connections: &Connections,
    cluster: &ClusterModel,
    topology: &Topology,
    phase: BootstrapPhase,
) -> ResultsByServer<Observation> {
    let observed = run_on_each_server(connections, &cluster.servers, READ, false, |name, host| async move {
        let opening = PendingTunnel::start(&host, topology, name);
        let mut observation = match phase {
            BootstrapPhase::Bootstrapped => observe_bootstrapped(&host, topology, name).await?,
            BootstrapPhase::PermitsIssued | BootstrapPhase::NeedsNewPermits => {
                observe_and_borrow(&host, topology, name, None, true).await?
            }
        };
        let lent = observation.lent.take();
        if let Some(opening) = opening.filter(|_| observation.runs) {
            opening
                .connect_in_background(connections, cluster, topology, name, lent)
                .await;
        }
        Ok(observation)
    });
    observed.await
}
