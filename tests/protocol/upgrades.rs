//! States that earlier releases wrote, in `states/<version>`: nothing of them is lost, and a plan that was empty is empty.
//!
//! `upgrades::an_older_provider_is_followed` of the acceptance tests writes such a folder.

use std::path::PathBuf;
use std::sync::Arc;

use serde_json::Value as Json;
use terraform_provider_etcd::plugin::codec::{attributes_type, decode};
use terraform_provider_etcd::plugin::proto::tfplugin6::{self as pb, upgrade_resource_state};
use terraform_provider_etcd::plugin::service::Service;
use terraform_provider_etcd::plugin::value::from_value;
use terraform_provider_etcd::provider::provider;

use crate::client::client_of;
use crate::terraform::{Workspace, text};

fn states() -> Vec<PathBuf> {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/protocol/states");
    let found = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let found: Vec<PathBuf> = found.collect();
    assert!(!found.is_empty());
    found
}

/// The paths of the values that `before` has and `after` lacks.
fn lost(at: &str, before: &Json, after: &Json) -> Vec<String> {
    match (before, after) {
        (Json::Null, _) => Vec::new(),
        (Json::Object(before), Json::Object(_)) => {
            let parts = before.iter();
            parts
                .flat_map(|(name, part)| lost(&format!("{at}.{name}"), part, &after[name]))
                .collect()
        }
        (before, after) if before == after => Vec::new(),
        _ => vec![at.to_owned()],
    }
}

#[tokio::test]
async fn nothing_of_an_older_state_is_lost() {
    let provider = provider();
    let mut client = client_of(self::provider()).await;
    for folder in states() {
        let state = std::fs::read_to_string(folder.join("terraform.tfstate")).unwrap();
        let state: Json = serde_json::from_str(&state).unwrap();
        let mut kinds = 0;
        for resource in state["resources"]
            .as_array()
            .unwrap()
            .iter()
            .filter(|one| one["mode"] == "managed")
        {
            let name = resource["type"].as_str().unwrap();
            let schema = terraform_provider_etcd::plugin::block::Provider::resources(&provider)
                .iter()
                .find(|block| block.name() == name)
                .unwrap_or_else(|| panic!("there is no {name} any more"))
                .schema();
            kinds += 1;
            for instance in resource["instances"].as_array().unwrap() {
                let request = upgrade_resource_state::Request {
                    type_name: name.into(),
                    version: instance["schema_version"].as_i64().unwrap(),
                    raw_state: Some(pb::RawState {
                        json: instance["attributes"].to_string().into(),
                        ..Default::default()
                    }),
                };
                let answer = client.upgrade_resource_state(request).await.unwrap().into_inner();
                assert_eq!(answer.diagnostics, [], "{name}");
                let after = decode(
                    answer.upgraded_state.as_ref().unwrap(),
                    &attributes_type(&schema.attributes),
                )
                .unwrap();
                let mut lost = lost(name, &instance["attributes"], &from_value::<Json>(&after).unwrap());
                // They are in `peers` now, which the next test compares.
                lost.retain(|one| !(one.starts_with("etcd_cluster.members.") && one.ends_with(".addresses")));
                assert!(lost.is_empty(), "{}: {lost:?}", folder.display());
            }
        }
        assert!(kinds > 2);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plan_for_an_older_state_is_empty() {
    for folder in states() {
        let Some(workspace) = Workspace::of("crossnet/etcd", Service::new(Arc::new(provider()))).await else {
            return;
        };
        for file in ["main.tf", "terraform.tfstate"] {
            std::fs::copy(folder.join(file), workspace.folder.path().join(file)).unwrap();
        }
        // No server is there to be looked at.
        let plan = [
            "plan",
            "-refresh=false",
            "-detailed-exitcode",
            "-no-color",
            "-input=false",
        ];
        let plan = workspace.terraform(&plan).await;
        assert_eq!(plan.status.code(), Some(0), "{}: {}", folder.display(), text(&plan));
    }
}
