//! `etcd_user`: a user that logs in with a certificate of this name, or with a password.

mod password_record;
mod write;

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::blocks::keys_and_auth::create_or_update::{self, ApplyReason};
use crate::blocks::keys_and_auth::ownership_claims::{EntityOwnershipClaim, KeyOrAuthEntity};
use crate::blocks::keys_and_auth::{
    AccessError, REFRESH_TIMEOUT, TargetCluster, delete_or_forget, import, is_auth_enabled, plan_destroy,
    plan_id_and_replacement, refresh_response, send_auth_calls,
};
use crate::config::model::write_only_cluster_argument::with_cluster_whose_servers_are_renewed;
use crate::config::schema::access::USER;
use crate::core::access;
use crate::etcd::api::MemberApi;
use crate::fleet::servers::connections::Connections;
use crate::plugin::block::{
    ApplyRequest, ApplyResponse, Context, ImportRequest, ImportResponse, PlanRequest, PlanResponse, ReadRequest,
    ReadResponse, Resource,
};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::schema::{Attribute, Schema};
use crate::plugin::value::Value;

const ENTITY_KIND: &str = "user";

pub struct UserResource {
    connections: Arc<Connections>,
}

impl UserResource {
    pub fn new(connections: Arc<Connections>) -> Self {
        Self { connections }
    }

    async fn refresh(&self, request: &ReadRequest) -> Result<Option<(Value, Vec<u8>)>, AccessError> {
        TargetCluster::from_block(&self.connections, &request.state)?
            .read_for_refresh(|api| Self::read_user(api, request))
            .await
    }

    async fn read_user(api: MemberApi, request: &ReadRequest) -> Result<Option<(Value, Vec<u8>)>, AccessError> {
        let state = &request.state;
        let name = user_name(state);
        let entity = KeyOrAuthEntity::from_block(ENTITY_KIND, state);
        let (roles, private) = tokio::try_join!(
            api.user_roles(&name, REFRESH_TIMEOUT),
            entity.refreshed_private_state(&api, &request.private)
        )?;
        Ok(roles.map(|roles| {
            let mut new_state = state.clone();
            if roles != role_names(state) {
                new_state.set(USER.roles(), roles.into_iter().map(Value::from).collect::<Vec<_>>());
            }
            (new_state, private)
        }))
    }

    async fn create_or_update(&self, request: ApplyRequest) -> ApplyResponse {
        let description = format!("The user {}", user_name(&request.planned));
        let mut warnings = Diagnostics::new();
        let work = async |cluster: &TargetCluster<'_>, claim: &mut EntityOwnershipClaim<'_>| {
            let (api, owner) = claim.find_owner(cluster).await?;
            let api = &api;
            if ApplyReason::from_plan(&request.prior, &request.planned, &request.private) == ApplyReason::OwnershipLost
            {
                return Ok(claim.take_ownership(api).await?);
            }
            warnings.extend(write::write_user(cluster, api, &request, claim, owner).await?);
            Ok(())
        };
        let path = USER.name().to_path();
        let mut response =
            create_or_update::create_or_update(&self.connections, ENTITY_KIND, &description, path, &request, work)
                .await;
        response.diagnostics.append(warnings);
        response
    }

    async fn delete_user(&self, prior: &Value, private: &[u8]) -> Result<(), AccessError> {
        let name = &user_name(prior);
        let entity = KeyOrAuthEntity::from_block(ENTITY_KIND, prior);
        let observe = async |api: MemberApi| {
            tokio::try_join!(async { Ok(api.user_roles(name, REFRESH_TIMEOUT).await?) }, is_auth_enabled(&api))
        };
        let Some((ref api, (roles, is_auth_enabled))) =
            entity.begin_delete(&self.connections, prior, private, observe).await?
        else {
            return Ok(());
        };
        if entity.is_being_replaced(private) {
            return Ok(entity.mark_as_left_to_next_owner(api).await?);
        }
        let sent =
            send_auth_calls(api, access::calls_to_delete_user(name, roles.is_some(), is_auth_enabled)?, None).await;
        // A request that has timed out may still have deleted the user.
        if is_auth_enabled {
            TargetCluster::from_block(&self.connections, prior)?.close_client_connections().await;
        }
        sent?;
        tokio::try_join!(password_record::delete(api, prior), entity.delete_owner_record(api))?;
        Ok(())
    }
}

fn user_name(block: &Value) -> String {
    block.known(USER.name()).unwrap_or_default().to_owned()
}

fn role_names(block: &Value) -> BTreeSet<String> {
    let roles = block.known(USER.roles()).unwrap_or_default();
    roles.iter().filter_map(Value::as_str).map(str::to_owned).collect()
}

impl Resource for UserResource {
    fn name(&self) -> &'static str {
        "etcd_user"
    }

    fn schema(&self) -> Schema {
        Schema {
            version: 0,
            description: "An etcd user, who logs in with a client certificate that has the user's name as common name, or with a password. The \
                user's roles apply while authentication (RBAC) is enabled with `etcd_auth`.",
            attributes: with_cluster_whose_servers_are_renewed(USER.attributes()),
        }
    }

    fn identity_attributes(&self) -> Vec<Attribute> {
        import::identity_attributes(Some("The name of the user."))
    }

    fn identity_from_state(&self, state: &Value) -> Value {
        import::named_identity(state)
    }

    async fn import(&self, _context: &Context, request: ImportRequest) -> ImportResponse {
        import::import_resource(&self.connections, self.name(), &request, Some(USER.name())).await
    }

    async fn validate(&self, config: &Value) -> Diagnostics {
        let mut diagnostics = Diagnostics::new();
        let password = config.get(USER.password_wo());
        let version = config.get(USER.password_wo_version());
        if password.is_null() != version.is_null() && !password.is_unknown() && !version.is_unknown() {
            let detail = "Terraform does not store the password, so only password_wo_version shows that a password is set or has changed. Set both \
                attributes, or neither.";
            diagnostics.push(
                Diagnostic::error("password_wo and password_wo_version must be set together", detail)
                    .at(USER.password_wo_version()),
            );
        }

        diagnostics
    }

    async fn plan(&self, _context: &Context, request: PlanRequest) -> PlanResponse {
        plan_id_and_replacement(&self.connections, ENTITY_KIND, request)
    }

    async fn plan_destroy(&self, _context: &Context, prior: &Value, private: Vec<u8>) -> (Vec<u8>, Diagnostics) {
        plan_destroy(&self.connections, ENTITY_KIND, prior, &private).await
    }

    async fn read(&self, _context: &Context, request: ReadRequest) -> ReadResponse {
        let result = self.refresh(&request).await;
        let description = format!("The user {}", user_name(&request.state));
        refresh_response(&self.connections, &description, request, result).await
    }

    async fn create(&self, _context: &Context, request: ApplyRequest) -> ApplyResponse {
        self.create_or_update(request).await
    }

    async fn update(&self, _context: &Context, request: ApplyRequest) -> ApplyResponse {
        self.create_or_update(request).await
    }

    async fn delete(&self, _context: &Context, request: ApplyRequest) -> ApplyResponse {
        let delete = self.delete_user(&request.prior, &request.private);
        let description = format!("The user {}", user_name(&request.prior));
        delete_or_forget(&self.connections, ENTITY_KIND, &description, &request, delete).await
    }
}
