//! The messages of a delete that revokes. `docs/guides/codes.md` lists their codes.

use std::collections::BTreeSet;

use crate::etcd::certificates::Serial;
use crate::plugin::diagnostics::{Diagnostic, Severity};

#[derive(strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "kebab-case")]
pub(crate) enum RevocationWarning<'a> {
    /// `owner` is whose certificates they are. Each reason begins with its servers.
    RevocationPending {
        owner: &'a str,
        reasons: Vec<String>,
        /// Set if a server did not get the numbers.
        lines_for_tls: Option<String>,
    },
    CertificateStaysUnrevoked {
        owner: &'a str,
        serials: BTreeSet<Serial>,
    },
    NotRevoked {
        owner: &'a str,
        reasons: Vec<String>,
        lines_for_tls: &'a str,
        severity: Severity,
    },
}

impl From<RevocationWarning<'_>> for Diagnostic {
    fn from(warning: RevocationWarning<'_>) -> Self {
        let code: &'static str = (&warning).into();
        match warning {
            RevocationWarning::RevocationPending { owner, reasons, lines_for_tls } => {
                let if_lost = lines_for_tls.map(|lines| {
                    format!("\n\nOnly the other servers know the numbers. If those fail before that apply, add this to `tls` of the cluster:{lines}")
                });
                let detail = format!(
                    "They are revoked, but still work on these servers:\n\n{}{}",
                    reasons.join("\n"),
                    if_lost.unwrap_or_default().trim_end()
                );
                Diagnostic::warning(code, format!("The certificates of {owner} are not refused everywhere yet"), detail)
            }
            RevocationWarning::CertificateStaysUnrevoked { owner, serials } => {
                let serials = Vec::from_iter(serials.iter().map(Serial::to_string)).join(", ");
                let detail = format!(
                    "`tls.unrevoked` of the cluster lists {serials}. The members accept such a certificate until you remove its number from that \
                     list, and apply."
                );
                Diagnostic::warning(
                    code,
                    format!("A certificate of {owner} works until it leaves tls.unrevoked"),
                    detail,
                )
            }
            RevocationWarning::NotRevoked { owner, reasons, lines_for_tls, severity } => {
                let detail = format!(
                    "No server took the revocation. Add the numbers to `tls` of the cluster, and run `terraform apply`:{lines_for_tls}{}",
                    reasons.join("\n")
                );
                let summary = format!("The certificates of {owner} still work");
                if severity == Severity::Warning {
                    return Diagnostic::warning(code, summary, detail);
                }
                let retry = "The resource stays in the state, so the next apply tries again. If those servers are gone for good, run it with \
                             `ETCD_ALLOW_UNREACHABLE=true`.";
                Diagnostic::error(summary, format!("{detail}\n\n{retry}")).with_default_code(Some(code))
            }
        }
    }
}
