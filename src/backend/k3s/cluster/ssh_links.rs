//! The SSH links of k3s servers that are `outbound_only`.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{DecodedK3sCluster, member_addresses};
use crate::backend::k3s::observe::{self, K3sServerObservation};
use crate::fleet::servers::connections::Connections;
use crate::fleet::shell_fragments::REPORT_STOPPED_UNITS_SCRIPT;
use crate::fleet::ssh_links::{self, FailedSshLink, SshLinkReconciler, servers_with_links};
use crate::host::{Host, RunError};

impl DecodedK3sCluster {
    fn ssh_link_reconciler<'a>(
        &'a self,
        connections: &'a Connections,
        before: Option<&Self>,
        timeout: Duration,
    ) -> Option<SshLinkReconciler<'a>> {
        let kept = before.and_then(|before| {
            let traffic = before.member_address_translation.as_ref()?.ssh_link_traffic();
            Some(ssh_links::lockout_protection::links_needed_for_cleanup(
                connections,
                &before.embedded_etcd_as_cluster_model,
                &before.topology,
                traffic,
                &self.embedded_etcd_as_cluster_model,
            ))
        });
        Some(SshLinkReconciler {
            links_of_leaving_servers: kept.unwrap_or_default(),
            connections,
            cluster: &self.embedded_etcd_as_cluster_model,
            topology: &self.topology,
            tunneled_traffic: self.member_address_translation.as_ref()?.ssh_link_traffic(),
            key_rotation_trigger: self.cluster.link_key_rotation.as_deref(),
            servers_with_prior_ssh_links: before
                .map_or_else(BTreeSet::new, |before| servers_with_links(&before.topology)),
            timeout,
        })
    }

    /// Creates the SSH links, and returns those that did not come up. If there are any, the prior links are restored.
    pub(super) async fn create_ssh_links_or_restore_prior(
        &self,
        connections: &Connections,
        before: Option<&Self>,
        within: Duration,
    ) -> Vec<FailedSshLink> {
        let Some(linking) = self.ssh_link_reconciler(connections, before, within) else {
            return Vec::new();
        };
        let down = linking.reconcile().await;
        if down.is_empty() {
            return down;
        }
        linking
            .remove_from_servers(|name| before.is_none_or(|before| !before.cluster.servers.contains_key(name)))
            .await;
        if let Some(previous) = before.and_then(|before| before.ssh_link_reconciler(connections, Some(self), within)) {
            SshLinkReconciler {
                links_of_leaving_servers: ssh_links::lockout_protection::LinksKeptForLeavingServers::new(),
                ..previous
            }
            .reconcile()
            .await;
        }
        down
    }

    /// Closes the SSH links of the servers that have left the cluster. `remaining` are the servers that have not left
    /// yet.
    pub(super) async fn close_ssh_links_of_removed_servers(
        &self,
        connections: &Connections,
        before: &Self,
        within: Duration,
        remaining: &BTreeSet<String>,
    ) {
        if let Some(linking) = self.ssh_link_reconciler(connections, Some(before), within) {
            linking.close_links_of_removed_servers(remaining).await;
        }
    }

    pub(crate) async fn remove_ssh_links(
        &self,
        connections: &Connections,
        within: Duration,
        on: impl Fn(&str) -> bool,
    ) {
        if let Some(linking) = self.ssh_link_reconciler(connections, None, within) {
            linking.remove_from_servers(on).await;
        }
    }

    /// Observes a server, including its SSH links and whether it can reach its own member address.
    pub(crate) async fn observe_server_and_ssh_links(
        &self,
        host: &Host,
        server: &str,
    ) -> Result<K3sServerObservation, RunError> {
        let mut script = observe::observe_script(&self.cluster);
        if let Some(all) = &self.member_address_translation {
            script = script
                .set(
                    "units",
                    ssh_links::unit_names_for_server(&self.topology, all.ssh_link_traffic(), server).join(" "),
                )
                .include(REPORT_STOPPED_UNITS_SCRIPT);
            script = ssh_links::add_observe_steps(script, &self.topology, all.ssh_link_traffic());
        }
        if let Some(address) = self.virtual_member_address(server) {
            script = member_addresses::add_self_dial_steps(script.set("member", address.to_string()));
        }
        let output = host.run_checked(&script).await?;
        let mut observed = observe::parse_observation(&output, &self.cluster);
        observed.member_address_is_firewalled = member_addresses::self_dial_timed_out(&output);
        Ok(self.flag_missing_nft_fib_kernel_module(server, observed))
    }
}
