//! The warnings about a member's program. `docs/guides/codes.md` lists their codes.

use super::Program;
use super::file_kind::FileKind;
use super::trial::FileWithoutVersion;
use crate::plugin::diagnostics::Diagnostic;

pub(crate) fn upload_missing(program: Program, server: &str, path: &str, error: std::io::Error) -> Diagnostic {
    let detail = format!(
        "{path} can't be read on the machine that runs Terraform: {error}. Unless the apply creates that file first, it fails before it \
         installs {} on this server. Check `{}.upload`.",
        program.name(),
        program.source_attribute()
    );
    Diagnostic::warning("upload-missing", format!("The file to upload to server {server} is missing"), detail)
}

pub(crate) fn upload_tool_unusable(server: &str, path: &str, kind: FileKind) -> Diagnostic {
    let detail = format!(
        "{path} is {kind}. The member runs without it, but snapshots and restores may fail. Replace the file with the one from etcd's \
         release before you apply, since a later plan does not notice a changed file."
    );
    Diagnostic::warning("upload-tool-unusable", format!("A tool to upload to server {server} can't run"), detail)
}

pub(crate) fn k3s_version_not_reported(server: &str, path: &str, file: &FileWithoutVersion) -> Diagnostic {
    let detail = format!(
        "{path} is {} that reports no version of k3s: {}. It is used anyway, since `version` is not set. The provider can't check that \
         it runs before a restart, or refuse a downgrade. To get these checks, let every user run it with `--version`.",
        file.kind,
        file.run_description()
    );
    Diagnostic::warning("k3s-version-not-reported", format!("The k3s on server {server} reports no version"), detail)
}
