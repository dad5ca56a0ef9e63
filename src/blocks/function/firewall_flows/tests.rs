use super::*;

fn server(network: &str, private: &str, public: impl Into<Value>) -> Value {
    Value::object([("network", network.into()), ("private_address", private.into()), ("public_address", public.into())])
}

fn three_servers(public_of_b1: impl Into<Value>) -> Value {
    Value::object([
        ("a1", server("a", "10.0.0.11", "203.0.113.11")),
        ("a2", server("a", "10.0.0.12", "203.0.113.12")),
        ("b1", server("b", "10.0.0.11", public_of_b1)),
    ])
}

fn flow_keys(flows: &Value) -> Vec<&str> {
    flows.as_map().unwrap().keys().map(String::as_str).collect()
}

#[test]
fn each_pair_has_a_flow_by_the_address_that_its_network_uses() {
    let flows = PeerFlowsFunction.call(&[three_servers("203.0.113.21")]).unwrap();
    assert_eq!(
        flow_keys(&flows),
        [
            "a1 peer from a2",
            "a1 peer from b1",
            "a2 peer from a1",
            "a2 peer from b1",
            "b1 peer from a1",
            "b1 peer from a2"
        ]
    );
    let near = flows.get("a1 peer from a2");
    assert_eq!(near.get("source_cidr").as_str(), Some("10.0.0.12/32"));
    assert_eq!(near.get("address").as_str(), Some("10.0.0.11"));
    let far = flows.get("a1 peer from b1");
    assert_eq!(far.get("source_cidr").as_str(), Some("203.0.113.21/32"));
    assert_eq!(far.get("address").as_str(), Some("203.0.113.11"));
    assert_eq!(far.get("port").as_i64(), Some(2380));
}

#[test]
fn the_keys_are_known_before_the_machines_have_addresses() {
    let known = PeerFlowsFunction.call(&[three_servers("203.0.113.21")]).unwrap();
    let planned = PeerFlowsFunction.call(&[three_servers(Value::Unknown)]).unwrap();
    assert_eq!(flow_keys(&known), flow_keys(&planned));
    assert!(planned.get("a1 peer from b1").get("source_cidr").is_unknown());
    assert!(planned.get("b1 peer from a1").get("address").is_unknown());
    assert!(planned.get("a1 peer from a2").is_wholly_known());
    assert!(PeerFlowsFunction.call(&[Value::Unknown]).unwrap().is_unknown());
    let mut servers = three_servers("203.0.113.21");
    servers.set("b1", Value::Unknown);
    assert!(PeerFlowsFunction.call(&[servers]).unwrap().is_unknown());
}

#[test]
fn flows_from_behind_a_nat_use_its_egress_addresses() {
    let mut servers = three_servers("203.0.113.21");
    let mut b1 = servers.get("b1").clone();
    b1.set("egress_addresses", Value::List(vec!["203.0.113.29".into(), "2001:db8::9".into()]));
    servers.set("b1", b1);
    let flows = PeerFlowsFunction.call(&[servers]).unwrap();
    let source = |key: &str| flows.get(key).get("source_cidr").clone();
    assert_eq!(source("a1 peer from b1").as_str(), Some("203.0.113.29/32"));
    assert_eq!(source("a1 peer from b1 (2)").as_str(), Some("2001:db8::9/128"));
    assert_eq!(source("b1 peer from a1").as_str(), Some("203.0.113.11/32"));
}

#[test]
fn a_server_without_public_address_can_t_be_reached_from_another_network() {
    for b1 in [three_servers(Value::Null), {
        let mut servers = three_servers(Value::Null);
        servers.set("a1", server("a", "10.0.0.11", Value::Unknown));
        servers
    }] {
        let error = PeerFlowsFunction.call(&[b1]).unwrap_err();
        assert!(error.message.contains("b1"), "{}", error.message);
    }
}

#[test]
fn an_outbound_only_server_connects_to_the_others() {
    let mut servers = three_servers(Value::Null);
    let mut b1 = servers.get("b1").clone();
    b1.set("outbound_only", true);
    b1.set("peer_port", 2390);
    servers.set("b1", b1);
    let flows = PeerFlowsFunction.call(&[servers]).unwrap();
    assert_eq!(
        flow_keys(&flows),
        [
            "a1 link from b1",
            "a1 peer from a2",
            "a1 peer from b1",
            "a2 link from b1",
            "a2 peer from a1",
            "a2 peer from b1"
        ]
    );
    let link = flows.get("a1 link from b1");
    assert_eq!(link.get("source_cidr").as_str(), Some("0.0.0.0/0"));
    assert_eq!(link.get("port").as_i64(), Some(2382));
}

#[test]
fn clients_and_ssh_come_from_the_ranges_that_are_given() {
    let mut servers = three_servers("203.0.113.21");
    let mut a1 = servers.get("a1").clone();
    a1.set("ssh", Value::object([("port", 2222.into())]));
    servers.set("a1", a1);
    let sources = Value::object([("ssh", Value::object([("office", "198.51.100.0/24".into())]))]);
    let flows = AccessFlowsFunction.call(&[servers.clone(), sources]).unwrap();
    assert_eq!(flow_keys(&flows), ["a1 ssh from office", "a2 ssh from office", "b1 ssh from office"]);
    assert_eq!(flows.get("a1 ssh from office").get("port").as_i64(), Some(2222));
    assert_eq!(flows.get("a2 ssh from office").get("port").as_i64(), Some(22));
    let error = AccessFlowsFunction.call(&[servers, Value::object([("web", Value::object([]))])]).unwrap_err();
    assert_eq!(error.argument_index, Some(1));
}

#[test]
fn k3s_servers_need_more_ports_than_those_of_etcd() {
    let flows = K3sFlowsFunction.call(&[three_servers("203.0.113.21")]).unwrap();
    let to_b1 = flows.as_map().unwrap().values().filter(|flow| flow.get("to").as_str() == Some("b1"));
    assert_eq!(to_b1.count(), 2 * 5 + 2);
    assert_eq!(flows.get("b1 wireguard from a1").get("protocol").as_str(), Some("udp"));
}

#[test]
fn a_k3s_agent_has_no_etcd_flows_and_no_api_port() {
    let node = |network: &str, last: u8, agent: bool| {
        Value::object([
            ("network", network.into()),
            ("private_address", format!("10.0.0.{last}").into()),
            ("public_address", format!("203.0.113.{last}").into()),
            ("agent", agent.into()),
        ])
    };
    let with_agent = |nodes: Value| -> Vec<String> {
        let flows = K3sFlowsFunction.call(&[nodes]).unwrap();
        flows.as_map().unwrap().keys().filter(|key| key.contains("w1") && !key.contains("b1")).cloned().collect()
    };
    let near = [("a1", node("a", 1, false)), ("w1", node("a", 2, true))];
    let expected = [
        "a1 kubelet from w1",
        "a1 kubernetes from w1",
        "a1 vxlan from w1",
        "a1 wireguard from w1",
        "w1 kubelet from a1",
        "w1 pod-kubelet from w1",
        "w1 vxlan from a1",
        "w1 wireguard from a1",
    ];
    assert_eq!(with_agent(Value::object(near.clone())), expected);
    let across = with_agent(Value::object([near[0].clone(), near[1].clone(), ("b1", node("b", 3, false))]));
    assert!(across.contains(&"a1 kubernetes from w1 (public)".to_owned()), "{across:?}");
}

#[test]
fn a_server_with_a_changing_address_may_connect_from_anywhere() {
    let flows = PeerFlowsFunction.call(&[three_servers("home.example.net")]).unwrap();
    let from = flows.get("a1 peer from b1");
    assert_eq!(from.get("source_cidr").as_str(), Some("0.0.0.0/0"));
    let to = flows.get("b1 peer from a1");
    assert_eq!(to.get("address").as_str(), Some("home.example.net"));
}

#[test]
fn k3s_opens_no_port_of_etcd_to_an_outbound_only_server() {
    let mut servers = three_servers(Value::Null);
    let mut b1 = servers.get("b1").clone();
    b1.set("outbound_only", true);
    b1.set("peer_port", 2390);
    servers.set("b1", b1);
    let flows = K3sFlowsFunction.call(&[servers]).unwrap();
    let mut from_b1 = flow_keys(&flows);
    from_b1.retain(|key| key.starts_with("a1") && key.ends_with("from b1"));
    assert_eq!(from_b1, ["a1 kubernetes from b1", "a1 link from b1", "a1 wireguard from b1"]);
}

#[test]
fn a_null_source_has_no_flow() {
    let ssh = Value::object([("office", "198.51.100.0/24".into()), ("home", Value::Null)]);
    let sources = Value::object([("ssh", ssh), ("client", Value::Null)]);
    let flows = AccessFlowsFunction.call(&[three_servers("203.0.113.21"), sources]).unwrap();
    assert_eq!(flow_keys(&flows), ["a1 ssh from office", "a2 ssh from office", "b1 ssh from office"]);
}
