//! Gives the parsers in `membership` the output of a script, and the rules of `topology` for numbers and failed connections.

use super::DIALLING;
use crate::core::membership::preflight::ProbeOutput;
use crate::core::membership::preflight::network::Attempt;
use crate::core::topology::{Dialled, measured};
use crate::host::Output;

impl ProbeOutput for Output {
    fn one(&self, key: &str) -> Option<&str> {
        self.value(key)
    }

    fn each(&self, key: &str) -> Vec<&str> {
        self.values(key).collect()
    }

    fn seconds(&self, text: &str) -> Option<f64> {
        measured::seconds(text)
    }

    fn milliseconds(&self, text: &str) -> Option<f64> {
        measured::milliseconds(text)
    }

    fn attempt(&self, exit: &str) -> Option<Attempt> {
        Dialled::parse(exit, DIALLING).as_ref().map(attempt)
    }
}

pub(super) fn attempt(dialled: &Dialled) -> Attempt {
    match dialled {
        Dialled::Open(_) => Attempt::Open(dialled.round_trip()),
        Dialled::Refused => Attempt::Refused(dialled.to_string()),
        Dialled::NoProgram => Attempt::Untried(dialled.to_string()),
        Dialled::TimedOut(_) | Dialled::NoRoute | Dialled::Failed(_) => Attempt::Failed(dialled.to_string()),
    }
}
