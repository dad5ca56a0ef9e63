//! Whether a cluster was founded. Its state may be from before: a create ends before its members start.

use std::collections::BTreeMap;

use super::observation::Observation;
use super::servers::{observe, seen};
use super::{ClusterResource, READ, to_model};
use crate::membership::founding::known;
use crate::plugin::diagnostics::Diagnostics;
use crate::plugin::field::Field;
use crate::plugin::path::Path;
use crate::plugin::value::Value;
use crate::shared::model::cluster::{self as model, ClusterModel};
use crate::shared::ownership::founded;
use crate::shared::schema::cluster::CLUSTER;
use crate::shared::servers::each::{Each, on_each};
use crate::topology::Topology;

impl ClusterResource {
    /// Whether the cluster of a state was founded, as far as this run has seen its servers.
    pub(super) fn seen_founded(&self, prior: &Value) -> Option<bool> {
        founded::seen_founded(&self.connections, prior, CLUSTER.token())
    }

    /// The same for a plan. The servers are asked if it may hang on that. `None` if they don't say.
    pub(super) async fn founded_for(&self, prior: &Value, planned: &Value) -> Option<bool> {
        match self.seen_founded(prior) {
            None if is_at_stake(prior, planned) => self.founded(prior).await,
            seen => seen,
        }
    }

    /// The same for a change. The servers are asked, unless it is known that they have founded it: another run may have.
    pub(super) async fn founded(&self, prior: &Value) -> Option<bool> {
        if let Some(true) = self.seen_founded(prior) {
            return Some(true);
        }
        if prior.is_null() {
            return Some(false);
        }
        let cluster = to_model(prior).ok()?;
        let topology = model::topology(prior, &Path::root(), &mut Diagnostics::new())?;
        let servers = seen(&self.observed(&cluster, &topology).await);
        let founded = known(cluster.token(), &cluster.founders(), &servers);
        if let Some(founded) = founded {
            self.connections.session(cluster.token()).saw_founded(founded);
        }
        founded
    }

    pub(super) async fn observed(&self, cluster: &ClusterModel, topology: &Topology) -> Each<Observation> {
        let observed = on_each(
            &self.connections,
            &cluster.servers,
            READ,
            false,
            |name, host| async move { observe(&host, topology, name, None).await },
        );
        observed.await.into_iter().collect::<BTreeMap<_, _>>()
    }
}

/// Whether a plan changes anything that hangs on whether the cluster is founded.
pub(super) fn is_at_stake(prior: &Value, planned: &Value) -> bool {
    let changed = |name: &Field| prior.get(name) != planned.get(name);
    [
        CLUSTER.name().any(),
        CLUSTER.token().any(),
        CLUSTER.domain().any(),
        CLUSTER.tls().any(),
        CLUSTER.servers().any(),
        CLUSTER.restore().any(),
    ]
    .iter()
    .any(changed)
}
