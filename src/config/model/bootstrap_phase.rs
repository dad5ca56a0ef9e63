//! The values of the attribute `founding`.

use crate::config::schema::cluster::CLUSTER;
use crate::core::membership::phase::Phase;
use crate::plugin::value::Value;

/// See [`Phase::Stranded`].
pub const STRANDED: &str = "stranded";
/// See [`Phase::Prepared`].
pub const PREPARED: &str = "prepared";
/// See [`Phase::Bootstrapped`].
pub const BOOTSTRAPPED: &str = "founded";

/// The phase that the state of a cluster has.
pub fn phase(state: &Value) -> Phase {
    match state.known(CLUSTER.founding()) {
        Some(BOOTSTRAPPED) => Phase::Bootstrapped,
        Some(STRANDED) => Phase::Stranded,
        _ => Phase::Prepared,
    }
}

pub fn set_phase(state: &mut Value, phase: Phase) {
    let text = match phase {
        Phase::Prepared => PREPARED,
        Phase::Stranded => STRANDED,
        Phase::Bootstrapped => BOOTSTRAPPED,
    };
    state.set(CLUSTER.founding(), text);
}
