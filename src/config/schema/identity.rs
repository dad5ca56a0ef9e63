//! The attributes of identities, and of IDs for an import.

use crate::plugin::declare::attributes;

attributes! {
    /// A cluster, or something in it. Each resource has some of these attributes.
    pub struct ResourceIdentity as IDENTITY {
        /// The name of the cluster.
        name: String [required],
        /// The name of the cluster.
        cluster: String [required],
        /// The name of the server.
        server: String [required],
        /// The servers of the cluster by name, in JSON, with the arguments of `etcd_server`. Required for an import.
        servers: String,
        /// The service that runs the members of a cluster that a different tool created, such as `etcd.service`. Used only for an import.
        adopted_from: String,
    }
}
