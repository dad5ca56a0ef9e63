//! `etcd_key`: one key and its value.

mod ordinary;
mod value;
mod write;

use std::sync::Arc;

use crate::blocks::keys_and_auth::create_or_update::{self, ApplyReason};
use crate::blocks::keys_and_auth::ownership_claims::{EntityOwnershipClaim, KeyOrAuthEntity, private_state_for_record};
use crate::blocks::keys_and_auth::warnings;
use crate::blocks::keys_and_auth::{
    ABSENT_REVISION, AccessError, REFRESH_TIMEOUT, TargetCluster, delete_or_forget, import,
    is_owned_by_newer_terraform_object, plan_destroy, plan_id_and_replacement, prefix_records, refresh_response,
};
use crate::config::model::private_state::{PrivateFlag, PrivateState};
use crate::config::model::write_only_cluster_argument::with_cluster_only_in_private_state;
use crate::config::schema::access::KEY;
use crate::core::access::AccessRefusal;
use crate::etcd::api::MemberApi;
use crate::etcd::api::keys::{LATEST_REVISION, ValueAndRevision};
use crate::fleet::servers::connections::Connections;
use crate::plugin::block::{
    ApplyRequest, ApplyResponse, Context, ImportRequest, ImportResponse, PlanRequest, PlanResponse, ReadRequest,
    ReadResponse, Resource,
};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::schema::{Attribute, Schema};
use crate::plugin::value::Value;

const ENTITY_KIND: &str = "key";
/// How often the write or delete of a key is tried, if concurrent writers make its transaction fail.
const MAX_WRITE_ATTEMPTS: usize = 5;

pub struct KeyResource {
    connections: Arc<Connections>,
}

impl KeyResource {
    pub fn new(connections: Arc<Connections>) -> Self {
        Self { connections }
    }

    async fn refresh(&self, request: &ReadRequest) -> Result<Option<(Value, Vec<u8>)>, AccessError> {
        TargetCluster::from_block(&self.connections, &request.state)?
            .read_for_refresh(|api| Self::read_key(api, request))
            .await
    }

    async fn read_key(api: MemberApi, request: &ReadRequest) -> Result<Option<(Value, Vec<u8>)>, AccessError> {
        let state = &request.state;
        let entity = KeyOrAuthEntity::from_block(ENTITY_KIND, state);
        let names = [key_name(state), entity.owner_record_etcd_key()];
        let (entry, record) = match api.get_pair_if_current(names, REFRESH_TIMEOUT).await? {
            Some([key, record]) => (
                Some(ValueAndRevision { value: Some(key.value), mod_revision: key.mod_revision }),
                Some(entity.parse_record(&record.value, record.mod_revision)),
            ),
            // Only a quorum can tell that a key or its record is missing.
            None => tokio::try_join!(
                api.get_key_entry(key_name(state), LATEST_REVISION, REFRESH_TIMEOUT),
                entity.read_owner_record(&api)
            )?,
        };
        let Some(entry) = entry else { return Ok(None) };
        let prior_private = PrivateState::decode(&request.private);
        // Only a record protects the key from `delete_other_keys`, so the next apply writes one.
        let needs_record = record.is_none()
            && (prior_private.is_imported() || !prefix_records::is_key_of_prefix(&api, state, key_name(state)).await?);
        let mut private =
            private_state_for_record(record, &request.private).with_flag(PrivateFlag::StateHasExactKeyValue);
        if needs_record {
            private =
                private.with_flag(PrivateFlag::KeyLacksRecord).with_flag(PrivateFlag::OwnedByOtherTerraformObject);
        }
        let private = private.with_flag_set_to(
            prior_private.has_flag(PrivateFlag::KeyValueIsConfiguredAsBase64),
            PrivateFlag::KeyValueIsConfiguredAsBase64,
        );
        Ok(Some((value::refreshed_state(state.clone(), &entry, &prior_private)?, private.encode())))
    }

    /// An import reads no value, so its plan would not show that the apply overwrites one.
    async fn warn_if_imported_value_differs(&self, request: &PlanRequest) -> Option<Diagnostic> {
        let PlanRequest { prior, config, private, .. } = request;
        let key = key_name(prior);
        let lacks_value = value::non_secret_value(prior).is_none() && prior.get(KEY.value_wo_version()).is_null();
        if !PrivateState::decode(private).is_imported() || !lacks_value || config.known(KEY.key()) != Some(key) {
            return None;
        }
        let configured = value::write_only_value(config).or_else(|| value::non_secret_value(config))?;
        let read = async |api: MemberApi| Ok(api.get_key_entry(key, LATEST_REVISION, REFRESH_TIMEOUT).await?);
        let entry = TargetCluster::from_block(&self.connections, prior).ok()?.read_for_refresh(read).await.ok()??;
        (entry.value != Some(configured)).then(|| warnings::access_imported_key_differs(key).at(KEY.key()))
    }

    async fn create_or_update(&self, request: ApplyRequest) -> ApplyResponse {
        let mut outcome = None;
        let work = async |cluster: &TargetCluster<'_>, claim: &mut EntityOwnershipClaim<'_>| {
            outcome = Some(write::write_key_and_owner_record(cluster, &request, claim).await?);
            Ok(())
        };
        let description = format!("The key {}", key_name(&request.planned));
        let path = KEY.key().to_path();
        let mut response =
            create_or_update::create_or_update(&self.connections, ENTITY_KIND, &description, path, &request, work)
                .await;
        if response.diagnostics.has_errors() {
            response.private = request.private;
            return response;
        }
        if request.planned.get(KEY.revision()).is_unknown() {
            let revision = outcome.as_ref().and_then(|outcome| outcome.revision_to_store);
            response.state.set(KEY.revision(), revision.or(request.prior.known(KEY.revision())));
        }
        response.diagnostics.extend(outcome.into_iter().flat_map(|outcome| outcome.warnings));

        let private = PrivateState::decode(&response.private)
            .with_flag_set_to(value::planned_value_is_byte_exact(&request), PrivateFlag::StateHasExactKeyValue)
            .with_flag_set_to(
                !request.config.get(KEY.value_base64()).is_null(),
                PrivateFlag::KeyValueIsConfiguredAsBase64,
            );
        response.private = private.encode();
        response
    }

    async fn delete_key(&self, prior: &Value, private: &[u8]) -> Result<(), AccessError> {
        let entity = &KeyOrAuthEntity::from_block(ENTITY_KIND, prior);
        let cluster = || TargetCluster::from_block(&self.connections, prior);
        if let Some(id) = &ordinary::id_for_delete(&self.connections, entity, private)
            && let (_, true) = cluster()?.begin_delete(|api| ordinary::delete(api, prior, entity, id)).await?
        {
            entity.mark_applied_in_run_notes();
            return Ok(());
        }

        for _ in 0..MAX_WRITE_ATTEMPTS {
            let read = async |api: MemberApi| Ok(entity.read_owner_record(&api).await?);
            let (api, record) = &cluster()?.begin_delete(read).await?;
            if is_owned_by_newer_terraform_object(&self.connections, entity, record.as_ref(), private) {
                return Ok(());
            }
            let record_revision = record.as_ref().map_or(ABSENT_REVISION, |record| record.written_at_revision);
            // A prefix that takes a key deletes the key's record.
            if record_revision == ABSENT_REVISION
                && prefix_records::is_key_of_prefix(api, prior, key_name(prior)).await?
            {
                return Ok(());
            }
            if entity.is_being_replaced(private) {
                return Ok(entity.mark_as_left_to_next_owner(api).await?);
            }
            let deletes = [(key_name(prior), None), (entity.owner_record_etcd_key(), None)];
            if api
                .compare_and_swap(&[(entity.owner_record_etcd_key(), record_revision)], &deletes, REFRESH_TIMEOUT)
                .await?
                .is_some()
            {
                return Ok(());
            }
        }
        Err(AccessRefusal::KeyChangedConcurrently.into())
    }
}

fn key_name(block: &Value) -> &str {
    block.known(KEY.key()).unwrap_or_default()
}

impl Resource for KeyResource {
    fn name(&self) -> &'static str {
        "etcd_key"
    }

    fn schema(&self) -> Schema {
        Schema {
            version: 0,
            description: "One key and its value. The provider writes it over SSH, so no client port has to be open.",
            attributes: with_cluster_only_in_private_state(KEY.attributes()),
        }
    }

    fn identity_attributes(&self) -> Vec<Attribute> {
        import::identity_attributes(Some("The name of the key."))
    }

    fn identity_from_state(&self, state: &Value) -> Value {
        import::named_identity(state)
    }

    async fn import(&self, _context: &Context, request: ImportRequest) -> ImportResponse {
        import::import_resource(&self.connections, self.name(), &request, Some(KEY.key())).await
    }

    async fn validate(&self, config: &Value) -> Diagnostics {
        value::validate(config).into_iter().collect()
    }

    async fn plan(&self, _context: &Context, mut request: PlanRequest) -> PlanResponse {
        let prior = request.prior.clone();
        value::plan_value_base64(&prior, &request.config, &mut request.planned);
        let revision = match ApplyReason::from_plan(&prior, &request.planned, &request.private) {
            ApplyReason::OnlyClusterAttributeChanged | ApplyReason::OwnershipLost => prior.get(KEY.revision()).clone(),
            ApplyReason::Create | ApplyReason::OwnArgumentsChanged | ApplyReason::ClusterDataReplaced => Value::Unknown,
        };
        request.planned.set(KEY.revision(), revision);
        let warning = Box::pin(self.warn_if_imported_value_differs(&request)).await;
        let mut response = plan_id_and_replacement(&self.connections, ENTITY_KIND, request);
        response.diagnostics.extend(warning);
        response
    }

    async fn plan_destroy(&self, _context: &Context, prior: &Value, private: Vec<u8>) -> (Vec<u8>, Diagnostics) {
        plan_destroy(&self.connections, ENTITY_KIND, prior, &private).await
    }

    async fn read(&self, _context: &Context, request: ReadRequest) -> ReadResponse {
        let result = self.refresh(&request).await;
        let description = format!("The key {}", key_name(&request.state));
        refresh_response(&self.connections, &description, request, result).await
    }

    async fn create(&self, _context: &Context, request: ApplyRequest) -> ApplyResponse {
        self.create_or_update(request).await
    }

    async fn update(&self, _context: &Context, request: ApplyRequest) -> ApplyResponse {
        self.create_or_update(request).await
    }

    async fn delete(&self, _context: &Context, request: ApplyRequest) -> ApplyResponse {
        let delete = self.delete_key(&request.prior, &request.private);
        let description = format!("The key {}", key_name(&request.prior));
        delete_or_forget(&self.connections, ENTITY_KIND, &description, &request, delete).await
    }
}
