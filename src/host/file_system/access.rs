//! Observes and repairs the owners and modes of a service's files.

use std::collections::BTreeMap;

use super::privilege_safety::PRIVILEGE_FUNCTIONS;
use crate::core::membership::member::file_access::{
    FileAccessFinding, ObservedFile, ObservedFiles, OpenQuestions, Permissions, ServiceIds,
};
use crate::host::server_text_sanitizing::to_single_line;
use crate::host::shell_quoting::quote;
use crate::host::{Script, ScriptOutput, ShellFragment};

/// The shell function `tell_permissions`, whose output [`parse_report`] reads.
pub(crate) const REPORT_FUNCTION: ShellFragment = ShellFragment::functions(include_str!("access/report.sh"), &[]);
const PROBE_FUNCTIONS: ShellFragment =
    ShellFragment::functions(include_str!("access/probe.sh"), &[PRIVILEGE_FUNCTIONS]);
const REPAIR_FUNCTION: ShellFragment =
    ShellFragment::functions(include_str!("access/repair.sh"), &[PRIVILEGE_FUNCTIONS]);

pub(crate) fn parse_report(output: &ScriptOutput) -> ObservedFiles {
    let mut by_path: BTreeMap<_, _> = output.values("permissions").filter_map(parse_permissions).collect();
    for path in output.values("acl") {
        by_path.entry(path.to_owned()).and_modify(|file| file.has_acl = true);
    }
    ObservedFiles { by_path, ..ObservedFiles::default() }
}

/// Parses `stat -c '%u %g %f %n'`. The mode of a symbolic link means nothing.
fn parse_permissions(line: &str) -> Option<(String, ObservedFile)> {
    let mut fields = line.splitn(4, ' ');
    let (uid, gid) = (fields.next()?.parse().ok()?, fields.next()?.parse().ok()?);
    let raw_mode = u32::from_str_radix(fields.next()?, 16).ok()?;
    let is_link = raw_mode & 0o170_000 == 0o120_000;
    (!is_link).then_some((fields.next()?.to_owned(), Permissions { uid, gid, mode: raw_mode & 0o777 }.into()))
}

/// A service without a process, whose groups therefore have to be looked up.
pub(crate) struct StoppedService {
    pub user: String,
    pub unit: String,
}

/// The script that answers `questions`, for [`record_answers`].
pub(crate) fn probe_script(questions: &OpenQuestions<'_>, ids: &ServiceIds, stopped: Option<StoppedService>) -> Script {
    let mut script = Script::new("checking who has access to the files").include(PROBE_FUNCTIONS);
    script = match stopped {
        Some(StoppedService { user, unit }) => {
            script.line(format!("groups=$(groups_at_start {} {})", quote(&user), quote(&unit)))
        }
        None => script.set("groups", ids.process_gids.iter().map(u32::to_string).collect::<Vec<_>>().join(",")),
    };
    for path in &questions.paths_to_read {
        script = script.line(format!("try_read {} \"$groups\" {}", ids.process_uid, quote(path)));
    }
    for (directory, is_passed) in &questions.directories {
        script =
            script.line(format!("tell_if_foreign {}{}", quote(directory), if *is_passed { " passable" } else { "" }));
    }
    script
}

/// Completes `files`, and returns the cause and the remedy for each directory that another user controls.
pub(crate) fn record_answers(
    questions: &OpenQuestions<'_>,
    output: &ScriptOutput,
    files: &mut ObservedFiles,
) -> BTreeMap<String, String> {
    for path in output.values("readable") {
        files.by_path.entry(path.to_owned()).and_modify(|file| file.passed_trial_read = true);
    }
    let advice: BTreeMap<String, String> = output
        .values("foreign")
        .filter_map(|line| line.split_once(' '))
        .filter(|(directory, _)| questions.directories.contains_key(directory))
        .map(|(directory, advice)| (directory.to_owned(), to_single_line(advice)))
        .collect();
    files.foreign_directories = advice.keys().cloned().collect();
    advice
}

pub(crate) fn repair_script(findings: &[FileAccessFinding]) -> Script {
    let mut script = Script::new("repairing the owners and modes of files").include(REPAIR_FUNCTION);
    for finding in findings {
        if let Some(Permissions { uid, gid, mode }) = finding.repair {
            script = script.line(format!("repair_access {} {uid}:{gid} {mode:o}", quote(&finding.path)));
        }
    }
    script
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests;
