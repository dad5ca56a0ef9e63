//! `etcd_role`: permissions on ranges of keys.

mod permissions;

use std::sync::Arc;

use crate::blocks::keys_and_auth::create_or_update::{self, ApplyReason};
use crate::blocks::keys_and_auth::ownership_claims::{EntityOwnershipClaim, KeyOrAuthEntity};
use crate::blocks::keys_and_auth::warnings;
use crate::blocks::keys_and_auth::{
    AccessError, REFRESH_TIMEOUT, TargetCluster, delete_or_forget, import, is_auth_enabled, plan_destroy,
    plan_id_and_replacement, refresh_response, send_auth_calls,
};
use crate::config::model::write_only_cluster_argument::with_cluster_whose_servers_are_renewed;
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
        TargetCluster::from_block(&self.connections, &request.state)?
            .read_for_refresh(|api| Self::read_role(api, request))
            .await
    }

    async fn read_role(api: MemberApi, request: &ReadRequest) -> Result<Option<(Value, Vec<u8>)>, AccessError> {
        let state = &request.state;
        let name = role_name(state);
        let entity = KeyOrAuthEntity::from_block(ENTITY_KIND, state);
        let (stored_permissions, private) =
            tokio::join!(observe_permissions(&api, &name), entity.refreshed_private_state(&api, &request.private));
        let stored_permissions = stored_permissions?;
        let private = private?;
        Ok(stored_permissions.map(|stored_permissions| {
            let mut new_state = state.clone();
            new_state.set(
                ROLE.permissions(),
                permissions::to_attribute_value(state.get(ROLE.permissions()), &stored_permissions),
            );
            (new_state, private)
        }))
    }

    async fn reconcile_role(
        cluster: &TargetCluster<'_>,
        request: &ApplyRequest,
        claim: &mut EntityOwnershipClaim<'_>,
    ) -> Result<(), AccessError> {
        let prior = &request.prior;
        let planned = &request.planned;
        let (api, owner) = claim.find_owner(cluster).await?;
        let api = &api;
        if ApplyReason::from_plan(prior, planned, &request.private) == ApplyReason::OwnershipLost {
            return Ok(claim.take_ownership(api).await?);
        }

        let name = &role_name(planned);
        let stored_permissions = observe_permissions(api, name).await?;
        let desired_permissions = permissions::parse(planned.get(ROLE.permissions()), &mut Diagnostics::new());
        let mut calls =
            access::calls_to_reconcile_role(name, &desired_permissions, stored_permissions.as_ref(), owner)?;
        let state_shows_all = !permissions::has_unrepresentable_key_range(prior.get(ROLE.permissions()));
        if !prior.is_null() && state_shows_all && !create_or_update::cluster_data_was_replaced(prior, planned) {
            // A permission that was granted after the plan is not revoked, since the plan did not show it.
            let prior_permissions = permissions::parse(prior.get(ROLE.permissions()), &mut Diagnostics::new());
            calls.retain(|call| match call {
                access::AuthApiRequest::RevokePermission(_, range) => prior_permissions.contains_key(range),
                _ => true,
            });
        }
        if stored_permissions.is_none() {
            claim.mark_unfinished(api).await?;
        }
        let loses_access =
            stored_permissions.is_some_and(|stored| !access::keeps_access(&stored, &[desired_permissions]));
        let ends_watches = loses_access && is_auth_enabled(api).await?;
        let sent = send_auth_calls(api, calls, None).await;
        // The next apply does not know what a failed one has already revoked.
        if ends_watches {
            cluster.close_client_connections().await;
        }
        sent?;
        Ok(claim.take_ownership(api).await?)
    }

    async fn create_or_update(&self, request: ApplyRequest) -> ApplyResponse {
        let description = format!("The role {}", role_name(&request.planned));
        let work = async |cluster: &TargetCluster<'_>, claim: &mut EntityOwnershipClaim<'_>| {
            Self::reconcile_role(cluster, &request, claim).await
        };
        create_or_update::create_or_update(
            &self.connections,
            ENTITY_KIND,
            &description,
            ROLE.permissions().to_path(),
            &request,
            work,
        )
        .await
    }

    async fn delete_role(&self, prior: &Value, private: &[u8]) -> Result<(), AccessError> {
        let name = &role_name(prior);
        let entity = KeyOrAuthEntity::from_block(ENTITY_KIND, prior);
        let observe = async |api: MemberApi| tokio::try_join!(observe_permissions(&api, name), is_auth_enabled(&api));
        let Some((ref api, (permissions, is_auth_enabled))) =
            entity.begin_delete(&self.connections, prior, private, observe).await?
        else {
            return Ok(());
        };
        // A replacement keeps the role, since etcd also revokes a deleted role from its users.
        if entity.is_being_replaced(private) {
            return Ok(entity.mark_as_left_to_next_owner(api).await?);
        }
        let calls = access::calls_to_delete_role(name, permissions.is_some(), is_auth_enabled)?;
        // The role root allows everything without any permission.
        if let Some(permissions) = permissions.filter(|_| name != access::ROOT) {
            TargetCluster::from_block(&self.connections, prior)?.record_deleted_role(name, permissions);
        }
        send_auth_calls(api, calls, None).await?;
        Ok(entity.delete_owner_record(api).await?)
    }
}

async fn observe_permissions(api: &MemberApi, name: &str) -> Result<Option<Permissions>, AccessError> {
    Ok(api.role_permissions(name, REFRESH_TIMEOUT).await?)
}

fn role_name(block: &Value) -> String {
    block.known(ROLE.name()).unwrap_or_default().to_owned()
}

impl Resource for RoleResource {
    fn name(&self) -> &'static str {
        "etcd_role"
    }

    fn schema(&self) -> Schema {
        Schema {
            version: 0,
            description: "An etcd role: key ranges, and the access that the role's users have to them. It applies while authentication (RBAC) is \
                enabled with `etcd_auth`.",
            attributes: with_cluster_whose_servers_are_renewed(ROLE.attributes()),
        }
    }

    fn identity_attributes(&self) -> Vec<Attribute> {
        import::identity_attributes(Some("The name of the role."))
    }

    fn identity_from_state(&self, state: &Value) -> Value {
        import::named_identity(state)
    }

    async fn import(&self, _context: &Context, request: ImportRequest) -> ImportResponse {
        import::import_resource(&self.connections, self.name(), &request, Some(ROLE.name())).await
    }

    async fn validate(&self, config: &Value) -> Diagnostics {
        let mut diagnostics = Diagnostics::new();
        permissions::parse(config.get(ROLE.permissions()), &mut diagnostics);
        // Terraform needs many seconds for each further call with a large set.
        diagnostics.extend(permissions::refuse_unreadable_size(&Value::Null, config.get(ROLE.permissions())));
        diagnostics
    }

    async fn plan(&self, _context: &Context, request: PlanRequest) -> PlanResponse {
        let [prior, planned] = [&request.prior, &request.config].map(|block| block.get(ROLE.permissions()));
        let refusal = permissions::refuse_unreadable_size(prior, planned);
        let mut response = plan_id_and_replacement(&self.connections, ENTITY_KIND, request);
        response.diagnostics.extend(refusal);
        response
    }

    async fn plan_destroy(&self, _context: &Context, prior: &Value, private: Vec<u8>) -> (Vec<u8>, Diagnostics) {
        plan_destroy(&self.connections, ENTITY_KIND, prior, &private).await
    }

    async fn read(&self, _context: &Context, request: ReadRequest) -> ReadResponse {
        let result = self.refresh(&request).await;
        let description = format!("The role {}", role_name(&request.state));
        let mut response = refresh_response(&self.connections, &description, request, result).await;
        if permissions::has_unrepresentable_key_range(response.state.get(ROLE.permissions())) {
            let cluster = response.state.known(ROLE.cluster().name()).unwrap_or_default();
            let role = &role_name(&response.state);
            response.diagnostics.push(warnings::access_permission_not_text(cluster, role));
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
        let delete = self.delete_role(&request.prior, &request.private);
        let description = format!("The role {}", role_name(&request.prior));
        delete_or_forget(&self.connections, ENTITY_KIND, &description, &request, delete).await
    }
}
