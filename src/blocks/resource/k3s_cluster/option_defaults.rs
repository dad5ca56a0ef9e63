//! The defaults for the options of k3s that a cluster's create chooses and stores. A change of one would restart all
//! servers, and need work on the agents or on the data.

use super::server_removal;
use crate::backend::k3s::cluster::DecodedK3sCluster;
use crate::config::model::k3s::has_embedded_etcd;
use crate::config::schema::k3s::K3S_CLUSTER;
use crate::plugin::value::Value;

/// Plans `private_flannel`, `wireguard` and `secrets_encryption`. `decoded` is the planned cluster, if it is known.
pub(super) fn plan(prior: &Value, planned: &mut Value, decoded: Option<&DecodedK3sCluster>) {
    if prior.is_null() {
        // A datastore may already have data, and its first servers start together, each with a key of its own.
        let encrypts =
            has_embedded_etcd(planned).map_or(Value::Unknown, |is_embedded| is_embedded.then_some(true).into());
        planned.set(K3S_CLUSTER.secrets_encryption(), encrypts);
        planned.set(K3S_CLUSTER.private_flannel(), true);
        planned.set(K3S_CLUSTER.wireguard(), true);
        return;
    }
    for field in [K3S_CLUSTER.private_flannel(), K3S_CLUSTER.wireguard(), K3S_CLUSTER.secrets_encryption()] {
        planned.set(field, prior.get(field).clone());
    }

    // A cluster that has WireGuard for its networks keeps it when they become one.
    let spans_networks = |decoded: &DecodedK3sCluster| decoded.cluster.has_nodes_in_several_networks(&decoded.topology);
    if prior.get(K3S_CLUSTER.wireguard()).is_null()
        && server_removal::decode_prior_state(prior)
            .ok()
            .flatten()
            .is_some_and(|prior| spans_networks(&prior.decoded_cluster))
    {
        let wireguard = decoded.map_or(Value::Unknown, |decoded| (!spans_networks(decoded)).then_some(true).into());
        planned.set(K3S_CLUSTER.wireguard(), wireguard);
    }
}
