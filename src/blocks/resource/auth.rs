//! `etcd_auth`: enables etcd's authentication and access control for as long as the resource exists.

use std::sync::Arc;

use crate::blocks::keys_and_auth::create_or_update::{self, ApplyReason};
use crate::blocks::keys_and_auth::ownership_claims::{EntityOwnershipClaim, KeyOrAuthEntity};
use crate::blocks::keys_and_auth::warnings;
use crate::blocks::keys_and_auth::{
    AccessError, MembersOn34, REFRESH_TIMEOUT, TargetCluster, delete_or_forget, import, is_auth_enabled, plan_destroy,
    plan_id_and_replacement, refresh_response, send_auth_calls,
};
use crate::config::model::random::random_hex_token;
use crate::config::model::write_only_cluster_argument::with_cluster_whose_servers_are_renewed;
use crate::config::schema::access::AUTH;
use crate::core::access::{self, Owner};
use crate::etcd::api::MemberApi;
use crate::etcd::version::Version;
use crate::fleet::servers::connections::Connections;
use crate::host::Secret;
use crate::plugin::block::{
    ApplyRequest, ApplyResponse, Context, ImportRequest, ImportResponse, PlanRequest, PlanResponse, ReadRequest,
    ReadResponse, Resource,
};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::schema::{Attribute, Schema};
use crate::plugin::value::Value;

const ENTITY_KIND: &str = "auth";

pub struct AuthResource {
    connections: Arc<Connections>,
}

impl AuthResource {
    pub fn new(connections: Arc<Connections>) -> Self {
        Self { connections }
    }

    /// Also returns the warning about etcd's version.
    async fn refresh(
        &self,
        request: &ReadRequest,
    ) -> Result<(Option<(Value, Vec<u8>)>, Option<Diagnostic>), AccessError> {
        let read = async |api: MemberApi| {
            let entity = KeyOrAuthEntity::from_block(ENTITY_KIND, &request.state);
            let private = entity.refreshed_private_state(&api, &request.private);
            let (private, is_enabled, warning) = tokio::join!(private, is_auth_enabled(&api), warn_of_bypass(&api));
            let private = private?;
            Ok(if is_enabled? { (Some((request.state.clone(), private)), warning) } else { (None, None) })
        };
        TargetCluster::from_block(&self.connections, &request.state)?.read_for_refresh(read).await
    }

    async fn enable_auth(
        cluster: &TargetCluster<'_>,
        api: &MemberApi,
        root_password: &Secret,
    ) -> Result<(), AccessError> {
        let servers_without_cert = cluster.servers_without_root_user_cert().await;
        if !servers_without_cert.is_empty() {
            return Err(AccessError::InvalidCluster(format!(
                "the certificate of etcd's user root (operator.crt) is missing on {}. Without it, the provider could no longer query these members \
                 once authentication is enabled. Apply the members first: a plan shows the missing file as their drift",
                servers_without_cert.join(", ")
            )));
        }
        let has_root_role = api.role_permissions(access::ROOT, REFRESH_TIMEOUT).await?.is_some();
        let root_user_roles = api.user_roles(access::ROOT, REFRESH_TIMEOUT).await?;
        let has_password = root_user_roles.is_none() && cluster.members_on_3_4(api).await? == MembersOn34::None;
        let calls = access::calls_to_enable_auth(has_root_role, root_user_roles.as_ref(), has_password);
        send_auth_calls(api, calls, Some(root_password)).await?;
        cluster.close_client_connections().await;
        // Confirms that the provider can query the cluster as root, which every later step depends on.
        Ok(api.confirm_quorum(REFRESH_TIMEOUT).await?)
    }

    async fn disable_auth(&self, prior: &Value, private: &[u8]) -> Result<(), AccessError> {
        let entity = KeyOrAuthEntity::from_block(ENTITY_KIND, prior);
        // In a replacement, authentication stays enabled for the create that follows.
        if entity.is_being_replaced(private) {
            return Ok(());
        }
        let observe = async |api: MemberApi| is_auth_enabled(&api).await;
        let Some((ref api, is_enabled)) = entity.begin_delete(&self.connections, prior, private, observe).await? else {
            return Ok(());
        };
        if is_enabled {
            api.auth_disable(REFRESH_TIMEOUT).await?;
        }
        Ok(entity.delete_owner_record(api).await?)
    }

    async fn create_or_update(&self, request: ApplyRequest) -> ApplyResponse {
        let only_reclaims =
            ApplyReason::from_plan(&request.prior, &request.planned, &request.private) == ApplyReason::OwnershipLost;
        // This password is discarded. It only lets root have another one later.
        let root_password = match random_hex_token() {
            Ok(password) => Secret::new(password),
            Err(error) => return ApplyResponse::unchanged(request.prior, request.private, error.into()),
        };
        let mut warning = None;
        let work = async |cluster: &TargetCluster<'_>, claim: &mut EntityOwnershipClaim<'_>| {
            let (api, owner) = claim.find_owner(cluster).await?;
            let api = &api;
            warning = warn_of_bypass(api).await;
            if !only_reclaims && !is_auth_enabled(api).await? {
                Self::enable_auth(cluster, api, &root_password).await?;
                if owner == Owner::Unclaimed {
                    return Ok(());
                }
            }
            Ok(claim.take_ownership(api).await?)
        };
        let path = AUTH.cluster().to_path();
        let mut response =
            create_or_update::create_or_update(&self.connections, ENTITY_KIND, "Access control", path, &request, work)
                .await;
        response.diagnostics.extend(warning);
        response
    }
}

/// Judges the version of the member that answers. Those of the others differ only during an upgrade.
async fn warn_of_bypass(api: &MemberApi) -> Option<Diagnostic> {
    let version = Version::parse(&api.status(REFRESH_TIMEOUT).await.ok()?.version).ok()?;
    Some(warnings::access_version_vulnerable(&version, &version.release_with_missing_rbac_fix()?))
}

fn check_tls_is_enabled(block: &Value) -> Diagnostics {
    if block.known(AUTH.cluster().tls().enabled()) != Some(false) {
        return Diagnostics::new();
    }
    let detail = "Without TLS, clients have no certificates. Every client, including this provider, would need a password and would send it \
        unencrypted. Use etcd_auth (RBAC) only on a cluster with TLS.";
    Diagnostic::error("Access control needs TLS", detail).at(AUTH.cluster()).into()
}

impl Resource for AuthResource {
    fn name(&self) -> &'static str {
        "etcd_auth"
    }

    fn schema(&self) -> Schema {
        Schema {
            version: 0,
            description: "Enables authentication and role-based access control (RBAC) on a cluster while this resource exists. A client may then do \
                only what the roles of its user allow.",
            attributes: with_cluster_whose_servers_are_renewed(AUTH.attributes()),
        }
    }

    fn identity_attributes(&self) -> Vec<Attribute> {
        import::identity_attributes(None)
    }

    fn identity_from_state(&self, state: &Value) -> Value {
        import::cluster_identity(state)
    }

    async fn import(&self, _context: &Context, request: ImportRequest) -> ImportResponse {
        import::import_resource(&self.connections, self.name(), &request, None).await
    }

    async fn validate(&self, config: &Value) -> Diagnostics {
        check_tls_is_enabled(config)
    }

    async fn plan(&self, _context: &Context, request: PlanRequest) -> PlanResponse {
        let tls_errors = check_tls_is_enabled(&request.planned);
        let mut response = plan_id_and_replacement(&self.connections, ENTITY_KIND, request);
        response.diagnostics.append(tls_errors);
        response
    }

    async fn plan_destroy(&self, _context: &Context, prior: &Value, private: Vec<u8>) -> (Vec<u8>, Diagnostics) {
        plan_destroy(&self.connections, ENTITY_KIND, prior, &private).await
    }

    async fn read(&self, _context: &Context, request: ReadRequest) -> ReadResponse {
        let (result, warning) = match self.refresh(&request).await {
            Ok((refreshed, warning)) => (Ok(refreshed), warning),
            Err(error) => (Err(error), None),
        };
        let mut response = refresh_response(&self.connections, "Access control", request, result).await;
        response.diagnostics.extend(warning);
        response
    }

    async fn create(&self, _context: &Context, request: ApplyRequest) -> ApplyResponse {
        self.create_or_update(request).await
    }

    async fn update(&self, _context: &Context, request: ApplyRequest) -> ApplyResponse {
        self.create_or_update(request).await
    }

    async fn delete(&self, _context: &Context, request: ApplyRequest) -> ApplyResponse {
        let delete = self.disable_auth(&request.prior, &request.private);
        delete_or_forget(&self.connections, ENTITY_KIND, "Access control", &request, delete).await
    }
}
