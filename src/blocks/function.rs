//! The provider's functions: the pure code of [`crate::core::topology`], for use in configurations.

mod firewall_flows;

use std::collections::BTreeMap;

use crate::config::declare::{attributes, object};
use crate::config::model::{mocked_ports, server as model};
use crate::config::schema::server::SERVER;
use crate::core::topology::diagram::Diagram;
use crate::core::topology::{ClusterName, Domain, PeerAddressesOfServer, Scheme, ServerName, Topology};
use crate::plugin::block::{Function, FunctionError, Parameter};
use crate::plugin::codec::object_type_of_attributes;
use crate::plugin::diagnostics::Diagnostics;
use crate::plugin::path::Path;
use crate::plugin::schema::Type;
use crate::plugin::value::Value;

pub use firewall_flows::{AccessFlowsFunction, K3sFlowsFunction, PeerFlowsFunction};

// The positions of arguments, for errors.
const SERVERS_ARGUMENT: i64 = 0;
const VIEWER_ARGUMENT: i64 = 1;

pub struct InitialClusterFunction;

pub struct PeerAddressesFunction;

impl Function for InitialClusterFunction {
    fn name(&self) -> &'static str {
        "initial_cluster"
    }

    fn summary(&self) -> &'static str {
        "The initial-cluster string of one server"
    }

    fn description(&self) -> &'static str {
        "Returns etcd's `initial-cluster` for the server `viewer`, sorted by name. The peer URLs of `viewer` and of the servers in its network have \
         private addresses. All other peer URLs have public addresses. etcd derives its IDs from these URLs, so members that start with \
         different results report `cluster ID mismatch`. The function's page has a configuration that works."
    }

    fn parameters(&self) -> Vec<Parameter> {
        servers_and_viewer_parameters()
    }

    fn return_type(&self) -> Type {
        Type::String
    }

    fn call(&self, arguments: &[Value]) -> Result<Value, FunctionError> {
        Ok(match peer_addresses_from_arguments(arguments)? {
            Some(view) => view.initial_cluster_with_addresses.into(),
            None => Value::Unknown,
        })
    }
}

impl Function for PeerAddressesFunction {
    fn name(&self) -> &'static str {
        "peer_addresses"
    }

    fn summary(&self) -> &'static str {
        "The addresses that one server uses for the other servers"
    }

    fn description(&self) -> &'static str {
        "Returns a map of server names to the addresses that `viewer` uses for them: private addresses for itself and its network, and public \
         addresses for all other servers."
    }

    fn parameters(&self) -> Vec<Parameter> {
        servers_and_viewer_parameters()
    }

    fn return_type(&self) -> Type {
        Type::Map(Box::new(Type::String))
    }

    fn call(&self, arguments: &[Value]) -> Result<Value, FunctionError> {
        let Some(view) = peer_addresses_from_arguments(arguments)? else {
            return Ok(Value::Unknown);
        };
        let addresses = view.addresses.iter();
        let addresses: BTreeMap<String, Value> =
            addresses.map(|(name, address)| (name.to_string(), address.to_string().into())).collect();
        Ok(addresses.into())
    }
}

pub struct TopologyDiagramFunction;

attributes! {
    /// The result of the function `topology_diagram`: the same diagram as Mermaid and as SVG.
    struct DiagramFormats as DIAGRAMS {
        mermaid: String,
        svg: String,
    }
}

impl Function for TopologyDiagramFunction {
    fn name(&self) -> &'static str {
        "topology_diagram"
    }

    fn summary(&self) -> &'static str {
        "A diagram of the servers and of the addresses that they use for each other"
    }

    fn description(&self) -> &'static str {
        "Returns a diagram of the servers, and of the addresses that they use for each other. `mermaid` is a Mermaid flowchart. `svg` is a \
         self-contained image."
    }

    fn parameters(&self) -> Vec<Parameter> {
        vec![servers_parameter()]
    }

    fn return_type(&self) -> Type {
        object_type_of_attributes(&DIAGRAMS.attributes())
    }

    fn call(&self, arguments: &[Value]) -> Result<Value, FunctionError> {
        let [servers] = arguments else {
            return Err(FunctionError { message: "one argument is needed: servers".into(), argument_index: None });
        };
        let Some(topology) = parse_topology(servers)? else {
            return Ok(Value::Unknown);
        };
        let diagram = Diagram::from_topology(&topology, "Who dials whom");
        Ok(object!(DIAGRAMS { mermaid: diagram.to_mermaid(), svg: diagram.to_svg() }))
    }
}

fn servers_parameter() -> Parameter {
    Parameter {
        name: "servers",
        r#type: Type::Dynamic,
        description: "The servers by name. Use `etcd_server` objects, or objects with `network` and `private_address`. The objects can also have \
            `public_address` and `peer_port`. If an object has a `name`, it has to equal the key.",
        // An `etcd_server` has unknown attributes until it is created, and no result depends on those.
        allows_unknown: true,
    }
}

fn servers_and_viewer_parameters() -> Vec<Parameter> {
    vec![
        servers_parameter(),
        Parameter {
            name: "viewer",
            r#type: Type::String,
            description: "The server that uses the addresses: a key of `servers`.",
            allows_unknown: false,
        },
    ]
}

/// The addresses that one server uses for all servers, from the function arguments `servers` and `viewer`. `None` while
/// an address is unknown.
fn peer_addresses_from_arguments(arguments: &[Value]) -> Result<Option<PeerAddressesOfServer>, FunctionError> {
    let [servers, viewer] = arguments else {
        return Err(FunctionError {
            message: "two arguments are needed: servers and viewer".into(),
            argument_index: None,
        });
    };
    let viewer = ServerName::parse(viewer.as_str().unwrap_or_default())
        .map_err(|error| argument_error(VIEWER_ARGUMENT, error.to_string()))?;
    let Some(topology) = parse_topology(servers)? else {
        return Ok(None);
    };
    topology
        .peer_addresses_used_by(&viewer)
        .map(Some)
        .map_err(|error| argument_error(VIEWER_ARGUMENT, error.to_string()))
}

fn argument_error(index: i64, message: String) -> FunctionError {
    FunctionError { message, argument_index: Some(index) }
}

/// Parses and validates a function's argument `servers` as a topology. `None` while an address is unknown.
fn parse_topology(servers: &Value) -> Result<Option<Topology>, FunctionError> {
    if servers.is_unknown() || servers.as_map().is_some_and(|entries| entries.values().any(Value::is_unknown)) {
        return Ok(None);
    }
    let Some(entries) = servers.as_map() else {
        return Err(argument_error(
            SERVERS_ARGUMENT,
            "a map of servers by name is needed, such as etcd_server.this with for_each".into(),
        ));
    };

    let mut topology_servers = Vec::new();
    let mut diagnostics = Diagnostics::new();
    for (key, entry) in entries {
        let mut entry = mocked_ports::server_without_mocked_ports(entry);
        match entry.get(SERVER.name()) {
            Value::Null => entry.set(SERVER.name(), key.as_str()),
            Value::String(name) if name != key => {
                return Err(argument_error(
                    SERVERS_ARGUMENT,
                    format!("the server under the key {key:?} is named {name:?}: use the name as the key"),
                ));
            }
            _ => {}
        }
        for field in [SERVER.network(), SERVER.private_address()] {
            if entry.get(field).is_null() {
                return Err(argument_error(SERVERS_ARGUMENT, format!("the server {key:?} has no {field}")));
            }
        }
        match model::to_topology_server(&entry, &Path::root().key(key), &mut diagnostics) {
            Some(server) => topology_servers.push(server),
            None if diagnostics.has_errors() => break,
            None => return Ok(None),
        }
    }
    if let Some(problem) = diagnostics.iter().next() {
        let path = problem.path.as_ref().map(ToString::to_string).unwrap_or_default();
        return Err(argument_error(SERVERS_ARGUMENT, format!("{path}: {}", problem.detail)));
    }

    // No function's result depends on the cluster's name or domain.
    let cluster = ClusterName::parse("etcd").map_err(|error| argument_error(SERVERS_ARGUMENT, error.to_string()))?;
    let domain = Domain::default_for_cluster(&cluster);
    let topology = Topology::new(cluster, domain, Scheme::Https, topology_servers);
    topology.map(Some).map_err(|errors| {
        let errors: Vec<String> = errors.iter().map(ToString::to_string).collect();
        argument_error(SERVERS_ARGUMENT, errors.join("; "))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn servers() -> Value {
        let server = |network: &str, private: &str, public: &str| {
            Value::object([
                ("network", network.into()),
                ("private_address", private.into()),
                ("public_address", public.into()),
            ])
        };
        Value::object([
            ("a1", server("a", "10.0.0.11", "203.0.113.11")),
            ("b1", server("b", "10.0.0.11", "203.0.113.21")),
        ])
    }

    #[test]
    fn each_viewer_has_its_own_initial_cluster() {
        let of = |viewer: &str| InitialClusterFunction.call(&[servers(), viewer.into()]).unwrap();
        assert_eq!(of("a1").as_str(), Some("a1=https://10.0.0.11:2380,b1=https://203.0.113.21:2380"));
        assert_eq!(of("b1").as_str(), Some("a1=https://203.0.113.11:2380,b1=https://10.0.0.11:2380"));
    }

    #[test]
    fn peer_addresses_returns_a_map_by_server() {
        let map = PeerAddressesFunction.call(&[servers(), "a1".into()]).unwrap();
        assert_eq!(map.get("b1").as_str(), Some("203.0.113.21"));
    }

    #[test]
    fn a_diagram_is_drawn_as_mermaid_and_svg() {
        let drawn = TopologyDiagramFunction.call(&[servers()]).unwrap();
        assert!(drawn.get("mermaid").as_str().unwrap().contains("flowchart LR"));
        assert!(drawn.get("svg").as_str().unwrap().starts_with("<svg "));
        let error = TopologyDiagramFunction.call(&["a1".into()]).unwrap_err();
        assert_eq!(error.argument_index, Some(0));
    }

    #[test]
    fn a_result_is_unknown_only_while_a_server_or_an_address_is() {
        let with_unknown = |attribute| {
            let server = Value::object([
                ("network", "a".into()),
                ("private_address", "10.0.0.11".into()),
                (attribute, Value::Unknown),
            ]);
            Value::object([("a1", server)])
        };
        for (servers, is_known) in [
            (with_unknown("host_key"), true),
            (with_unknown("public_address"), false),
            (Value::object([("a1", Value::Unknown)]), false),
            (Value::Unknown, false),
        ] {
            let arguments = [servers, "a1".into()];
            assert_eq!(InitialClusterFunction.call(&arguments).unwrap().is_wholly_known(), is_known);
            assert_eq!(PeerAddressesFunction.call(&arguments).unwrap().is_wholly_known(), is_known);
            assert_eq!(TopologyDiagramFunction.call(&arguments[..1]).unwrap().is_wholly_known(), is_known);
        }
    }

    #[test]
    fn errors_point_at_their_argument() {
        let error = InitialClusterFunction.call(&[servers(), "z9".into()]).unwrap_err();
        assert_eq!(error.argument_index, Some(1));
        assert!(error.message.contains("z9"), "{}", error.message);
        let error = InitialClusterFunction.call(&["a1".into(), "a1".into()]).unwrap_err();
        assert_eq!(error.argument_index, Some(0));
    }
}
