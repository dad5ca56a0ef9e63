//! The attributes that all actions have, and their validation.

use crate::config::declare::attributes;
use crate::config::model::cluster::{self as model, ClusterModel};
use crate::config::model::mocked_ports::cluster_without_mocked_ports;
use crate::config::schema::cluster::{cluster_argument_for_api_access, leader_choice_attributes};
use crate::config::schema::timeouts;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::schema::Attribute;
use crate::plugin::value::Value;

attributes! {
    /// The attributes that all actions share. The schema of `cluster` has no private keys, so Terraform drops them.
    pub(in crate::blocks::action) struct CommonArguments as COMMON {
        /// The cluster: `etcd_cluster.<name>`.
        cluster: ClusterModel [required, nested([cluster_argument_for_api_access(), leader_choice_attributes()].concat())],
        // Only some actions have `servers`, and each of them gives it its own description.
        servers: Vec<String>,
        /// How long the whole action may take, from `1s` to `7d`. Default: `10m`.
        timeout: String [check(timeouts::check_timeout)],
    }
}

/// All attributes of an action: `cluster`, the action's `own` attributes, and `timeout`.
pub(in crate::blocks::action) fn with_common_attributes(own: Vec<Attribute>) -> Vec<Attribute> {
    [
        vec![COMMON.cluster().attribute()],
        own,
        vec![COMMON.timeout().attribute()],
    ]
    .concat()
}

/// Validates the known values of an action's common attributes: the cluster's topology, and that `servers` names only
/// servers of the cluster.
pub(in crate::blocks::action) fn validate(config: &Value) -> Diagnostics {
    let mut diagnostics = Diagnostics::new();
    let cluster = cluster_without_mocked_ports(config.get(COMMON.cluster()));
    model::topology(&cluster, &COMMON.cluster().to_path(), &mut diagnostics);

    if let (Some(known), Some(named)) = (config.known(COMMON.cluster().servers()), config.known(COMMON.servers())) {
        for name in named.iter().filter_map(Value::as_str) {
            if !known.contains_key(name) {
                let known = known.keys().cloned().collect::<Vec<_>>().join(", ");
                let detail = format!("The cluster has no server {name:?}. Its servers are: {known}.");
                diagnostics.push(Diagnostic::error("No such server", detail).at(COMMON.servers()));
            }
        }
    }
    diagnostics
}
