//! The warnings about a snapshot's file. `docs/guides/codes.md` lists their codes.

use crate::plugin::diagnostics::Diagnostic;

pub(crate) fn snapshot_file_not_deleted(file: &str) -> Diagnostic {
    let detail = format!(
        "Something else has overwritten {file} since this resource wrote it. Delete the file if you don't need it."
    );
    Diagnostic::warning("snapshot-file-not-deleted", "The snapshot's file was not deleted", detail)
}

pub(crate) fn snapshot_not_protected(file: &str, error: std::io::Error) -> Diagnostic {
    let detail = format!(
        "{file} is stored, but could not be marked as protected: {error}. `keep` or `max_age` of other blocks may delete it. If you need \
         this snapshot, copy it to a different place."
    );
    Diagnostic::warning("snapshot-not-protected", "The snapshot is not protected", detail)
}

pub(crate) fn snapshot_not_checked(file: &str, error: std::io::Error) -> Diagnostic {
    let detail = format!(
        "{file} can't be read: {error}. Keeping the last known state. Correct that error, and run `terraform plan` again."
    );
    Diagnostic::warning("snapshot-not-checked", "The snapshot was not checked", detail)
}
