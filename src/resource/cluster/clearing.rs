//! A cluster as its state has it: asked whether it was founded, and taken off its servers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use async_trait::async_trait;

use super::ClusterResource;
use super::servers::clear;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::path::Path;
use crate::plugin::value::{Value, from_value};
use crate::reconcile::clear::{Clear, Cleared, Failure, Members};
use crate::shared::linking::Linking;
use crate::shared::model::cluster::{ClusterModel, topology};
use crate::shared::servers::each::on_each;
use crate::topology::Topology;
use crate::topology::links::Traffic;

/// A cluster as its state has it.
pub(super) struct Before {
    /// The cluster, with its authorities.
    pub cluster: ClusterModel,
    pub topology: Topology,
}

impl Before {
    /// Reads the state. `None` if there is none.
    ///
    /// # Errors
    /// If the state can't be read. A cluster that is in it is never taken for a new one.
    pub(super) fn of(prior: &Value) -> Result<Option<Self>, Diagnostics> {
        if prior.is_null() {
            return Ok(None);
        }
        let mut diagnostics = Diagnostics::new();
        let topology = topology(prior, &Path::root(), &mut diagnostics);
        match (from_value(&prior.unknown_as_null()), topology) {
            (Ok(cluster), Some(topology)) => Ok(Some(Self { cluster, topology })),
            (Err(error), _) => {
                Err(Diagnostic::error("The state of the cluster can't be read", error.to_string()).into())
            }
            (_, None) => Err(diagnostics),
        }
    }
}

/// The servers of a cluster that is in the state.
pub(super) struct Previous<'a> {
    /// The block, which asks whether the cluster was founded.
    pub block: &'a ClusterResource,
    pub prior: &'a Value,
    /// The same, read.
    pub before: &'a Before,
    /// How long a server may take to be reached.
    pub within: Duration,
}

#[async_trait]
impl Clear for Previous<'_> {
    async fn founded(&self) -> Option<bool> {
        self.block.founded(self.prior).await
    }

    async fn clear(&self, names: &BTreeSet<String>, members: Members) -> BTreeMap<String, Result<Cleared, Failure>> {
        let Before { cluster, topology } = self.before;
        let mut servers = cluster.servers.clone();
        servers.retain(|name, _| names.contains(name));
        let cleared = on_each(
            &self.block.connections,
            &servers,
            self.within,
            false,
            |name, host| async move { clear(&host, topology, name, cluster.token(), members).await },
        );
        let cleared = cleared.await;
        let gone = |name: &str| {
            cleared
                .get(name)
                .is_some_and(|outcome| matches!(outcome, Ok(cleared) if cleared.is_gone()))
        };
        let linking = Linking {
            connections: &self.block.connections,
            cluster,
            topology,
            traffic: Traffic::Peers,
            rotation: None,
            before: BTreeSet::new(),
            within: self.within,
        };
        linking.unmake(gone).await;
        let cleared = cleared.into_iter();
        cleared
            .map(|(name, outcome)| (name, outcome.map_err(Failure::from)))
            .collect()
    }
}
