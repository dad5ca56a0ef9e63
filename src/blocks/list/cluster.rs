//! `list "etcd_cluster"`: finds the clusters that have members on the given servers.

pub(crate) mod warnings;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;

use crate::backend::etcd::cluster::server_scripts::list_clusters_on_server;
use crate::config::declare::{attributes, object};
use crate::config::model::server::ServerModel;
use crate::config::schema::identity::IDENTITY;
use crate::fleet::servers::connections::Connections;
use crate::plugin::block::{
    Context, DynResource, ImportRequest, ListRequest, ListResource, ListResult, ListResultSender, Resource,
};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::schema::Schema;
use crate::plugin::value::{Number, Value, from_value};

/// How long a server may take to accept the connection, and then to list its clusters.
const LISTING_TIMEOUT: Duration = Duration::from_secs(15);

attributes! {
    /// The arguments in the `config` block of `list "etcd_cluster"`.
    struct Query as QUERY {
        /// The servers to search, by name, with the arguments of `etcd_server`.
        servers: BTreeMap<String, ServerModel> [required],
    }
}

pub struct ClusterList {
    connections: Arc<Connections>,
    cluster_resource: Box<DynResource<'static>>,
}

impl ClusterList {
    /// Creates the list resource. The given `etcd_cluster` resource imports the clusters that the list finds.
    pub fn new(connections: Arc<Connections>, cluster_resource: Box<DynResource<'static>>) -> Self {
        Self { connections, cluster_resource }
    }

    /// Connects to the server that `value` describes, and returns the names of the clusters that have files on it.
    async fn query_cluster_names_on_server(&self, value: &Value) -> anyhow::Result<BTreeSet<String>> {
        let model: ServerModel = from_value(value)?;
        let host = self.connections.connect(&model, LISTING_TIMEOUT).await?;
        Ok(list_clusters_on_server(&host, LISTING_TIMEOUT).await?)
    }
}

/// Converts a Terraform value to plain JSON, and leaves out the attributes that are null.
fn to_json_without_nulls(value: &Value) -> serde_json::Value {
    match value {
        Value::Null | Value::Unknown => serde_json::Value::Null,
        Value::Bool(flag) => (*flag).into(),
        Value::Number(Number::Int(number)) => (*number).into(),
        Value::Number(Number::Float(number)) => (*number).into(),
        Value::Number(Number::Decimal(digits)) => digits.clone().into(),
        Value::String(text) => text.clone().into(),
        Value::List(items) => items.iter().map(to_json_without_nulls).collect::<Vec<_>>().into(),
        Value::Map(entries) => {
            let set_entries = entries.iter().filter(|(_, value)| !value.is_null());
            let set_entries = set_entries.map(|(name, value)| (name.clone(), to_json_without_nulls(value)));
            serde_json::Value::Object(set_entries.collect())
        }
    }
}

impl ListResource for ClusterList {
    fn name(&self) -> &'static str {
        "etcd_cluster"
    }

    fn schema(&self) -> Schema {
        Schema {
            version: 0,
            description: "Lists the clusters of this provider that have members on the given servers.",
            attributes: QUERY.attributes(),
        }
    }

    async fn list(&self, context: &Context, request: ListRequest, sender: &ListResultSender) -> Diagnostics {
        let mut diagnostics = Diagnostics::new();
        let Some(servers) = request.config.known(QUERY.servers()) else {
            return Diagnostic::error(
                "`servers` is missing",
                "Set `servers` to the servers that the query should search.",
            )
            .at(QUERY.servers())
            .into();
        };

        let queries =
            servers.iter().map(|(name, value)| async move { (name, self.query_cluster_names_on_server(value).await) });
        let mut clusters: BTreeMap<String, BTreeMap<String, Value>> = BTreeMap::new();
        for (name, result) in join_all(queries).await {
            match result {
                Ok(cluster_names) => {
                    for cluster in cluster_names {
                        let cluster_servers = clusters.entry(cluster).or_default();
                        cluster_servers.insert(name.clone(), servers[name].clone());
                    }
                }
                Err(error) => {
                    let reason = error.to_string();
                    diagnostics.push(warnings::list_server_skipped(name, reason));
                }
            }
        }

        for (cluster, servers) in clusters.into_iter().take(request.limit.unwrap_or(usize::MAX)) {
            let names = servers.keys().cloned().collect::<Vec<_>>().join(", ");
            let servers = to_json_without_nulls(&Value::Map(servers)).to_string();
            let identity = object!(IDENTITY { name: cluster.as_str(), servers, adopted_from: Value::Null });
            let mut item = ListResult {
                identity: identity.clone(),
                display_name: format!("{cluster} on {names}"),
                ..ListResult::default()
            };
            if request.includes_resource_state {
                let import = ImportRequest { id: None, identity };
                let response = self.cluster_resource.import(context, import).await;
                // List the cluster even if its import failed: a later run may succeed.
                item.resource_state = Some(response.state).filter(|state| !state.is_null());
                let warnings = response.diagnostics.into_iter().map(warnings::list_cluster_not_read);
                item.diagnostics = warnings.collect();
            }
            sender.send(item);
        }
        diagnostics
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn absent_values_are_left_out() {
        let server =
            Value::object([("name", "a1".into()), ("public_address", Value::Null), ("peer_port", 2380.into())]);
        assert_eq!(to_json_without_nulls(&server).to_string(), r#"{"name":"a1","peer_port":2380}"#);
    }
}
