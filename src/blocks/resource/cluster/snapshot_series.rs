//! The attribute `snapshot_series`, which a cluster gets once.

use serde_json::Value as Json;

use crate::config::model::random::random_series;
use crate::config::schema::cluster::CLUSTER;
use crate::core::membership::cluster_token::ClusterToken;
use crate::etcd::snapshot::series::Series;
use crate::plugin::diagnostics::Diagnostic;
use crate::plugin::value::Value;

pub(super) fn plan(prior: &Value, planned: &mut Value) {
    let series = if prior.is_null() { Value::Unknown } else { prior.get(CLUSTER.snapshot_series()).clone() };
    planned.set(CLUSTER.snapshot_series(), series);
}

pub(super) fn draw_if_unknown(state: &mut Value) -> Result<(), Diagnostic> {
    if state.get(CLUSTER.snapshot_series()).is_unknown() {
        state.set(CLUSTER.snapshot_series(), random_series()?.to_string());
    }
    Ok(())
}

/// Gives an imported cluster a series, unless its servers have one.
pub(super) fn complete_import(state: &mut Value) {
    if state.get(CLUSTER.snapshot_series()).is_null() {
        let peer_ca = state.known(CLUSTER.certificate_authorities().peer().certificate());
        let series = Series::of_existing_cluster(state.known(CLUSTER.token()).unwrap_or_default(), peer_ca);
        state.set(CLUSTER.snapshot_series(), series.to_string());
    }
}

/// Adds the series to a state of schema version 0 or 1.
pub(super) fn upgrade_state(mut state: Json) -> Json {
    let peer_ca = state["certificate_authorities"]["peer"]["certificate"].as_str();
    let series =
        Series::of_existing_cluster(state["token"].as_str().map(ClusterToken::new).unwrap_or_default(), peer_ca);
    if let Some(attributes) = state.as_object_mut() {
        attributes.insert(CLUSTER.snapshot_series().attribute_name().to_owned(), series.to_string().into());
    }
    state
}
