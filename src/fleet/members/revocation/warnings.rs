//! The messages of a delete that revokes. `docs/guides/codes.md` lists their codes.

use crate::plugin::diagnostics::Diagnostic;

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
            RevocationWarning::NotRevoked { owner, reasons, lines_for_tls } => {
                let detail = format!(
                    "No server took the revocation. Add the numbers to `tls` of the cluster, and run `terraform apply`:{lines_for_tls}{}",
                    reasons.join("\n")
                );
                Diagnostic::warning(code, format!("The certificates of {owner} still work"), detail)
            }
        }
    }
}
