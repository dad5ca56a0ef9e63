//! Connections as data, for firewalls: `peer_flows`, `k3s_flows` and `access_flows`.
//!
//! A plan knows the keys of these maps before any machine exists, since the keys consist only of names. An address may
//! be unknown until the apply.

use std::collections::BTreeMap;

use super::{SERVERS_ARGUMENT, argument_error, parse_topology, servers_parameter};
use crate::config::model::firewall_flows::{
    FlowEndpoints, PEER_SERVICE, SERVICES_USED_FROM_OUTSIDE, SSH_LINK_SERVICE, flow_map_terraform_type,
    flows_between_k3s_nodes, flows_between_servers, is_outbound_only,
};
use crate::config::schema::k3s::K3S_CLUSTER;
use crate::config::schema::server::SERVER;
use crate::plugin::block::{Function, FunctionError, Parameter};
use crate::plugin::schema::Type;
use crate::plugin::value::Value;

// The positions of arguments, for errors.
const SOURCES_ARGUMENT: i64 = 1;
const OPTIONS_ARGUMENT: i64 = 1;

pub struct PeerFlowsFunction;

pub struct K3sFlowsFunction;

pub struct AccessFlowsFunction;

impl Function for PeerFlowsFunction {
    fn name(&self) -> &'static str {
        "peer_flows"
    }

    fn summary(&self) -> &'static str {
        "The connections between the servers of a cluster, for firewalls"
    }

    fn description(&self) -> &'static str {
        "Returns a map with one entry for each connection that the members need. The keys are known in the plan before any machine exists, so the \
         map works in `for_each` of a firewall rule."
    }

    fn parameters(&self) -> Vec<Parameter> {
        vec![servers_parameter()]
    }

    fn return_type(&self) -> Type {
        flow_map_terraform_type()
    }

    fn call(&self, arguments: &[Value]) -> Result<Value, FunctionError> {
        call_with_validated_servers(arguments, |servers| {
            flows_between_servers(servers, &[PEER_SERVICE, SSH_LINK_SERVICE])
        })
    }
}

impl Function for K3sFlowsFunction {
    fn name(&self) -> &'static str {
        "k3s_flows"
    }

    fn summary(&self) -> &'static str {
        "The connections between the servers of a k3s cluster, for firewalls"
    }

    fn description(&self) -> &'static str {
        "Returns a map like that of `peer_flows`, with the connections that the servers of an `etcd_k3s_cluster` need: etcd, the Kubernetes API, the \
         kubelet, and flannel's WireGuard."
    }

    fn parameters(&self) -> Vec<Parameter> {
        vec![servers_parameter()]
    }

    fn return_type(&self) -> Type {
        flow_map_terraform_type()
    }

    fn call(&self, arguments: &[Value]) -> Result<Value, FunctionError> {
        let (servers, remote_agents) = match arguments {
            [servers, options] => (std::slice::from_ref(servers), remote_agents_option(options)?),
            _ => (arguments, &Value::Null),
        };
        if remote_agents.is_unknown() {
            return Ok(Value::Unknown);
        }
        let remote_agents = (!remote_agents.is_null()).then(|| *remote_agents == Value::from(true));
        call_with_validated_servers(servers, |nodes| flows_between_k3s_nodes(nodes, remote_agents))
    }

    fn optional_last_parameter(&self) -> Option<Parameter> {
        Some(Parameter {
            name: "options",
            r#type: Type::Map(Box::new(Type::Bool)),
            description: "Options. Pass `{ remote_agents = true }` for a cluster that has `remote_agents`.",
            allows_unknown: false,
        })
    }
}

impl Function for AccessFlowsFunction {
    fn name(&self) -> &'static str {
        "access_flows"
    }

    fn summary(&self) -> &'static str {
        "The client and SSH connections to the servers, for firewalls"
    }

    fn description(&self) -> &'static str {
        "Returns a map with one entry for each server and each address range that may connect to it. `peer_flows` has the connections \
         between the servers."
    }

    fn parameters(&self) -> Vec<Parameter> {
        vec![
            servers_parameter(),
            Parameter {
                name: "sources",
                r#type: Type::Map(Box::new(Type::Map(Box::new(Type::String)))),
                description: "The address ranges that may connect, by purpose and name. The purposes are `ssh`, `client` and `kubernetes`. A purpose or range that is null has no connections.",
                allows_unknown: true,
            },
        ]
    }

    fn return_type(&self) -> Type {
        flow_map_terraform_type()
    }

    fn call(&self, arguments: &[Value]) -> Result<Value, FunctionError> {
        let [servers, sources] = arguments else {
            return Err(argument_error(SERVERS_ARGUMENT, "two arguments are needed: servers and sources".into()));
        };

        let Some(servers) = validated_servers(servers)? else {
            return Ok(Value::Unknown);
        };
        let Some(sources) = sources.as_map() else {
            return Ok(Value::Unknown);
        };

        let mut flows = BTreeMap::new();
        for (purpose, ranges) in sources {
            let Some(service) = SERVICES_USED_FROM_OUTSIDE.iter().find(|service| service.purpose_label == purpose)
            else {
                let purposes: Vec<&str> =
                    SERVICES_USED_FROM_OUTSIDE.iter().map(|service| service.purpose_label).collect();
                let message = format!("{purpose:?} is not a known purpose: use one of {}", purposes.join(", "));
                return Err(argument_error(SOURCES_ARGUMENT, message));
            };
            if ranges.is_unknown() {
                return Ok(Value::Unknown);
            }
            for (to, server) in servers {
                for (source, range) in ranges.as_map().into_iter().flatten().filter(|(_, range)| !range.is_null()) {
                    let destination_address = match server.get(SERVER.public_address()) {
                        Value::Null => server.get(SERVER.private_address()),
                        public_address => public_address,
                    };
                    let flow = FlowEndpoints {
                        source_name_and_server: (source, &Value::Null),
                        destination_name_and_server: (to, server),
                        source_cidr: range.clone(),
                        destination_address,
                    };
                    flow.insert_flow_to_service(service, source, &mut flows);
                }
            }
        }
        Ok(Value::Map(flows))
    }
}

/// The value of `remote_agents` in the `options` argument of `k3s_flows`. Any other option is an error.
fn remote_agents_option(options: &Value) -> Result<&Value, FunctionError> {
    let option_name = K3S_CLUSTER.remote_agents().attribute_name();
    match options.as_map().into_iter().flatten().find(|(name, _)| *name != option_name) {
        Some((name, _)) => {
            Err(argument_error(OPTIONS_ARGUMENT, format!("{name:?} is not an option: the only one is {option_name}")))
        }
        None => Ok(options.entry(option_name)),
    }
}

fn call_with_validated_servers(
    arguments: &[Value],
    compute_flows: impl Fn(&BTreeMap<String, Value>) -> Result<Value, String>,
) -> Result<Value, FunctionError> {
    let [servers] = arguments else {
        return Err(argument_error(SERVERS_ARGUMENT, "one argument is needed: servers".into()));
    };
    match validated_servers(servers)? {
        Some(servers) => compute_flows(servers).map_err(|problem| argument_error(SERVERS_ARGUMENT, problem)),
        None => Ok(Value::Unknown),
    }
}

/// Validates the known attributes of the argument `servers` like those of a cluster's servers, and returns the servers
/// by name. `None` while a server or its network is unknown.
fn validated_servers(servers: &Value) -> Result<Option<&BTreeMap<String, Value>>, FunctionError> {
    parse_topology(servers)?;

    let Some(entries) = servers.as_map() else {
        return Ok(None);
    };
    if entries.values().any(|server| server.is_unknown() || server.get(SERVER.network()).is_unknown()) {
        return Ok(None);
    }

    for (name, server) in entries {
        let remote_server =
            entries.iter().find(|(_, other)| other.get(SERVER.network()) != server.get(SERVER.network()));
        if let Some((viewer, _)) = remote_server
            && server.get(SERVER.public_address()).is_null()
            && !is_outbound_only(server)
        {
            let message = format!(
                "the server {name:?} has no public_address, but {viewer} is in a different network and has to connect to it"
            );
            return Err(argument_error(SERVERS_ARGUMENT, message));
        }
    }
    Ok(Some(entries))
}

#[cfg(test)]
mod tests;
