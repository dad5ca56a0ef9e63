//! An attribute whose value Terraform does not store, as seen by a Terraform with and without support for write-only
//! attributes.

use terraform_provider_etcd::plugin::block::DynResource;
use terraform_provider_etcd::plugin::codec::{decode, encode, object_type_of_attributes};
use terraform_provider_etcd::plugin::private_state_format;
use terraform_provider_etcd::plugin::proto::tfplugin6::{
    self as pb, apply_resource_change, configure_provider, generate_resource_config, get_provider_schema,
    import_resource_state, plan_resource_change, read_resource, upgrade_resource_state,
};
use terraform_provider_etcd::plugin::value::Value;

use crate::client::{Client, client_for, path_text, summaries};
use crate::write_only_provider::{TENANT_TYPE_NAME, TenantResource, WriteOnlyProvider, schema};

/// Simulates Terraform for one resource: whether it leaves write-only values out, and what its state file would
/// contain.
struct SimulatedTerraform {
    client: Client,
    supports_write_only: bool,
    state: Value,
    private_state: bytes::Bytes,
}

fn encode_resource(value: &Value) -> Option<pb::DynamicValue> {
    Some(encode(value, &object_type_of_attributes(&schema().attributes)).unwrap())
}

fn decode_resource(message: Option<&pb::DynamicValue>) -> Value {
    decode(message.expect("a value"), &object_type_of_attributes(&schema().attributes)).unwrap()
}

/// A complete configuration of the fake resource.
fn config(place: &str, rooms: &[&str], note: &str) -> Value {
    let room = |name: &&str| ((*name).to_owned(), Value::object([("size", Value::Null)]));
    let rooms = Value::Map(rooms.iter().map(room).collect());
    let place = Value::object([("name", place.into()), ("rooms", rooms), ("key", "hush".into())]);
    decode_resource(encode_resource(&Value::object([("place", place), ("note", note.into())])).as_ref())
}

impl SimulatedTerraform {
    async fn new(supports_write_only: bool) -> Self {
        let mut all = Self {
            client: client_for(WriteOnlyProvider(vec![DynResource::new_box(TenantResource)])).await,
            supports_write_only,
            state: Value::Null,
            private_state: bytes::Bytes::new(),
        };
        let request = configure_provider::Request { client_capabilities: all.capabilities(), ..Default::default() };
        all.client.configure_provider(request).await.unwrap();
        all
    }

    fn capabilities(&self) -> Option<pb::ClientCapabilities> {
        self.supports_write_only
            .then(|| pb::ClientCapabilities { write_only_attributes_allowed: true, ..Default::default() })
    }

    /// Continues with the same state in a new process.
    async fn with_new_provider_process(self) -> Self {
        Self { state: self.state, private_state: self.private_state, ..Self::new(self.supports_write_only).await }
    }

    fn assert_write_only_is_null(&self, value: &Value) {
        if self.supports_write_only {
            assert!(value.entry("place").is_null(), "what is write-only is null");
        }
    }

    async fn plan(&mut self, config: &Value) -> plan_resource_change::Response {
        // Terraform's merge: computed values stay as before. Write-only values are null, if Terraform supports them.
        let mut proposed = config.clone();
        for name in ["seen", "place_revision", "place_carried"] {
            if !config.is_null() {
                proposed.set_entry(name, self.state.entry(name).clone());
            }
        }
        if self.supports_write_only && !config.is_null() {
            proposed.set_entry("place", Value::Null);
        }
        let request = plan_resource_change::Request {
            type_name: TENANT_TYPE_NAME.into(),
            prior_state: encode_resource(&self.state),
            proposed_new_state: encode_resource(&proposed),
            config: encode_resource(config),
            prior_private: self.private_state.clone(),
            client_capabilities: self.capabilities(),
            ..Default::default()
        };
        let response = self.client.plan_resource_change(request).await.unwrap().into_inner();
        assert_eq!(response.diagnostics, []);
        self.assert_write_only_is_null(&decode_resource(response.planned_state.as_ref()));
        response
    }

    async fn apply(&mut self, config: &Value, plan: plan_resource_change::Response) {
        let planned = decode_resource(plan.planned_state.as_ref());
        let request = apply_resource_change::Request {
            type_name: TENANT_TYPE_NAME.into(),
            prior_state: encode_resource(&self.state),
            planned_state: encode_resource(&planned),
            config: encode_resource(config),
            planned_private: plan.planned_private,
            ..Default::default()
        };
        let response = self.client.apply_resource_change(request).await.unwrap().into_inner();
        assert_eq!(response.diagnostics, []);
        self.state = decode_resource(response.new_state.as_ref());
        self.private_state = response.private;
        if !planned.is_null() {
            let (revision, now) = (planned.entry("place_revision"), self.state.entry("place_revision"));
            assert!(revision.is_unknown() || revision == now, "as planned");
            self.assert_write_only_is_null(&self.state);
        }
    }

    async fn plan_and_apply(&mut self, config: &Value) {
        let plan = self.plan(config).await;
        self.apply(config, plan).await;
    }

    async fn refresh(&mut self) -> Vec<pb::Diagnostic> {
        let request = read_resource::Request {
            type_name: TENANT_TYPE_NAME.into(),
            current_state: encode_resource(&self.state),
            private: self.private_state.clone(),
            client_capabilities: self.capabilities(),
            ..Default::default()
        };
        let response = self.client.read_resource(request).await.unwrap().into_inner();
        self.state = decode_resource(response.new_state.as_ref());
        self.private_state = response.private;
        self.assert_write_only_is_null(&self.state);
        response.diagnostics
    }

    /// Loads a state as JSON of the previous or the current version, through the provider's state upgrade.
    async fn upgrade_state(&mut self, json: serde_json::Value) {
        let request = upgrade_resource_state::Request {
            type_name: TENANT_TYPE_NAME.into(),
            version: 0,
            raw_state: Some(pb::RawState { json: serde_json::to_vec(&json).unwrap().into(), ..Default::default() }),
        };
        let response = self.client.upgrade_resource_state(request).await.unwrap().into_inner();
        assert_eq!(response.diagnostics, []);
        self.state = decode_resource(response.upgraded_state.as_ref());
        self.assert_write_only_is_null(&self.state);
    }

    async fn assert_empty_plan(&mut self, config: &Value) {
        let plan = self.plan(config).await;
        assert_eq!(decode_resource(plan.planned_state.as_ref()), self.state);
    }

    async fn destroy(&mut self) {
        self.plan_and_apply(&Value::Null).await;
        assert!(self.state.is_null());
    }
}

/// The state of a provider version that still stored the value.
fn previous_state() -> serde_json::Value {
    serde_json::json!({
        "place": { "name": "main", "rooms": { "a": { "size": 1 } }, "key": null }, "note": "n", "seen": "main with 1"
    })
}

#[tokio::test]
async fn the_schema_marks_the_attribute_as_write_only() {
    let mut terraform = SimulatedTerraform::new(true).await;
    let request = get_provider_schema::Request {};
    let schemas = terraform.client.get_provider_schema(request).await.unwrap().into_inner();
    let block = schemas.resource_schemas[TENANT_TYPE_NAME].block.clone().unwrap();
    let write_only: Vec<&str> =
        block.attributes.iter().filter(|one| one.write_only).map(|one| one.name.as_str()).collect();
    assert_eq!(write_only, ["place"]);
}

#[tokio::test]
async fn the_lifecycle_works_with_and_without_write_only_support() {
    for knows in [true, false] {
        let mut terraform = SimulatedTerraform::new(knows).await;
        let first = config("main", &["a"], "n");
        terraform.plan_and_apply(&first).await;
        assert_eq!(terraform.state.entry("seen"), &"main with 1".into());
        let revision = terraform.state.entry("place_revision").clone();
        assert!(revision.as_str().is_some_and(|text| text.starts_with("main, 1 room, ")));
        assert_eq!(terraform.state.at_path(&["place", "key"]), &Value::Null);

        let mut terraform = terraform.with_new_provider_process().await;
        terraform.assert_empty_plan(&first).await;
        assert_eq!(terraform.refresh().await, []);
        terraform.assert_empty_plan(&first).await;

        // Another place is a change, and shows as one; another note is not one of the place.
        let mut terraform = terraform.with_new_provider_process().await;
        let second = config("main", &["a", "b"], "n");
        let plan = terraform.plan(&second).await;
        let planned = decode_resource(plan.planned_state.as_ref());
        assert!(planned.entry("place_revision").as_str().is_some_and(|text| text.starts_with("main, 2 rooms, ")));
        assert_eq!(plan.requires_replace, []);
        let plan = terraform.plan(&config("main", &["a"], "other")).await;
        assert_eq!(decode_resource(plan.planned_state.as_ref()).entry("place_revision"), &revision);

        // Saved, and applied by another process.
        let plan = terraform.plan(&second).await;
        let mut terraform = terraform.with_new_provider_process().await;
        terraform.apply(&second, plan).await;
        assert_eq!(terraform.state.entry("seen"), &"main with 2".into());
        terraform.assert_empty_plan(&second).await;

        let (remembered, own) = private_state_format::decode(&terraform.private_state);
        assert_eq!(own, b"cru");
        let back = private_state_format::encode(&remembered, b"cr");
        let mut terraform =
            SimulatedTerraform { private_state: back.into(), ..terraform.with_new_provider_process().await };
        terraform.destroy().await;
    }
}

#[tokio::test]
async fn changes_of_the_value_can_be_ignored() {
    let mut terraform = SimulatedTerraform::new(true).await;
    terraform.plan_and_apply(&config("main", &["a"], "n")).await;
    let revision = terraform.state.entry("place_revision").clone();
    // For `ignore_changes` Terraform puts what the state has into the configuration.
    let mut ignoring = config("main", &["a", "b"], "n");
    ignoring.set_entry("place", Value::Null);
    terraform.assert_empty_plan(&ignoring).await;
    ignoring.set_entry("note", "other");
    terraform.plan_and_apply(&ignoring).await;
    assert_eq!(terraform.state.entry("seen"), &"main with 1".into());
    assert_eq!(terraform.state.entry("place_revision"), &revision);
}

#[tokio::test]
async fn a_replacement_names_an_attribute_that_terraform_sees() {
    for (knows, paths) in [(true, ["place_revision"]), (false, [".place"])] {
        let mut terraform = SimulatedTerraform::new(knows).await;
        terraform.plan_and_apply(&config("main", &["a"], "n")).await;
        let plan = terraform.plan(&config("main", &["a", "b"], "move")).await;
        let found: Vec<String> = plan.requires_replace.iter().map(path_text).collect();
        assert_eq!(found[0].trim_start_matches('.'), paths[0].trim_start_matches('.'));
    }
}

#[tokio::test]
async fn a_state_of_the_previous_version_keeps_working() {
    for knows in [true, false] {
        let first = config("main", &["a"], "n");
        for refresh in [true, false] {
            let mut terraform = SimulatedTerraform::new(knows).await;
            terraform.private_state = b"cr".as_slice().into();
            terraform.upgrade_state(previous_state()).await;
            terraform.upgrade_state(state_as_json(&terraform.state)).await;
            if refresh {
                terraform.private_state = b"c".as_slice().into();
                terraform.refresh().await;
            }
            if knows {
                assert_eq!(terraform.state.entry("place_carried").is_null(), refresh);
                terraform.assert_empty_plan(&first).await;
            }
            // A destroy without a refresh, by another process.
            let mut gone = SimulatedTerraform {
                state: terraform.state.clone(),
                private_state: terraform.private_state.clone(),
                ..SimulatedTerraform::new(knows).await
            };
            gone.destroy().await;
            // A change.
            terraform.plan_and_apply(&config("main", &["a", "b"], "n")).await;
            assert_eq!(terraform.state.entry("seen"), &"main with 2".into());
            assert!(terraform.state.entry("place_carried").is_null());
            terraform.assert_empty_plan(&config("main", &["a", "b"], "n")).await;
        }
    }
}

/// A state as a state file has it.
fn state_as_json(state: &Value) -> serde_json::Value {
    terraform_provider_etcd::plugin::value::from_value(state).unwrap()
}

#[tokio::test]
async fn another_terraform_takes_over_the_state() {
    let first = config("main", &["a"], "n");
    for knows in [true, false] {
        let mut terraform = SimulatedTerraform::new(knows).await;
        terraform.plan_and_apply(&first).await;
        let (state, private) = (state_as_json(&terraform.state), terraform.private_state.clone());
        let mut other = SimulatedTerraform::new(!knows).await;
        other.private_state = private;
        other.upgrade_state(state).await;
        assert_eq!(other.refresh().await, []);
        other.assert_empty_plan(&first).await;
        assert_eq!(other.state.entry("place").is_null(), !knows);
    }
}

#[tokio::test]
async fn a_replacement_deletes_the_old_object_with_its_old_value() {
    let mut terraform = SimulatedTerraform::new(true).await;
    terraform.plan_and_apply(&config("old", &["a"], "n")).await;
    terraform.refresh().await;
    let desired = config("new", &["a", "b"], "n");
    let first = terraform.plan(&desired).await;
    assert!(!first.requires_replace.is_empty());
    // Terraform plans again, as for a create, with what that plan gave.
    let old = terraform.state.clone();
    terraform.state = Value::Null;
    terraform.private_state = first.planned_private;
    let create = terraform.plan(&desired).await;
    terraform.state = old;
    let delete = plan_resource_change::Response { planned_state: encode_resource(&Value::Null), ..create.clone() };
    terraform.apply(&Value::Null, delete).await;
    terraform.apply(&desired, create).await;
    assert_eq!(terraform.state.entry("seen"), &"new with 2".into());
    terraform.assert_empty_plan(&desired).await;
}

#[tokio::test]
async fn an_import_is_remembered_and_has_a_configuration() {
    let mut terraform = SimulatedTerraform::new(true).await;
    let request = import_resource_state::Request {
        type_name: TENANT_TYPE_NAME.into(),
        id: "main".into(),
        client_capabilities: terraform.capabilities(),
        ..Default::default()
    };
    let response = terraform.client.import_resource_state(request).await.unwrap().into_inner();
    let imported = &response.imported_resources[0];
    assert!(imported.identity.is_some());
    terraform.state = decode_resource(imported.state.as_ref());
    terraform.private_state = imported.private.clone();
    terraform.assert_write_only_is_null(&terraform.state);
    assert_eq!(terraform.refresh().await, []);
    let request = generate_resource_config::Request {
        type_name: TENANT_TYPE_NAME.into(),
        state: encode_resource(&terraform.state),
    };
    let response = terraform.client.generate_resource_config(request).await.unwrap().into_inner();
    let generated = decode_resource(response.config.as_ref());
    assert_eq!(generated.at_path(&["place", "name"]), &"main".into());
    assert!(generated.entry("place_revision").is_null());
}

#[tokio::test]
async fn a_lost_value_comes_from_the_configuration() {
    let first = config("main", &["a"], "n");
    let mut terraform = SimulatedTerraform::new(true).await;
    terraform.plan_and_apply(&first).await;
    terraform.private_state = bytes::Bytes::new();
    let output = terraform.refresh().await;
    assert_eq!(summaries(&output), ["houses_tenant: the state lacks place"]);

    // A destroy has no configuration.
    let request = plan_resource_change::Request {
        type_name: TENANT_TYPE_NAME.into(),
        prior_state: encode_resource(&terraform.state),
        proposed_new_state: encode_resource(&Value::Null),
        config: encode_resource(&Value::Null),
        ..Default::default()
    };
    let response = terraform.client.plan_resource_change(request).await.unwrap().into_inner();
    assert_eq!(summaries(&response.diagnostics), ["houses_tenant: the state lacks place"]);

    let plan = terraform.plan(&first).await;
    assert_ne!(decode_resource(plan.planned_state.as_ref()), terraform.state, "there is something to do");
    terraform.apply(&first, plan).await;
    terraform.assert_empty_plan(&first).await;
    assert_eq!(terraform.refresh().await, []);
}
