//! The values of the attribute `founding`.

use crate::config::schema::cluster::CLUSTER;
use crate::core::membership::bootstrap_phase::BootstrapPhase;
use crate::plugin::value::Value;

/// See [`BootstrapPhase::NeedsNewPermits`].
pub const STRANDED: &str = "stranded";
/// See [`BootstrapPhase::PermitsIssued`].
pub const PREPARED: &str = "prepared";
/// See [`BootstrapPhase::Bootstrapped`].
pub const BOOTSTRAPPED: &str = "founded";

/// The phase that the state of a cluster has.
pub fn phase(state: &Value) -> BootstrapPhase {
    match state.known(CLUSTER.founding()) {
        Some(BOOTSTRAPPED) => BootstrapPhase::Bootstrapped,
        Some(STRANDED) => BootstrapPhase::NeedsNewPermits,
        _ => BootstrapPhase::PermitsIssued,
    }
}

pub fn set_phase(state: &mut Value, phase: BootstrapPhase) {
    let text = match phase {
        BootstrapPhase::PermitsIssued => PREPARED,
        BootstrapPhase::NeedsNewPermits => STRANDED,
        BootstrapPhase::Bootstrapped => BOOTSTRAPPED,
    };
    state.set(CLUSTER.founding(), text);
}
