//! Which Terraform object owns a member, and the delete that only removes a lost member from the state.

use super::refusals::MemberBlockRefusal;
use super::warnings::Warning;
use super::{DecodedMember, MemberResource, READ_TIMEOUT};
use crate::backend::etcd::member::member_resource_key;
use crate::blocks::ownership::objects::MemberResourceType;
use crate::config::model::private_state::PrivateState;
use crate::config::schema::cluster::CLUSTER;
use crate::core::membership::object_id::TerraformObjectId;
use crate::fleet::members::ownership_claim::{ClaimOnServer, Owner};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};

/// Describes `etcd_member` to the ownership code that it shares with `etcd_k3s_server`.
pub(super) const RESOURCE_TYPE: MemberResourceType = MemberResourceType {
    type_name: "etcd_member",
    cluster_id_field: CLUSTER.token(),
    resource_key: member_resource_key,
};

impl DecodedMember {
    fn claim_on_server(&self) -> Option<ClaimOnServer<'_>> {
        let (member, token) = (&self.member, self.member.cluster.token());
        Some(ClaimOnServer {
            resource_key: member_resource_key(token, &member.server),
            server: member.server()?,
            config_dir: self.layout.etc_dir().as_str(),
            cluster_marker: ("token", token),
        })
    }
}

impl MemberResource {
    pub(super) async fn check_ownership(&self, decoded: &DecodedMember, private: &PrivateState) -> Owner {
        match decoded.claim_on_server() {
            Some(on_server) => on_server.owner(&self.connections, private).await,
            None => Owner::ThisObject,
        }
    }

    pub(super) async fn recorded_owner(&self, decoded: &DecodedMember) -> Option<TerraformObjectId> {
        decoded.claim_on_server()?.recorded_owner(&self.connections).await
    }

    /// Deletes a member whose server a recovery lists as lost, by only removing it from the state. There is no quorum
    /// to remove it from the old cluster, and the recovered cluster does not have it. Refuses if the server still
    /// responds.
    pub(super) async fn forget_lost_member(&self, DecodedMember { member, .. }: &DecodedMember) -> Diagnostics {
        let Some(server) = member.server() else {
            return Diagnostics::new();
        };
        let name = &member.server;
        match self.connections.connect(server, READ_TIMEOUT, false).await {
            Ok(_) => Diagnostic::from(MemberBlockRefusal::LostServerResponds { server: name }).into(),
            Err(_) => Diagnostic::from(Warning::MemberOnlyRemovedFromState { server: name }).into(),
        }
    }
}
