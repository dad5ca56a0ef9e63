//! Requests while the provider's configuration is unknown, from a Terraform with and without support for deferrals.

use terraform_provider_etcd::plugin::block::{DataSource as _, EphemeralResource as _, Provider as _, Resource as _};
use terraform_provider_etcd::plugin::codec::{decode, encode, object_type_of_attributes};
use terraform_provider_etcd::plugin::proto::tfplugin6::{
    self as pb, configure_provider, deferred::Reason, import_resource_state, open_ephemeral_resource,
    plan_resource_change, read_data_source, read_resource,
};
use terraform_provider_etcd::plugin::schema::Schema;
use terraform_provider_etcd::plugin::value::Value;
use terraform_provider_etcd::provider::provider;

use crate::client::{Client, client_for, summaries};

const DEFERRAL_CAPABILITIES: Option<pb::ClientCapabilities> =
    Some(pb::ClientCapabilities { deferral_allowed: true, write_only_attributes_allowed: true });
const STATUS_TYPE_NAME: &str = "etcd_cluster_status";
const TUNNEL_TYPE_NAME: &str = "etcd_tunnel";

const IMPORT_ID: &str = r#"{"name":"main","servers":{"a1":{"network":"A","private_address":"192.0.2.11","ssh":{"host":"127.0.0.1","port":1}}}}"#;

fn encode_config<const N: usize>(schema: &Schema, given: [(&str, Value); N]) -> Option<pb::DynamicValue> {
    Some(encode(&Value::object(given), &object_type_of_attributes(&schema.attributes)).unwrap())
}

fn status_schema() -> Schema {
    provider().data_sources()[0].schema()
}

fn tunnel_schema() -> Schema {
    let provider = provider();
    let tunnel = provider.ephemeral_resources().iter().find(|one| one.name() == TUNNEL_TYPE_NAME);
    tunnel.unwrap().schema()
}

/// A cluster of one server where nothing listens.
fn unreachable_cluster() -> Value {
    let server = Value::object([
        ("name", "a1".into()),
        ("network", "A".into()),
        ("private_address", "192.0.2.11".into()),
        ("ssh", Value::object([("host", "127.0.0.1".into()), ("port", 1.into())])),
    ]);
    Value::object([
        ("name", "main".into()),
        ("token", "t".into()),
        ("domain", "main.etcd.internal".into()),
        ("servers", Value::object([("a1", server)])),
    ])
}

/// A client whose provider was given this private key.
async fn configured_client(private_key: Value) -> Client {
    let mut client = client_for(provider()).await;
    let ssh = Value::object([("user", "admin".into()), ("private_key", private_key)]);
    let request = configure_provider::Request {
        config: encode_config(&provider().schema(), [("ssh", ssh)]),
        ..Default::default()
    };
    let response = client.configure_provider(request).await.unwrap().into_inner();
    assert_eq!(response.diagnostics, []);
    client
}

async fn read_status(
    client: &mut Client,
    client_capabilities: Option<pb::ClientCapabilities>,
) -> read_data_source::Response {
    let request = read_data_source::Request {
        type_name: STATUS_TYPE_NAME.into(),
        config: encode_config(&status_schema(), [("cluster", unreachable_cluster())]),
        client_capabilities,
        ..Default::default()
    };
    client.read_data_source(request).await.unwrap().into_inner()
}

async fn open_tunnel(
    client: &mut Client,
    client_capabilities: Option<pb::ClientCapabilities>,
) -> open_ephemeral_resource::Response {
    let config = [("cluster", unreachable_cluster()), ("timeout", "1s".into())];
    let request = open_ephemeral_resource::Request {
        type_name: TUNNEL_TYPE_NAME.into(),
        config: encode_config(&tunnel_schema(), config),
        client_capabilities,
    };
    client.open_ephemeral_resource(request).await.unwrap().into_inner()
}

async fn import_cluster(
    client: &mut Client,
    client_capabilities: Option<pb::ClientCapabilities>,
) -> import_resource_state::Response {
    let request = import_resource_state::Request {
        type_name: "etcd_cluster".into(),
        id: IMPORT_ID.into(),
        client_capabilities,
        ..Default::default()
    };
    client.import_resource_state(request).await.unwrap().into_inner()
}

fn decode_status(response: &read_data_source::Response) -> Value {
    decode(response.state.as_ref().unwrap(), &object_type_of_attributes(&status_schema().attributes)).unwrap()
}

#[tokio::test]
async fn calls_to_servers_are_deferred_until_the_provider_is_configured() {
    let mut client = configured_client(Value::Unknown).await;
    let response = read_status(&mut client, DEFERRAL_CAPABILITIES).await;
    assert_eq!(response.diagnostics, []);
    let state = decode_status(&response);
    assert_eq!(response.deferred.unwrap().reason(), Reason::ProviderConfigUnknown);
    assert!(state.entry("healthy").is_unknown() && state.entry("members").is_unknown());
    assert_eq!(state.entry("cluster").entry("name").as_str(), Some("main"));
    let response = open_tunnel(&mut client, DEFERRAL_CAPABILITIES).await;
    assert_eq!(response.deferred.unwrap().reason(), Reason::ProviderConfigUnknown);
    assert_eq!((response.diagnostics, response.result), (Vec::new(), None));
    let response = import_cluster(&mut client, DEFERRAL_CAPABILITIES).await;
    assert_eq!(response.deferred.unwrap().reason(), Reason::ProviderConfigUnknown);
    assert_eq!((response.diagnostics, response.imported_resources), (Vec::new(), Vec::new()));
}

#[tokio::test]
async fn a_terraform_without_deferrals_gets_a_response_at_once() {
    let mut client = configured_client(Value::Unknown).await;
    let response = read_status(&mut client, None).await;
    assert_eq!(response.deferred, None);
    assert!(decode_status(&response).entry("healthy").is_null(), "nothing was asked");
    let state = decode_status(&response);
    let problems = state.entry("problems").as_list().unwrap_or_default();
    let problems: Vec<&str> = problems.iter().filter_map(Value::as_str).collect();
    assert!(problems.iter().any(|one| one.contains("configuration is not known yet")), "{problems:?}");
    let response = open_tunnel(&mut client, None).await;
    assert_eq!(response.deferred, None);
    assert_eq!(
        summaries(&response.diagnostics),
        ["The tunnel reaches no healthy member yet", "The tunnel is open to every local user"]
    );
    let response = import_cluster(&mut client, None).await;
    assert_eq!((response.deferred, response.imported_resources), (None, Vec::new()));
    let detail = &response.diagnostics[0].detail;
    assert!(detail.contains("configuration is not known yet"), "{detail}");
}

/// Terraform refreshes a cluster before it makes the bastion that the provider's configuration names.
#[tokio::test]
async fn a_refresh_keeps_the_state_until_the_configuration_is_known() {
    let mut client = configured_client(Value::Unknown).await;
    let resources = provider();
    let cluster_block = resources.resources().iter().find(|one| one.name() == "etcd_cluster");
    let schema = cluster_block.unwrap().schema();
    let mut server = unreachable_cluster().at_path(&["servers", "a1"]).clone();
    server.set_entry("peer_port", 2380);
    server.set_entry("client_port", 2379);
    let state = encode_config(
        &schema,
        [
            ("name", "main".into()),
            ("token", "t".into()),
            ("domain", "main.etcd.internal".into()),
            ("servers", Value::object([("a1", server)])),
        ],
    );
    let request =
        read_resource::Request { type_name: "etcd_cluster".into(), current_state: state, ..Default::default() };
    let response = client.read_resource(request).await.unwrap().into_inner();
    assert_eq!(summaries(&response.diagnostics), ["The plan did not check any server"]);
    let state = decode(&response.new_state.unwrap(), &object_type_of_attributes(&schema.attributes)).unwrap();
    assert_eq!(state.entry("name").as_str(), Some("main"));
}

#[tokio::test]
async fn nothing_is_deferred_without_a_reason() {
    // With a known configuration, nothing is deferred. Planning alone needs no server.
    let mut client = configured_client("no key".into()).await;
    assert_eq!(read_status(&mut client, DEFERRAL_CAPABILITIES).await.deferred, None);
    assert_eq!(open_tunnel(&mut client, DEFERRAL_CAPABILITIES).await.deferred, None);
    assert_eq!(import_cluster(&mut client, DEFERRAL_CAPABILITIES).await.deferred, None);
    let mut client = configured_client(Value::Unknown).await;
    let schema = provider().resources()[0].schema();
    let config = encode_config(
        &schema,
        [("name", "a1".into()), ("network", "A".into()), ("private_address", "127.0.0.1".into())],
    );
    let request = plan_resource_change::Request {
        type_name: "etcd_server".into(),
        prior_state: Some(encode(&Value::Null, &object_type_of_attributes(&schema.attributes)).unwrap()),
        proposed_new_state: config.clone(),
        config,
        client_capabilities: DEFERRAL_CAPABILITIES,
        ..Default::default()
    };
    let response = client.plan_resource_change(request).await.unwrap().into_inner();
    assert_eq!((response.deferred, response.diagnostics), (None, Vec::new()));
}
