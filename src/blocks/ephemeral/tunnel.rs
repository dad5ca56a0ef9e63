//! `ephemeral "etcd_tunnel"`: a port or a socket on the machine that runs Terraform, forwarded through SSH to a healthy
//! member's client port for the duration of the run. The tunnel ends with the process at the latest.

mod forward;
mod listener;
pub(crate) mod warnings;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::config::declare::attributes;
use crate::config::model::cluster::{self as model, ClusterModel};
use crate::config::model::mocked_ports::cluster_without_mocked_ports;
use crate::config::schema::cluster::cluster_argument_for_api_access;
use crate::config::schema::timeouts;
use crate::fleet::servers::connections::Connections;
use crate::plugin::block::{Context, Deferral, EphemeralResource, OpenResponse};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::schema::Schema;
use crate::plugin::value::{Value, from_value};
use forward::Forwarder;
use listener::Listener;

/// How long the tunnel waits for a healthy member, if `timeout` is not set.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

attributes! {
    /// The attributes of the ephemeral resource `etcd_tunnel`.
    struct TunnelAttributes as TUNNEL {
        /// The cluster: `etcd_cluster.<name>`.
        cluster: ClusterModel [required, nested(cluster_argument_for_api_access())],
        /// How long to wait for a healthy member, when the tunnel opens and for each connection, from `1s` to `7d`.
        /// Default: `30s`.
        timeout: String [check(timeouts::check_timeout)],
        /// Whether to listen on a Unix socket instead of a port on 127.0.0.1. Only the user who runs Terraform can use
        /// the socket, while every user of the machine can connect to the port. Default: false.
        unix_socket: bool,
        /// The local address of the tunnel, such as `127.0.0.1:40123`, or the path of the socket.
        address: String [computed],
        /// The local address of the tunnel as an etcd endpoint, such as `https://127.0.0.1:40123` or
        /// `unix:///tmp/etcd-tunnel-x1y2z3/localhost`.
        endpoint: String [computed],
        /// A name for which every member's certificate is valid, if a client needs one. Null without TLS.
        server_name: String [computed],
        /// The CA certificate that the client must trust, in PEM. Null without TLS.
        ca_pem: String [computed, verbatim],
    }
}

pub struct EphemeralTunnel {
    connections: Arc<Connections>,
    /// The open tunnels, by the ID that Terraform keeps in their private data. Dropping a guard closes its tunnel.
    open_tunnels: Mutex<HashMap<String, DropGuard>>,
    next_tunnel_id: AtomicU64,
}

impl EphemeralTunnel {
    pub fn new(connections: Arc<Connections>) -> Self {
        Self { connections, open_tunnels: Mutex::default(), next_tunnel_id: AtomicU64::default() }
    }

    async fn open_tunnel(&self, context: &Context, mut config: Value) -> Result<OpenResponse, Diagnostics> {
        let mut diagnostics = Diagnostics::new();
        let cluster_path = TUNNEL.cluster().to_path();
        let cluster_error = |summary: &str, detail: String| Diagnostic::error(summary, detail).at(TUNNEL.cluster());
        let topology = model::topology(config.get(TUNNEL.cluster()), &cluster_path, &mut diagnostics);
        let cluster = from_value::<ClusterModel>(config.get(TUNNEL.cluster()))
            .map_err(|error| cluster_error("The cluster can't be read", error.to_string()))?;
        let Some(topology) = topology else {
            return Err(diagnostics);
        };

        let timeout = timeouts::parse_timeout_or_default(&config, TUNNEL.timeout(), DEFAULT_TIMEOUT)?;
        let timeout = if self.connections.is_offline() { Duration::ZERO } else { timeout };
        let ca_pem =
            cluster.certificate_authorities.as_ref().map(|cas| cas.client.trusted_certificates_pem().to_owned());
        let forwarder = Arc::new(Forwarder::new(Arc::clone(&self.connections), cluster, topology, timeout));
        let shutdown = CancellationToken::new();
        let guard = shutdown.clone().drop_guard();
        let health = tokio::select! {
            health = forwarder.wait_for_healthy_member() => health,
            () = context.stop.cancelled() => return Err(cluster_error("The tunnel was not opened", "The run was stopped on request.".to_owned()).into()),
        };
        if let Err(error) = health {
            // This is only a warning: a plan opens the tunnel too, and that may be the plan that brings the members
            // back.
            diagnostics.push(warnings::tunnel_unanswered(error.to_string()));
        }

        let uses_unix_socket = config.known(TUNNEL.unix_socket()) == Some(true);
        if ca_pem.is_none() && !uses_unix_socket {
            let cluster = config.known(TUNNEL.cluster().name()).unwrap_or_default();
            diagnostics.push(warnings::tunnel_open_to_all(cluster));
        }

        let listen_error =
            |error: std::io::Error| cluster_error("The tunnel can't open a local port or socket", error.to_string());
        let listener =
            if uses_unix_socket { Listener::bind_unix_socket() } else { Listener::bind_loopback_port().await };
        let listener = listener.map_err(listen_error)?;
        set_computed_attributes(&mut config, &listener, ca_pem).map_err(listen_error)?;
        tokio::spawn(Arc::clone(&forwarder).watch_member_health(shutdown.clone()));
        tokio::spawn(forwarder.accept_connections(listener, shutdown));

        let tunnel_id = self.next_tunnel_id.fetch_add(1, Ordering::Relaxed).to_string();
        self.lock_open_tunnels().insert(tunnel_id.clone(), guard);
        Ok(OpenResponse { result: config, private: tunnel_id.into_bytes(), diagnostics, ..OpenResponse::default() })
    }

    fn lock_open_tunnels(&self) -> parking_lot::MutexGuard<'_, HashMap<String, DropGuard>> {
        self.open_tunnels.lock()
    }
}

/// Sets the attributes that a client of the tunnel needs. `ca_pem` is `None` without TLS.
fn set_computed_attributes(config: &mut Value, listener: &Listener, ca_pem: Option<String>) -> std::io::Result<()> {
    let address = listener.address()?;
    let scheme = match listener {
        Listener::UnixSocket(_) => "unix",
        Listener::LoopbackTcp(_) if ca_pem.is_some() => "https",
        Listener::LoopbackTcp(_) => "http",
    };
    config.set(TUNNEL.endpoint(), format!("{scheme}://{address}"));
    config.set(TUNNEL.address(), address);
    config.set(TUNNEL.server_name(), ca_pem.is_some().then_some("localhost"));
    config.set(TUNNEL.ca_pem(), ca_pem);
    Ok(())
}

impl EphemeralResource for EphemeralTunnel {
    fn name(&self) -> &'static str {
        "etcd_tunnel"
    }

    fn schema(&self) -> Schema {
        Schema {
            version: 0,
            description: "A local port or socket that leads through SSH to a healthy member's client port during the run.",
            attributes: TUNNEL.attributes(),
        }
    }

    async fn validate(&self, config: &Value) -> Diagnostics {
        let mut diagnostics = Diagnostics::new();
        let cluster = cluster_without_mocked_ports(config.get(TUNNEL.cluster()));
        model::topology(&cluster, &TUNNEL.cluster().to_path(), &mut diagnostics);

        diagnostics
    }

    fn reason_to_defer(&self, _config: &Value) -> Option<Deferral> {
        self.connections.deferral_if_not_configured()
    }

    async fn open(&self, context: &Context, config: Value) -> OpenResponse {
        self.open_tunnel(context, config).await.unwrap_or_else(OpenResponse::from)
    }

    async fn close(&self, _context: &Context, private: Vec<u8>) -> Diagnostics {
        // Dropping the guard ends the listener and every stream.
        self.lock_open_tunnels().remove(String::from_utf8_lossy(&private).as_ref());
        Diagnostics::new()
    }
}
