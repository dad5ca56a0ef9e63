//! Configurations of the release keep working: today's schema has all that its schema had, but for the listed breaks.

use std::sync::Arc;

use serde_json::{Value as Json, json};
use terraform_provider_etcd::plugin::rpc_handlers::Service;
use terraform_provider_etcd::provider::provider;

use crate::terraform::{Workspace, combined_output};

/// Each has its upgrade step in the changelog.
const DOCUMENTED_BREAKS: [&str; 0] = [];

/// The differences between two schemas that would break a configuration, each as a path with its reason.
fn breaking_changes(at: &str, old: &Json, new: &Json) -> Vec<String> {
    let Some(parts) = old.as_object() else {
        return Vec::new();
    };
    if new.is_null() {
        return vec![format!("{at}: is gone")];
    }
    let mut found = Vec::new();
    for flag in ["required", "sensitive", "write_only", "required_for_import"] {
        if new[flag] == true && old[flag] != true {
            found.push(format!("{at}: became {flag}"));
        }
    }
    if (old["optional"] == true || old["required"] == true) && new["optional"] != true && new["required"] != true {
        found.push(format!("{at}: can't be set"));
    }
    let types = |parameters: &Json| -> Vec<Json> {
        parameters.as_array().into_iter().flatten().map(|one| one["type"].clone()).collect()
    };
    let is_other =
        ["type", "nesting_mode", "return_type"].iter().any(|name| !old[name].is_object() && old[name] != new[name]);
    if is_other || types(&old["parameters"]) != types(&new["parameters"]) {
        found.push(format!("{at}: has another type"));
    }
    for (name, attribute) in new["attributes"].as_object().into_iter().flatten() {
        if attribute["required"] == true && old["attributes"][name].is_null() {
            found.push(format!("{at}.{name}: is new and required"));
        }
    }
    found.extend(parts.iter().flat_map(|(name, part)| breaking_changes(&format!("{at}.{name}"), part, &new[name])));
    found
}

#[test]
fn each_kind_of_breaking_change_is_found() {
    let of = |attribute: Json| json!({ "attributes": { "a": attribute } });
    let old = of(json!({ "type": "string", "optional": true }));
    assert_eq!(breaking_changes("", &old, &old), [""; 0]);
    for new in [
        Json::Null,
        json!({ "type": "number", "optional": true }),
        json!({ "type": "string", "required": true }),
        json!({ "type": "string", "computed": true }),
        json!({ "type": "string", "optional": true, "sensitive": true }),
        json!({ "type": "string", "optional": true, "write_only": true }),
    ] {
        assert_eq!(breaking_changes("", &old, &of(new.clone())).len(), 1, "{new}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_schema_has_all_that_the_release_had() {
    let Some(workspace) = Workspace::with_provider("crossnet/etcd", Service::new(Arc::new(provider()))).await else {
        return;
    };
    let source = "terraform {\n required_providers { etcd = { source = \"crossnet/etcd\" } }\n}\n";
    std::fs::write(workspace.dir.path().join("main.tf"), source).unwrap();
    // Terraform lists actions and list resources from 1.14 on.
    let printed = workspace.run_terraform_version("1.15", &["providers", "schema", "-json"]).await;
    let now: Json = serde_json::from_slice(&printed.stdout).unwrap_or_else(|_| panic!("{}", combined_output(&printed)));
    let old = std::fs::read_to_string(etcd_lab::Fixture::unpack("release").join("schema.json")).unwrap();
    let old: Json = serde_json::from_str(&old).unwrap();
    let of_provider = |all: &Json| all["provider_schemas"]["registry.terraform.io/crossnet/etcd"].clone();
    assert_eq!(breaking_changes("", &of_provider(&old), &of_provider(&now)), DOCUMENTED_BREAKS);
}
