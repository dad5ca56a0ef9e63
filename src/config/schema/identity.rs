//! The attributes of identities, and of IDs for an import.

use crate::plugin::declare::attributes;

attributes! {
    /// A cluster, or something in it. Each resource has some of these attributes.
    pub struct Identity as IDENTITY {
        /// Its name.
        name: String [required],
        /// The name of its cluster.
        cluster: String [required],
        /// The name of its server.
        server: String [required],
        /// For an import, which needs it: the servers by name, in JSON, with the arguments of `etcd_server`.
        servers: String,
        /// For the import only: the service that runs the members, if another tool made the cluster. An example is `etcd.service`.
        adopted_from: String,
    }
}
