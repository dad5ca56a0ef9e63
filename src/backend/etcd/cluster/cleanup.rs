//! The cluster as recorded in Terraform's state: checks whether it was bootstrapped, and removes its files from its
//! servers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::OBSERVE_CONNECT_TIMEOUT;
use super::observation::ServerObservation;
use super::server_scripts::{bootstrap_decision_input, clean_up_server, observe};
use crate::config::model::cluster::ClusterModel;
use crate::config::model::server::ServerModel;
use crate::core::membership::bootstrap::is_bootstrapped;
use crate::core::membership::bootstrap::phase::BootstrapPhase;
use crate::core::reconcile::cleanup::{CleanupBackend, CleanupReport, LeftoverMemberPolicy, ServerFailure};
use crate::core::topology::Topology;
use crate::core::topology::ssh_links::SshLinkTraffic;
use crate::fleet::servers::connections::Connections;
use crate::fleet::servers::parallel::{ResultsByServer, errors_to_server_failures, run_on_each_server};
use crate::fleet::servers::route_choice::{changed_routes_with_stored_host_keys, rerouted_servers};
use crate::fleet::ssh_links::SshLinkReconciler;

/// A cluster as recorded in Terraform's prior state.
#[derive(Clone)]
pub(crate) struct PriorCluster {
    /// The cluster's model, including its CAs.
    pub cluster: ClusterModel,
    pub topology: Topology,
    /// The bootstrap phase in the state. It may be outdated, since the cluster's create ends before its members start.
    pub bootstrap_phase: BootstrapPhase,
}

impl PriorCluster {
    /// Gives each server its `configured` route if only that one leads to its machine, as after the loss of a bastion.
    pub(crate) async fn use_working_routes(
        &mut self,
        connections: &Connections,
        configured: &BTreeMap<String, ServerModel>,
        time_limit: Duration,
    ) {
        let routes = changed_routes_with_stored_host_keys(&self.cluster.servers, configured);
        let rerouted = rerouted_servers(connections, &self.cluster.servers, &routes, time_limit).await;
        self.cluster.servers.extend(rerouted);
    }

    /// Returns whether the cluster was bootstrapped, or `None` if its servers give no evidence. Queries the servers
    /// unless it is known to be bootstrapped, since another run may have done that.
    pub(crate) async fn query_is_bootstrapped(&self, connections: &Connections) -> Option<bool> {
        let session = connections.cluster_session(self.cluster.token());
        if self.bootstrap_phase == BootstrapPhase::Bootstrapped
            || session.cluster_observations.is_bootstrapped() == Some(true)
        {
            return Some(true);
        }
        let servers = bootstrap_decision_input(&observe_servers(connections, &self.cluster, &self.topology).await);
        is_bootstrapped(self.cluster.token(), &self.cluster.initial_member_servers(), &servers)
            .inspect(|bootstrapped| session.cluster_observations.record_bootstrapped(*bootstrapped))
    }
}

/// Observes all servers of the cluster at once.
async fn observe_servers(
    connections: &Connections,
    cluster: &ClusterModel,
    topology: &Topology,
) -> ResultsByServer<ServerObservation> {
    let observations =
        run_on_each_server(connections, &cluster.servers, OBSERVE_CONNECT_TIMEOUT, |name, host| async move {
            observe(&host, topology, name, None).await
        });
    observations.await
}

/// The backend that removes the files of a cluster in the state from its servers.
pub(crate) struct ClusterCleanup<'a> {
    pub connections: &'a Connections,
    pub prior_cluster: &'a PriorCluster,
    /// How long to wait for the connection to a server.
    pub connect_timeout: Duration,
}

impl CleanupBackend for ClusterCleanup<'_> {
    async fn is_bootstrapped(&self) -> Option<bool> {
        self.prior_cluster.query_is_bootstrapped(self.connections).await
    }

    async fn remove_cluster_files(
        &self,
        names: &BTreeSet<String>,
        policy: LeftoverMemberPolicy,
    ) -> BTreeMap<String, Result<CleanupReport, ServerFailure>> {
        let PriorCluster { cluster, topology, .. } = self.prior_cluster;
        let mut servers = cluster.servers.clone();
        servers.retain(|name, _| names.contains(name));
        let reports = run_on_each_server(self.connections, &servers, self.connect_timeout, |name, host| async move {
            clean_up_server(&host, topology, name, cluster.token(), policy).await
        })
        .await;

        let is_cleaned = |name: &str| {
            reports.get(name).is_some_and(|outcome| matches!(outcome, Ok(report) if report.is_fully_cleaned()))
        };
        let link_reconciler = SshLinkReconciler {
            connections: self.connections,
            cluster,
            topology,
            tunneled_traffic: SshLinkTraffic::EtcdPeers,
            key_rotation_trigger: None,
            servers_with_prior_ssh_links: BTreeSet::new(),
            links_of_leaving_servers: BTreeMap::new(),
            timeout: self.connect_timeout,
        };
        link_reconciler.remove_from_servers(is_cleaned).await;
        errors_to_server_failures(reports)
    }
}
