//! The plan's check of the local file that a member's `upload` names.

use std::io::{self, Read as _};
use std::path::Path;

use super::Program;
use super::file_kind::{FileKind, HEAD_BYTES};
use super::refusals::archive_upload_error;
use super::warnings;
use crate::host::platform::local_path;
use crate::plugin::diagnostics::Diagnostic;

/// Checks the upload of a plan that installs it. Only an archive is refused, since the apply may still create or fill
/// any other file. etcd runs without its tools, so they only get a warning.
pub(crate) fn check_planned_upload(program: Program, server: &str, upload: &str) -> Option<Diagnostic> {
    let mut file = local_path(upload);
    let mut tool_warning = None;
    if program == Program::Etcd && file.is_dir() {
        tool_warning = ["etcdctl", "etcdutl"].iter().find_map(|tool| check_tool(server, &file.join(tool)));
        file.push(program.name());
    }
    let path = &file.display().to_string();
    match kind_of_local_file(&file) {
        Ok(FileKind::Archive(format)) => Some(archive_upload_error(program, server, path, format)),
        Ok(_) => tool_warning,
        Err(error) => Some(warnings::upload_missing(program, server, path, error)),
    }
}

fn check_tool(server: &str, file: &Path) -> Option<Diagnostic> {
    let kind = kind_of_local_file(file).ok()?;
    let may_run = matches!(kind, FileKind::Script | FileKind::LinuxProgram(_) | FileKind::Unknown);
    (!may_run).then(|| warnings::upload_tool_unusable(server, &file.display().to_string(), kind))
}

fn kind_of_local_file(path: &Path) -> io::Result<FileKind> {
    let file = crate::input::file::open_regular(path)?;
    let mut head = Vec::new();
    (&file).take(HEAD_BYTES).read_to_end(&mut head)?;
    Ok(FileKind::of(&head, file.metadata()?.len()))
}
