//! The values of the attribute `founding`.

use crate::config::schema::cluster::CLUSTER;
use crate::core::membership::bootstrap_phase::BootstrapPhase;
use crate::plugin::value::Value;

/// See [`BootstrapPhase::NeedsNewPermits`].
pub const NEEDS_NEW_PERMITS: &str = "stranded";
/// See [`BootstrapPhase::PermitsIssued`].
pub const PERMITS_ISSUED: &str = "prepared";
/// See [`BootstrapPhase::Bootstrapped`].
pub const BOOTSTRAPPED: &str = "founded";

/// The phase that the state of a cluster has.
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
