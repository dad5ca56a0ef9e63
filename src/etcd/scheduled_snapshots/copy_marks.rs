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
    /// A snapshot in the server's folder that the server did not write. It deletes nothing while there is one.
    pub foreign_copy: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestFailure {
    pub cause: String,
    /// Whether the store has refused the server's credentials.
    pub is_refusal: bool,
}

impl RequestFailure {
    /// The marks of earlier builds have no code beside their text, which `why_not` of `bucket.sh` writes.
    fn from_mark(text: &str) -> Self {
        let is_refusal = text.starts_with("the store answers 401") || text.starts_with("the store answers 403");
        Self { cause: to_single_line(text), is_refusal }
    }
}

impl CopyMarks {
    #[must_use]
    pub fn from_output(output: &ScriptOutput) -> Self {
        let service_failure = output.value("snapshots.copier").filter(|result| !["", "success"].contains(result));
        let upload_failure =
            output.value("snapshots.uncopied").or(service_failure.map(|_| "the log of etcd-snapshot-copy says why"));
        Self {
            last_copied: output.value("snapshots.copied").map(to_single_line),
            upload_failure: upload_failure.map(RequestFailure::from_mark),
            delete_failure: output.value("snapshots.undeleted").map(RequestFailure::from_mark),
            foreign_copy: output.value("snapshots.foreign").map(to_single_line),
        }
    }
}

/// The path of a server's list of the copies that it knows.
#[must_use]
pub fn known_copies_file(directory: &str, cluster: &str) -> String {
    format!("{directory}/.{cluster}.known")
}
