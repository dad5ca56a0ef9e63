//! The first run of a program on a server, and whether a member may run it.

use super::Program;
use super::file_kind::{FileKind, processor_of_uname};
use crate::etcd::binary_version::BINARY_VERSION_FUNCTIONS;
use crate::host::server_text_sanitizing::{sanitize_name, to_single_line};
use crate::host::{PATH_USABILITY_SHELL_FUNCTIONS, ScriptOutput, ShellFragment};

/// The shell functions `try_program`, `has_program`, `accept_candidate` and `discard_candidate`.
pub(crate) const TRIAL_FUNCTIONS: ShellFragment =
    ShellFragment::functions(include_str!("try.sh"), &[BINARY_VERSION_FUNCTIONS, PATH_USABILITY_SHELL_FUNCTIONS]);

/// What `try_program` has found.
#[derive(Clone, Debug)]
pub(crate) enum Trial {
    Reported { version: String },
    NoVersion(FileWithoutVersion),
}

#[derive(Clone, Debug)]
pub(crate) struct FileWithoutVersion {
    pub(super) kind: FileKind,
    pub(super) server_processor: Option<&'static str>,
    /// Whether the user `nobody` may not execute the file.
    pub(super) is_denied: bool,
    pub(super) is_on_noexec_mount: bool,
    /// A directory above the file that `nobody` can't enter, with its owner and mode.
    pub(super) closed_dir: Option<String>,
    pub(super) exit_status: Option<u8>,
    pub(super) first_output_line: Option<String>,
}

impl Trial {
    /// `None` if the script has tried no program.
    pub(crate) fn from_output(output: &ScriptOutput) -> Option<Self> {
        let version = output.value("tried-version")?;
        if !version.is_empty() {
            return Some(Self::Reported { version: sanitize_name(version) });
        }
        let text = |key| output.value(key).filter(|text| !text.is_empty());
        let head = text("tried-head").and_then(|head| data_encoding::BASE64.decode(head.as_bytes()).ok());
        let size = text("tried-size").and_then(|size| size.parse().ok());
        Some(Self::NoVersion(FileWithoutVersion {
            kind: size.map_or(FileKind::Unknown, |size| FileKind::of(&head.unwrap_or_default(), size)),
            server_processor: text("tried-machine").and_then(processor_of_uname),
            is_denied: text("tried-denied").is_some(),
            is_on_noexec_mount: text("tried-noexec").is_some(),
            closed_dir: text("tried-closed").map(to_single_line),
            exit_status: text("tried-status").and_then(|status| status.parse().ok()),
            first_output_line: text("tried-output").map(to_single_line),
        }))
    }

    pub(crate) fn version(&self) -> Option<&str> {
        match self {
            Self::Reported { version } => Some(version),
            Self::NoVersion(_) => None,
        }
    }

    /// Whether a member may run the program. Without a desired version, a program need not report one, since root may
    /// be able to run what `nobody` can't.
    pub(super) fn passes(&self, desired_version: Option<&str>) -> bool {
        match (self, desired_version) {
            (Self::Reported { .. }, None) => true,
            (Self::Reported { version }, Some(desired)) => {
                version.trim_start_matches('v') == desired.trim_start_matches('v')
            }
            (Self::NoVersion(file), None) => file.may_run_as_root(),
            (Self::NoVersion(_), Some(_)) => false,
        }
    }

    /// Checks that a member may run the program. `source` is the path or URL that the user knows it by.
    ///
    /// # Errors
    ///
    /// If it may not.
    pub(crate) fn check(
        &self,
        program: Program,
        server: &str,
        source: &str,
        desired_version: Option<&str>,
    ) -> Result<(), Box<UnusableProgram>> {
        if self.passes(desired_version) {
            return Ok(());
        }
        Err(Box::new(UnusableProgram {
            program,
            server: server.to_owned(),
            source: source.to_owned(),
            desired_version: desired_version.map(str::to_owned),
            trial: self.clone(),
        }))
    }
}

impl FileWithoutVersion {
    /// The server's processor, if the file is a program for another one.
    pub(super) fn needed_processor(&self) -> Option<&'static str> {
        let (FileKind::LinuxProgram(built_for), Some(server)) = (self.kind, self.server_processor) else {
            return None;
        };
        // Many 64-bit servers also run 32-bit programs, and only a run shows that.
        let may_be_compatible =
            self.is_denied && matches!((built_for, server), ("386", "amd64") | ("arm", "arm64") | ("arm64", "arm"));
        (built_for != server && !may_be_compatible).then_some(server)
    }

    fn may_run_as_root(&self) -> bool {
        // A shell runs a text file without `#!` as a script.
        matches!(self.kind, FileKind::Script | FileKind::Unknown | FileKind::LinuxProgram(_))
            && self.needed_processor().is_none()
    }
}

/// A program that has failed its trial.
#[derive(Debug)]
pub(crate) struct UnusableProgram {
    pub(super) program: Program,
    pub(super) server: String,
    pub(super) source: String,
    pub(super) desired_version: Option<String>,
    pub(super) trial: Trial,
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    use super::*;

    /// The version that `try_program` finds, if the program prints `output`, and only from its second run on.
    fn version_from_second_run(output: &str) -> String {
        let script = format!(
            "tell() {{ if [ \"$1\" = tried-version ]; then printf '[%s]' \"$2\"; fi; }}\n{BINARY_VERSION_FUNCTIONS}\n{TRIAL_FUNCTIONS}\n\
             version_of() {{ :; }}; others_write() {{ :; }}; is_noexec() {{ false; }}; closed_to() {{ :; }}\n\
             mktemp() {{ command mktemp; }}; without_root() {{ if [ \"$5\" = env ]; then echo \"$output\"; fi; }}\n\
             output=$1; try_program /bin/sh"
        );
        let run = std::process::Command::new("sh").args(["-c", &script, "sh", output]).output().unwrap();
        String::from_utf8(run.stdout).unwrap()
    }

    #[test]
    fn a_version_from_the_second_run_counts() {
        assert_eq!(version_from_second_run("etcd Version: 3.6.16"), "[3.6.16]");
        assert_eq!(version_from_second_run("Segmentation fault"), "[]");
    }
}
