//! Generates the shell text that writes files atomically.
//!
//! Several files are written together, with as few processes as possible, since starting processes dominates the time
//! on a small server. Each file is first written next to its destination. Then one command sets each owner and each
//! mode, and the files are renamed into place in order. One sync before the renames flushes the contents, and one after
//! them flushes the directories.

use std::collections::BTreeMap;
use std::fmt;
use std::fmt::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use crate::host::shell_quoting::quote;

/// A file to be written whole by [`Script::write_file`](crate::host::Script::write_file): a temporary file beside it is
/// renamed, so that readers see the old file or the new one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileToWrite {
    /// Absolute path. Its directory must exist.
    pub path: String,
    /// Permission bits, `0o600` for example.
    pub mode: u32,
    /// `user:group`, names or numbers.
    pub owner: String,
    /// The contents, which may be any bytes.
    pub contents: FileContents,
}

impl FileToWrite {
    pub fn owned_by_root(path: impl Into<String>, mode: u32, contents: impl Into<Vec<u8>>) -> Self {
        Self { path: path.into(), mode, owner: "0:0".to_owned(), contents: contents.into().into() }
    }
}

/// The bytes of a file. `Debug` shows its length only.
#[derive(Clone, PartialEq, Eq)]
pub struct FileContents(Vec<u8>);

impl<T: Into<Vec<u8>>> From<T> for FileContents {
    fn from(bytes: T) -> Self {
        Self(bytes.into())
    }
}

impl fmt::Debug for FileContents {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Contents({} bytes)", self.0.len())
    }
}

impl FileContents {
    /// Returns the contents without their final newline, if they are UTF-8 text without NUL that ends in a newline.
    fn text_without_final_newline(&self) -> Option<&str> {
        let text = std::str::from_utf8(&self.0).ok()?.strip_suffix('\n')?;
        (!text.contains('\0')).then_some(text)
    }
}

/// The shell functions that write files: `write_text`, and those that [`shell_text_to_write_files`] needs. An external
/// `printf` would show the text in its argument list. `set -C` refuses a temporary file that another user has put
/// there.
pub(crate) const WRITE_FILE_FUNCTIONS: &str = concat!(include_str!("../disk.sh"), include_str!("../files.sh"));

/// Returns the shell text that writes `files`, which must have different paths. On a failure it removes all temporary
/// files and ends the script.
pub(crate) fn shell_text_to_write_files(files: &[FileToWrite]) -> String {
    let temporary_path_of = |file: &FileToWrite| format!("{}.$$.new", quote(&file.path));
    let mut steps = Vec::new();
    let mut paths_by_mode: BTreeMap<u32, Vec<String>> = BTreeMap::new();
    let mut paths_by_owner: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for file in files {
        let temporary_path = temporary_path_of(file);
        steps.push(match file.contents.text_without_final_newline() {
            Some(text) => format!("put_text {temporary_path} {} &&\n", quote(text)),
            None => shell_text_to_write_from_base64(&temporary_path, &file.contents.0),
        });
        paths_by_mode.entry(file.mode).or_default().push(temporary_path.clone());
        paths_by_owner.entry(&file.owner).or_default().push(temporary_path);
    }
    // The owner first: a change of owner may take bits of the mode away.
    for (owner, files) in paths_by_owner {
        steps.push(format!("chown {} {} &&\n", quote(owner), files.join(" ")));
    }
    for (mode, files) in paths_by_mode {
        steps.push(format!("chmod {mode:o} {} &&\n", files.join(" ")));
    }
    let temporary_paths = files.iter().map(temporary_path_of).collect::<Vec<_>>().join(" ");
    steps.push(format!("sync_files {temporary_paths} &&\n"));
    for file in files {
        steps.push(format!("put_place {} {} &&\n", quote(&file.path), temporary_path_of(file)));
    }
    // Also for files that were there already: their writer may have been killed before its sync.
    let final_paths: Vec<String> = files.iter().map(|file| quote(&file.path)).collect();
    steps.push(format!("sync_names {}", final_paths.join(" ")));
    format!("{{\n{}; }} || put_failed {temporary_paths}\n", steps.concat())
}

fn shell_text_to_write_from_base64(temporary_path: &str, contents: &[u8]) -> String {
    let mut text = format!("put_bytes {temporary_path} <<'END-OF-FILE' &&\n");
    let encoded = STANDARD.encode(contents);
    // Some implementations of base64 dislike long lines.
    const LINE_LEN: usize = 76;
    for line in encoded.as_bytes().chunks(LINE_LEN) {
        let _ = writeln!(text, "{}", String::from_utf8_lossy(line));
    }
    text.push_str("END-OF-FILE\n");
    text
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    use std::process::{Command, Output};

    use super::*;
    use crate::host::{VALUE_REPORTING_SHELL_FUNCTIONS, installed_shells_for_tests};

    /// Writes two files into an empty directory, with the shell text `sync` in place of the program of that name.
    /// Returns the output and the number of files in the directory.
    fn write_with_fake_sync(shell: &[&str], sync: &str) -> (Output, usize) {
        let folder = tempfile::tempdir().unwrap();
        let user = rustix::process::getuid().as_raw();
        let group = rustix::process::getgid().as_raw();
        let files = ["./one", "./two.crt"].map(|path| FileToWrite {
            owner: format!("{user}:{group}"),
            ..FileToWrite::owned_by_root(path, 0o600, "text\n")
        });
        let script = format!(
            "{VALUE_REPORTING_SHELL_FUNCTIONS}{WRITE_FILE_FUNCTIONS}sync() {{ shift 2; {sync}; }}\n{}",
            shell_text_to_write_files(&files)
        );
        let mut command = Command::new(shell[0]);
        let output = command.args(&shell[1..]).args(["-euc", &script]).current_dir(&folder).output();
        (output.unwrap(), std::fs::read_dir(&folder).unwrap().count())
    }

    #[test]
    fn contents_are_synced_before_the_renames_and_the_directory_after() {
        for shell in installed_shells_for_tests() {
            let (output, _) = write_with_fake_sync(shell, r#"echo sync "$@" with * | sed "s/$$/PID/g""#);
            let said = String::from_utf8_lossy(&output.stdout);
            let syncs: Vec<&str> = said.lines().filter(|line| line.starts_with("sync ")).collect();
            let contents = "sync ./one.PID.new ./two.crt.PID.new with one.PID.new two.crt.PID.new";
            assert_eq!(syncs, [contents, "sync ./. with one two.crt"], "{shell:?}");
        }
    }

    #[test]
    fn only_a_certificate_may_be_renamed_by_another_process() {
        for shell in installed_shells_for_tests() {
            for (meanwhile, is_written) in
                [("mv two.crt.$$.new two.crt", true), ("rm two.crt.$$.new", false), ("mv one.$$.new one", false)]
            {
                let (output, _) = write_with_fake_sync(shell, &format!(r#"[ "$1" = ./. ] || {meanwhile}"#));
                assert_eq!(output.status.success(), is_written, "{shell:?}: {meanwhile}");
            }
        }
    }

    #[test]
    fn a_sync_that_fails_ends_the_script() {
        for shell in installed_shells_for_tests() {
            let (output, left) = write_with_fake_sync(shell, "false");
            assert_eq!((output.status.code(), left), (Some(1), 0), "{shell:?}: of the contents");
            let (output, _) = write_with_fake_sync(shell, r#"[ "$1" != ./. ]"#);
            assert_eq!(output.status.code(), Some(1), "{shell:?}: of the folder");
        }
    }
}
