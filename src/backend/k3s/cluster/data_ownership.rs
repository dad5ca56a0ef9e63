//! Recognizes servers that have the cluster's data but lack its ID file.

use super::reconcile::K3sClusterBackend;
use crate::backend::k3s::observe::{self, K3sServerObservation};
use crate::core::membership::k3s::data_ownership::servers_identified_by_etcd_ca;
use crate::fleet::servers::parallel::{ResultsByServer, run_on_each_server};

impl K3sClusterBackend<'_> {
    /// Sets the cluster's ID in the observations of the servers that have its data and are about to get that ID. A
    /// server whose previous machine still runs k3s is skipped: two processes would be one member.
    pub(super) async fn set_cluster_id_where_data_matches(
        &self,
        observations: &mut ResultsByServer<K3sServerObservation>,
    ) {
        let Some(prior) = self.prior_cluster else {
            return;
        };
        let cluster = &self.desired_cluster.cluster;
        let reachable = observations.iter().filter_map(|(name, observed)| {
            let observed = observed.as_ref().ok()?;
            Some((name.as_str(), (&observed.k3s_state, observed.peer_ca_pem.as_deref())))
        });
        let with_our_data = servers_identified_by_etcd_ca(cluster.id(), observations.len(), &reachable.collect());

        // A server that is new in the map had no member.
        let mut old_servers = prior.decoded_cluster.cluster.servers.clone();
        old_servers.retain(|name, _| with_our_data.contains(name.as_str()));
        let connections = self.prior_cluster_cleanup.connections;
        let timeout = self.prior_cluster_cleanup.connect_timeout;
        let observed = run_on_each_server(connections, &old_servers, timeout, |_, host| async move {
            observe::observe(&host, cluster).await
        });
        for (name, old_machine) in observed.await {
            if let Some(Ok(new_machine)) = observations.get_mut(&name)
                && !old_machine.is_ok_and(|old_machine| {
                    old_machine.k3s_state.is_running
                        && old_machine.machine_identity.system_id != new_machine.machine_identity.system_id
                })
            {
                new_machine.k3s_state.cluster_id = Some(cluster.id().to_string());
            }
        }
    }
}
