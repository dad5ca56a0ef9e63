//! The object of Terraform's that a member belongs to, and a member that is only forgotten.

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

/// Its members, for what concerns all kinds of them.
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

    /// A member whose server is gone for good: there is no quorum to take it out of the cluster, and the one that its cluster becomes
    /// does not have it.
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
