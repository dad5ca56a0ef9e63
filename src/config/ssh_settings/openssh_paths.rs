//! Resolves the file paths in the output of `ssh -G`, which prints several paths on one line without quotes, and leaves
//! `~` and tokens in the paths of keys.

use std::path::{Path, PathBuf};

use crate::host::platform::local_path;

/// Separates the paths that `ssh -G` is given to expand.
const PATH_LIST_SEPARATOR: &str = " /| ";

/// The file that a path in the output of `ssh -G` names.
pub(super) fn resolve(path: &str) -> PathBuf {
    if cfg!(windows) {
        let program_data = std::env::var("ProgramData").unwrap_or_else(|_| r"C:\ProgramData".to_owned());
        return local_path(&as_windows_path(path, &program_data));
    }
    local_path(path)
}

/// Git's ssh writes a drive as `/c/`, and Windows' own ssh prints a placeholder for `%ProgramData%`.
fn as_windows_path(path: &str, program_data: &str) -> String {
    if let Some(rest) = path.strip_prefix("__PROGRAMDATA__") {
        return format!("{program_data}{rest}");
    }
    match path.as_bytes() {
        [b'/', drive, b'/', ..] if drive.is_ascii_alphabetic() => format!("{}:{}", char::from(*drive), &path[2..]),
        _ => path.to_owned(),
    }
}

/// Splits a line of paths, which may have spaces in them. The longest run of words that names a file is one path.
pub(super) fn split_path_list(line: &str, is_file: impl Fn(&Path) -> bool) -> Vec<PathBuf> {
    let words: Vec<&str> = line.split(' ').collect();
    let path = |from: usize, to: usize| resolve(&words[from..to].join(" "));
    let end_of_file = |from: usize| (from + 1..=words.len()).rev().find(|to| is_file(&path(from, *to)));
    let starts_path = |index: &usize| path(*index, index + 1).is_absolute() || end_of_file(*index).is_some();
    let mut paths = Vec::new();
    let mut from = 0;
    while from < words.len() {
        let to = end_of_file(from).or_else(|| (from + 1..words.len()).find(starts_path));
        let to = to.unwrap_or(words.len());
        paths.push(path(from, to));
        from = to;
    }
    paths.retain(|path| path != Path::new("none"));
    paths
}

/// An `-o` option that makes `ssh -G` print these paths expanded. ssh expands only the paths of known_hosts files, from
/// OpenSSH 8.4 on.
pub(super) fn path_expansion_option(paths: &[&str]) -> String {
    let quoted_paths = paths.iter().map(|path| format!("\"{}\"", path.replace('\\', "\\\\").replace('"', "\\\"")));
    format!("UserKnownHostsFile={}", quoted_paths.collect::<Vec<_>>().join(PATH_LIST_SEPARATOR))
}

/// Extracts the expanded paths from what `ssh -G` prints for [`path_expansion_option`].
pub(super) fn parse_paths_expanded_by_ssh(response: &str) -> Vec<PathBuf> {
    let line = response.lines().find_map(|line| line.strip_prefix("userknownhostsfile "));
    line.map_or_else(Vec::new, |line| line.split(PATH_LIST_SEPARATOR).map(resolve).collect())
}

/// The path of a key with `suffix` appended, such as `id_ed25519.pub`.
pub(super) fn path_with_suffix(key: &Path, suffix: &str) -> PathBuf {
    let mut name = key.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;

    #[test]
    fn both_kinds_of_ssh_on_windows_are_understood() {
        for (printed, path) in [
            ("/c/Users/John Doe/.ssh/known_hosts", "c:/Users/John Doe/.ssh/known_hosts"),
            (r"__PROGRAMDATA__\ssh/ssh_known_hosts", r"D:\Data\ssh/ssh_known_hosts"),
            (r"C:\Users\me/.ssh/known_hosts", r"C:\Users\me/.ssh/known_hosts"),
            ("/etc/ssh/ssh_known_hosts", "/etc/ssh/ssh_known_hosts"),
        ] {
            assert_eq!(as_windows_path(printed, r"D:\Data"), path);
        }
    }

    #[test]
    fn paths_with_spaces_stay_whole() {
        let there = ["/home/John Doe/known", "/a  b /c", "near"];
        for desired in [
            &["/home/John Doe/known", "/home/John Doe/known2"][..],
            &["/not there/known", "near", "/a  b /c", "/etc/ssh/known"],
        ] {
            let paths = split_path_list(&desired.join(" "), |path| there.iter().any(|one| Path::new(one) == path));
            assert_eq!(paths, desired.iter().map(PathBuf::from).collect::<Vec<_>>());
        }
        assert!(split_path_list("none", |_| false).is_empty());
    }
}
