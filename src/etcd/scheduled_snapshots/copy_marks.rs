//! What a server's marks say about its copies in a bucket.

use crate::host::server_text_sanitizing::to_single_line;
use crate::host::{ScriptOutput, ShellFragment};

/// The shell function `tell_copy_marks CLUSTER DIRECTORY`, for [`CopyMarks::from_output`].
pub const REPORT_COPY_MARKS_FUNCTION: ShellFragment = ShellFragment::functions(include_str!("copy_marks.sh"), &[]);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CopyMarks {
    /// The file name of the last snapshot that was copied.
    pub last_copied: Option<String>,
    pub upload_failure: Option<RequestFailure>,
    pub delete_failure: Option<RequestFailure>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestFailure {
    pub cause: String,
    pub kind: FailureKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureKind {
    /// The store has refused the server's credentials, or their permissions.
    Refused,
    /// The store was not reached, or is overloaded or broken.
    StoreUnavailable,
    /// Also a failure whose mark has no status.
    Other,
}

impl RequestFailure {
    /// Reads a mark, whose status is HTTP's, or 0 if the store did not answer.
    fn from_mark(output: &ScriptOutput, key: &str) -> Option<Self> {
        let kind = match output.value(&format!("{key}.status")).and_then(|status| status.parse::<u16>().ok()) {
            Some(401 | 403) => FailureKind::Refused,
            Some(0 | 408 | 429 | 500..600) => FailureKind::StoreUnavailable,
            _ => FailureKind::Other,
        };
        Some(Self { cause: to_single_line(output.value(key)?), kind })
    }
}

impl CopyMarks {
    #[must_use]
    pub fn from_output(output: &ScriptOutput) -> Self {
        let service_failure = output.value("snapshots.copier").filter(|result| !["", "success"].contains(result));
        let service_failure = service_failure.map(|_| RequestFailure {
            cause: "the log of etcd-snapshot-copy says why".to_owned(),
            kind: FailureKind::Other,
        });
        Self {
            last_copied: output.value("snapshots.copied").map(to_single_line),
            upload_failure: RequestFailure::from_mark(output, "snapshots.uncopied").or(service_failure),
            delete_failure: RequestFailure::from_mark(output, "snapshots.undeleted"),
        }
    }
}
