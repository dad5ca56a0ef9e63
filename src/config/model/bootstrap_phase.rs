//! Converts between the cluster's attribute `founding` and [`BootstrapPhase`].

use crate::config::schema::cluster::CLUSTER;
use crate::core::membership::bootstrap_phase::BootstrapPhase;
use crate::plugin::value::Value;

/// The value of `founding` for [`BootstrapPhase::NeedsNewPermits`].
pub const NEEDS_NEW_PERMITS: &str = "stranded";
/// The value of `founding` for [`BootstrapPhase::PermitsIssued`].
pub const PERMITS_ISSUED: &str = "prepared";
/// The value of `founding` for [`BootstrapPhase::Bootstrapped`].
pub const BOOTSTRAPPED: &str = "founded";

/// The bootstrap phase that a cluster's state records.
pub fn phase_from_state(state: &Value) -> BootstrapPhase {
    match state.known(CLUSTER.founding()) {
        Some(BOOTSTRAPPED) => BootstrapPhase::Bootstrapped,
        Some(NEEDS_NEW_PERMITS) => BootstrapPhase::NeedsNewPermits,
        _ => BootstrapPhase::PermitsIssued,
    }
}

pub fn set_phase(state: &mut Value, phase: BootstrapPhase) {
    let text = match phase {
        BootstrapPhase::PermitsIssued => PERMITS_ISSUED,
        BootstrapPhase::NeedsNewPermits => NEEDS_NEW_PERMITS,
        BootstrapPhase::Bootstrapped => BOOTSTRAPPED,
    };
    state.set(CLUSTER.founding(), text);
}
