//! A fake provider whose resource takes a whole other object as a write-only argument.

use async_trait::async_trait;
use terraform_provider_etcd::plugin::block::{
    ApplyRequest, ApplyResponse, Context, DynDataSource, DynResource, Function, ImportRequest, ImportResponse,
    PlanRequest, PlanResponse, Provider, ReadRequest, ReadResponse, Resource,
};
use terraform_provider_etcd::plugin::diagnostics::Diagnostics;
use terraform_provider_etcd::plugin::path::Path;
use terraform_provider_etcd::plugin::schema::{Attribute, AttributeKind, CompanionAttributeNames, Schema};
use terraform_provider_etcd::plugin::value::Value;

pub(crate) const TENANT_TYPE_NAME: &str = "houses_tenant";

pub(crate) fn schema() -> Schema {
    let next = CompanionAttributeNames {
        revision_label_attribute: "name",
        revision_text_attribute: "place_revision",
        state_upgrade_carry_over_attribute: "place_carried",
        attribute_whose_changes_are_ignored: "weather",
        renewed_map_attribute: None,
    };
    let place = vec![
        Attribute::string("name").required().requires_replace(),
        Attribute::new("rooms", AttributeKind::MapNested(vec![Attribute::number("size").default(1)])),
        Attribute::string("key").write_only().sensitive(),
    ];
    Schema {
        version: 0,
        description: "A tenant.",
        attributes: vec![
            Attribute::object("place", place).required().write_only_kept_in_private_state(next),
            Attribute::string("note"),
            Attribute::string("seen").computed().use_state_for_unknown(),
            Attribute::string("place_revision").computed().use_state_for_unknown(),
            Attribute::string("place_carried").computed().sensitive(),
        ],
    }
}

/// A fake provider for tests of write-only values that are remembered in private state.
#[derive(Default)]
pub(crate) struct WriteOnlyProvider(pub Vec<Box<DynResource<'static>>>);

#[async_trait]
impl Provider for WriteOnlyProvider {
    fn schema(&self) -> Schema {
        Schema::default()
    }
    async fn validate(&self, _: &Value) -> Diagnostics {
        Diagnostics::new()
    }
    async fn configure(&self, _: &Context, _: &Value) -> Diagnostics {
        Diagnostics::new()
    }
    fn resources(&self) -> &[Box<DynResource<'static>>] {
        &self.0
    }
    fn data_sources(&self) -> &[Box<DynDataSource<'static>>] {
        &[]
    }
    fn functions(&self) -> &[Box<dyn Function>] {
        &[]
    }
}

/// A fake resource that does not know what Terraform stores. It reports the `place` argument that it received in the
/// attribute `seen`, and fails without one.
pub(crate) struct TenantResource;

fn describe_place(block: &Value) -> String {
    let name = block.at_path(&["place", "name"]).as_str().expect("a place");
    let rooms = block.at_path(&["place", "rooms"]).as_map().map_or(0, |rooms| rooms.len());
    format!("{name} with {rooms}")
}

fn applied_response(mut state: Value, private: &[u8], what: u8) -> ApplyResponse {
    state.set_entry("seen", describe_place(&state));
    let own = [private, &[what]].concat();
    ApplyResponse { state, private: own, diagnostics: Diagnostics::new() }
}

impl Resource for TenantResource {
    fn name(&self) -> &'static str {
        TENANT_TYPE_NAME
    }
    fn schema(&self) -> Schema {
        schema()
    }
    fn identity_attributes(&self) -> Vec<Attribute> {
        vec![Attribute::string("name").required()]
    }
    fn identity_from_state(&self, state: &Value) -> Value {
        Value::object([("name", state.at_path(&["place", "name"]).clone())])
    }
    async fn read(&self, _: &Context, request: ReadRequest) -> ReadResponse {
        describe_place(&request.state);
        ReadResponse {
            state: request.state,
            private: [&request.private, &b"r"[..]].concat(),
            diagnostics: Diagnostics::new(),
        }
    }
    async fn plan(&self, _: &Context, mut request: PlanRequest) -> PlanResponse {
        if !request.prior.is_null() {
            describe_place(&request.prior);
        }
        if request.prior != request.planned {
            request.planned.set_entry("seen", Value::Unknown);
        }
        let moved = request.config.entry("note").as_str() == Some("move");
        PlanResponse {
            planned: request.planned,
            requires_replace: moved.then(|| Path::from_attribute("place")).into_iter().collect(),
            private: request.private,
            diagnostics: Diagnostics::new(),
        }
    }
    async fn create(&self, _: &Context, request: ApplyRequest) -> ApplyResponse {
        assert_eq!(request.config.at_path(&["place", "key"]), &"hush".into());
        applied_response(request.planned, &request.private, b'c')
    }
    async fn update(&self, _: &Context, request: ApplyRequest) -> ApplyResponse {
        describe_place(&request.prior);
        applied_response(request.planned, &request.private, b'u')
    }
    async fn delete(&self, _: &Context, request: ApplyRequest) -> ApplyResponse {
        describe_place(&request.prior);
        assert_eq!(request.private, b"cr");
        ApplyResponse::for_delete(request.prior, request.private, Diagnostics::new())
    }
    async fn import(&self, _: &Context, request: ImportRequest) -> ImportResponse {
        let name = request.id.unwrap_or_default();
        let place = Value::object([("name", name.into()), ("rooms", Value::object([]))]);
        let state = Value::object([("place", place), ("seen", "s".into())]);
        Ok((state, Diagnostics::new())).into()
    }
}
