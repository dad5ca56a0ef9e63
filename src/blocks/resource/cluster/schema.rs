//! The schema of `etcd_cluster`.

use crate::config::schema::cluster::CLUSTER;
use crate::plugin::schema::Schema;

pub(super) fn schema() -> Schema {
    Schema {
        version: 2,
        description: "An etcd cluster: its identity, its CAs, and the peer addresses that each server uses. The provider writes these addresses into \
            each server's /etc/hosts.",
        attributes: CLUSTER.attributes(),
    }
}
