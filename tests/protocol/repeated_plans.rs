//! With `-minimal-refresh`, Terraform plans a changed resource twice in one process.

use serde_json::{Value as Json, json};
use terraform_provider_etcd::plugin::block::{Provider, Resource as _};
use terraform_provider_etcd::plugin::codec::{decode, encode, object_type_of_attributes};
use terraform_provider_etcd::plugin::private_state_format;
use terraform_provider_etcd::plugin::proto::tfplugin6::{self as pb, plan_resource_change, upgrade_resource_state};
use terraform_provider_etcd::plugin::value::Value;
use terraform_provider_etcd::provider::provider;

use crate::client::summaries;
use crate::process::during_plan;

/// The attributes of a member in a state that has its whole `cluster`.
fn member() -> Json {
    let state = std::fs::read_to_string(etcd_lab::Fixture::unpack("schema-0").join("terraform.tfstate")).unwrap();
    let state: Json = serde_json::from_str(&state).unwrap();
    let members = state["resources"].as_array().unwrap().iter().find(|one| one["type"] == "etcd_member");
    members.unwrap()["instances"][0]["attributes"].clone()
}

/// Plans one change for each of the objects. Returns the summaries of each plan's diagnostics.
async fn plan_each(type_name: &str, attributes: Json, change: (&str, Value), objects: &[&str]) -> Vec<String> {
    plan_each_with(&[], type_name, attributes, change, objects).await
}

/// An object that is tainted, or that the refresh did not find.
const NO_PRIOR_STATE: &str = "";

async fn plan_each_with(
    options: &[&str],
    type_name: &str,
    attributes: Json,
    (name, new_value): (&str, Value),
    objects: &[&str],
) -> Vec<String> {
    let provider = provider();
    let schema = Provider::resources(&provider).iter().find(|block| block.name() == type_name).unwrap().schema();
    let value_type = object_type_of_attributes(&schema.attributes);
    during_plan(options, async |client| {
        let request = upgrade_resource_state::Request {
            type_name: type_name.into(),
            version: 0,
            raw_state: Some(pb::RawState { json: attributes.to_string().into(), ..Default::default() }),
        };
        let prior_state = client.upgrade_resource_state(request).await.unwrap().into_inner().upgraded_state;
        let mut changed = decode(prior_state.as_ref().unwrap(), &value_type).unwrap().as_map().unwrap().clone();
        changed.insert(name.to_owned(), new_value);
        // The cluster is write-only, so a plan without a prior state has it only from the configuration.
        if objects.contains(&NO_PRIOR_STATE) {
            let cluster = ["name", "token"].map(|key| (key, Value::from(attributes["cluster"][key].as_str().unwrap())));
            changed.insert("cluster".to_owned(), Value::object(cluster));
        }
        let config = encode(&Value::Map(changed), &value_type).ok();
        let mut results = Vec::new();
        for object in objects {
            let request = plan_resource_change::Request {
                type_name: type_name.into(),
                prior_state: match *object {
                    NO_PRIOR_STATE => encode(&Value::Null, &value_type).ok(),
                    _ => prior_state.clone(),
                },
                proposed_new_state: config.clone(),
                config: config.clone(),
                prior_private: match *object {
                    NO_PRIOR_STATE => String::new().into(),
                    _ => {
                        let remembered = [("cluster".to_owned(), attributes["cluster"].clone())].into();
                        let own = json!({ "version": 1, "object": object }).to_string();
                        private_state_format::encode(&remembered, own.as_bytes()).into()
                    }
                },
                ..Default::default()
            };
            results.push(
                summaries(&client.plan_resource_change(request).await.unwrap().into_inner().diagnostics).join("; "),
            );
        }
        results
    })
    .await
}

#[tokio::test]
async fn a_second_plan_is_no_second_block() {
    let key = json!({ "cluster": member()["cluster"], "id": "main/k", "key": "k", "value": "old" });
    assert_eq!(
        plan_each("etcd_key", key, ("value", "new".into()), &["0a", "0a", "0b"]).await,
        ["", "", "Two blocks manage one key"]
    );
    let prefix = json!({ "cluster": member()["cluster"], "id": "main//p/", "prefix": "/p/", "values": {} });
    assert_eq!(
        plan_each(
            "etcd_key_prefix",
            prefix,
            ("values", Value::object([("k", Value::from("new"))])),
            &["0a", "0a", "0b"]
        )
        .await,
        ["", "", "Two blocks manage the same keys"]
    );
}

#[tokio::test]
async fn a_second_plan_repeats_the_warnings_of_the_first() {
    let plans = plan_each("etcd_member", member(), ("version", "3.7.5".into()), &["0a", "0a", "0b"]).await;
    let warns: Vec<bool> = plans.iter().map(|summaries| summaries.contains("converts its data")).collect();
    assert_eq!(warns, [true, true, false], "{plans:?}");
}

#[tokio::test]
async fn a_second_plan_without_a_prior_state_is_no_second_block() {
    let key = json!({ "cluster": member()["cluster"], "id": "main/k", "key": "k", "value": "old" });
    let prefix = json!({ "cluster": member()["cluster"], "id": "main//p/", "prefix": "/p/", "values": {} });
    for (type_name, attributes, change) in [
        ("etcd_key", key, ("value", Value::from("new"))),
        ("etcd_key_prefix", prefix, ("values", Value::object([("k", Value::from("new"))]))),
    ] {
        let plan = async |options: &[&str], objects: [&str; 2]| {
            plan_each_with(options, type_name, attributes.clone(), change.clone(), &objects).await.concat()
        };
        for first in [NO_PRIOR_STATE, "0a"] {
            assert_eq!(plan(&["-minimal-refresh"], [first, NO_PRIOR_STATE]).await, "");
            let summaries = plan(&[], [first, NO_PRIOR_STATE]).await;
            assert!(summaries.starts_with("Two blocks manage"), "{type_name} after {first:?}: {summaries}");
        }
        assert!(plan(&["-minimal-refresh"], ["0a", "0b"]).await.starts_with("Two blocks manage"));
    }
}
