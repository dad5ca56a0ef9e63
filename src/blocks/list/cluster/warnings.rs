//! The warnings of `list "etcd_cluster"`. `docs/guides/codes.md` lists their codes.

use super::QUERY;
use crate::plugin::diagnostics::{Diagnostic, Severity};

#[derive(strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "kebab-case", prefix = "list-")]
pub(crate) enum Warning<'a> {
    ServerSkipped {
        server: &'a str,
        reason: String,
    },
    #[strum(serialize = "cluster-not-read")]
    ClusterImportFailed(Diagnostic),
}

impl From<Warning<'_>> for Diagnostic {
    fn from(warning: Warning<'_>) -> Self {
        let code: &'static str = (&warning).into();
        match warning {
            Warning::ServerSkipped { server, reason } => {
                let summary = format!("Server {server} was skipped");
                let detail = format!("Clusters on this server are not listed. {reason}");
                Diagnostic::warning(code, summary, detail).at(QUERY.servers().entry_path(server))
            }
            // A path of the managed resource means nothing in the list's own configuration.
            Warning::ClusterImportFailed(diagnostic) => {
                let warning_code = diagnostic.code.filter(|_| diagnostic.severity == Severity::Warning);
                Diagnostic::warning(warning_code.unwrap_or(code), diagnostic.summary, diagnostic.detail)
            }
        }
    }
}
