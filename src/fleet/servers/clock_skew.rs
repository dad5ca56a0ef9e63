//! Detects a server whose clock is so far off that certificates are not valid there.

use std::fmt;

use super::connections::Connections;
use crate::config::model::ca_keys::PROVIDER_CLIENT_CERT_LIFETIME;
use crate::config::warnings;
use crate::core::membership::cluster_token::ClusterToken;
use crate::core::membership::preflight::describe_clock_difference;
use crate::etcd::certificates::CLOCK_SKEW_ALLOWANCE;
use crate::host::{ClockOffset, Host};
use crate::plugin::diagnostics::Diagnostic;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SevereClockSkew {
    server: String,
    /// The server's clock minus that of the machine that runs Terraform.
    offset_ms: i64,
}

impl SevereClockSkew {
    /// Returns the server's clock skew if it makes certificates invalid there. It measures again, in a round trip, only
    /// if the last reading was that far off: a time service may have set the clock since.
    pub async fn detect(host: &Host, server: &str) -> Option<Self> {
        Self::from_offset(server, host.clock_offset()?)?;
        Self::from_offset(server, Box::pin(host.measure_clock_offset()).await.ok()??)
    }

    /// Returns the skew if, with this offset, a certificate issued for this run is not yet valid or already expired on
    /// the server.
    fn from_offset(server: &str, offset: ClockOffset) -> Option<Self> {
        let tolerance =
            if offset.server_minus_local_ms < 0 { CLOCK_SKEW_ALLOWANCE } else { PROVIDER_CLIENT_CERT_LIFETIME };
        let minimum_skew_ms = offset.server_minus_local_ms.saturating_abs().saturating_sub(offset.uncertainty_ms);
        (i128::from(minimum_skew_ms) > tolerance.whole_milliseconds())
            .then(|| Self { server: server.to_owned(), offset_ms: offset.server_minus_local_ms })
    }
}

impl fmt::Display for SevereClockSkew {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "the clock of server {} is {} the clock of the machine that runs Terraform, so certificates may not be valid on the server. Compare `date \
             -u` on both machines. Correct the clock that is wrong, and run a time service (chrony, systemd-timesyncd) to keep it synchronized",
            self.server,
            describe_clock_difference(self.offset_ms)
        )
    }
}

/// A refresh's warning if the server's clock is far off, once for each server of the cluster with this token.
pub async fn clock_skew_warning(
    connections: &Connections,
    token: &ClusterToken,
    host: &Host,
    server: &str,
) -> Option<Diagnostic> {
    let clock_skew = SevereClockSkew::detect(host, server).await?;
    let is_first =
        connections.cluster_session(token).once_per_run.mark_reported_if_first_in_run(&format!("clock of {server}"));
    let clock_description = clock_skew.to_string();
    is_first.then(|| warnings::server_clock_far_off(server, clock_description))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skew_is_severe_outside_the_validity_of_a_runs_certificate() {
        let is_far = |minutes: i64, uncertainty_ms| {
            let server_minus_local_ms = minutes.saturating_mul(60_000);
            SevereClockSkew::from_offset("a1", ClockOffset { server_minus_local_ms, uncertainty_ms }).is_some()
        };
        assert_eq!(
            [-61, -59, 0, 23 * 60, 25 * 60].map(|minutes| is_far(minutes, 1000)),
            [true, false, false, false, true]
        );
        assert!(!is_far(-61, 120_000), "a slow answer explains it");
        assert!(is_far(i64::MIN, 0) && is_far(i64::MAX, 0));
    }
}
