//! `etcd_role`: permissions on ranges of keys.

mod permissions;

use std::sync::Arc;

use async_trait::async_trait;

use crate::blocks::keys_and_auth::create_or_update::{self, ApplyReason};
use crate::blocks::keys_and_auth::ownership_claims::{EntityOwnershipClaim, KeyOrAuthEntity};
use crate::blocks::keys_and_auth::warnings::AccessWarning;
use crate::blocks::keys_and_auth::{
    AccessError, REFRESH_TIMEOUT, TargetCluster, delete_response, import, is_auth_enabled,
    is_owned_by_newer_terraform_object, plan_destroy, plan_id_and_replacement, refresh_response, send_auth_calls,
};
use crate::config::model::write_only_cluster_argument::with_cluster_kept_in_private_state;
use crate::config::schema::access::ROLE;
use crate::core::access::{self, Permissions};
use crate::etcd::api::MemberApi;
use crate::fleet::servers::connections::Connections;
use crate::plugin::block::{
    ApplyRequest, ApplyResponse, Context, ImportRequest, ImportResponse, PlanRequest, PlanResponse, ReadRequest,
    ReadResponse, Resource,
};
use crate::plugin::diagnostics::Diagnostics;
use crate::plugin::schema::{Attribute, Schema};
use crate::plugin::value::Value;

const ENTITY_KIND: &str = "role";

pub struct RoleResource {
    connections: Arc<Connections>,
}

impl RoleResource {
    pub fn new(connections: Arc<Connections>) -> Self {
        Self { connections }
    }

    async fn refresh(&self, request: &ReadRequest) -> Result<Option<(Value, Vec<u8>)>, AccessError> {
        let state = &request.state;
        let api = TargetCluster::from_block(&self.connections, state)?
            .connect_for_refresh()
            .await?;
        let name = role_name(state);
        let entity = KeyOrAuthEntity::from_block(ENTITY_KIND, state);
        let (observed, private) = tokio::join!(
            observe_permissions(&api, &name),
            entity.refreshed_private_state(&api, &request.private)
        );
        let observed = observed?;
        let private = private?;
        Ok(observed.map(|observed| {
            let mut now = state.clone();
            now.set(
                ROLE.permissions(),
                permissions::to_attribute_value(state.get(ROLE.permissions()), &observed),
            );
            (now, private)
        }))
    }

    async fn reconcile_role(
        api: &MemberApi,
        request: &ApplyRequest,
        claim: &mut EntityOwnershipClaim<'_>,
    ) -> Result<(), AccessError> {
        let prior = &request.prior;
        let planned = &request.planned;
        let owner = claim.find_owner(api).await?;
        if ApplyReason::from_plan(prior, planned, &request.private) == ApplyReason::OwnershipLost {
            return Ok(claim.take_ownership(api).await?);
        }
        let name = &role_name(planned);
        let observed = observe_permissions(api, name).await?;
        let desired = permissions::parse(planned.get(ROLE.permissions()), &mut Diagnostics::new());
        let mut calls = access::calls_to_reconcile_role(name, &desired, observed.as_ref(), owner)?;
        let is_all_shown = !permissions::has_unrepresentable_key_range(prior.get(ROLE.permissions()));
        if !prior.is_null() && is_all_shown && !create_or_update::cluster_data_was_replaced(prior, planned) {
            // A permission that was granted after the plan is not revoked, since the plan did not show it.
            let shown = permissions::parse(prior.get(ROLE.permissions()), &mut Diagnostics::new());
            calls.retain(
                |call| !matches!(call, access::AuthApiRequest::RevokePermission(_, range) if !shown.contains_key(range)),
            );
        }
        if observed.is_none() {
            claim.mark_unfinished(api).await?;
        }
        send_auth_calls(api, calls, None).await?;
        Ok(claim.take_ownership(api).await?)
    }

    async fn create_or_update(&self, request: ApplyRequest) -> ApplyResponse {
        let what = format!("The role {}", role_name(&request.planned));
        let work = async |_: &TargetCluster<'_>, api: &MemberApi, claim: &mut EntityOwnershipClaim<'_>| {
            Self::reconcile_role(api, &request, claim).await
        };
        create_or_update::create_or_update(
            &self.connections,
            (ENTITY_KIND, &what, ROLE.permissions().to_path()),
            &request,
            work,
        )
        .await
    }

    async fn delete_role(&self, prior: &Value, private: &[u8]) -> Result<(), AccessError> {
        let api = &TargetCluster::from_block(&self.connections, prior)?
            .connect_for_delete()
            .await?;
        let name = &role_name(prior);
        let entity = KeyOrAuthEntity::from_block(ENTITY_KIND, prior);
        if is_owned_by_newer_terraform_object(&self.connections, &entity, api, private).await? {
            return Ok(());
        }
        // A replacement keeps the role, since etcd also revokes a deleted role from its users.
        if entity.is_being_replaced(private) {
            return Ok(entity.mark_as_left_to_next_owner(api).await?);
        }
        let there = observe_permissions(api, name).await?.is_some();
        send_auth_calls(
            api,
            access::calls_to_delete_role(name, there, is_auth_enabled(api).await?)?,
            None,
        )
        .await?;
        Ok(entity.delete_owner_record(api).await?)
    }
}

async fn observe_permissions(api: &MemberApi, name: &str) -> Result<Option<Permissions>, AccessError> {
    Ok(api.role_permissions(name, REFRESH_TIMEOUT).await?)
}

fn role_name(block: &Value) -> String {
    block.known(ROLE.name()).unwrap_or_default().to_owned()
}

#[async_trait]
impl Resource for RoleResource {
    fn name(&self) -> &'static str {
        "etcd_role"
    }

    fn schema(&self) -> Schema {
        Schema {
            version: 0,
            description: "An etcd role: key ranges, and the access that the role's users have to them. It applies while authentication (RBAC) is \
                enabled with `etcd_auth`.",
            attributes: with_cluster_kept_in_private_state(ROLE.attributes()),
        }
    }

    fn identity_attributes(&self) -> Vec<Attribute> {
        import::identity_attributes(Some("The name of the role."))
    }

    fn identity_from_state(&self, state: &Value) -> Value {
        import::identity_from_state(state, true)
    }

    async fn import(&self, _context: &Context, request: ImportRequest) -> ImportResponse {
        import::import_resource(&self.connections, self.name(), &request, Some(ROLE.name())).await
    }

    async fn validate(&self, config: &Value) -> Diagnostics {
        let mut diagnostics = Diagnostics::new();
        permissions::parse(config.get(ROLE.permissions()), &mut diagnostics);
        diagnostics
    }

    async fn plan(&self, _context: &Context, request: PlanRequest) -> PlanResponse {
        plan_id_and_replacement(&self.connections, ENTITY_KIND, request)
    }

    async fn plan_destroy(&self, _context: &Context, prior: &Value, private: Vec<u8>) -> (Vec<u8>, Diagnostics) {
        plan_destroy(&self.connections, ENTITY_KIND, prior, &private).await
    }

    async fn read(&self, _context: &Context, request: ReadRequest) -> ReadResponse {
        let found = self.refresh(&request).await;
        let what = format!("The role {}", role_name(&request.state));
        let mut response = refresh_response(&self.connections, &what, request, found).await;
        if permissions::has_unrepresentable_key_range(response.state.get(ROLE.permissions())) {
            let cluster = response.state.known(ROLE.cluster().name()).unwrap_or_default();
            let role = &role_name(&response.state);
            response
                .diagnostics
                .push(AccessWarning::UnrepresentablePermission { cluster, role }.into());
        }
        response
    }

    async fn create(&self, _context: &Context, request: ApplyRequest) -> ApplyResponse {
        self.create_or_update(request).await
    }

    async fn update(&self, _context: &Context, request: ApplyRequest) -> ApplyResponse {
        self.create_or_update(request).await
    }

    async fn delete(&self, _context: &Context, request: ApplyRequest) -> ApplyResponse {
        let outcome = self.delete_role(&request.prior, &request.private).await;
        let what = format!("The role {}", role_name(&request.prior));
        delete_response(&self.connections, (ENTITY_KIND, &what), request, outcome).await
    }
}
