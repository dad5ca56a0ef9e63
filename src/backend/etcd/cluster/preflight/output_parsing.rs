//! Adapts a script's output for the preflight parsers in `membership`, with the rules of `topology` for numbers and
//! failed connections.

use super::DIAL_TIMEOUT_SECS;
use crate::core::membership::preflight::ProbeOutput;
use crate::core::membership::preflight::network::ConnectAttempt;
use crate::core::topology::{DialResult, measurements};
use crate::host::Output;

impl ProbeOutput for Output {
    fn value(&self, key: &str) -> Option<&str> {
        self.value(key)
    }

    fn values(&self, key: &str) -> Vec<&str> {
        self.values(key).collect()
    }

    fn parse_seconds_as_ms(&self, text: &str) -> Option<f64> {
        measurements::parse_seconds_as_ms(text)
    }

    fn parse_milliseconds(&self, text: &str) -> Option<f64> {
        measurements::parse_milliseconds(text)
    }

    fn parse_connect_attempt(&self, exit: &str) -> Option<ConnectAttempt> {
        DialResult::parse(exit, DIAL_TIMEOUT_SECS)
            .as_ref()
            .map(to_connect_attempt)
    }
}

pub(super) fn to_connect_attempt(dialed: &DialResult) -> ConnectAttempt {
    match dialed {
        DialResult::Open(_) => ConnectAttempt::Open(dialed.shortest_round_trip_ms()),
        DialResult::Refused => ConnectAttempt::Refused(dialed.to_string()),
        DialResult::NoDialTool => ConnectAttempt::NotTested(dialed.to_string()),
        DialResult::TimedOut(_) | DialResult::NoRoute | DialResult::Failed(_) => {
            ConnectAttempt::Failed(dialed.to_string())
        }
    }
}
