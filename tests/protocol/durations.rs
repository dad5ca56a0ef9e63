//! No text in any attribute causes an internal error in a block, and every duration has bounds that its error names.

use proptest::prelude::*;
use proptest::test_runner::{Config, TestRunner};
use terraform_provider_etcd::plugin::block::{
    Action as _, DataSource as _, EphemeralResource as _, ListResource as _, Provider as _, Resource as _,
};
use terraform_provider_etcd::plugin::codec::{encode, object_type_of_attributes};
use terraform_provider_etcd::plugin::proto::tfplugin6::{
    self as pb, configure_provider, plan_resource_change, validate_action_config, validate_data_resource_config,
    validate_ephemeral_resource_config, validate_list_resource_config, validate_provider_config,
    validate_resource_config,
};
use terraform_provider_etcd::plugin::schema::{Attribute, AttributeKind, Presence, Schema, Type};
use terraform_provider_etcd::plugin::value::{Number, Value};
use terraform_provider_etcd::provider::provider;

use crate::client::{Client, client_for, path_text};

/// The kind of a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BlockKind {
    Provider,
    Resource,
    DataSource,
    Ephemeral,
    Action,
    List,
}

pub(crate) struct Block {
    pub kind: BlockKind,
    pub name: &'static str,
    pub schema: Schema,
}

pub(crate) fn blocks() -> Vec<Block> {
    let provider = provider();
    let block = |kind, name, schema| Block { kind, name, schema };
    let mut all = vec![block(BlockKind::Provider, "provider", provider.schema())];
    all.extend(provider.resources().iter().map(|one| block(BlockKind::Resource, one.name(), one.schema())));
    all.extend(provider.data_sources().iter().map(|one| block(BlockKind::DataSource, one.name(), one.schema())));
    all.extend(provider.ephemeral_resources().iter().map(|one| block(BlockKind::Ephemeral, one.name(), one.schema())));
    all.extend(provider.actions().iter().map(|one| block(BlockKind::Action, one.name(), one.schema())));
    all.extend(provider.list_resources().iter().map(|one| block(BlockKind::List, one.name(), one.schema())));
    all
}

/// The path of every string attribute that a user may set, including those in nested objects.
pub(crate) fn string_attribute_paths(attributes: &[Attribute]) -> Vec<Vec<&'static str>> {
    attribute_paths_of_type(attributes, &Type::String)
}

pub(crate) fn attribute_paths_of_type(attributes: &[Attribute], of: &Type) -> Vec<Vec<&'static str>> {
    let mut all = Vec::new();
    for one in attributes.iter().filter(|one| one.presence != Presence::Computed) {
        match &one.kind {
            AttributeKind::Plain(own) if own == of => all.push(vec![one.name]),
            // Users don't write the attributes in `cluster` by hand.
            AttributeKind::SingleNested(nested) if one.name != "cluster" => {
                all.extend(attribute_paths_of_type(nested, of).into_iter().map(|rest| [vec![one.name], rest].concat()));
            }
            _ => {}
        }
    }
    all
}

/// A configuration with `value` at the attribute path `way`. Other required attributes are unknown, and the rest are
/// null.
pub(crate) fn minimal_config_with(attributes: &[Attribute], way: &[&str], value: impl Into<Value>) -> Value {
    minimal_config_with_value(attributes, way, &value.into())
}

fn minimal_config_with_value(attributes: &[Attribute], way: &[&str], given: &Value) -> Value {
    let entries = attributes.iter().map(|one| {
        let value = match (&one.kind, way) {
            (AttributeKind::SingleNested(nested), [name, rest @ ..]) if *name == one.name && !rest.is_empty() => {
                minimal_config_with_value(nested, rest, given)
            }
            (_, [name]) if *name == one.name => given.clone(),
            _ if one.presence == Presence::Required => Value::Unknown,
            _ => Value::Null,
        };
        (one.name.to_owned(), value)
    });
    Value::Map(entries.collect())
}

pub(crate) async fn validation_diagnostics(client: &mut Client, block: &Block, config: &Value) -> Vec<pb::Diagnostic> {
    let config = Some(encode(config, &object_type_of_attributes(&block.schema.attributes)).unwrap());
    let name = block.name.to_owned();
    match block.kind {
        BlockKind::Provider => {
            let request = validate_provider_config::Request { config };
            client.validate_provider_config(request).await.unwrap().into_inner().diagnostics
        }
        BlockKind::Resource => {
            let client_capabilities =
                Some(pb::ClientCapabilities { write_only_attributes_allowed: true, ..Default::default() });
            let request = validate_resource_config::Request { type_name: name, config, client_capabilities };
            client.validate_resource_config(request).await.unwrap().into_inner().diagnostics
        }
        BlockKind::DataSource => {
            let request = validate_data_resource_config::Request { type_name: name, config };
            client.validate_data_resource_config(request).await.unwrap().into_inner().diagnostics
        }
        BlockKind::Ephemeral => {
            let request = validate_ephemeral_resource_config::Request { type_name: name, config };
            client.validate_ephemeral_resource_config(request).await.unwrap().into_inner().diagnostics
        }
        BlockKind::Action => {
            let request = validate_action_config::Request { action_type: name, config };
            client.validate_action_config(request).await.unwrap().into_inner().diagnostics
        }
        BlockKind::List => {
            let request = validate_list_resource_config::Request { type_name: name, config, ..Default::default() };
            client.validate_list_resource_config(request).await.unwrap().into_inner().diagnostics
        }
    }
}

/// The diagnostics from planning the block, if it has a plan, or from configuring the provider.
pub(crate) async fn plan_diagnostics(client: &mut Client, block: &Block, config: &Value) -> Vec<pb::Diagnostic> {
    let r#type = object_type_of_attributes(&block.schema.attributes);
    let encoded = |value: &Value| Some(encode(value, &r#type).unwrap());
    match block.kind {
        BlockKind::Resource => {
            let request = plan_resource_change::Request {
                type_name: block.name.to_owned(),
                prior_state: encoded(&Value::Null),
                proposed_new_state: encoded(config),
                config: encoded(config),
                ..Default::default()
            };
            client.plan_resource_change(request).await.unwrap().into_inner().diagnostics
        }
        BlockKind::Provider => {
            let client_capabilities =
                Some(pb::ClientCapabilities { write_only_attributes_allowed: true, ..Default::default() });
            let request =
                configure_provider::Request { config: encoded(config), client_capabilities, ..Default::default() };
            client.configure_provider(request).await.unwrap().into_inner().diagnostics
        }
        _ => Vec::new(),
    }
}

#[tokio::test]
async fn every_duration_has_bounds() {
    let mut client = client_for(provider()).await;
    let mut durations = Vec::new();
    for block in blocks() {
        for way in string_attribute_paths(&block.schema.attributes) {
            let config = minimal_config_with(&block.schema.attributes, &way, "soon");
            let output = validation_diagnostics(&mut client, &block, &config).await;
            if !output.iter().any(|one| one.detail.contains("is not a duration")) {
                continue;
            }
            let name = format!("{} {}", block.name, way.join("."));
            for text in ["584554530872y", "1ns 99999999999999999999d", "18446744073709551615s", "106751991167300d"] {
                let config = minimal_config_with(&block.schema.attributes, &way, text);
                let output = validation_diagnostics(&mut client, &block, &config).await;
                let named = output.iter().find(|one| one.detail.contains("it has to be from"));
                let named = named.unwrap_or_else(|| panic!("{name} = {text}: {output:?}"));
                let at = path_text(named.attribute.as_ref().expect("an attribute"));
                assert!(format!(".{}", way.join(".")).starts_with(&at) && !at.is_empty(), "{name}: {at}");
            }
            durations.push(name);
        }
    }
    insta::assert_snapshot!(durations.join("\n"));
}

#[tokio::test]
async fn a_keep_alive_of_half_a_second_is_refused() {
    let mut client = client_for(provider()).await;
    let block = blocks().remove(0);
    for (text, right) in [("500ms", false), ("0s", false), ("1s", false), ("2s", true), ("1h", true), ("61m", false)] {
        let config = minimal_config_with(&block.schema.attributes, &["ssh", "keep_alive"], text);
        let output = validation_diagnostics(&mut client, &block, &config).await;
        assert_eq!(output.is_empty(), right, "{text}: {output:?}");
        assert!(output.iter().all(|one| one.detail.contains("from 2s to 1h")), "{output:?}");
    }
}

#[test]
fn no_text_causes_an_internal_error() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let texts_to_try = prop_oneof![
        3 => "[0-9]{1,22} ?(ns|us|ms|s|m|h|d|w|M|y|years)?( ?[0-9]{1,20}(s|h|y))?",
        1 => ".{0,30}",
    ];
    let config = Config { cases: 24, failure_persistence: None, ..Config::default() };
    let mut client = runtime.block_on(client_for(provider()));
    let blocks = blocks();
    let mut runner = TestRunner::new(config);
    let outcome = runner.run(&texts_to_try, |text| {
        let mut client = client.clone();
        for block in &blocks {
            for way in string_attribute_paths(&block.schema.attributes) {
                let config = minimal_config_with(&block.schema.attributes, &way, text.as_str());
                let output = runtime.block_on(async {
                    let mut output = validation_diagnostics(&mut client, block, &config).await;
                    output.extend(plan_diagnostics(&mut client, block, &config).await);
                    output
                });
                let inside = output.iter().find(|one| one.summary.contains("internal error in the provider"));
                prop_assert!(inside.is_none(), "{} {way:?} = {text:?}: {inside:?}", block.name);
            }
        }
        Ok(())
    });
    outcome.unwrap();
    runtime.block_on(async { client.get_metadata(pb::get_metadata::Request::default()).await.unwrap() });
}

#[tokio::test]
async fn no_number_causes_an_internal_error() {
    let mut client = client_for(provider()).await;
    let decimal = |digits: &str| Value::Number(Number::Decimal(digits.to_owned()));
    let mut numbers: Vec<Value> = [0, 1, -1, 5, i64::MAX, i64::MIN, 1 << 40].map(Value::from).into();
    numbers.extend([0.5.into(), decimal("1e300"), decimal("18446744073709551616"), decimal("-1e300")]);
    for block in blocks() {
        for way in attribute_paths_of_type(&block.schema.attributes, &Type::Number) {
            for number in &numbers {
                let config = minimal_config_with(&block.schema.attributes, &way, number.clone());
                let mut output = validation_diagnostics(&mut client, &block, &config).await;
                output.extend(plan_diagnostics(&mut client, &block, &config).await);
                let inside = output.iter().find(|one| one.summary.contains("internal error in the provider"));
                assert!(inside.is_none(), "{} {way:?} = {number:?}: {inside:?}", block.name);
            }
        }
    }
}
