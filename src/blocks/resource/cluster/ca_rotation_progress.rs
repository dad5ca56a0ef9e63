//! Observes how far the servers are in a CA rotation.

use super::ca_rotation_phases::{
    ROTATION_PHASE_BOTH_CAS_TRUSTED, ROTATION_PHASE_CERTS_REISSUED, ROTATION_PHASE_REISSUING_CERTS,
    ROTATION_PHASE_TRUSTING_BOTH_CAS,
};
use crate::backend::etcd::cluster::certificates::{self, ObservedCertificates};
use crate::config::model::cluster::{ClusterCas, ClusterModel};
use crate::config::schema::cluster::CLUSTER;
use crate::fleet::offline;
use crate::fleet::servers::connections::Connections;
use crate::plugin::diagnostics::Diagnostic;
use crate::plugin::value::{Value, from_value};

/// Advances the state's `rotation` from `trusting` to `trusted`, or from `issuing` to `issued`, if every server has
/// completed that step. Warns if the plan is offline.
pub(super) async fn advance_ca_rotation_if_step_done(
    connections: &Connections,
    cluster: &ClusterModel,
    state: &mut Value,
) -> Option<Diagnostic> {
    let phase = state.known(CLUSTER.rotation())?.to_owned();
    if connections.is_offline() {
        return Some(offline::warnings::rotation_step_unknown(&cluster.name));
    }
    let cas = from_value::<ClusterCas>(&state.get(CLUSTER.certificate_authorities()).unknown_as_null()).ok()?;
    let observations = certificates::observe_certificates(connections, cluster).await;
    let all_servers = |is_done: &dyn Fn(&ObservedCertificates) -> bool| {
        observations.values().all(|server| server.as_ref().is_ok_and(is_done))
    };
    let next_phase = match phase.as_str() {
        ROTATION_PHASE_TRUSTING_BOTH_CAS if all_servers(&|server| server.runs_with_cas(&cas)) => {
            ROTATION_PHASE_BOTH_CAS_TRUSTED
        }
        ROTATION_PHASE_REISSUING_CERTS if all_servers(&|server| server.are_all_signed_by(&cas)) => {
            ROTATION_PHASE_CERTS_REISSUED
        }
        _ => return None,
    };
    state.set(CLUSTER.rotation(), next_phase);
    None
}
