//! Tests the state that each block returns after an update fails on every server.

use std::collections::BTreeSet;
use std::sync::Arc;

use proptest::prelude::*;
use tokio_util::sync::CancellationToken;

use crate::blocks::resource::cluster::ClusterResource;
use crate::blocks::resource::k3s_cluster::K3sClusterResource;
use crate::blocks::resource::member::MemberResource;
use crate::blocks::resource::server::ServerResource;
use crate::config::model::private_state::{PrivateFlag, PrivateState};
use crate::fleet::servers::connections::Connections;
use crate::plugin::block::{ApplyRequest, ApplyResponse, Context, DynResource, Resource};
use crate::plugin::value::Value;

const SERVER_NAMES: [&str; 5] = ["a1", "b1", "c1", "d1", "e1"];

/// A server whose private address depends on the number `apply`, so that each apply changes it.
fn server(name: &str, apply: usize) -> Value {
    let place = SERVER_NAMES.iter().position(|other| *other == name).unwrap_or_default();
    Value::object([
        ("name", name.into()),
        ("network", "A".into()),
        ("private_address", format!("10.0.{apply}.{place}").into()),
        ("peer_port", 2380.into()),
        ("client_port", 2379.into()),
        ("host_key", Value::Null),
    ])
}

/// The state of a bootstrapped cluster with these servers, with values that depend on the number `apply`.
fn bootstrapped_cluster(servers: &BTreeSet<String>, apply: usize) -> Value {
    let each = |of: &dyn Fn(&str) -> Value| Value::Map(servers.iter().map(|name| (name.clone(), of(name))).collect());
    Value::object([
        ("id", "main".into()),
        ("name", "main".into()),
        ("token", "t".into()),
        ("domain", "main.etcd.internal".into()),
        ("tls", Value::object([("enabled", false.into())])),
        ("founding", "founded".into()),
        ("servers", each(&|name| server(name, apply))),
        ("members", each(&|name| format!("view of {name}, {apply}").into())),
        ("rules", each(&|name| format!("rules of {name}, {apply}").into())),
        ("addresses", Value::Map([].into())),
        ("restored", Value::Null),
    ])
}

/// Runs an update of `block` and asserts that it fails. It reaches no server, since the provider is not configured.
fn run_failing_update(
    block: &(impl Resource + ?Sized),
    prior: &Value,
    planned: &Value,
    private: &[u8],
) -> ApplyResponse {
    let request = ApplyRequest {
        prior: prior.clone(),
        planned: planned.clone(),
        config: planned.clone(),
        private: private.to_vec(),
    };
    let context = Context { stop: CancellationToken::new() };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let response = runtime.expect("a runtime").block_on(block.update(&context, request));
    assert!(response.diagnostics.has_errors(), "{planned:?}");
    response
}

fn any_server_names() -> impl Strategy<Value = BTreeSet<String>> {
    proptest::sample::subsequence(SERVER_NAMES.to_vec(), 1..=SERVER_NAMES.len())
        .prop_map(|names| names.into_iter().map(str::to_owned).collect())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    /// After an update that reached no server, each view keeps its prior value. A server stays in the state if its
    /// member may have a vote.
    #[test]
    fn a_failed_update_keeps_the_state_of_a_cluster(before in any_server_names(), after in any_server_names(), k3s in any::<bool>()) {
        let connections = Arc::new(Connections::default());
        let (block, by_server): (Box<DynResource<'static>>, _) = match k3s {
            true => (DynResource::new_box(K3sClusterResource::new(connections)), "rules"),
            false => (DynResource::new_box(ClusterResource::new(connections)), "members"),
        };
        let (prior, planned) = (bootstrapped_cluster(&before, 1), bootstrapped_cluster(&after, 2));
        let state = run_failing_update(&*block, &prior, &planned, b"").state;
        for name in &before {
            prop_assert_eq!(state.at_path(&[by_server, name]), prior.at_path(&[by_server, name]));
            prop_assert!(!state.at_path(&["servers", name]).is_null(), "{} is lost", name);
        }
        for name in after.difference(&before) {
            prop_assert!(state.at_path(&[by_server, name]).is_null(), "{} has a view", name);
        }
        if !before.is_subset(&after) {
            prop_assert_eq!(state, prior);
        }
    }
}

#[test]
fn a_failed_update_keeps_the_state_of_a_member_and_a_server() {
    let connections = Arc::new(Connections::default());
    let names = BTreeSet::from(["a1".to_owned(), "b1".to_owned()]);
    let member = |version: &str, apply| {
        Value::object([
            ("id", "main/a1".into()),
            ("server", "a1".into()),
            ("cluster", bootstrapped_cluster(&names, apply)),
            ("version", version.into()),
            ("service", "running".into()),
        ])
    };
    let prior = member("3.6.15", 1);
    let planned = member("3.6.16", 2);
    let response = run_failing_update(&MemberResource::new(Arc::clone(&connections)), &prior, &planned, b"unreached");
    assert_eq!(response.state, prior);
    assert!(
        PrivateState::decode(&response.private).has_flag(PrivateFlag::PeerAddressesNotWritten),
        "the next plan would not show what is still to be done"
    );
    let response = run_failing_update(&ServerResource::new(connections), &server("a1", 1), &server("a1", 2), b"");
    assert_eq!(response.state, server("a1", 1));
}
