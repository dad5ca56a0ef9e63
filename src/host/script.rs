//! Scripts that run as root on a machine.

pub(super) mod atomic_file_writes;
pub(super) mod fragment;
#[cfg(feature = "acceptance")]
pub(super) mod recorder;

use std::fmt;
use std::sync::LazyLock;
use std::time::Duration;

use super::clock_offset::REPORT_CLOCK_SCRIPT;
use super::init::ScriptInitSystem;
use super::reported_values;
use super::shell_quoting::{is_variable_name, quote, without_comments};
use atomic_file_writes::{FileToWrite, WRITE_FILE_FUNCTIONS, shell_text_to_write_files};
use fragment::ShellFragment;

/// The time limit of a script that sets none. It is extended to the deadline of the Terraform operation, if that is
/// later.
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(120);

/// A script for a POSIX shell (dash and busybox too), run by root with `set -eu`, `LC_ALL=C`, `umask 077`, in `/`, with
/// nothing on its standard input. It travels over standard input and so is in no argument list. Background processes
/// must redirect their output, or the script doesn't end. It reports values with `tell` and related functions; see
/// `reported_values`.
///
/// `Debug` shows the title only.
#[derive(Clone)]
pub struct Script {
    title: String,
    body: String,
    timeout: Duration,
    /// Whether the timeout stays as it is, even if the caller has more time.
    has_fixed_timeout: bool,
    reports_server_time: bool,
    /// Consecutive file writes that are not in `body` yet, so that they can be written together.
    pending_files: Vec<FileToWrite>,
    /// The texts of the function fragments that the script already includes.
    included_function_fragments: Vec<&'static str>,
}

impl Script {
    /// An empty script. The title appears in logs and errors, as in "`title` failed with exit code 1".
    pub fn new(title: impl Into<String>) -> Self {
        Self {
            title: title.into(),
            body: String::new(),
            timeout: DEFAULT_TIMEOUT,
            has_fixed_timeout: false,
            reports_server_time: false,
            pending_files: Vec::new(),
            included_function_fragments: Vec::new(),
        }
    }

    /// The script's name in logs and errors.
    pub fn title(&self) -> &str {
        &self.title
    }

    /// Sets a fixed time limit, for a query that a slow server must not hold up. Time in the queue does not count.
    #[must_use]
    pub fn with_fixed_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self.has_fixed_timeout = true;
        self
    }

    /// Raises the script's time limit to at least `min_timeout`, unless [`Self::with_fixed_timeout`] has fixed it.
    #[must_use]
    pub fn extend_timeout_unless_fixed(mut self, min_timeout: Duration) -> Self {
        if !self.has_fixed_timeout {
            self.timeout = self.timeout.max(min_timeout);
        }
        self
    }

    /// Makes the script report the server's time as `clock` before anything else.
    pub(super) fn with_server_time_report(mut self) -> Self {
        self.reports_server_time = true;
        self
    }

    /// How long the script may run.
    pub fn time_limit(&self) -> Duration {
        self.timeout
    }

    /// Assigns `value` to a shell variable, safely quoted. An invalid variable `name` makes the script fail.
    #[must_use]
    pub fn set(mut self, name: &str, value: impl AsRef<str>) -> Self {
        let line = if is_variable_name(name) {
            format!("{name}={}", quote(value.as_ref()))
        } else {
            format!("echo {} >&2; exit 64", quote(&format!("not a variable name: {name}")))
        };
        self.append_text(&line);
        self
    }

    /// Sets a shell variable to `yes`, or else to the empty string.
    #[must_use]
    pub fn set_flag(self, name: &str, is_set: bool) -> Self {
        self.set(name, if is_set { "yes" } else { "" })
    }

    /// Appends shell text as it is: one line, or several.
    #[must_use]
    pub fn line(mut self, text: impl AsRef<str>) -> Self {
        self.append_text(text.as_ref());
        self
    }

    /// Appends a fragment, after the functions that it needs.
    #[must_use]
    pub fn include(mut self, fragment: ShellFragment) -> Self {
        if self.included_function_fragments.contains(&fragment.text) {
            return self;
        }
        if fragment.only_defines_functions {
            self.included_function_fragments.push(fragment.text);
        }
        for dependency in fragment.dependencies {
            self = self.include(*dependency);
        }
        self.line(fragment.text)
    }

    /// Writes a file if it differs in contents, mode or owner. Afterward `$changed` is 1 if this or an earlier file of
    /// the script was written, and the script reports `changed-file`. A failure ends the script.
    ///
    /// Consecutive files are written together: first all temporary files, then the renames, in order.
    #[must_use]
    pub fn write_file(mut self, file: &FileToWrite) -> Self {
        if self.pending_files.iter().any(|other| other.path == file.path) {
            self.append_pending_file_writes();
        }
        self.pending_files.push(file.clone());
        self
    }

    /// Renders the complete script for an init system, with the shared functions. The text may hold secrets.
    pub(super) fn render(&self, init: ScriptInitSystem) -> String {
        static COMMON_FUNCTIONS: LazyLock<String> = LazyLock::new(|| {
            without_comments(&[reported_values::VALUE_REPORTING_SHELL_FUNCTIONS, WRITE_FILE_FUNCTIONS].concat())
        });
        static TIMEOUT_FUNCTIONS: LazyLock<String> =
            LazyLock::new(|| without_comments(include_str!("script/time_is_up.sh")));
        let seconds = self.timeout.as_secs();
        let clock = if self.reports_server_time { REPORT_CLOCK_SCRIPT } else { "" };
        let functions = init.shell_functions();
        let body = self.render_without_shared_functions();
        format!("set -eu\nstep_seconds={seconds}\n{}{}{clock}{functions}{body}", *TIMEOUT_FUNCTIONS, *COMMON_FUNCTIONS)
    }

    /// Renders the script without the functions that every script has.
    pub(crate) fn render_without_shared_functions(&self) -> String {
        let pending_writes =
            if self.pending_files.is_empty() { String::new() } else { shell_text_to_write_files(&self.pending_files) };
        format!("{}{pending_writes}", self.body)
    }

    fn append_pending_file_writes(&mut self) {
        if !self.pending_files.is_empty() {
            self.body.push_str(&shell_text_to_write_files(&self.pending_files));
            self.pending_files.clear();
        }
    }

    fn append_text(&mut self, text: &str) {
        self.append_pending_file_writes();
        self.body.push_str(text);
        if !text.ends_with('\n') {
            self.body.push('\n');
        }
    }
}

impl fmt::Debug for Script {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Script({}, {} bytes)", self.title, self.body.len())
    }
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::installed_shells_for_tests;
    use proptest::prelude::*;
    use std::process::Command;

    fn run(shell: &[&str], script: &Script) -> (i32, String, String) {
        let output = Command::new(shell[0])
            .args(&shell[1..])
            .arg("-c")
            .arg(script.render(ScriptInitSystem::Systemd))
            .output()
            .expect("the shell runs");
        let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
        (output.status.code().unwrap_or(-1), text(output.stdout), text(output.stderr))
    }

    fn current_user_and_group() -> String {
        format!("{}:{}", rustix::process::getuid().as_raw(), rustix::process::getgid().as_raw())
    }

    #[test]
    fn an_unchanged_file_is_not_written_again() {
        for shell in installed_shells_for_tests() {
            let folder = tempfile::tempdir().expect("a folder");
            let path = folder.path().join("it's a file").display().to_string();
            let file = FileToWrite {
                path: path.clone(),
                mode: 0o640,
                owner: current_user_and_group(),
                contents: b"one\ntwo \0 three".to_vec().into(),
            };
            let script = Script::new("write").write_file(&file).line("echo changed=$changed");
            let (code, stdout, stderr) = run(shell, &script);
            assert_eq!(
                (code, stdout.as_str()),
                (0, format!("changed-file[]={path}\nchanged=1\n").as_str()),
                "{shell:?}: {stderr}"
            );
            assert_eq!(std::fs::read(&path).expect("written"), b"one\ntwo \0 three");
            let (_, stdout, _) = run(shell, &script);
            assert_eq!(stdout, "changed=0\n", "{shell:?}");
            let (_, stdout, _) = run(shell, &Script::new("mode").write_file(&FileToWrite { mode: 0o600, ..file }));
            assert_eq!(stdout, format!("changed-file[]={path}\n"), "{shell:?}");
            assert_eq!(std::fs::read_dir(folder.path()).expect("readable").count(), 1, "no temporary file stays");
        }
    }

    #[test]
    fn several_files_are_written_together() {
        use std::os::unix::fs::PermissionsExt as _;
        for shell in installed_shells_for_tests() {
            let folder = tempfile::tempdir().expect("a folder");
            let path = |name: &str| folder.path().join(name).display().to_string();
            let file = |name: &str, mode: u32, contents: &[u8]| FileToWrite {
                path: path(name),
                mode,
                owner: current_user_and_group(),
                contents: contents.to_vec().into(),
            };
            let files = [
                file("text", 0o644, b"it's\n\\n $HOME `id`\n\n"),
                file("bytes", 0o600, &[0, 255, 10]),
                file("empty", 0o755, b""),
                file("a line", 0o600, b"\n"),
                file("no newline at its end", 0o600, b"x"),
            ];
            let write = |script, file| Script::write_file(script, file);
            let script = files.iter().fold(Script::new("write"), write).line("echo changed=$changed");
            let (code, stdout, stderr) = run(shell, &script);
            assert_eq!(code, 0, "{shell:?}: {stderr}");
            assert!(stdout.ends_with("changed=1\n"), "{shell:?}: {stdout}");
            for (file, wanted) in
                files.iter().zip(["it's\n\\n $HOME `id`\n\n".as_bytes(), &[0, 255, 10], b"", b"\n", b"x"])
            {
                assert_eq!(std::fs::read(&file.path).expect("written"), wanted, "{shell:?}: {}", file.path);
                let mode = std::fs::metadata(&file.path).expect("there").permissions().mode();
                assert_eq!(mode & 0o777, file.mode, "{shell:?}: {}", file.path);
            }
            let (_, stdout, _) = run(shell, &script);
            assert_eq!(stdout, "changed=0\n", "{shell:?}");
            // One that can't be written leaves the others as they were, and nothing beside them.
            let nowhere = file("nowhere/at/all", 0o600, b"x\n");
            let other = file("text", 0o644, b"other\n");
            let (code, stdout, _) = run(shell, &Script::new("write").write_file(&other).write_file(&nowhere));
            assert_eq!((code, stdout.as_str()), (1, ""), "{shell:?}");
            assert!(std::fs::read(path("text")).expect("there").starts_with(b"it's"), "{shell:?}");
            // If a file is written twice, the last write wins.
            let (_, stdout, _) = run(shell, &Script::new("write").write_file(&other).write_file(&files[0]));
            assert_eq!(stdout.matches("changed-file[]=").count(), 2, "{shell:?}: {stdout}");
            assert!(std::fs::read(path("text")).expect("there").starts_with(b"it's"), "{shell:?}");
            assert_eq!(std::fs::read_dir(folder.path()).expect("readable").count(), 5, "{shell:?}");
        }
    }

    #[test]
    fn file_contents_are_never_passed_to_an_external_printf() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("key").display().to_string();
        let file = FileToWrite {
            path: path.clone(),
            mode: 0o600,
            owner: current_user_and_group(),
            contents: "it's\na key\n".into(),
        };
        let text = Script::new("write").write_file(&file).render(ScriptInitSystem::Systemd);
        let text = text.replace("case $(command -v printf) in", "case /usr/bin/printf in");
        let ran = Command::new("sh").arg("-c").arg(text).status().expect("the shell runs");
        assert!(ran.success());
        assert_eq!(std::fs::read_to_string(&path).expect("written"), "it's\na key\n");
    }

    #[test]
    fn a_failure_ends_the_script() {
        let file = FileToWrite {
            path: "/nowhere/at/all".to_owned(),
            mode: 0o600,
            owner: current_user_and_group(),
            contents: "".into(),
        };
        let (code, stdout, _) = run(&["sh"], &Script::new("write").write_file(&file).line("echo went on"));
        assert_ne!(code, 0);
        assert_eq!(stdout, "");
        let (code, _, stderr) = run(&["sh"], &Script::new("set").set("a b", "c"));
        assert_eq!((code, stderr.trim()), (64, "not a variable name: a b"));
    }

    #[test]
    fn a_failed_write_names_its_path_and_cause() {
        for shell in installed_shells_for_tests() {
            let folder = tempfile::tempdir().expect("a folder");
            let path = |name: &str| folder.path().join(name).display().to_string();
            let file = |name: &str, contents: &[u8]| FileToWrite {
                path: path(name),
                mode: 0o600,
                owner: current_user_and_group(),
                contents: contents.to_vec().into(),
            };
            // No file may be larger than this: another fault of the same kind as a full disk.
            let full = "trap '' XFSZ; ulimit -f 0";
            for contents in [&b"text\n"[..], &[0, 255]] {
                let script = Script::new("write").write_file(&file("first", b""));
                let script = script.line(full).write_file(&file("second", contents));
                let (code, _, stderr) = run(shell, &script);
                let second = path("second");
                assert_eq!(code, 1, "{shell:?}: {stderr}");
                assert!(stderr.contains(&format!("{second} can't be written: File too large.")), "{shell:?}: {stderr}");
                let before = format!("written before: {}.", path("first"));
                assert!(stderr.contains(&before) || stderr.contains("before: none"), "{stderr}");
                assert!(!stderr.contains("I/O error"), "{shell:?}: {stderr}");
            }
            let script = Script::new("write").set("file", path("third")).line(full);
            let (code, _, stderr) = run(shell, &script.line("write_text \"$file\" text"));
            assert_eq!(code, 1, "{shell:?}: {stderr}");
            assert!(stderr.contains("third can't be written: File too large."), "{shell:?}: {stderr}");
            let there = std::fs::read_dir(folder.path()).expect("readable").count();
            assert_eq!(there, 1, "{shell:?}: the first one alone");
        }
    }

    #[test]
    fn debug_shows_no_contents() {
        let file = FileToWrite {
            path: "/k".to_owned(),
            mode: 0o600,
            owner: current_user_and_group(),
            contents: "hunter2".into(),
        };
        let shown = format!("{file:?} {:?}", Script::new("t").set("a", "hunter2"));
        assert!(!shown.contains("hunter2"), "{shown}");
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]
        #[test]
        fn variables_keep_their_exact_values(text in "[^\0]{0,40}") {
            let script = Script::new("echo").set("value", &text).line(r#"printf %s "$value""#);
            prop_assert_eq!(run(&["sh"], &script).1, text);
        }
    }
}
