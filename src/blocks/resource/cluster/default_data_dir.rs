//! The attribute `default_data_dir`, which a cluster gets once.

use serde_json::Value as Json;

use crate::config::schema::cluster::CLUSTER;
use crate::etcd::layout::data_dir_in_package_dir;
use crate::plugin::value::Value;

pub(super) fn plan(prior: &Value, planned: &mut Value) {
    let dir = if prior.is_null() { Value::Unknown } else { prior.get(CLUSTER.default_data_dir()).clone() };
    planned.set(CLUSTER.default_data_dir(), dir);
}

/// Adds the directory to a state of schema version 0 or 1.
pub(super) fn upgrade_state(mut state: Json) -> Json {
    let dir = data_dir_in_package_dir(state["name"].as_str().unwrap_or_default());
    if let Some(attributes) = state.as_object_mut() {
        attributes.insert(CLUSTER.default_data_dir().attribute_name().to_owned(), dir.into());
    }
    state
}
