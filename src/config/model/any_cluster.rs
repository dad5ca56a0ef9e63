//! A `cluster` argument that is an etcd cluster or a k3s cluster.

use super::cluster::{self, ClusterModel};
use super::k3s::{self, K3sClusterModel};
use crate::config::distribution_wording::Distribution;
use crate::config::field::Field;
use crate::config::schema::k3s::K3S_CLUSTER;
use crate::core::topology::{K3sAddressTranslation, Topology};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::{Value, from_value};

pub struct AnyCluster {
    pub model: ClusterModel,
    pub topology: Topology,
    pub k3s: Option<EmbeddedEtcd>,
}

/// The k3s cluster in which the members run.
pub struct EmbeddedEtcd {
    pub cluster: K3sClusterModel,
    pub translation: K3sAddressTranslation,
}

impl AnyCluster {
    /// # Errors
    ///
    /// If the argument is invalid, or not known yet.
    pub fn decode(block: &Value, argument: Field<ClusterModel>) -> Result<Self, Diagnostics> {
        let value = block.get(argument);
        let path = argument.to_path();
        let unreadable = |detail: String| Diagnostic::error("The cluster can't be read", detail).at(argument);
        let mut model = from_value::<ClusterModel>(value).map_err(|error| unreadable(error.to_string()))?;
        let mut errors = Diagnostics::new();
        let Some(topology) = cluster::topology(value, &path, &mut errors) else {
            if !errors.has_errors() {
                errors.push(unreadable(
                    "Some values of the cluster are not known yet. Apply the cluster first.".to_owned(),
                ));
            }
            return Err(errors);
        };
        if !k3s::is_k3s_cluster(value) {
            return Ok(Self { model, topology, k3s: None });
        }
        if k3s::has_embedded_etcd(value) != Some(true) {
            // The token of k3s is a secret, and no identity.
            model.token = value.known(K3S_CLUSTER.id()).map(|id| id.as_str().into());
            return Ok(Self { model, topology, k3s: None });
        }
        let cluster = from_value::<K3sClusterModel>(value).map_err(|error| unreadable(error.to_string()))?;
        let addresses = value.get(K3S_CLUSTER.addresses());
        let translation =
            k3s::build_virtual_address_translation(value, &topology, addresses, &path, &mut errors).ok_or(errors)?;
        Ok(Self {
            model: cluster.embedded_etcd_as_cluster_model(),
            topology,
            k3s: Some(EmbeddedEtcd { cluster, translation }),
        })
    }

    pub fn distribution(&self) -> Distribution {
        if self.k3s.is_some() { Distribution::K3s } else { Distribution::Etcd }
    }

    pub fn translation(&self) -> Option<&K3sAddressTranslation> {
        self.k3s.as_ref().map(|k3s| &k3s.translation)
    }
}
