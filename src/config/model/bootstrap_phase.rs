//! Converts between the cluster's attribute `founding` and [`BootstrapPhase`].

use crate::config::schema::cluster::CLUSTER;
use crate::core::membership::bootstrap::phase::BootstrapPhase;
use crate::plugin::value::Value;

/// The value of `founding` for [`BootstrapPhase::NeedsNewBootstrapPermits`].
pub const PHASE_NEEDS_NEW_PERMITS: &str = "stranded";
/// The value of `founding` for [`BootstrapPhase::BootstrapPermitsIssued`].
pub const PHASE_PERMITS_ISSUED: &str = "prepared";
/// The value of `founding` for [`BootstrapPhase::Bootstrapped`].
pub const PHASE_BOOTSTRAPPED: &str = "founded";

/// The bootstrap phase that a cluster's state records.
pub fn phase_from_state(state: &Value) -> BootstrapPhase {
    match state.known(CLUSTER.founding()) {
        Some(PHASE_BOOTSTRAPPED) => BootstrapPhase::Bootstrapped,
        Some(PHASE_NEEDS_NEW_PERMITS) => BootstrapPhase::NeedsNewBootstrapPermits,
        _ => BootstrapPhase::BootstrapPermitsIssued,
    }
}

pub fn set_phase(state: &mut Value, phase: BootstrapPhase) {
    let text = match phase {
        BootstrapPhase::BootstrapPermitsIssued => PHASE_PERMITS_ISSUED,
        BootstrapPhase::NeedsNewBootstrapPermits => PHASE_NEEDS_NEW_PERMITS,
        BootstrapPhase::Bootstrapped => PHASE_BOOTSTRAPPED,
    };
    state.set(CLUSTER.founding(), text);
}
