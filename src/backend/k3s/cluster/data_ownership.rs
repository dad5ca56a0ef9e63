//! Recognizes servers that have the cluster's data but lack its ID file.

use super::reconcile::K3sClusterBackend;
use crate::backend::k3s::observe::{self, K3sServerObservation};
use crate::core::membership::k3s::data_ownership::servers_identified_by_etcd_ca;
use crate::fleet::servers::connections::ConnectMode;
use crate::fleet::servers::parallel::{ResultsByServer, run_on_each_server};

impl K3sClusterBackend<'_> {
    /// Sets the cluster's ID in the observations of the servers that have its data and are about to get that ID. A
    /// server whose previous machine still runs k3s is skipped: two processes would be one member.
    pub(super) async fn set_cluster_id_where_data_matches(&self, staying: &mut ResultsByServer<K3sServerObservation>) {
        let (Some(before), cluster) = (self.prior_cluster, &self.desired_cluster.cluster) else {
            return;
        };
        let reached = staying.iter().filter_map(|(name, observed)| {
            let observed = observed.as_ref().ok()?;
            Some((name.as_str(), (&observed.k3s_state, observed.peer_ca_pem.as_deref())))
        });
        let own = servers_identified_by_etcd_ca(cluster.id(), staying.len(), &reached.collect());
        // A server that is new in the map had no member.
        let mut previous = before.decoded_cluster.cluster.servers.clone();
        previous.retain(|name, _| own.contains(name.as_str()));
        let connections = self.prior_cluster_cleanup.connections;
        let within = self.prior_cluster_cleanup.connect_timeout;
        let observed = run_on_each_server(
            connections,
            &previous,
            within,
            ConnectMode::FailFast,
            |_, host| async move { observe::observe(&host, cluster).await },
        );
        for (name, there) in observed.await {
            if let Some(Ok(here)) = staying.get_mut(&name)
                && !there.is_ok_and(|there| {
                    there.k3s_state.is_running && there.machine_identity.system_id != here.machine_identity.system_id
                })
            {
                here.k3s_state.cluster_id = Some(cluster.id().to_owned());
            }
        }
    }
}
