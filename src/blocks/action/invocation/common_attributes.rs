//! The attributes that all actions have, and their validation.

use crate::config::declare::attributes;
use crate::config::field::Field;
use crate::config::model::cluster::{self as model, ClusterModel};
use crate::config::model::mocked_ports::cluster_without_mocked_ports;
use crate::config::schema::cluster::{
    cluster_argument_for_api_access, leader_choice_attributes, snapshot_writer_attributes,
};
use crate::config::schema::k3s::embedded_etcd_attributes;
use crate::config::schema::timeouts;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::schema::Attribute;
use crate::plugin::value::Value;

attributes! {
    /// The attributes that all actions share. The schema of `cluster` has no private keys, so Terraform drops them.
    pub(in crate::blocks::action) struct CommonArguments as COMMON {
        /// The cluster: `etcd_cluster.<name>`.
        cluster: ClusterModel [required, nested([cluster_argument_for_api_access(), leader_choice_attributes(), snapshot_writer_attributes(), embedded_etcd_attributes()].concat())],
        // Only some actions have `servers`, and each of them gives it its own description.
        servers: Vec<String>,
        /// How long the whole action may take, from `1s` to `7d`. Default: `10m`.
        timeout: String [check(timeouts::check_timeout)],
    }
}

/// All attributes of an action: `cluster`, the action's own attributes, and `timeout`.
pub(in crate::blocks::action) fn with_common_attributes(action_attributes: Vec<Attribute>) -> Vec<Attribute> {
    [vec![COMMON.cluster().attribute()], action_attributes, vec![COMMON.timeout().attribute()]].concat()
}

/// Like [`with_common_attributes`], for an action that goes through the members.
pub(in crate::blocks::action) fn with_timeout_for_each_member(action_attributes: Vec<Attribute>) -> Vec<Attribute> {
    let description = "How long the whole action may take, from `1s` to `7d`. Default: `10m` for each member.";
    with_timeout_described_as(description, action_attributes)
}

/// Like [`with_common_attributes`], for an action whose `timeout` has another default.
pub(in crate::blocks::action) fn with_timeout_described_as(
    description: &'static str,
    action_attributes: Vec<Attribute>,
) -> Vec<Attribute> {
    let timeout = COMMON.timeout().attribute().describe(description);
    [vec![COMMON.cluster().attribute()], action_attributes, vec![timeout]].concat()
}

/// Validates the known values of an action's common attributes: the cluster's topology, and that `servers` names only
/// servers of the cluster.
pub(in crate::blocks::action) fn validate(config: &Value) -> Diagnostics {
    let mut diagnostics = Diagnostics::new();
    let cluster = cluster_without_mocked_ports(config.get(COMMON.cluster()));
    model::topology(&cluster, &COMMON.cluster().to_path(), &mut diagnostics);

    let servers = config.known(COMMON.servers()).unwrap_or_default();
    for name in servers.iter().filter_map(Value::as_str) {
        diagnostics.extend(check_server_exists(config, name, COMMON.servers().untyped()));
    }
    diagnostics
}

/// An error at `attribute` if the cluster's servers are known, and `name` is not among them.
pub(in crate::blocks::action) fn check_server_exists(
    config: &Value,
    name: &str,
    attribute: Field,
) -> Option<Diagnostic> {
    let servers = config.known(COMMON.cluster().servers())?;
    if servers.contains_key(name) {
        return None;
    }
    let names = servers.keys().cloned().collect::<Vec<_>>().join(", ");
    let detail = format!("The cluster has no server {name:?}. Its servers are: {names}.");
    Some(Diagnostic::error("No such server", detail).at(attribute))
}
