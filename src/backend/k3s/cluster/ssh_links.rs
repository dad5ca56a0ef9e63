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
        prior: Option<&Self>,
        timeout: Duration,
    ) -> Option<SshLinkReconciler<'a>> {
        let links_to_keep = prior.and_then(|prior| {
            let traffic = prior.member_address_translation.as_ref()?.ssh_link_traffic();
            Some(ssh_links::lockout_protection::links_needed_for_cleanup(
                connections,
                &prior.embedded_etcd_as_cluster_model,
                &prior.topology,
                traffic,
                &self.embedded_etcd_as_cluster_model,
            ))
        });
        Some(SshLinkReconciler {
            links_of_leaving_servers: links_to_keep.unwrap_or_default(),
            connections,
            cluster: &self.embedded_etcd_as_cluster_model,
            topology: &self.topology,
            tunneled_traffic: self.member_address_translation.as_ref()?.ssh_link_traffic(),
            key_rotation_trigger: self.cluster.link_key_rotation.as_deref(),
            servers_with_prior_ssh_links: prior.map_or_else(BTreeSet::new, |prior| servers_with_links(&prior.topology)),
            timeout,
        })
    }

    /// Creates the SSH links, and returns those that did not come up. If there are any, the prior links are restored.
    pub(super) async fn create_ssh_links_or_restore_prior(
        &self,
        connections: &Connections,
        prior: Option<&Self>,
        timeout: Duration,
    ) -> Vec<FailedSshLink> {
        let Some(reconciler) = self.ssh_link_reconciler(connections, prior, timeout) else {
            return Vec::new();
        };
        let failed_links = reconciler.reconcile().await;
        if failed_links.is_empty() {
            return failed_links;
        }
        reconciler
            .remove_from_servers(|name| prior.is_none_or(|prior| !prior.cluster.servers.contains_key(name)))
            .await;
        if let Some(prior_reconciler) =
            prior.and_then(|prior| prior.ssh_link_reconciler(connections, Some(self), timeout))
        {
            SshLinkReconciler {
                links_of_leaving_servers: ssh_links::lockout_protection::LinksKeptForLeavingServers::new(),
                ..prior_reconciler
            }
            .reconcile()
            .await;
        }
        failed_links
    }

    /// Closes the SSH links of the servers that have left the cluster. `remaining` are the servers that have not left
    /// yet.
    pub(super) async fn close_ssh_links_of_removed_servers(
        &self,
        connections: &Connections,
        prior: &Self,
        timeout: Duration,
        remaining: &BTreeSet<String>,
    ) {
        if let Some(reconciler) = self.ssh_link_reconciler(connections, Some(prior), timeout) {
            reconciler.close_links_of_removed_servers(remaining).await;
        }
    }

    pub(crate) async fn remove_ssh_links(
        &self,
        connections: &Connections,
        timeout: Duration,
        is_selected: impl Fn(&str) -> bool,
    ) {
        if let Some(reconciler) = self.ssh_link_reconciler(connections, None, timeout) {
            reconciler.remove_from_servers(is_selected).await;
        }
    }

    /// Observes a server, including its SSH links and whether it can reach its own member address.
    pub(crate) async fn observe_server_and_ssh_links(
        &self,
        host: &Host,
        server: &str,
    ) -> Result<K3sServerObservation, RunError> {
        let mut script = observe::observe_script(&self.cluster);
        if let Some(translation) = &self.member_address_translation {
            script = script
                .set(
                    "units",
                    ssh_links::unit_names_for_server(&self.topology, translation.ssh_link_traffic(), server).join(" "),
                )
                .include(REPORT_STOPPED_UNITS_SCRIPT);
            script = ssh_links::add_observe_steps(script, &self.topology, translation.ssh_link_traffic());
        }
        if let Some(address) = self.virtual_member_address(server) {
            script = member_addresses::add_self_dial_steps(script.set("member", address.to_string()));
        }
        let output = host.run_checked(&script).await?;
        let mut observation = observe::parse_observation(&output, &self.cluster);
        observation.member_address_is_firewalled = member_addresses::self_dial_timed_out(&output);
        Ok(self.flag_missing_nft_fib_kernel_module(server, observation))
    }
}
