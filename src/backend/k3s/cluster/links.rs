//! The links of k3s servers that are `outbound_only`.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{Decoded, addresses};
use crate::backend::k3s::observe::{self, Observation};
use crate::fleet::links::{self, Down, Linking, linked};
use crate::fleet::scripts::STOPPED;
use crate::fleet::servers::connections::Connections;
use crate::host::{Host, RunError};

impl Decoded {
    fn linking<'a>(
        &'a self,
        connections: &'a Connections,
        before: Option<&Self>,
        within: Duration,
    ) -> Option<Linking<'a>> {
        let kept = before.and_then(|before| {
            let traffic = before.translation.as_ref()?.link_traffic();
            Some(links::way_in::links_needed_for_cleanup(
                connections,
                &before.etcd,
                &before.topology,
                traffic,
                &self.etcd,
            ))
        });
        Some(Linking {
            kept: kept.unwrap_or_default(),
            connections,
            cluster: &self.etcd,
            topology: &self.topology,
            traffic: self.translation.as_ref()?.link_traffic(),
            rotation: self.cluster.link_key_rotation.as_deref(),
            before: before.map_or_else(BTreeSet::new, |before| linked(&before.topology)),
            within,
        })
    }

    /// Makes the links. If one does not come up, all are put back as they were. Returns those that did not.
    pub(super) async fn link(&self, connections: &Connections, before: Option<&Self>, within: Duration) -> Vec<Down> {
        let Some(linking) = self.linking(connections, before, within) else {
            return Vec::new();
        };
        let down = linking.make().await;
        if down.is_empty() {
            return down;
        }
        linking
            .unmake(|name| before.is_none_or(|before| !before.cluster.servers.contains_key(name)))
            .await;
        if let Some(previous) = before.and_then(|before| before.linking(connections, Some(self), within)) {
            Linking {
                kept: links::way_in::HeldLinks::new(),
                ..previous
            }
            .make()
            .await;
        }
        down
    }

    /// Ends the links of the servers that have left. `remaining` are those that have not.
    pub(super) async fn end_links(
        &self,
        connections: &Connections,
        before: &Self,
        within: Duration,
        remaining: &BTreeSet<String>,
    ) {
        if let Some(linking) = self.linking(connections, Some(before), within) {
            linking.end_kept(remaining).await;
        }
    }

    pub(crate) async fn unlink(&self, connections: &Connections, within: Duration, on: impl Fn(&str) -> bool) {
        if let Some(linking) = self.linking(connections, None, within) {
            linking.unmake(on).await;
        }
    }

    /// Observes a server, and its links.
    pub(crate) async fn observe(&self, host: &Host, server: &str) -> Result<Observation, RunError> {
        let mut script = observe::script(&self.cluster);
        if let Some(all) = &self.translation {
            script = script
                .set(
                    "units",
                    links::unit_names_for_server(&self.topology, all.link_traffic(), server).join(" "),
                )
                .include(STOPPED);
            script = links::observe_keys(script, &self.topology, all.link_traffic());
        }
        if let Some(address) = self.extra_address(server) {
            script = addresses::dial_itself(script.set("member", address.to_string()));
        }
        let output = host.run_checked(&script).await?;
        let mut seen = observe::observation(&output, &self.cluster);
        seen.address_blocked = addresses::is_blocked(&output);
        Ok(self.with_needs(server, seen))
    }
}
