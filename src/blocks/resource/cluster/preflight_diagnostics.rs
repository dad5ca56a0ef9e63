//! The error and the warning of a preflight.

use std::fmt::Write as _;

use super::warnings;
use crate::config::schema::cluster::CLUSTER;
use crate::core::membership::preflight::{MTU_CODE, PreflightReport, Severity, render_failed_pairs_table};
use crate::core::reconcile::cluster::ReconcileClusterError;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};

/// Renders a preflight report: its errors as one error, or, if it has none, its warnings as one warning.
pub(super) fn report_to_diagnostics(cluster: &str, report: &PreflightReport) -> Diagnostics {
    if report.has_errors() {
        let summary = format!("The servers of cluster {cluster} are not ready");
        let error = Diagnostic::error(summary, error_detail(report)).at(CLUSTER.servers());
        // The warnings are left out: they concern a working cluster, and the next apply repeats them.
        return error.with_default_code(Some(ReconcileClusterError::PreflightFailed.into())).into();
    }

    let mut diagnostics = Diagnostics::new();
    let messages: Vec<String> =
        report.text_messages_with_severity(Severity::Warning).map(|warning| format!("{warning}.")).collect();
    if !messages.is_empty() {
        // One warning holds all findings, since Terraform shows only the first of several with the same summary.
        let codes = sentence_listing_finding_codes(report, Severity::Warning);
        diagnostics.push(warnings::preflight_warnings(cluster, messages, codes));
    }
    diagnostics
}

fn error_detail(report: &PreflightReport) -> String {
    let mut text = String::from("This step changed nothing on any server.\n");
    let pairs = render_failed_pairs_table(report);
    if report.codes_with_severity(Severity::Error) == [MTU_CODE].into() {
        let _ = write!(text, "\nThese servers connect, but their path drops large packets:\n\n{pairs}");
    } else if !pairs.is_empty() {
        let _ = write!(
            text,
            "\nThese servers can't reach each other's peer port, though a process was listening on it:\n\n{pairs}\nOpen the port in the firewall or \
             security group of the server in column \"to\". If that server is behind NAT, forward the port to its private address. Servers connect \
             to the private_address within their network, and to the public_address from other networks.\n"
        );
    }

    for firewall in &report.suspect_firewalls {
        let _ = write!(text, "\n{firewall}");
    }
    for refusal in report.text_messages_with_severity(Severity::Error) {
        let _ = write!(text, "\nServer {refusal}.\n");
    }
    let _ = write!(text, "\n{}\n", sentence_listing_finding_codes(report, Severity::Error));
    text.push_str("\nIf a check is wrong about your servers, switch it off in the cluster's attribute `preflight`.");
    text
}

fn sentence_listing_finding_codes(report: &PreflightReport, severity: Severity) -> String {
    format!("Codes: {}.", Vec::from_iter(report.codes_with_severity(severity)).join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::membership::preflight::{
        DialOutcome, PeerPortDialTest, PreflightMeasurements, ServerMeasurements, evaluate_checks,
    };

    #[test]
    fn the_error_has_a_table_of_pairs_and_sentences() {
        let pair = PeerPortDialTest {
            from: "a1".to_owned(),
            to: "b1".to_owned(),
            dialed_endpoint: "203.0.113.21:2380".to_owned(),
            port: 2380,
            uses_ssh_link: false,
            private_ip_may_be_at_other_site: false,
            expected_sources: vec!["203.0.113.11".parse().unwrap(), "10.0.0.11".parse().unwrap()],
            outcome: DialOutcome::PortClosed("no answer within 5 s".to_owned()),
        };
        let ahead = ServerMeasurements {
            is_about_to_get_member: true,
            clock_offset_and_uncertainty_ms: Some((20_000, 0)),
            ..ServerMeasurements::default()
        };
        let findings = PreflightMeasurements {
            servers: [("c1".to_owned(), ahead)].into(),
            pairs: vec![pair],
            ..PreflightMeasurements::default()
        };
        insta::assert_snapshot!(error_detail(&evaluate_checks(&findings)));
    }
}
