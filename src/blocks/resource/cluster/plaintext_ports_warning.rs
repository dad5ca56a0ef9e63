//! The warning of a plan that lets members without TLS listen beyond their own network.

use super::warnings;
use crate::config::schema::cluster::CLUSTER;
use crate::config::schema::server::SERVER;
use crate::plugin::diagnostics::Diagnostic;
use crate::plugin::value::Value;

/// A warning if the plan makes members without TLS listen on a new public address or port. It does not use the
/// topology, since the address of a new machine is unknown in the plan.
pub(super) fn newly_public_ports_warning(prior: &Value, planned: &Value) -> Option<Diagnostic> {
    let public_port =
        |server: &Value| (!server.get(SERVER.public_address()).is_null()).then(|| server.known(SERVER.peer_port()));
    let opened_ports = planned.known(CLUSTER.servers())?.iter().filter_map(|(name, server)| {
        let prior_port = public_port(prior.get(CLUSTER.servers()).entry(name));
        let port = public_port(server).filter(|port| prior_port != Some(*port))?;
        let port = port.map_or_else(|| "its peer port".to_owned(), |port| format!("port {port}"));
        let address = server.known(SERVER.public_address()).unwrap_or("its public address");
        Some(format!("{name} ({address}, {port})"))
    });
    let server_and_address_descriptions: Vec<String> = opened_ports.collect();
    (!server_and_address_descriptions.is_empty()).then(|| warnings::plain_port_opens(server_and_address_descriptions))
}
