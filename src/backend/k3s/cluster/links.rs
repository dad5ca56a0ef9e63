//! The SSH links of k3s servers that are `outbound_only`.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{DecodedK3sCluster, addresses};
use crate::backend::k3s::observe::{self, K3sServerObservation};
use crate::fleet::links::{self, FailedLink, LinkReconciler, servers_with_links};
use crate::fleet::scripts::REPORT_STOPPED_UNITS_SCRIPT;
use crate::fleet::servers::connections::Connections;
use crate::host::{Host, RunError};

impl DecodedK3sCluster {
    fn link_reconciler<'a>(
        &'a self,
        connections: &'a Connections,
        before: Option<&Self>,
        timeout: Duration,
    ) -> Option<LinkReconciler<'a>> {
        let kept = before.and_then(|before| {
            let traffic = before.translation.as_ref()?.link_traffic();
            Some(links::ssh_access::links_needed_for_cleanup(
                connections,
                &before.as_etcd_cluster,
                &before.topology,
                traffic,
                &self.as_etcd_cluster,
            ))
        });
        Some(LinkReconciler {
            links_of_leaving_servers: kept.unwrap_or_default(),
            connections,
            cluster: &self.as_etcd_cluster,
            topology: &self.topology,
            traffic: self.translation.as_ref()?.link_traffic(),
            key_rotation: self.cluster.link_key_rotation.as_deref(),
            previously_linked_servers: before.map_or_else(BTreeSet::new, |before| servers_with_links(&before.topology)),
            timeout,
        })
    }

    /// Creates the SSH links, and returns those that did not come up. If there are any, the prior links are restored.
    pub(super) async fn create_links(
        &self,
        connections: &Connections,
        before: Option<&Self>,
        within: Duration,
    ) -> Vec<FailedLink> {
        let Some(linking) = self.link_reconciler(connections, before, within) else {
            return Vec::new();
        };
        let down = linking.reconcile().await;
        if down.is_empty() {
            return down;
        }
        linking
            .remove_from_servers(|name| before.is_none_or(|before| !before.cluster.servers.contains_key(name)))
            .await;
        if let Some(previous) = before.and_then(|before| before.link_reconciler(connections, Some(self), within)) {
            LinkReconciler {
                links_of_leaving_servers: links::ssh_access::RetainedLinks::new(),
                ..previous
            }
            .reconcile()
            .await;
        }
        down
    }

    /// Closes the SSH links of the servers that have left the cluster. `remaining` are the servers that have not left
    /// yet.
    pub(super) async fn close_removed_servers_links(
        &self,
        connections: &Connections,
        before: &Self,
        within: Duration,
        remaining: &BTreeSet<String>,
    ) {
        if let Some(linking) = self.link_reconciler(connections, Some(before), within) {
            linking.close_links_of_removed_servers(remaining).await;
        }
    }

    pub(crate) async fn remove_links(&self, connections: &Connections, within: Duration, on: impl Fn(&str) -> bool) {
        if let Some(linking) = self.link_reconciler(connections, None, within) {
            linking.remove_from_servers(on).await;
        }
    }

    /// Observes a server, including its SSH links and whether it can reach its own member address.
    pub(crate) async fn observe_server_and_links(
        &self,
        host: &Host,
        server: &str,
    ) -> Result<K3sServerObservation, RunError> {
        let mut script = observe::observe_script(&self.cluster);
        if let Some(all) = &self.translation {
            script = script
                .set(
                    "units",
                    links::unit_names_for_server(&self.topology, all.link_traffic(), server).join(" "),
                )
                .include(REPORT_STOPPED_UNITS_SCRIPT);
            script = links::add_observe_steps(script, &self.topology, all.link_traffic());
        }
        if let Some(address) = self.loopback_member_address(server) {
            script = addresses::add_self_dial_steps(script.set("member", address.to_string()));
        }
        let output = host.run_checked(&script).await?;
        let mut observed = observe::parse_observation(&output, &self.cluster);
        observed.member_address_is_blocked = addresses::self_dial_timed_out(&output);
        Ok(self.flag_missing_fib_module(server, observed))
    }
}
