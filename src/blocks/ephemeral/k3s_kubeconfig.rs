//! `etcd_k3s_kubeconfig`: credentials of a k3s cluster for `kubectl` and other providers, read from a server and stored
//! nowhere.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::backend::k3s::server::install::read_kubeconfig;
use crate::config::declare::attributes;
use crate::config::model::k3s::{K3sClusterModel, KUBERNETES_API_PORT};
use crate::config::schema::k3s::K3S_CLUSTER;
use crate::fleet::offline;
use crate::fleet::servers::connections::Connections;
use crate::plugin::block::{Context, Deferral, EphemeralResource, OpenResponse};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::schema::Schema;
use crate::plugin::value::{Value, from_value};

const KUBECONFIG_CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

attributes! {
    /// The attributes of the ephemeral resource `etcd_k3s_kubeconfig`.
    struct KubeconfigAttributes as KUBECONFIG {
        /// The k3s cluster: `etcd_k3s_cluster.<name>`.
        cluster: K3sClusterModel [required, nested(vec![
            K3S_CLUSTER.name().described_input_schema("The name of the cluster.").required(),
            K3S_CLUSTER.servers().described_input_schema("The servers of the cluster, by name.").required(),
        ])],
        /// The server that the kubeconfig comes from and points to. Pass `etcd_k3s_server.<name>.id` to wait until k3s
        /// is installed there. A key of the cluster's `servers` works too.
        server: String [required],
        /// The URL of the API server in the kubeconfig.
        url: String [computed],
        /// The complete kubeconfig, in YAML.
        kubeconfig: String [computed, sensitive],
    }
}

pub struct EphemeralK3sKubeconfig {
    connections: Arc<Connections>,
}

impl EphemeralK3sKubeconfig {
    pub fn new(connections: Arc<Connections>) -> Self {
        Self { connections }
    }

    async fn read_kubeconfig_and_url(&self, config: &Value) -> Result<(String, String), Diagnostic> {
        let cluster: K3sClusterModel = from_value(config.get(KUBECONFIG.cluster()))
            .map_err(|error| Diagnostic::error("The cluster can't be read", error.to_string()))?;
        let id_or_name = config.known(KUBECONFIG.server()).unwrap_or_default();
        let name = id_or_name.rsplit('/').next().unwrap_or(id_or_name);
        let read_error = |detail: String| {
            Diagnostic::error(format!("The kubeconfig can't be read from server {name}"), detail)
                .at(KUBECONFIG.server())
        };
        let Some(server) = cluster.servers.get(name) else {
            return Err(read_error("The cluster's `servers` has no server of this name. Set `server` to one of the keys of the cluster's `servers`.".to_owned()));
        };
        if server.outbound_only == Some(true) {
            let detail = "An `outbound_only` server runs no API server. Set `server` to another one.";
            return Err(read_error(detail.to_owned()).with_default_code(Some("kubeconfig-missing")));
        }

        if self.connections.is_offline() {
            return Err(offline::server_needed("etcd_k3s_kubeconfig"));
        }
        let host = self
            .connections
            .connect(server, KUBECONFIG_CONNECT_TIMEOUT)
            .await
            .map_err(|error| read_error(error.to_string()).with_default_code(Some("server-unreached")))?;
        let kubeconfig = read_kubeconfig(&host).await.map_err(|error| read_error(error.to_string()))?;

        let Some(kubeconfig) = kubeconfig else {
            let detail = "/etc/rancher/k3s/k3s.yaml does not exist, so k3s has not run on the server. If this apply installs k3s, make this block \
                wait for it: server = etcd_k3s_server.<name>.id.";
            return Err(read_error(detail.to_owned()).with_default_code(Some("kubeconfig-missing")));
        };
        let address = server.default_ssh_address();
        let url = match address.parse() {
            Ok(address) => format!("https://{}", SocketAddr::new(address, KUBERNETES_API_PORT)),
            Err(_) => format!("https://{address}:{KUBERNETES_API_PORT}"),
        };
        Ok((kubeconfig.replace(&format!("https://127.0.0.1:{KUBERNETES_API_PORT}"), &url), url))
    }
}

impl EphemeralResource for EphemeralK3sKubeconfig {
    fn name(&self) -> &'static str {
        "etcd_k3s_kubeconfig"
    }

    fn schema(&self) -> Schema {
        Schema {
            version: 0,
            description: "The administrator's kubeconfig of a k3s cluster, for kubectl and other providers. It is read from a server and stored nowhere.",
            attributes: KUBECONFIG.attributes(),
        }
    }

    fn reason_to_defer(&self, _config: &Value) -> Option<Deferral> {
        self.connections.deferral_if_not_configured()
    }

    async fn open(&self, _context: &Context, config: Value) -> OpenResponse {
        match self.read_kubeconfig_and_url(&config).await {
            Ok((kubeconfig, url)) => {
                let mut result = config;
                result.set(KUBECONFIG.url(), url);
                result.set(KUBECONFIG.kubeconfig(), kubeconfig);
                OpenResponse { result, ..OpenResponse::default() }
            }
            Err(diagnostic) => Diagnostics::from(diagnostic).into(),
        }
    }
}
