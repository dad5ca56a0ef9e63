//! The attributes of Terraform's resource identities, and of import IDs.

use crate::config::declare::attributes;

attributes! {
    /// The identity of a cluster, or of a resource in a cluster, for an import. Each resource type has some of these
    /// attributes.
    pub struct ResourceIdentity as IDENTITY {
        /// The name of the cluster.
        name: String [required],
        /// The name of the cluster.
        cluster: String [required],
        /// The name of the server.
        server: String [required],
        /// The servers of the cluster by name, in JSON, with the arguments of `etcd_server`. Required for an import.
        servers: String,
        /// The service that runs the members of a cluster that a different tool created, such as `etcd.service`. Used
        /// only for an import.
        adopted_from: String,
    }
}
