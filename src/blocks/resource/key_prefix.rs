//! `etcd_key_prefix`: many keys under one prefix.

mod plan_checks;
mod refresh;
mod values;
mod write;

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::blocks::keys_and_auth::create_or_update::create_or_update;
use crate::blocks::keys_and_auth::ownership_claims::{EntityOwnershipClaim, KeyOrAuthEntity};
use crate::blocks::keys_and_auth::prefix_records::{KIND, MAX_READ_BYTES, TURN};
use crate::blocks::keys_and_auth::{
    AccessError, REFRESH_TIMEOUT, TargetCluster, delete_or_forget, import, plan_destroy, plan_id_and_replacement,
    refresh_response,
};
use crate::config::model::private_state::PrivateState;
use crate::config::model::write_only_cluster_argument::with_cluster_only_in_private_state;
use crate::config::schema::access::KEY_PREFIX;
use crate::core::access::AccessRefusal;
use crate::core::access::prefix::StoredKey;
use crate::etcd::api::MemberApi;
use crate::fleet::servers::connections::Connections;
use crate::plugin::block::{
    ApplyRequest, ApplyResponse, Context, ImportRequest, ImportResponse, PlanRequest, PlanResponse, ReadRequest,
    ReadResponse, Resource,
};
use crate::plugin::diagnostics::Diagnostics;
use crate::plugin::schema::{Attribute, Schema};
use crate::plugin::value::Value;
use write::Writer;

pub struct KeyPrefixResource {
    connections: Arc<Connections>,
}

impl KeyPrefixResource {
    pub fn new(connections: Arc<Connections>) -> Self {
        Self { connections }
    }

    async fn write(&self, request: ApplyRequest) -> ApplyResponse {
        let mut warnings = Diagnostics::new();
        let work = async |cluster: &TargetCluster<'_>, claim: &mut EntityOwnershipClaim<'_>| {
            let (api, ()) = &cluster.begin_change(confirm_quorum).await?;
            let _turn = TURN.lock().await;
            warnings = Writer::new(api, &request, Some(claim.terraform_object_id())).apply().await?;
            claim.mark_owner_record_written();
            Ok(())
        };
        let description = describe(&request.planned);
        let path = KEY_PREFIX.prefix().to_path();
        let mut response = create_or_update(&self.connections, KIND, &description, path, &request, work).await;
        if response.diagnostics.has_errors() {
            response.private = request.private;
        }
        response.diagnostics.append(warnings);
        response
    }

    async fn delete_keys(&self, request: &ApplyRequest) -> Result<Diagnostics, AccessError> {
        let (api, ()) =
            TargetCluster::from_block(&self.connections, &request.prior)?.begin_delete(confirm_quorum).await?;
        let entity = KeyOrAuthEntity::from_block(KIND, &request.prior);
        entity.mark_applied_in_run_notes();
        let id = PrivateState::decode(&request.private).terraform_object_id;
        let writer = Writer::new(&api, request, id.as_ref());
        let _turn = TURN.lock().await;
        if writer.leave_to_successor().await? {
            return Ok(Diagnostics::new());
        }
        writer.apply().await
    }
}

/// A prefix may wait long for its turn, so it finds a working member first.
async fn confirm_quorum(api: MemberApi) -> Result<(), AccessError> {
    Ok(api.confirm_quorum(REFRESH_TIMEOUT).await?)
}

fn prefix_of(block: &Value) -> &str {
    block.known(KEY_PREFIX.prefix()).unwrap_or_default()
}

fn describe(block: &Value) -> String {
    format!("The prefix {}", prefix_of(block))
}

/// Reads keys as [`MemberApi::get_many`] does, up to [`MAX_READ_BYTES`].
async fn read_keys(
    api: &MemberApi,
    keys: &BTreeMap<&str, bool>,
    revision: i64,
) -> Result<BTreeMap<String, StoredKey>, AccessError> {
    let too_large = || {
        AccessRefusal::PrefixTooLarge(format!(
            "other writers have grown the values in etcd beyond {MAX_READ_BYTES} bytes"
        ))
    };
    Ok(api.get_many(keys, revision, MAX_READ_BYTES, REFRESH_TIMEOUT).await?.ok_or_else(too_large)?)
}

impl Resource for KeyPrefixResource {
    fn name(&self) -> &'static str {
        "etcd_key_prefix"
    }

    fn schema(&self) -> Schema {
        Schema {
            version: 0,
            description: "Many keys under one prefix, and their values. The provider writes them over SSH, so no client port has to be open.",
            attributes: with_cluster_only_in_private_state(KEY_PREFIX.attributes()),
        }
    }

    fn identity_attributes(&self) -> Vec<Attribute> {
        import::identity_attributes(Some("The prefix."))
    }

    fn identity_from_state(&self, state: &Value) -> Value {
        import::named_identity(state)
    }

    async fn import(&self, _context: &Context, request: ImportRequest) -> ImportResponse {
        import::import_resource(&self.connections, self.name(), &request, Some(KEY_PREFIX.prefix())).await
    }

    async fn validate(&self, config: &Value) -> Diagnostics {
        values::validate(config)
    }

    async fn plan(&self, _context: &Context, mut request: PlanRequest) -> PlanResponse {
        let other_keys = match request.planned.get(KEY_PREFIX.delete_other_keys()) {
            Value::Bool(true) => Value::List(Vec::new()),
            Value::Unknown => Value::Unknown,
            _ => Value::Null,
        };
        request.planned.set(KEY_PREFIX.other_keys(), other_keys);
        let findings = [plan_checks::refuse_lost_values(&request), plan_checks::warn_of_neighbors(&request)];
        let mut response = plan_id_and_replacement(&self.connections, KIND, request);
        response.diagnostics.extend(findings.into_iter().flatten());
        response
    }

    async fn plan_destroy(&self, _context: &Context, prior: &Value, private: Vec<u8>) -> (Vec<u8>, Diagnostics) {
        plan_destroy(&self.connections, KIND, prior, &private).await
    }

    async fn read(&self, _context: &Context, request: ReadRequest) -> ReadResponse {
        let mut warnings = Diagnostics::new();
        let read_prefix = async {
            let api = TargetCluster::from_block(&self.connections, &request.state)?.connect_for_refresh().await?;
            let (state, private) = refresh::refresh(&api, &request, &mut warnings).await?;
            Ok(Some((state, private.encode())))
        };
        let result = read_prefix.await;
        let mut response = refresh_response(&self.connections, &describe(&request.state), request, result).await;
        response.diagnostics.append(warnings);
        response
    }

    async fn create(&self, _context: &Context, request: ApplyRequest) -> ApplyResponse {
        self.write(request).await
    }

    async fn update(&self, _context: &Context, request: ApplyRequest) -> ApplyResponse {
        self.write(request).await
    }

    async fn delete(&self, _context: &Context, request: ApplyRequest) -> ApplyResponse {
        let mut warnings = Diagnostics::new();
        let delete = async {
            warnings = self.delete_keys(&request).await?;
            Ok(())
        };
        let description = describe(&request.prior);
        let mut response = delete_or_forget(&self.connections, KIND, &description, &request, delete).await;
        response.diagnostics.append(warnings);
        response
    }
}
