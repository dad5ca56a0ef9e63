//! The warnings about a server's copies in a bucket. `docs/guides/codes.md` lists their codes.

use crate::config::schema::member::MEMBER;
use crate::host::manual_commands;
use crate::plugin::diagnostics::Diagnostic;

#[derive(strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "kebab-case")]
pub(crate) enum BucketWarning<'a> {
    BucketTestFailed { server: &'a str, cluster: &'a str, cause: &'a str },
}

/// The sentence that says how to take and copy a snapshot at once.
fn try_now(server: &str, cluster: &str) -> String {
    let start = manual_commands::start(&format!("etcd-snapshot@{cluster}"));
    format!("The server tries again with its next snapshot. To try at once, run as root on {server}: {start}")
}

impl From<BucketWarning<'_>> for Diagnostic {
    fn from(warning: BucketWarning<'_>) -> Self {
        let code: &'static str = (&warning).into();
        let diagnostic = match warning {
            BucketWarning::BucketTestFailed { server, cluster, cause } => {
                let detail = format!(
                    "The member runs, and has its timer for snapshots. But the test upload failed: {cause}.\n\n{}",
                    try_now(server, cluster)
                );
                Diagnostic::warning(code, format!("Server {server} can't copy snapshots to its bucket yet"), detail)
            }
        };
        diagnostic.at(MEMBER.snapshots().s3())
    }
}
