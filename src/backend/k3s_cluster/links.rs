//! The links of k3s servers that are `outbound_only`.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Decoded;
use crate::host::{Host, RunError};
use crate::shared::k3s::observe::{self, Observation};
use crate::shared::linking::{self, Down, Linking, linked};
use crate::shared::servers::connections::Connections;

impl Decoded {
    fn linking<'a>(
        &'a self,
        connections: &'a Connections,
        before: Option<&Self>,
        within: Duration,
    ) -> Option<Linking<'a>> {
        Some(Linking {
            connections,
            cluster: &self.etcd,
            topology: &self.topology,
            traffic: self.translation.as_ref()?.traffic(),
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
            previous.make().await;
        }
        down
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
                    linking::units_of(&self.topology, all.traffic(), server).join(" "),
                )
                .line(include_str!("../../shared/scripts/stopped.sh"));
            script = linking::observe_keys(script, &self.topology, all.traffic());
        }
        Ok(observe::observation(&host.run_checked(&script).await?, &self.cluster))
    }
}
