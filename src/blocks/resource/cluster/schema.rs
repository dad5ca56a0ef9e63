//! The schema of `etcd_cluster`.

use crate::config::schema::cluster::CLUSTER;
use crate::plugin::schema::Schema;

pub(super) fn schema() -> Schema {
    Schema {
        version: 1,
        description: "An etcd cluster: its identity, its certificate authorities, and the addresses that each server uses for the others. The \
                      provider writes these into their /etc/hosts.",
        attributes: CLUSTER.attributes(),
    }
}
