//! Which Terraform object owns a member, and the delete that only removes a lost member from the state.

use super::refusals;
use super::warnings;
use super::{DecodedMember, MemberResource, REFRESH_TIMEOUT, drift, issued_certificates};
use crate::backend::etcd::member::{member_key_in_process, removal};
use crate::blocks::ownership::terraform_objects::MemberResourceType;
use crate::config::model::private_state::PrivateState;
use crate::config::model::serials::hcl_to_revoke;
use crate::config::schema::cluster::CLUSTER;
use crate::core::membership::terraform::object_id::TerraformObjectId;
use crate::fleet::members::observe_service::exclude_servers_of_other_clusters;
use crate::fleet::members::ownership_claim::{MemberOwner, OwnershipClaimOnServer};
use crate::plugin::diagnostics::Diagnostics;
use crate::plugin::value::Value;

/// Describes `etcd_member` to the ownership code that it shares with `etcd_k3s_server`.
pub(super) const RESOURCE_TYPE: MemberResourceType = MemberResourceType {
    type_name: "etcd_member",
    cluster_token_or_id_attribute: CLUSTER.token(),
    check_servers_for_destroy: |connections, state| {
        Box::pin(super::member_removal::check_servers_for_destroy(connections, state))
    },
    make_key_in_process: member_key_in_process,
    has_other_owner: drift::has_other_terraform_owner,
};

impl DecodedMember {
    fn ownership_claim_on_server(&self) -> Option<OwnershipClaimOnServer<'_>> {
        let member = &self.member;
        let token = self.member.cluster.token();
        Some(OwnershipClaimOnServer {
            key_in_process: member_key_in_process(token, &member.server),
            server: member.server_model()?,
            config_dir: self.layout.etc_dir().as_str(),
            cluster_id_file: "token",
            cluster_id: token,
        })
    }
}

impl MemberResource {
    pub(super) async fn determine_owner(&self, decoded: &DecodedMember, private: &PrivateState) -> MemberOwner {
        match decoded.ownership_claim_on_server() {
            Some(claim) => claim.determine_owner(&self.connections, private).await,
            None => MemberOwner::ThisTerraformObject,
        }
    }

    pub(super) async fn read_owner_recorded_on_server(&self, decoded: &DecodedMember) -> Option<TerraformObjectId> {
        decoded.ownership_claim_on_server()?.read_recorded_owner(&self.connections).await
    }

    /// Deletes a member whose server a recovery lists as lost, by revoking its certificates. There is no quorum
    /// to remove it from the old cluster, and the recovered cluster does not have it. Refuses if the server still
    /// responds.
    pub(super) async fn remove_lost_member_from_state_only(
        &self,
        state: &Value,
        decoded: &DecodedMember,
    ) -> Diagnostics {
        let member = &decoded.member;
        let Some(server) = member.server_model() else {
            return Diagnostics::new();
        };
        let name = &member.server;
        // Once a server has the new token, an interrupted recovery has to be finished.
        if self.connections.connect(server, REFRESH_TIMEOUT).await.is_ok()
            && exclude_servers_of_other_clusters(&self.connections, &mut member.cluster.clone())
                .await
                .servers
                .is_empty()
        {
            return refusals::leaving_not_lost(name).into();
        }
        let mut still_valid = issued_certificates::installed_for_peers(state);
        let serials = issued_certificates::issued(state).without(&still_valid);
        // The servers that miss the numbers are lost too, or get them from the cluster's update. That may not run.
        let revocation = removal::revoke(&self.connections, member, &decoded.layout, serials.clone(), false).await;
        if !revocation.is_some_and(|revocation| revocation.is_on_any_server()) {
            still_valid.extend(serials.serials());
        }
        hcl_to_revoke(&still_valid).map(|lines| warnings::member_forgotten(name, &lines)).into_iter().collect()
    }
}
