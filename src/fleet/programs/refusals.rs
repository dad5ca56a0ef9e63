//! The refusals of a program that can't run. `docs/guides/codes.md` lists their codes.

use std::fmt;

use super::Program;
use super::file_kind::{ArchiveFormat, FileKind};
use super::trial::{FileWithoutVersion, Trial, UnusableProgram};
use crate::plugin::diagnostics::Diagnostic;

pub(super) fn archive_upload_error(program: Program, server: &str, path: &str, format: ArchiveFormat) -> Diagnostic {
    let detail = format!(
        "{path} is {}, which server {server} can't run as {}. {}.",
        FileKind::Archive(format),
        program.name(),
        unpack_advice(program, path, format)
    );
    Diagnostic::refusal("upload-is-archive", format!("`{}.upload` is an archive", program.source_attribute()), detail)
}

fn unpack_advice(program: Program, path: &str, format: ArchiveFormat) -> String {
    let attribute = program.source_attribute();
    let result = match program {
        Program::Etcd => "the unpacked etcd binary, or its directory",
        Program::K3s => "the unpacked k3s binary",
    };
    if path.contains("://") {
        return format!("Set `{attribute}` to {result}");
    }
    format!("Unpack it with `{}`, and set `{attribute}` to {result}", format.unpack_command(path, program.name()))
}

impl UnusableProgram {
    fn problem_and_remedy(&self, file: &FileWithoutVersion) -> String {
        let (name, attribute, kind) = (self.program.name(), self.program.source_attribute(), file.kind);
        if let Some(processor) = file.needed_processor() {
            return format!(
                "is {kind}, but the server's processor is {processor}. Set `{attribute}` to a build of {name} for Linux on {processor}"
            );
        }
        match kind {
            FileKind::Archive(format) => format!("is {kind}. {}", unpack_advice(self.program, &self.source, format)),
            FileKind::Empty | FileKind::WebPage | FileKind::TruncatedProgram => {
                format!("is {kind}, as a failed download leaves it. Get {name} again, or correct `{attribute}`")
            }
            FileKind::OtherSystemsProgram(_) => format!("is {kind}. Set `{attribute}` to a build of {name} for Linux"),
            _ if file.is_on_noexec_mount => format!(
                "can't be executed there: the file system for it is mounted with noexec (`findmnt -O noexec`). Correct that, or set another `{attribute}`"
            ),
            _ => match &file.closed_dir {
                Some(dir) => format!(
                    "can't be tried there: other users than root cannot enter {dir}. Run on the server: chmod o+x {}",
                    dir.split(' ').next().unwrap_or_default()
                ),
                None => format!(
                    "is {kind} that reports no version of {name}: {}. Set `{attribute}` to a build of {name} that runs on this server",
                    file.run_description()
                ),
            },
        }
    }
}

impl FileWithoutVersion {
    /// How the run went, as a clause.
    pub(super) fn run_description(&self) -> String {
        let Some(status) = self.exit_status.filter(|_| !self.is_denied) else {
            return "the user `nobody` may not execute it".to_owned();
        };
        let output = self.first_output_line.as_ref().map_or("nothing".to_owned(), |line| format!("{line:?}"));
        format!("with `--version` it printed {output}, and exited with status {status}")
    }
}

impl fmt::Display for UnusableProgram {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { program, server, source, desired_version, trial } = self;
        let name = program.name();
        let problem = match trial {
            Trial::Reported { version } => format!(
                "is {name} {version}, but `version` is {}. Set `version` to the binary's version, or provide a binary of the configured version",
                desired_version.as_deref().unwrap_or_default()
            ),
            Trial::NoVersion(file) => self.problem_and_remedy(file),
        };
        write!(
            formatter,
            "the {name} for server {server} failed its trial run: {source} {problem}. Then apply again. The program was not installed, and \
             {name} was not stopped or restarted"
        )
    }
}

impl std::error::Error for UnusableProgram {}
