//! Finds the SSH routes by which a recovery reaches the servers that it keeps.

use std::collections::BTreeMap;

use futures::future::join_all;

use super::server_scripts::observe;
use super::survivor_rebuild::QuorumRecoveryBackend;
use crate::config::model::cluster::ClusterModel;
use crate::config::model::server::ServerModel;
use crate::core::membership::recovery::configured_route::MachineOnRoute;
use crate::core::membership::recovery::{RecoveryRefusal, RecoveryRequest};

impl QuorumRecoveryBackend<'_> {
    /// Returns the cluster of the state, in which each server whose route does not lead in has its `configured` one.
    ///
    /// # Errors
    ///
    /// The refusals for the servers to which neither route leads.
    pub(crate) async fn cluster_with_working_routes(
        &self,
        request: &RecoveryRequest,
        configured: &BTreeMap<String, ServerModel>,
    ) -> Result<ClusterModel, BTreeMap<String, Vec<RecoveryRefusal>>> {
        let route = |server: &ServerModel| {
            (self.connections.ssh_target(server), server.host_key.clone(), server.bastion_host_key.clone())
        };
        let choices = self.prior_cluster.servers.iter().filter_map(|(name, prior)| {
            let configured = configured.get(name).filter(|configured| route(configured) != route(prior))?;
            Some(async move { (name.clone(), self.choose_route(request, prior, configured).await) })
        });

        let mut cluster = self.prior_cluster.clone();
        let mut refusals = BTreeMap::new();
        for (name, choice) in join_all(choices).await {
            match choice {
                Ok(server) => drop(cluster.servers.insert(name, server)),
                Err(reason) => drop(refusals.insert(name, vec![RecoveryRefusal::Unreachable(reason)])),
            }
        }
        if refusals.is_empty() { Ok(cluster) } else { Err(refusals) }
    }

    async fn choose_route(
        &self,
        request: &RecoveryRequest,
        prior: &ServerModel,
        configured: &ServerModel,
    ) -> Result<ServerModel, String> {
        let Err(prior_error) = self.connections.connect(prior, self.connect_timeout).await else {
            return Ok(prior.clone());
        };
        let reason = |cause: &dyn std::fmt::Display| format!("{prior_error}. As the server is configured now, {cause}");
        let host = self.connections.connect(configured, self.connect_timeout).await.map_err(|error| reason(&error))?;
        let observed = observe(&host, self.topology, &prior.name, None).await.map_err(|error| reason(&error))?;
        let machine = MachineOnRoute {
            cluster_token: observed.cluster_files.cluster_token,
            member_name: observed.machine_identity.installed_member_name,
        };
        machine
            .check_is_of_server(&prior.name, [&request.old_token, &request.new_token])
            .map_err(|other| reason(&other))?;
        // The member keeps its ports until its own update.
        Ok(ServerModel { peer_port: prior.peer_port, client_port: prior.client_port, ..configured.clone() })
    }
}
