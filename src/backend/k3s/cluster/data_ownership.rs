//! Recognizes servers that have the cluster's data but lack its ID file.

use super::reconcile::K3sClusterBackend;
use crate::backend::k3s::observe::{self, K3sServerObservation};
use crate::core::membership::k3s::data_ownership::servers_with_recognized_data;
use crate::fleet::servers::parallel::{ResultsByServer, run_on_each_server};

impl K3sClusterBackend<'_> {
    /// Sets the cluster's ID in the observations of the servers that have its data and are about to get that ID. A
    /// server whose previous machine still runs k3s is skipped: two processes would be one member.
    pub(super) async fn recognize_own_data(&self, staying: &mut ResultsByServer<K3sServerObservation>) {
        let (Some(before), cluster) = (self.prior, &self.decoded.cluster) else {
            return;
        };
        let reached = staying.iter().filter_map(|(name, observed)| {
            let observed = observed.as_ref().ok()?;
            Some((name.as_str(), (&observed.contents, observed.peer_ca_pem.as_deref())))
        });
        let own = servers_with_recognized_data(cluster.id(), staying.len(), &reached.collect());
        // A server that is new in the map had no member.
        let mut previous = before.decoded.cluster.servers.clone();
        previous.retain(|name, _| own.contains(name.as_str()));
        let (connections, within) = (self.prior_cleanup.connections, self.prior_cleanup.connect_timeout);
        let observed = run_on_each_server(connections, &previous, within, false, |_, host| async move {
            observe::observe(&host, cluster).await
        });
        for (name, there) in observed.await {
            if let Some(Ok(here)) = staying.get_mut(&name)
                && !there
                    .is_ok_and(|there| there.contents.is_running && there.machine.system_id != here.machine.system_id)
            {
                here.contents.cluster_id = Some(cluster.id().to_owned());
            }
        }
    }
}
