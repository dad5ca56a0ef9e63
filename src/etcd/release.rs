//! Where etcd's binaries come from, and how a server fetches them itself.
//!
//! A damaged `etcdctl` next to an intact `etcd` goes unnoticed.

use std::fmt;

use super::layout::ServerPath;
use super::version::{MinorVersion, Version};
use crate::host::{DOWNLOAD_FUNCTION, ShellFragment};

/// Where the etcd project publishes its releases.
pub const OFFICIAL_RELEASES_URL: &str = "https://github.com/etcd-io/etcd/releases/download";

/// The CPU architectures that the etcd project builds for, under Go's names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Arch {
    Amd64,
    Arm64,
    Ppc64le,
    S390x,
}

impl Arch {
    /// The architecture for this output of `uname -m`. `None` if etcd is not built for it.
    #[must_use]
    pub fn from_uname(machine: &str) -> Option<Self> {
        match machine {
            "x86_64" | "amd64" => Some(Self::Amd64),
            "aarch64" | "arm64" => Some(Self::Arm64),
            "ppc64le" => Some(Self::Ppc64le),
            "s390x" => Some(Self::S390x),
            _ => None,
        }
    }
}

impl fmt::Display for Arch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Amd64 => "amd64",
            Self::Arm64 => "arm64",
            Self::Ppc64le => "ppc64le",
            Self::S390x => "s390x",
        })
    }
}

/// A release archive of etcd that a server downloads itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Archive {
    pub url: String,
    /// The archive's checksum, if it is known. Otherwise the server takes it from the release's `SHA256SUMS`.
    pub sha256: Option<Sha256Sum>,
}

/// The URL of the official archive of an etcd version.
#[must_use]
pub fn official_url(version: &Version, arch: Arch) -> String {
    format!("{OFFICIAL_RELEASES_URL}/v{version}/etcd-v{version}-linux-{arch}.tar.gz")
}

/// The checksums of official archives that are compiled into the provider.
const BUILT_IN_CHECKSUMS: &str = include_str!("release/sums.txt");

/// The checksum of the official archive for this version and architecture, if the provider knows it.
#[must_use]
pub fn built_in_checksum(version: &Version, arch: Arch) -> Option<Sha256Sum> {
    let prefix = format!("{version} {arch} ");
    let checksum = BUILT_IN_CHECKSUMS.lines().find_map(|line| line.strip_prefix(&prefix))?.split(' ').next()?;
    Sha256Sum::parse(checksum).ok()
}

/// A SHA-256 checksum: 64 hexadecimal digits, kept in lowercase.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sha256Sum(String);

impl Sha256Sum {
    /// Parses a checksum as `sha256sum` prints it.
    ///
    /// # Errors
    ///
    /// [`ReleaseError::InvalidChecksum`].
    pub fn parse(text: &str) -> Result<Self, ReleaseError> {
        if text.len() == 64 && text.bytes().all(|b| b.is_ascii_hexdigit()) {
            return Ok(Self(text.to_ascii_lowercase()));
        }
        Err(ReleaseError::InvalidChecksum(text.to_owned()))
    }

    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReleaseError {
    #[error("{0:?} is not a SHA-256 sum: it must have 64 hexadecimal digits")]
    InvalidChecksum(String),
}

/// The binaries that an archive of this version must contain. `etcdutl` exists from 3.5 on.
#[must_use]
pub fn required_binaries(version: &Version) -> &'static [&'static str] {
    if version.nearest_known_minor() >= MinorVersion::V3_5 {
        &["etcd", "etcdctl", "etcdutl"]
    } else {
        &["etcd", "etcdctl"]
    }
}

/// A POSIX shell function that makes a server fetch an archive itself:
///
/// ```text
/// fetch_etcd FOLDER URL SHA256 PROGRAM...
/// ```
///
/// It prints `unchanged` if `FOLDER` already came from an archive with this checksum, else fetches it, checks it before
/// it is unpacked, puts the binaries into `FOLDER` in one rename, and prints `changed`. An empty `SHA256` means the
/// archive's line in `SHA256SUMS` beside it, which takes an `https` address. If it fails, a sentence on standard error
/// gives the reason. The binaries may be at the top of the archive, or in one directory. It needs
/// [`DOWNLOAD_FUNCTION`].
///
/// The caller defines `passes_trial FILE`. If that fails for the unpacked etcd, `FOLDER` stays as it is, and the
/// function prints `refused`. If `$fetch_again` is not empty, it also fetches an archive that `FOLDER` came from.
pub const FETCH_ETCD_FUNCTION: ShellFragment =
    ShellFragment::functions(include_str!("release/fetch.sh"), &[DOWNLOAD_FUNCTION]);

/// The arguments of `fetch_etcd` for an archive of this version, not yet quoted for a shell.
#[must_use]
pub fn fetch_etcd_shell_arguments(archive: &Archive, version: &Version, dir: &ServerPath) -> Vec<String> {
    let sum = archive.sha256.as_ref().map(Sha256Sum::as_str).unwrap_or_default();
    let arguments = [dir.as_str(), &archive.url, sum].map(str::to_owned);
    let programs = required_binaries(version).iter().map(|program| (*program).to_owned());
    arguments.into_iter().chain(programs).collect()
}

#[cfg(target_os = "linux")]
#[cfg(test)]
#[path = "release/tests.rs"]
mod tests;
