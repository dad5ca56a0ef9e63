//! `etcd_user`: a user that logs in with a certificate of this name, or with a password.

use std::collections::BTreeSet;
use std::sync::Arc;

use async_trait::async_trait;

use crate::blocks::keys_and_auth::create_or_update::{self, ApplyReason, cluster_data_was_replaced};
use crate::blocks::keys_and_auth::ownership_claims::{EntityOwnershipClaim, KeyOrAuthEntity};
use crate::blocks::keys_and_auth::{
    AccessError, REFRESH_TIMEOUT, TargetCluster, delete_response, import, is_auth_enabled,
    is_owned_by_newer_terraform_object, plan_destroy, plan_id_and_replacement, refresh_response, send_auth_calls,
};
use crate::config::model::private_state::PrivateState;
use crate::config::model::write_only_cluster_argument::with_cluster_kept_in_private_state;
use crate::config::schema::access::USER;
use crate::core::access::{self, DesiredUser};
use crate::etcd::api::MemberApi;
use crate::fleet::servers::connections::Connections;
use crate::host::Secret;
use crate::plugin::block::{
    ApplyRequest, ApplyResponse, Context, ImportRequest, ImportResponse, PlanRequest, PlanResponse, ReadRequest,
    ReadResponse, Resource,
};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::schema::{Attribute, Schema};
use crate::plugin::value::Value;
use crate::plugin::verbatim_user_data::as_safe_text;

const ENTITY_KIND: &str = "user";

pub struct UserResource {
    connections: Arc<Connections>,
}

impl UserResource {
    pub fn new(connections: Arc<Connections>) -> Self {
        Self { connections }
    }

    async fn refresh(&self, request: &ReadRequest) -> Result<Option<(Value, Vec<u8>)>, AccessError> {
        let state = &request.state;
        let api = TargetCluster::from_block(&self.connections, state)?
            .connect_for_refresh()
            .await?;
        let (name, entity) = (user_name(state), KeyOrAuthEntity::from_block(ENTITY_KIND, state));
        let (observed, private) = tokio::try_join!(
            api.user_roles(&name, REFRESH_TIMEOUT),
            entity.refreshed_private_state(&api, &request.private)
        )?;
        Ok(observed.map(|observed| {
            let mut now = state.clone();
            if observed != role_names(state) {
                now.set(USER.roles(), observed.into_iter().map(Value::from).collect::<Vec<_>>());
            }
            (now, private)
        }))
    }

    async fn reconcile_user(
        cluster: &TargetCluster<'_>,
        api: &MemberApi,
        request: &ApplyRequest,
        claim: &mut EntityOwnershipClaim<'_>,
    ) -> Result<(), AccessError> {
        let (prior, planned) = (&request.prior, &request.planned);
        claim.take_ownership(api, true).await?;
        if ApplyReason::from_plan(prior, planned, &request.private) == ApplyReason::OwnershipLost {
            return Ok(());
        }
        let observed = api.user_roles(&user_name(planned), REFRESH_TIMEOUT).await?;
        let password = request.config.known(USER.password_wo()).map(Secret::from);
        let version = |block: &Value| block.get(USER.password_wo_version()).clone();
        let updates = !prior.is_null();
        let desired = &DesiredUser {
            name: user_name(planned),
            roles: role_names(planned),
            has_password: password.is_some(),
            password_changed: version(prior) != version(planned),
            password_may_differ_after_restore: if updates {
                cluster_data_was_replaced(prior, planned)
            } else {
                claim.was_restored_from_snapshot()
            },
        };
        let ours = updates || claim.was_left_by_previous_owner();
        // Users of earlier releases have no ownership claim in etcd. A replacement or a restore may meet such a user.
        let may_lack_note = PrivateState::decode(&request.private).terraform_object_id.is_some()
            || !planned.get(USER.cluster().restored()).is_null();
        match observed {
            None => claim.keep_first_owner_record_on_failure(),
            Some(_) if claim.is_first_owner() && !may_lack_note => access::check_takeover_keeps_password(desired)?,
            Some(_) => {}
        }
        let mut calls = access::calls_to_reconcile_user(desired, observed.as_ref(), ours, is_auth_enabled(api).await?)?;
        if updates && !desired.password_may_differ_after_restore {
            // A role that was granted after the plan is not revoked, since the plan did not show it.
            calls.retain(
                |call| !matches!(call, access::AuthApiRequest::RevokeRole(_, role) if !state_lists_role(prior, role)),
            );
        }
        cluster.refuse_password_if_mixed_versions(api, &calls).await?;
        send_auth_calls(api, calls, password.as_ref()).await
    }

    async fn create_or_update(&self, request: ApplyRequest) -> ApplyResponse {
        let what = format!("The user {}", user_name(&request.planned));
        let work = async |cluster: &TargetCluster<'_>, api: &MemberApi, claim: &mut EntityOwnershipClaim<'_>| {
            Self::reconcile_user(cluster, api, &request, claim).await
        };
        create_or_update::create_or_update(
            &self.connections,
            (ENTITY_KIND, &what, USER.name().to_path()),
            &request,
            work,
        )
        .await
    }

    async fn delete_user(&self, prior: &Value, private: &[u8]) -> Result<(), AccessError> {
        let api = &TargetCluster::from_block(&self.connections, prior)?
            .connect_for_delete()
            .await?;
        let name = &user_name(prior);
        let entity = KeyOrAuthEntity::from_block(ENTITY_KIND, prior);
        if is_owned_by_newer_terraform_object(&self.connections, &entity, api, private).await? {
            return Ok(());
        }
        if entity.is_being_replaced(private) {
            return Ok(entity.mark_as_left_to_next_owner(api).await?);
        }
        let there = api.user_roles(name, REFRESH_TIMEOUT).await?.is_some();
        send_auth_calls(
            api,
            access::calls_to_delete_user(name, there, is_auth_enabled(api).await?)?,
            None,
        )
        .await?;
        Ok(entity.delete_owner_record(api).await?)
    }
}

fn user_name(block: &Value) -> String {
    block.known(USER.name()).unwrap_or_default().to_owned()
}

fn role_names(block: &Value) -> BTreeSet<String> {
    let roles = block.known(USER.roles()).unwrap_or_default();
    roles.iter().filter_map(Value::as_str).map(str::to_owned).collect()
}

/// Whether the user's `roles` in `state` include `role`. A role whose name is not safe text was withheld, and any null
/// in the list counts for it.
fn state_lists_role(state: &Value, role: &str) -> bool {
    match as_safe_text(role.as_bytes()) {
        _ if role_names(state).contains(role) => true,
        Ok(_) => false,
        Err(_) => state.known(USER.roles()).unwrap_or_default().contains(&Value::Null),
    }
}

#[async_trait]
impl Resource for UserResource {
    fn name(&self) -> &'static str {
        "etcd_user"
    }

    fn schema(&self) -> Schema {
        Schema {
            version: 0,
            description: "An etcd user, who logs in with a client certificate that has the user's name as common name, or with a password. The \
                user's roles apply while authentication (RBAC) is enabled with `etcd_auth`.",
            attributes: with_cluster_kept_in_private_state(USER.attributes()),
        }
    }

    fn identity_attributes(&self) -> Vec<Attribute> {
        import::identity_attributes(Some("The name of the user."))
    }

    fn identity_from_state(&self, state: &Value) -> Value {
        import::identity_from_state(state, true)
    }

    async fn import(&self, _context: &Context, request: ImportRequest) -> ImportResponse {
        import::import_resource(&self.connections, self.name(), &request, Some(USER.name())).await
    }

    async fn validate(&self, config: &Value) -> Diagnostics {
        let mut diagnostics = Diagnostics::new();
        let (password, version) = (config.get(USER.password_wo()), config.get(USER.password_wo_version()));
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
        let with = |block: &Value| !block.get(USER.password_wo_version()).is_null();
        // etcd can't add a password to a user that was created without one, or remove a user's password.
        let other = !request.prior.is_null() && with(&request.prior) != with(&request.planned);
        let mut response = plan_id_and_replacement(&self.connections, ENTITY_KIND, request);
        if other {
            response.requires_replace.push(USER.password_wo_version().to_path());
        }
        response
    }

    async fn plan_destroy(&self, _context: &Context, prior: &Value, private: Vec<u8>) -> (Vec<u8>, Diagnostics) {
        plan_destroy(&self.connections, ENTITY_KIND, prior, &private).await
    }

    async fn read(&self, _context: &Context, request: ReadRequest) -> ReadResponse {
        let found = self.refresh(&request).await;
        let what = format!("The user {}", user_name(&request.state));
        refresh_response(&self.connections, &what, request, found).await
    }

    async fn create(&self, _context: &Context, request: ApplyRequest) -> ApplyResponse {
        self.create_or_update(request).await
    }

    async fn update(&self, _context: &Context, request: ApplyRequest) -> ApplyResponse {
        self.create_or_update(request).await
    }

    async fn delete(&self, _context: &Context, request: ApplyRequest) -> ApplyResponse {
        let outcome = self.delete_user(&request.prior, &request.private).await;
        let what = format!("The user {}", user_name(&request.prior));
        delete_response(&self.connections, (ENTITY_KIND, &what), request, outcome).await
    }
}
