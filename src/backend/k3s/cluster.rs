//! Observes and changes the servers of an `etcd_k3s_cluster`.

pub(crate) mod cleanup;
mod cluster_files;
mod data_ownership;
mod member_addresses;
mod member_identity;
mod new_paths;
pub(crate) mod reconcile;
mod ssh_links;

use std::time::Duration;

use crate::backend::k3s::etcd_client::PEER_PORT;
use crate::backend::k3s::observe::{K3sServerObservation, MISSING_NFT_FIB_MODULE_MESSAGE};
use crate::backend::k3s::service_units;
use crate::config::model::cluster::ClusterModel;
use crate::config::model::k3s::K3sClusterModel;
use crate::core::topology::k3s_address_translation::defers_to_firewall;
use crate::core::topology::raft_timing::{K3S_ELECTION_TIMEOUT_MS, peer_connection_idle_timeout_ms};
use crate::core::topology::{K3sAddressTranslation, ServerName, Topology};
use crate::etcd::reconnect::{DesiredReconnectService, WatchedConnections};
use crate::host::ShellFragment;

const REMOVE_ADDRESS_TRANSLATION_FUNCTION: ShellFragment =
    ShellFragment::functions(include_str!("cluster/untranslate.sh"), &[]);

/// How long to wait for the connection to a server that is to be observed.
pub(crate) const OBSERVE_CONNECT_TIMEOUT: Duration = Duration::from_secs(20);

/// A k3s cluster's model without unknown values, with the topology and the address translation that are derived from
/// it.
pub(crate) struct DecodedK3sCluster {
    pub cluster: K3sClusterModel,
    /// This k3s cluster as an etcd cluster's model, for the code that both share.
    pub embedded_etcd_as_cluster_model: ClusterModel,
    pub topology: Topology,
    /// The address translation for the members of the embedded etcd. `None` with an external datastore.
    pub member_address_translation: Option<K3sAddressTranslation>,
    /// The address translation that pods need if the cluster has a `datastore` and its servers advertise public
    /// addresses.
    pub pod_address_translation: Option<K3sAddressTranslation>,
}

impl DecodedK3sCluster {
    /// Whether the server's rules open ports of its firewalld until the next apply.
    pub(crate) fn opens_firewalld_until_apply(&self, server: &str, observed: &K3sServerObservation) -> bool {
        let translation = self.address_translation_for_nft_rules().zip(ServerName::parse(server).ok());
        translation.is_some_and(|(translation, server)| defers_to_firewall(&translation.nft_ruleset(&server)))
            && observed.nftables_problem.is_none()
            && observed.has_rules_that_ignore_firewalld
    }

    /// Returns the address translation from which the servers' nftables rules are rendered, if they get any.
    pub(crate) fn address_translation_for_nft_rules(&self) -> Option<&K3sAddressTranslation> {
        self.member_address_translation.as_ref().or(self.pod_address_translation.as_ref())
    }

    /// Returns the service that closes silent connections. k3s runs as root, so only the member addresses tell its
    /// connections from those of other programs.
    pub(crate) fn desired_reconnect_service(&self) -> DesiredReconnectService {
        let translation = self
            .member_address_translation
            .as_ref()
            .filter(|_| self.embedded_etcd_as_cluster_model.closes_silent_connections());
        let watched_connections = translation.map(|translation| {
            let peers = translation.member_addresses().values().map(|address| (*address, PEER_PORT).into());
            WatchedConnections::to_peer_addresses(
                peers,
                PEER_PORT,
                peer_connection_idle_timeout_ms(K3S_ELECTION_TIMEOUT_MS),
            )
        });
        DesiredReconnectService {
            unit_instance_name: service_units::k3s_prefixed_cluster_name(&self.cluster.name),
            watched_connections,
        }
    }

    /// Marks an observed server as unable to take its nftables rules if they need the kernel module `nft_fib_ipv4` and
    /// the server lacks it.
    fn flag_missing_nft_fib_kernel_module(
        &self,
        server: &str,
        mut observed: K3sServerObservation,
    ) -> K3sServerObservation {
        let rules = self.address_translation_for_nft_rules().zip(ServerName::parse(server).ok());
        if observed.lacks_nft_fib_kernel_module
            && rules.is_some_and(|(rules, server)| rules.needs_nft_fib_module(&server))
        {
            observed.nftables_problem = Some(MISSING_NFT_FIB_MODULE_MESSAGE.to_owned());
            if self.member_address_translation.is_some() {
                observed
                    .k3s_state
                    .missing_nat_requirement
                    .get_or_insert_with(|| MISSING_NFT_FIB_MODULE_MESSAGE.to_owned());
            }
        }
        observed
    }
}
