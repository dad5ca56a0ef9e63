//! Whether a cluster was founded, as the blocks of etcd and of k3s have it in common. The state of a cluster may be from before: a create ends
//! before its members start.

use crate::plugin::field::Field;
use crate::plugin::value::Value;
use crate::shared::model::founding::FOUNDED;
use crate::shared::schema::cluster::CLUSTER;
use crate::shared::servers::connections::Connections;

/// Whether the cluster of a state was founded, as far as this run has seen its servers. `identity` is the attribute that tells it from others.
pub fn seen_founded(connections: &Connections, prior: &Value, identity: Field<String>) -> Option<bool> {
    by_state(prior).or_else(|| connections.session(prior.known(identity)?).is_founded())
}

/// The same, if the state alone settles it.
pub fn by_state(prior: &Value) -> Option<bool> {
    if prior.is_null() {
        return Some(false);
    }
    is_founded(prior).then_some(true)
}

/// If this is false, the cluster may still have been founded after the state was written.
pub fn is_founded(state: &Value) -> bool {
    state.known(CLUSTER.founding()) == Some(FOUNDED)
}

/// A state with what is known of its founding by now. A cluster that may have been founded counts as founded.
pub fn as_known(prior: &Value, founded: Option<bool>) -> Value {
    let mut known = prior.clone();
    if !prior.is_null() && founded != Some(false) {
        known.set(CLUSTER.founding(), FOUNDED);
    }
    known
}
