//! The schema of `etcd_k3s_cluster`.

use crate::config::schema::k3s::K3S_CLUSTER;
use crate::plugin::schema::Schema;

pub(super) fn schema() -> Schema {
    Schema {
        version: 1,
        description: "A k3s cluster whose embedded etcd spans networks. The resource manages the token, an address for every etcd member, and the \
            translation of these addresses on each server.",
        attributes: K3S_CLUSTER.attributes(),
    }
}
