//! The warnings of `list "etcd_cluster"`. `docs/guides/codes.md` lists their codes.

use super::QUERY;
use crate::plugin::diagnostics::{Diagnostic, Severity};

pub(crate) fn list_server_skipped(server: &str, reason: String) -> Diagnostic {
    let summary = format!("Server {server} was skipped");
    let detail = format!("Clusters on this server are not listed. {reason}");
    Diagnostic::warning("list-server-skipped", summary, detail).at(QUERY.servers().entry_path(server))
}

pub(crate) fn list_cluster_not_read(diagnostic: Diagnostic) -> Diagnostic {
    // A path of the managed resource means nothing in the list's own configuration.
    let warning_code = diagnostic.code.filter(|_| diagnostic.severity == Severity::Warning);
    Diagnostic::warning(warning_code.unwrap_or("list-cluster-not-read"), diagnostic.summary, diagnostic.detail)
}
