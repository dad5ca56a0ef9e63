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

/// How long a server may take to be reached for an observation.
pub(crate) const OBSERVE_CONNECT_TIMEOUT: Duration = Duration::from_secs(20);

/// The desired cluster, with no unknown values.
pub(crate) struct DecodedK3sCluster {
    pub cluster: K3sClusterModel,
    /// The same cluster for the code that etcd's clusters use.
    pub as_etcd_cluster: ClusterModel,
    pub topology: Topology,
    /// None where k3s has no etcd of its own.
    pub translation: Option<AddressTranslation>,
    /// With a `datastore`: the rules that pods need where the servers advertise public addresses.
    pub pod_translation: Option<AddressTranslation>,
}

impl DecodedK3sCluster {
    /// The source of the servers' nftables rules, if they get any.
    pub(crate) fn translation_for_rules(&self) -> Option<&AddressTranslation> {
        self.translation.as_ref().or(self.pod_translation.as_ref())
    }

    /// The service that closes silent connections. k3s runs as root, so only the member addresses tell its connections from those of other programs.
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

    /// Adds what the server lacks for its own rules.
    fn flag_missing_fib_module(&self, server: &str, mut seen: K3sServerObservation) -> K3sServerObservation {
        let rules = self.translation_for_rules().zip(ServerName::parse(server).ok());
        if seen.lacks_fib_module && rules.is_some_and(|(rules, server)| rules.needs_nft_fib_module(&server)) {
            seen.nftables_problem = Some(MISSING_FIB_MODULE_MESSAGE.to_owned());
            if self.translation.is_some() {
                seen.contents
                    .missing_nat_requirement
                    .get_or_insert_with(|| MISSING_FIB_MODULE_MESSAGE.to_owned());
            }
        }
        seen
    }
}
