//! Differences between the systems that the provider runs on: local sockets, private files, and the paths of SSH's
//! files.
//!
//! `unix` is for Linux and macOS, `windows` for Windows. Both offer the same names, and no other code depends on the
//! system, except for Terraform's socket in `plugin`.

#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;
#[cfg(any(windows, target_os = "macos"))]
mod without_proc;

#[cfg(unix)]
pub use unix::*;
#[cfg(windows)]
pub use windows::*;
#[cfg(any(windows, target_os = "macos"))]
pub use without_proc::*;

use std::io;
use std::path::{Path, PathBuf};

/// What to do about an error for which [`is_out_of_files`] holds.
pub const OUT_OF_FILES_ADVICE: &str =
    "Raise the limit that `ulimit -Hn` shows, or close other programs, and run Terraform again";

/// Expands a leading `~/` in one of SSH's paths to the user's home directory. Other paths use [`local_path`].
#[must_use]
pub fn with_home(path: &str) -> PathBuf {
    match (path.strip_prefix("~/"), std::env::home_dir()) {
        (Some(rest), Some(home)) => home.join(rest),
        _ => PathBuf::from(path),
    }
}

/// The file that a configured path names on the machine that runs Terraform. A leading `~/` is the user's home
/// directory, unless there is a [`directory_named_tilde`].
#[must_use]
pub fn local_path(path: &str) -> PathBuf {
    match (path.strip_prefix("~/"), std::env::home_dir()) {
        (Some(rest), Some(home)) if directory_named_tilde(path).is_none() => home.join(rest.trim_start_matches('/')),
        _ => PathBuf::from(path),
    }
}

/// The absolute path of the directory `~` in the working directory, if it exists and `path` begins with `~/`. Such a
/// directory may hold the user's snapshots, so it takes precedence over the home directory.
#[must_use]
pub fn directory_named_tilde(path: &str) -> Option<PathBuf> {
    let directory = path.starts_with("~/").then(|| std::path::absolute("~").ok())??;
    directory.is_dir().then_some(directory)
}

/// Returns the error for a file that another run of the provider is writing.
#[must_use]
pub fn file_in_use_error(path: &Path) -> io::Error {
    let text = format!("another run is writing {}", path.display());
    io::Error::new(io::ErrorKind::ResourceBusy, text)
}

/// Returns the physical memory that this process uses, in bytes.
#[must_use]
pub fn memory() -> Option<u64> {
    u64::try_from(memory_stats::memory_stats()?.physical_mem).ok()
}
