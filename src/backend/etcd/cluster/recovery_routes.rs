//! Finds the SSH routes by which a recovery reaches the servers that it keeps.

use std::collections::BTreeMap;

use super::server_scripts::observe;
use super::survivor_rebuild::QuorumRecoveryBackend;
use crate::config::model::cluster::ClusterModel;
use crate::config::model::server::ServerModel;
use crate::core::membership::recovery::configured_route::MachineOnRoute;
use crate::core::membership::recovery::{RecoveryRefusal, RecoveryRequest};
use crate::fleet::servers::route_choice::{RouteChoice, choose_routes};
use crate::host::Host;

impl QuorumRecoveryBackend<'_> {
    /// Returns the cluster of the state, in which each server whose route does not lead in has its configured one.
    ///
    /// # Errors
    ///
    /// The refusals for the servers to which neither route leads.
    pub(crate) async fn cluster_with_working_routes(
        &self,
        request: &RecoveryRequest,
    ) -> Result<ClusterModel, BTreeMap<String, Vec<RecoveryRefusal>>> {
        let stored = &self.prior_cluster.servers;
        let prove = |name, host| self.check_machine_is_of_server(request, name, host);
        let choices =
            choose_routes(self.connections, stored, self.configured_servers, self.connect_timeout, prove).await;

        let mut cluster = self.prior_cluster.clone();
        let mut refusals = BTreeMap::new();
        for (name, choice) in choices {
            match choice {
                RouteChoice::Stored => {}
                RouteChoice::Configured => {
                    // The member keeps its ports until its own update.
                    let ServerModel { peer_port, client_port, .. } = stored[&name];
                    let server = ServerModel { peer_port, client_port, ..self.configured_servers[&name].clone() };
                    cluster.servers.insert(name, server);
                }
                RouteChoice::Neither(reason) => drop(refusals.insert(name, vec![RecoveryRefusal::Unreachable(reason)])),
            }
        }
        if refusals.is_empty() { Ok(cluster) } else { Err(refusals) }
    }

    async fn check_machine_is_of_server(
        &self,
        request: &RecoveryRequest,
        name: &str,
        host: Host,
    ) -> Result<(), String> {
        let observed = observe(&host, self.topology, name, None).await.map_err(|error| error.to_string())?;
        let machine = MachineOnRoute {
            cluster_token: observed.cluster_files.cluster_token,
            member_name: observed.machine_identity.installed_member_name,
        };
        machine.check_is_of_server(name, [&request.old_token, &request.new_token]).map_err(|other| other.to_string())
    }
}
