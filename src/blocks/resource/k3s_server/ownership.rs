//! Which Terraform object owns the k3s on a server.

use super::{DecodedK3sServer, K3sServerResource};
use crate::backend::k3s::cluster_config_dir;
use crate::backend::k3s::server::k3s_server_key_in_process;
use crate::blocks::ownership::terraform_objects::MemberResourceType;
use crate::config::model::private_state::PrivateState;
use crate::config::model::service_attribute::ServiceState;
use crate::config::schema::k3s::K3S_CLUSTER;
use crate::core::membership::terraform::object_id::TerraformObjectId;
use crate::fleet::members::ownership_claim::{MemberOwner, OwnershipClaimOnServer};

/// Describes `etcd_k3s_server` to the ownership code that it shares with `etcd_member`.
pub(super) const RESOURCE_TYPE: MemberResourceType = MemberResourceType {
    type_name: "etcd_k3s_server",
    cluster_token_or_id_attribute: K3S_CLUSTER.id(),
    check_servers_for_destroy: |connections, state| {
        Box::pin(super::delete::check_servers_for_destroy(connections, state))
    },
    make_key_in_process: k3s_server_key_in_process,
    has_other_owner: |state| ServiceState::OwnedByOtherTerraformObject.is_service_attribute_of(state),
};

impl DecodedK3sServer {
    fn ownership_claim_on_server<'a>(&'a self, config_dir: &'a str) -> Option<OwnershipClaimOnServer<'a>> {
        let name = &self.server.server;
        let cluster = &self.server.cluster;
        Some(OwnershipClaimOnServer {
            key_in_process: k3s_server_key_in_process(cluster.id(), name),
            server: cluster.servers.get(name)?,
            config_dir,
            cluster_id_file: "id",
            cluster_id: cluster.id(),
        })
    }
}

impl K3sServerResource {
    pub(super) async fn determine_owner(&self, decoded: &DecodedK3sServer, private: &PrivateState) -> MemberOwner {
        match decoded.ownership_claim_on_server(&cluster_config_dir(&decoded.server.cluster.name)) {
            Some(on_server) => on_server.determine_owner(&self.connections, private).await,
            None => MemberOwner::ThisTerraformObject,
        }
    }

    pub(super) async fn read_owner_recorded_on_server(&self, decoded: &DecodedK3sServer) -> Option<TerraformObjectId> {
        let dir = cluster_config_dir(&decoded.server.cluster.name);
        decoded.ownership_claim_on_server(&dir)?.read_recorded_owner(&self.connections).await
    }
}
