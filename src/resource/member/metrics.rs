//! The attributes `metrics` and `scrape_target`.

use std::net::SocketAddr;

use serde::Deserialize;

use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::path::Path;
use crate::plugin::schema::{Attribute, Type};
use crate::plugin::value::{Value, from_value};
use crate::topology::{LINK_PORT, Server, Topology};

/// etcd's name for it.
pub(super) const OPTION: &str = "listen-metrics-urls";
/// As kubeadm and k3s have it.
const PORT: i64 = 2381;

/// The attribute `metrics`.
#[derive(Clone, Copy, Debug, Deserialize)]
pub struct MetricsModel {
    listen: Listen,
    /// The TCP port.
    pub port: u16,
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Listen {
    Loopback,
    Private,
}

impl MetricsModel {
    /// Where the member listens.
    pub fn address(self, server: &Server) -> SocketAddr {
        match self.listen {
            Listen::Loopback => (server.loopback(), self.port).into(),
            Listen::Private => (server.private_address, self.port).into(),
        }
    }
}

pub(super) fn attribute() -> Attribute {
    Attribute::object("metrics", vec![
        Attribute::string("listen").default("loopback").describe(
            "`loopback` (the default) for a collector on the server itself, or `private` for the server's private address.",
        ),
        Attribute::number("port").default(PORT).describe("The TCP port, 1024 or higher. Default: 2381."),
    ])
    .describe("Serves `/metrics` and `/health` without TLS and without a login. A change restarts the member. Default: only at the client port.")
}

pub(super) fn scrape_target() -> Attribute {
    Attribute::object(
        "scrape_target",
        vec![
            Attribute::list("targets", Type::String)
                .computed()
                .describe("The address and port of `metrics`."),
            Attribute::map("labels", Type::String)
                .computed()
                .describe("`cluster`, `instance` (the server's name) and `network`."),
        ],
    )
    .computed()
    .describe("The member as an entry of Prometheus' `static_configs` or `file_sd_configs`. Null without `metrics`.")
}

fn wrong(name: &'static str, text: impl Into<String>) -> Diagnostic {
    Diagnostic::error("Invalid metrics", text).at(Path::of("metrics").attribute(name))
}

/// Checks what the configuration alone tells.
pub(super) fn validate(config: &Value, diagnostics: &mut Diagnostics) {
    let metrics = config.get("metrics");
    let (listen, port) = (metrics.get("listen"), metrics.get("port"));
    if listen.as_str().is_some() && from_value::<Listen>(listen).is_err() {
        diagnostics.push(wrong("listen", "It has to be \"loopback\" or \"private\"."));
    }
    if !port.is_null() && !port.is_unknown() && !port.as_i64().is_some_and(|port| (1024..=65535).contains(&port)) {
        diagnostics.push(wrong("port", "It has to be a whole number from 1024 to 65535."));
    }
    if metrics.as_map().is_some() && config.at(&["config", OPTION]).as_str().is_some() {
        diagnostics.push(wrong("listen", format!("`config` has {OPTION} too. Remove it there.")));
    }
}

/// Plans `scrape_target`, and refuses a port that the server needs for the cluster.
pub(super) fn refine(planned: &mut Value, topology: Option<&Topology>) -> Option<Diagnostic> {
    let unset = planned.get("metrics").is_null();
    planned.set("scrape_target", if unset { Value::Null } else { Value::Unknown });
    let metrics = from_value::<MetricsModel>(planned.get("metrics")).ok()?;
    let (name, server) = topology?.find(planned.get("server").as_str()?).ok()?;
    let labels = Value::object([
        ("cluster", topology?.cluster().as_str().into()),
        ("instance", name.as_str().into()),
        ("network", server.network.to_string().into()),
    ]);
    let targets = vec![metrics.address(server).to_string().into()];
    planned.set(
        "scrape_target",
        Value::object([("targets", targets.into()), ("labels", labels)]),
    );
    let taken = [
        (server.peer_port, "peers"),
        (server.client_port, "clients"),
        (LINK_PORT, "links"),
    ];
    let (port, purpose) = taken.into_iter().find(|(port, _)| *port == metrics.port)?;
    Some(wrong(
        "port",
        format!("On server {name}, port {port} is for {purpose}. Choose another port."),
    ))
}
