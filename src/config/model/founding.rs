//! The values of the attribute `founding`.

use crate::config::schema::cluster::CLUSTER;
use crate::core::membership::phase::Phase;
use crate::plugin::value::Value;

/// See [`Phase::Stranded`].
pub const STRANDED: &str = "stranded";
/// See [`Phase::Prepared`].
pub const PREPARED: &str = "prepared";
/// See [`Phase::Founded`].
pub const FOUNDED: &str = "founded";

/// The phase that the state of a cluster has.
pub fn phase(state: &Value) -> Phase {
    match state.known(CLUSTER.founding()) {
        Some(FOUNDED) => Phase::Founded,
        Some(STRANDED) => Phase::Stranded,
        _ => Phase::Prepared,
    }
}

pub fn set_phase(state: &mut Value, phase: Phase) {
    let text = match phase {
        Phase::Prepared => PREPARED,
        Phase::Stranded => STRANDED,
        Phase::Founded => FOUNDED,
    };
    state.set(CLUSTER.founding(), text);
}
