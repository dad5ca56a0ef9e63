//! The reasons to refuse a server, or a change of it.

use std::net::IpAddr;

use super::refusals as server_refusals;
use crate::config::model::server::{self as model, ServerModel};
use crate::config::refusals;
use crate::config::schema::server::SERVER;
use crate::fleet::servers::connections::Connections;
use crate::fleet::ssh_links::lockout_protection;
use crate::host::HostFacts;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::path::Path;
use crate::plugin::value::Value;

/// Checks that the machine has the configured private address, allows SSH forwarding, and has a supported init system.
pub(super) fn check_host_facts(server: &ServerModel, facts: &HostFacts) -> Diagnostics {
    let mut diagnostics = Diagnostics::new();
    let name = &server.name;
    let private_address: Option<IpAddr> = server.private_address.parse().ok();
    if private_address.is_some_and(|address| !facts.addresses.contains(&address)) {
        let address = &server.private_address;
        let actual_addresses = &facts.addresses;
        diagnostics.push(server_refusals::server_address_missing(name, address, actual_addresses));
    }
    if !facts.supports_tcp_tunnels {
        diagnostics.push(refusals::no_tunnels(name));
    }
    if let Some((summary, detail)) = facts.init_system.summary_and_detail_if_unsupported(name) {
        diagnostics.push(server_refusals::server_init_unsupported(summary, detail));
    }
    diagnostics
}

/// An error if the plan removes the SSH link through which Terraform reaches the server. No later apply could bring the
/// link back.
pub(super) fn would_close_terraforms_ssh_link_error(
    connections: &Connections,
    prior: &Value,
    planned: &Value,
) -> Option<Diagnostic> {
    let relay_port = |block| {
        model::to_topology_server(block, &Path::root(), &mut Diagnostics::new())
            .map(|server| server.forwarded_sshd_port_on_relay())
    };
    let ssh_link_port = relay_port(prior)??;
    let mut resolved_server = planned.clone();
    lockout_protection::resolve_ssh_route(connections, &mut resolved_server);
    let uses_link = resolved_server.known(SERVER.ssh().port()) == Some(ssh_link_port.into())
        && matches!(resolved_server.known(SERVER.ssh().host()), Some("127.0.0.1" | "localhost"));
    (uses_link && relay_port(planned)? != Some(ssh_link_port)).then(|| server_refusals::server_lockout(ssh_link_port))
}
