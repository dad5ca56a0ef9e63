//! Which Terraform object owns the k3s on a server.

use super::{DecodedK3sServer, K3sServerResource};
use crate::backend::k3s::cluster_config_dir;
use crate::backend::k3s::server::server_resource_key;
use crate::blocks::ownership::objects::MemberResourceType;
use crate::config::model::private_state::PrivateState;
use crate::config::schema::k3s::K3S_CLUSTER;
use crate::core::membership::object_id::TerraformObjectId;
use crate::fleet::members::ownership_claim::{ClaimOnServer, Owner};

/// Describes `etcd_k3s_server` to the ownership code that it shares with `etcd_member`.
pub(super) const RESOURCE_TYPE: MemberResourceType = MemberResourceType {
    type_name: "etcd_k3s_server",
    cluster_id_field: K3S_CLUSTER.id(),
    resource_key: server_resource_key,
};

impl DecodedK3sServer {
    fn claim_on_server<'a>(&'a self, config_dir: &'a str) -> Option<ClaimOnServer<'a>> {
        let (name, cluster) = (&self.server.server, &self.server.cluster);
        Some(ClaimOnServer {
            resource_key: server_resource_key(cluster.id(), name),
            server: cluster.servers.get(name)?,
            config_dir,
            cluster_marker: ("id", cluster.id()),
        })
    }
}

impl K3sServerResource {
    pub(super) async fn check_ownership(&self, decoded: &DecodedK3sServer, private: &PrivateState) -> Owner {
        match decoded.claim_on_server(&cluster_config_dir(&decoded.server.cluster.name)) {
            Some(on_server) => on_server.owner(&self.connections, private).await,
            None => Owner::ThisObject,
        }
    }

    pub(super) async fn recorded_owner(&self, decoded: &DecodedK3sServer) -> Option<TerraformObjectId> {
        let dir = cluster_config_dir(&decoded.server.cluster.name);
        decoded.claim_on_server(&dir)?.recorded_owner(&self.connections).await
    }
}
