//! The warnings about a snapshot's file. `docs/guides/codes.md` lists their codes.

use crate::plugin::diagnostics::Diagnostic;

#[derive(strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "kebab-case", prefix = "snapshot-")]
pub(crate) enum Warning<'a> {
    #[strum(serialize = "file-not-deleted")]
    OverwrittenFileNotDeleted { file: &'a str },
    #[strum(serialize = "not-protected")]
    FileNotProtectedFromPruning { file: &'a str, error: std::io::Error },
    #[strum(serialize = "not-checked")]
    FileUnreadableDuringRefresh { file: &'a str, error: std::io::Error },
}

impl From<Warning<'_>> for Diagnostic {
    fn from(warning: Warning<'_>) -> Self {
        let code: &'static str = (&warning).into();
        match warning {
            Warning::OverwrittenFileNotDeleted { file } => {
                let detail = format!(
                    "Something else has overwritten {file} since this resource wrote it. Delete the file if you don't need it."
                );
                Diagnostic::warning(code, "The snapshot's file was not deleted", detail)
            }
            Warning::FileNotProtectedFromPruning { file, error } => {
                let detail = format!(
                    "{file} is stored, but could not be marked as protected: {error}. `keep` or `max_age` of other blocks may delete it. If you need \
                     this snapshot, copy it to a different place."
                );
                Diagnostic::warning(code, "The snapshot is not protected", detail)
            }
            Warning::FileUnreadableDuringRefresh { file, error } => {
                let detail = format!(
                    "{file} can't be read: {error}. Keeping the last known state. Correct that error, and run `terraform plan` again."
                );
                Diagnostic::warning(code, "The snapshot was not checked", detail)
            }
        }
    }
}
