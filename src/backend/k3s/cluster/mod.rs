//! Observes and changes the servers of an `etcd_k3s_cluster`.

mod addresses;
pub(crate) mod cleanup;
mod data_ownership;
mod links;
mod member_identity;
mod prepare;
pub(crate) mod reconcile;

use std::time::Duration;

use crate::backend::k3s::etcd_client::PEER_PORT;
use crate::backend::k3s::observe::{K3sServerObservation, MISSING_FIB_MODULE_MESSAGE};
use crate::backend::k3s::unit;
use crate::config::model::cluster::ClusterModel;
use crate::config::model::k3s::K3sClusterModel;
use crate::core::topology::timing::{K3S_ELECTION_TIMEOUT_MS, peer_idle_timeout_ms};
use crate::core::topology::{AddressTranslation, ServerName, Topology};
use crate::etcd::reconnect::{DesiredReconnect, WatchedConnections};
use crate::host::Fragment;

const REMOVE_TRANSLATION_FUNCTION: Fragment = Fragment::functions(include_str!("untranslate.sh"), &[]);

/// How long to wait for the connection to a server that is to be observed.
pub(crate) const OBSERVE_CONNECT_TIMEOUT: Duration = Duration::from_secs(20);

/// A k3s cluster's model without unknown values, with the topology and the address translation that are derived from
/// it.
pub(crate) struct DecodedK3sCluster {
    pub cluster: K3sClusterModel,
    /// This k3s cluster as an etcd cluster's model, for the code that both share.
    pub as_etcd_cluster: ClusterModel,
    pub topology: Topology,
    /// The address translation for the members of the embedded etcd. `None` with an external datastore.
    pub translation: Option<AddressTranslation>,
    /// The address translation that pods need if the cluster has a `datastore` and its servers advertise public
    /// addresses.
    pub pod_translation: Option<AddressTranslation>,
}

impl DecodedK3sCluster {
    /// Returns the address translation from which the servers' nftables rules are rendered, if they get any.
    pub(crate) fn translation_for_rules(&self) -> Option<&AddressTranslation> {
        self.translation.as_ref().or(self.pod_translation.as_ref())
    }

    /// Returns the service that closes silent connections. k3s runs as root, so only the member addresses tell its
    /// connections from those of other programs.
    pub(crate) fn reconnect_service(&self) -> DesiredReconnect {
        let translation = self
            .translation
            .as_ref()
            .filter(|_| self.as_etcd_cluster.closes_silent_connections());
        let watched = translation.map(|translation| {
            let peers = translation
                .member_addresses()
                .values()
                .map(|address| (*address, PEER_PORT).into());
            WatchedConnections::to_addresses(peers, peer_idle_timeout_ms(K3S_ELECTION_TIMEOUT_MS))
        });
        DesiredReconnect {
            name: unit::instance_name(&self.cluster.name),
            watched,
        }
    }

    /// Marks an observed server as unable to take its nftables rules if they need the kernel module `nft_fib_ipv4` and
    /// the server lacks it.
    fn flag_missing_fib_module(&self, server: &str, mut observed: K3sServerObservation) -> K3sServerObservation {
        let rules = self.translation_for_rules().zip(ServerName::parse(server).ok());
        if observed.lacks_fib_module && rules.is_some_and(|(rules, server)| rules.needs_nft_fib_module(&server)) {
            observed.nftables_problem = Some(MISSING_FIB_MODULE_MESSAGE.to_owned());
            if self.translation.is_some() {
                observed
                    .contents
                    .missing_nat_requirement
                    .get_or_insert_with(|| MISSING_FIB_MODULE_MESSAGE.to_owned());
            }
        }
        observed
    }
}
