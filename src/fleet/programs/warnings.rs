//! The warnings about a member's program. `docs/guides/codes.md` lists their codes.

use super::Program;
use super::file_kind::FileKind;
use super::trial::FileWithoutVersion;
use crate::plugin::diagnostics::Diagnostic;

#[derive(strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "kebab-case")]
pub(crate) enum ProgramWarning<'a> {
    UploadMissing {
        program: Program,
        server: &'a str,
        path: &'a str,
        error: std::io::Error,
    },
    UploadToolUnusable {
        server: &'a str,
        path: &'a str,
        kind: FileKind,
    },
    #[strum(serialize = "k3s-version-not-reported")]
    VersionNotReported {
        server: &'a str,
        path: &'a str,
        file: &'a FileWithoutVersion,
    },
}

impl From<ProgramWarning<'_>> for Diagnostic {
    fn from(warning: ProgramWarning<'_>) -> Self {
        let code: &'static str = (&warning).into();
        match warning {
            ProgramWarning::UploadMissing { program, server, path, error } => {
                let detail = format!(
                    "{path} can't be read on the machine that runs Terraform: {error}. Unless the apply creates that file first, it fails before it \
                     installs {} on this server. Check `{}.upload`.",
                    program.name(),
                    program.source_attribute()
                );
                Diagnostic::warning(code, format!("The file to upload to server {server} is missing"), detail)
            }
            ProgramWarning::UploadToolUnusable { server, path, kind } => {
                let detail = format!(
                    "{path} is {kind}. The member runs without it, but snapshots and restores may fail. Replace the file with the one from etcd's \
                     release before you apply, since a later plan does not notice a changed file."
                );
                Diagnostic::warning(code, format!("A tool to upload to server {server} can't run"), detail)
            }
            ProgramWarning::VersionNotReported { server, path, file } => {
                let detail = format!(
                    "{path} is {} that reports no version of k3s: {}. It is used anyway, since `version` is not set. The provider can't check that \
                     it runs before a restart, or refuse a downgrade. To get these checks, let every user run it with `--version`.",
                    file.kind,
                    file.run_description()
                );
                Diagnostic::warning(code, format!("The k3s on server {server} reports no version"), detail)
            }
        }
    }
}
