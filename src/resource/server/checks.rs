//! The reasons to refuse a server, or a change of it.

use std::net::IpAddr;

use crate::host::Facts;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::path::Path;
use crate::plugin::value::Value;
use crate::shared::model::server::{self as model, ServerModel};
use crate::shared::schema::server::SERVER;
use crate::shared::servers::blind::without_tunnels;

/// The checks that need the machine's facts.
pub(super) fn check(server: &ServerModel, facts: &Facts) -> Diagnostics {
    let mut diagnostics = Diagnostics::new();
    let private: Option<IpAddr> = server.private_address.parse().ok();
    if private.is_some_and(|address| !facts.addresses.contains(&address)) {
        let found: Vec<String> = facts.addresses.iter().map(ToString::to_string).collect();
        diagnostics.push(
            Diagnostic::error(
                format!(
                    "Server {} does not have the address {}",
                    server.name, server.private_address
                ),
                format!(
                    "None of its interfaces has it. Its addresses are: {}. Either private_address is wrong, or the SSH \
                     connection leads to another machine.",
                    found.join(", ")
                ),
            )
            .at(SERVER.private_address()),
        );
    }
    if !facts.has_tunnels {
        diagnostics.push(without_tunnels(&server.name));
    }
    if let Some((summary, detail)) = facts.init_system.fault(&server.name) {
        diagnostics.push(Diagnostic::error(summary, detail));
    }
    diagnostics
}

/// Refuses a plan that ends the link through which Terraform reaches the server. No later apply could bring it back.
pub(super) fn refuse_lockout(prior: &Value, planned: &Value) -> Option<Diagnostic> {
    let near_end =
        |block| model::to_topology(block, &Path::root(), &mut Diagnostics::new()).map(|server| server.ssh_near_end());
    let port = near_end(prior)??;
    let uses_it = planned.known(SERVER.ssh().port()) == Some(port.into())
        && matches!(planned.known(SERVER.ssh().host()), Some("127.0.0.1" | "localhost"));
    let detail = format!(
        "`ssh` reaches the server through its link, at port {port}. This change closes that port. Nothing was changed. Put `ssh_link`, \
         `outbound_only` and `peer_port` back as they were. To change them, first give `ssh` another way to the server."
    );
    (uses_it && near_end(planned)? != Some(port))
        .then(|| Diagnostic::error("Terraform would lock itself out", detail).at(SERVER.ssh_link()))
}
