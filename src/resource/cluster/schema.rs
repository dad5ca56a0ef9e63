//! The schema of `etcd_cluster`.

use crate::plugin::schema::Schema;
use crate::shared::schema::cluster::CLUSTER;

pub(super) fn schema() -> Schema {
    Schema {
        version: 1,
        description: "An etcd cluster: its identity, its certificate authorities, and the addresses that each server uses for the others. The \
                      provider writes these into their /etc/hosts.",
        attributes: CLUSTER.attributes(),
    }
}
