//! Observes and changes the servers of an `etcd_k3s_cluster`.

mod addresses;
pub(crate) mod cleanup;
mod links;
mod member_identity;
mod own_data;
mod prepare;
pub(crate) mod reconcile;

use std::time::Duration;

use crate::backend::k3s::etcd_client::PEERS;
use crate::backend::k3s::observe::{NO_FIB, Observation};
use crate::backend::k3s::unit;
use crate::config::model::cluster::ClusterModel;
use crate::config::model::k3s::K3sClusterModel;
use crate::core::topology::timing::{K3S_ELECTION_TIMEOUT_MS, peer_idle_timeout_ms};
use crate::core::topology::{AddressTranslation, ServerName, Topology};
use crate::etcd::reconnect::{DesiredReconnect, WatchedConnections};
use crate::host::Fragment;

const UNTRANSLATE: Fragment = Fragment::functions(include_str!("untranslate.sh"), &[]);

/// How long a server may take to be reached for an observation.
pub(crate) const READ: Duration = Duration::from_secs(20);

/// The desired cluster, with no unknown values.
pub(crate) struct Decoded {
    pub cluster: K3sClusterModel,
    /// The same cluster for the code that etcd's clusters use.
    pub etcd: ClusterModel,
    pub topology: Topology,
    /// None where k3s has no etcd of its own.
    pub translation: Option<AddressTranslation>,
    /// With a `datastore`: the rules that pods need where the servers advertise public addresses.
    pub for_pods: Option<AddressTranslation>,
}

impl Decoded {
    /// The source of the servers' nftables rules, if they get any.
    pub(crate) fn rules(&self) -> Option<&AddressTranslation> {
        self.translation.as_ref().or(self.for_pods.as_ref())
    }

    /// The service that closes silent connections. k3s runs as root, so only the member addresses tell its connections from those of other programs.
    pub(crate) fn reconnect(&self) -> DesiredReconnect {
        let translation = self
            .translation
            .as_ref()
            .filter(|_| self.etcd.closes_silent_connections());
        let watched = translation.map(|translation| {
            let peers = translation
                .member_addresses()
                .values()
                .map(|address| (*address, PEERS).into());
            WatchedConnections::to_addresses(peers, peer_idle_timeout_ms(K3S_ELECTION_TIMEOUT_MS))
        });
        DesiredReconnect {
            name: unit::instance(&self.cluster.name),
            watched,
        }
    }

    /// Adds what the server lacks for its own rules.
    fn with_needs(&self, server: &str, mut seen: Observation) -> Observation {
        let rules = self.rules().zip(ServerName::parse(server).ok());
        if seen.no_fib && rules.is_some_and(|(rules, server)| rules.needs_nft_fib_module(&server)) {
            seen.no_nftables = Some(NO_FIB.to_owned());
            if self.translation.is_some() {
                seen.holding
                    .missing_nat_requirement
                    .get_or_insert_with(|| NO_FIB.to_owned());
            }
        }
        seen
    }
}
