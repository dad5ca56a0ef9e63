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

/// The file that a configured path names on the machine that runs Terraform. A leading `~/` is the user's home
/// directory.
#[must_use]
pub fn local_path(path: &str) -> PathBuf {
    match (path.strip_prefix("~/"), std::env::home_dir()) {
        (Some(rest), Some(home)) => home.join(rest.trim_start_matches('/')),
        _ => PathBuf::from(path),
    }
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
