//! Observes the servers for a refresh.

use super::OBSERVE_CONNECT_TIMEOUT;
use super::observation::ServerObservation;
use super::servers::{observe_and_borrow_certificate, observe_bootstrapped};
use crate::config::model::cluster::ClusterModel;
use crate::core::membership::bootstrap_phase::BootstrapPhase;
use crate::core::topology::Topology;
use crate::fleet::members::preconnect::PendingTunnel;
use crate::fleet::servers::connections::Connections;
use crate::fleet::servers::parallel::{ResultsByServer, run_on_each_server};

/// Observes all servers at once, and starts to open the etcd connections that the refreshes of their members will need.
pub(crate) async fn observe_for_refresh(
    connections: &Connections,
    cluster: &ClusterModel,
    topology: &Topology,
    phase: BootstrapPhase,
) -> ResultsByServer<ServerObservation> {
    let observed = run_on_each_server(
        connections,
        &cluster.servers,
        OBSERVE_CONNECT_TIMEOUT,
        false,
        |name, host| async move {
            let opening = PendingTunnel::start(&host, topology, name);
            let mut observation = match phase {
                BootstrapPhase::Bootstrapped => observe_bootstrapped(&host, topology, name).await?,
                BootstrapPhase::PermitsIssued | BootstrapPhase::NeedsNewPermits => {
                    observe_and_borrow_certificate(&host, topology, name, None, true).await?
                }
            };
            let borrowed = observation.borrowed_certificate.take();
            if let Some(opening) = opening.filter(|_| observation.member_is_running) {
                opening
                    .connect_in_background(connections, cluster, topology, name, borrowed)
                    .await;
            }
            Ok(observation)
        },
    );
    observed.await
}
