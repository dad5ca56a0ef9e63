//! States that earlier builds wrote, in `tests/fixtures`: nothing of them is lost, and their plan disturbs nothing.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use etcd_lab::Fixture;
use serde_json::{Value as Json, json};
use terraform_provider_etcd::plugin::block::{Provider, Resource as _};
use terraform_provider_etcd::plugin::codec::{decode, encode, object_type_of_attributes};
use terraform_provider_etcd::plugin::proto::tfplugin6::{self as pb, apply_resource_change, upgrade_resource_state};
use terraform_provider_etcd::plugin::rpc_handlers::Service;
use terraform_provider_etcd::plugin::value::{Value, from_value};
use terraform_provider_etcd::provider::provider;

use crate::client::{client_for, summaries};
use crate::terraform::{Workspace, combined_output};

/// The fixtures of etcd clusters, with their names.
fn etcd_fixtures() -> Vec<(String, Fixture)> {
    let names = Fixture::names().into_iter().filter(|name| !name.starts_with("k3s"));
    let found = Vec::from_iter(names.map(|name| (name.clone(), Fixture::unpack(&name))));
    assert!(!found.is_empty());
    found
}

/// The paths of the values that `before` has and `after` lacks.
fn lost_value_paths(at: &str, before: &Json, after: &Json) -> Vec<String> {
    match (before, after) {
        (Json::Null, _) => Vec::new(),
        (Json::Object(before), Json::Object(_)) => {
            let parts = before.iter();
            parts.flat_map(|(name, part)| lost_value_paths(&format!("{at}.{name}"), part, &after[name])).collect()
        }
        (before, after) if before == after => Vec::new(),
        _ => vec![at.to_owned()],
    }
}

#[tokio::test]
async fn nothing_of_an_older_state_is_lost() {
    let provider = provider();
    let mut client = client_for(self::provider()).await;
    for (fixture, dir) in etcd_fixtures() {
        let state = std::fs::read_to_string(dir.join("terraform.tfstate")).unwrap();
        let state: Json = serde_json::from_str(&state).unwrap();
        let mut kinds = 0;
        for resource in state["resources"].as_array().unwrap().iter().filter(|one| one["mode"] == "managed") {
            let name = resource["type"].as_str().unwrap();
            let schema = Provider::resources(&provider)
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
                let response = client.upgrade_resource_state(request).await.unwrap().into_inner();
                assert_eq!(response.diagnostics, [], "{name}");
                let after =
                    decode(response.upgraded_state.as_ref().unwrap(), &object_type_of_attributes(&schema.attributes))
                        .unwrap();
                let mut after = from_value::<Json>(&after).unwrap();
                // A write-only `cluster` waits there until the next refresh.
                if let Some(cluster) = instance["attributes"]["cluster"]["name"].as_str() {
                    assert!(after["cluster_carried_over"].as_str().unwrap().contains(cluster), "{name}");
                    after["cluster"] = instance["attributes"]["cluster"].clone();
                }
                let lost = lost_value_paths(name, &instance["attributes"], &after);
                assert!(lost.is_empty(), "{}: {lost:?}", fixture);
            }
        }
        assert!(kinds > 2);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plan_for_an_older_state_replaces_nothing_and_restarts_only_for_compaction() {
    // The plan of a state with machine identities connects to its servers. Acceptance tests make those plans in the
    // lab.
    let needs_servers =
        |dir: &Fixture| std::fs::read_to_string(dir.join("terraform.tfstate")).unwrap().contains("machine_revision");
    for (fixture, dir) in etcd_fixtures().into_iter().filter(|(_, dir)| !needs_servers(dir)) {
        let Some(workspace) = Workspace::with_provider("crossnet/etcd", Service::new(Arc::new(provider()))).await
        else {
            return;
        };
        for file in ["main.tf", "terraform.tfstate"] {
            std::fs::copy(dir.join(file), workspace.dir.path().join(file)).unwrap();
        }
        // No server is there to be observed.
        let plan = ["plan", "-refresh=false", "-no-color", "-input=false"];
        let plan = workspace.run_terraform(&plan).await;
        let output = format!("{}: {}", fixture, combined_output(&plan));
        assert!(plan.status.success() && output.contains("0 to add") && output.contains("0 to destroy"), "{output}");
        // These clusters have no compaction, and get it with a restart that the plan shows.
        let begins_to_compact = output.contains("begins to compact");
        let drops_a_value =
            output.lines().any(|line| line.contains("-> null") && !line.contains("cluster_carried_over"));
        assert!(output.contains("restarts") == begins_to_compact && !drops_a_value, "{output}");
        // The cluster gains attributes. Other blocks change only where their state has the whole cluster.
        assert!(fixture == "schema-0" || begins_to_compact || output.contains(" 1 to change"), "{output}");
    }
}

const MEMBER_TYPE_NAME: &str = "etcd_member";
/// The state fixture of release 0.1.0, whose members have schema version 0.
const OLDEST_FIXTURE: &str = "0.1.0";

fn oldest_state() -> Json {
    serde_json::from_str(&std::fs::read_to_string(Fixture::unpack(OLDEST_FIXTURE).join("terraform.tfstate")).unwrap())
        .unwrap()
}

/// The instances of `etcd_member` in a state, which are a1, b1 and c1.
fn member_instances(state: &mut Json) -> &mut Json {
    let mut resources = state["resources"].as_array_mut().unwrap().iter_mut();
    &mut resources.find(|one| one["type"] == MEMBER_TYPE_NAME).unwrap()["instances"]
}

#[tokio::test]
async fn a_legacy_drift_sentence_about_adoption_refuses_the_delete() {
    let provider = provider();
    let blocks = Provider::resources(&provider);
    let schema = blocks.iter().find(|block| block.name() == MEMBER_TYPE_NAME).unwrap().schema();
    let r#type = object_type_of_attributes(&schema.attributes);
    let mut client = client_for(self::provider()).await;
    let mut member = member_instances(&mut oldest_state())[0].take();
    for (sentence, code) in [
        ("runs the member; it was not taken over yet", "not-adopted"),
        ("ran the member; it is being taken over", "adoption-begun"),
        ("says something that no version wrote", "not-adopted"),
    ] {
        member["attributes"]["drift"] = json!({ "etcd.service": sentence });
        let request = upgrade_resource_state::Request {
            type_name: MEMBER_TYPE_NAME.into(),
            version: 0,
            raw_state: Some(pb::RawState { json: member["attributes"].to_string().into(), ..Default::default() }),
        };
        let response = client.upgrade_resource_state(request).await.unwrap().into_inner();
        assert_eq!(response.diagnostics, []);
        let after = decode(response.upgraded_state.as_ref().unwrap(), &r#type).unwrap();
        assert_eq!(
            from_value::<Json>(&after).unwrap()["drift"],
            json!({ "etcd.service": format!("{code}: {sentence}") })
        );

        // No refresh comes between, as with `-refresh=false`.
        let request = apply_resource_change::Request {
            type_name: MEMBER_TYPE_NAME.into(),
            prior_state: response.upgraded_state,
            planned_state: Some(encode(&Value::Null, &r#type).unwrap()),
            config: Some(encode(&Value::Null, &r#type).unwrap()),
            planned_private: STANDARD.decode(member["private"].as_str().unwrap()).unwrap().into(),
            ..Default::default()
        };
        let response = client.apply_resource_change(request).await.unwrap().into_inner();
        assert_eq!(summaries(&response.diagnostics), ["Member a1 was not adopted yet"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_legacy_drift_sentence_lets_a_member_join_again() {
    let Some(workspace) = Workspace::with_provider("crossnet/etcd", Service::new(Arc::new(provider()))).await else {
        return;
    };
    let mut state = oldest_state();
    let all = member_instances(&mut state);
    all[0]["attributes"]["drift"] = json!({ "member list": "was removed from the cluster" });
    all[1]["attributes"]["drift"] = json!({ "/var/lib/etcd/main": "holds no data of a member" });
    all[2]["attributes"]["drift"] = json!({ "/var/lib/etcd/main": "says something that no version wrote" });
    let ids = [0, 1, 2].map(|index| all[index]["attributes"]["member_id"].to_string());
    let dir = workspace.dir.path();
    std::fs::copy(Fixture::unpack(OLDEST_FIXTURE).join("main.tf"), dir.join("main.tf")).unwrap();
    std::fs::write(dir.join("terraform.tfstate"), state.to_string()).unwrap();

    let plan = ["plan", "-refresh=false", "-no-color", "-input=false"];
    let plan = combined_output(&workspace.run_terraform(&plan).await);
    assert!(plan.contains("0 to add, 4 to change, 0 to destroy"), "{plan}");
    let joins = ids.map(|id| plan.contains(&format!("{id} -> (known after apply)")));
    assert_eq!(joins, [true, true, false], "{plan}");
    assert!(plan.contains("unknown: says something"), "{plan}");
}
