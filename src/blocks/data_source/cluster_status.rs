//! `etcd_cluster_status`: the health of a cluster, for each member and each pair of members. It changes nothing.

mod k3s_problems;
mod rounding;
mod schema;
mod snapshots;
mod state_builder;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;

use crate::backend::status;
use crate::backend::status::members::Members;
use crate::config::model::any_cluster::AnyCluster;
use crate::config::model::cluster as model;
use crate::config::model::firewall_flows::{PEER_SERVICE, SSH_LINK_SERVICE, flows_between_servers};
use crate::config::model::k3s::is_k3s_cluster;
use crate::config::model::mocked_ports::cluster_without_mocked_ports;
use crate::config::schema::timeouts;
use crate::fleet::servers::connections::Connections;
use crate::plugin::block::{Context, DataSource, DataSourceResponse};
use crate::plugin::diagnostics::Diagnostics;
use crate::plugin::schema::Schema;
use crate::plugin::value::Value;
use schema::STATUS;

/// How long one server may take to respond, if `timeout` is not set.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);

pub struct ClusterStatusDataSource {
    connections: Arc<Connections>,
}

impl ClusterStatusDataSource {
    pub fn new(connections: Arc<Connections>) -> Self {
        Self { connections }
    }

    async fn observe(&self, config: &Value) -> Result<Value, Diagnostics> {
        let cluster = &AnyCluster::decode(config, STATUS.cluster())?;
        let timeout = timeouts::parse_timeout_or_default(config, STATUS.timeout(), DEFAULT_TIMEOUT)?;
        let queries = cluster.topology.servers().keys().map(|name| async move {
            (name.clone(), status::observe_status(&self.connections, cluster, name, timeout).await)
        });
        let mut observations = join_all(queries).await.into_iter().collect();
        status::detect_and_record_data_divergence(cluster, &mut observations).await;

        let preflight_round_trips =
            self.connections.cluster_session(cluster.model.token()).round_trip_measurements.round_trips_ms();
        let servers = config.known(STATUS.cluster().servers()).filter(|_| cluster.k3s.is_none());
        let flows = servers.and_then(|servers| flows_between_servers(servers, &[PEER_SERVICE, SSH_LINK_SERVICE]).ok());
        let mut state =
            state_builder::build_state(config.clone(), Members::of(cluster), &observations, &preflight_round_trips);
        state.set(STATUS.peer_flows(), flows);
        Ok(state)
    }
}

impl DataSource for ClusterStatusDataSource {
    fn name(&self) -> &'static str {
        "etcd_cluster_status"
    }

    fn schema(&self) -> Schema {
        schema::schema()
    }

    async fn validate(&self, config: &Value) -> Diagnostics {
        let mut diagnostics = Diagnostics::new();
        let cluster = cluster_without_mocked_ports(config.get(STATUS.cluster()));
        model::topology(&cluster, &STATUS.cluster().to_path(), &mut diagnostics);

        diagnostics
    }

    async fn read(&self, _context: &Context, mut config: Value) -> DataSourceResponse {
        // The token of k3s is its root secret.
        if is_k3s_cluster(config.get(STATUS.cluster())) {
            config.set(STATUS.cluster().token(), Value::Null);
        }
        match self.observe(&config).await {
            Ok(state) => DataSourceResponse { state, diagnostics: Diagnostics::new() },
            Err(diagnostics) => DataSourceResponse { state: config, diagnostics },
        }
    }
}
