//! The messages of a delete that revokes. `docs/guides/codes.md` lists their codes.

use crate::plugin::diagnostics::{Diagnostic, Severity};

#[derive(strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "kebab-case")]
pub(crate) enum RevocationWarning<'a> {
    /// `owner` is whose certificates they are. Each reason begins with its servers.
    RevocationPending {
        owner: &'a str,
        reasons: Vec<String>,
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
            RevocationWarning::RevocationPending { owner, reasons } => {
                let detail = format!("They are revoked, but still work on these servers:\n\n{}", reasons.join("\n"));
                Diagnostic::warning(code, format!("The certificates of {owner} are not refused everywhere yet"), detail)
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
