//! Where a member's binaries come from, and how they get onto its server.

pub(crate) mod owner;
pub(crate) mod tools;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use sha2::{Digest, Sha256};
use tokio::io::AsyncReadExt;

use super::model::{BinaryModel, MemberModel};
use super::observation::ObservedMemberServer;
use crate::etcd::layout::{PathError, ServerPath, binaries_dir, fallback_binaries_dir};
use crate::etcd::release::{
    Arch, Archive, FETCH_ETCD_FUNCTION, ReleaseError, Sha256Sum, built_in_checksum, fetch_arguments, official_url,
};
use crate::etcd::version::Version;
use crate::fleet::scripts::BINARIES_FUNCTIONS;
use crate::host::shell::quote;
use crate::host::{Host, PRIVILEGE_FUNCTIONS, RunError, Script, Upload, UploadError};
use owner::UploadedBinaries;

#[derive(Debug, thiserror::Error)]
pub(crate) enum BinaryError {
    /// The path on the server can't be used.
    #[error(transparent)]
    InvalidPath(#[from] PathError),
    #[error(transparent)]
    ScriptFailed(#[from] RunError),
    #[error(transparent)]
    UploadFailed(#[from] UploadError),
    #[error("{path} can't be read: {source}")]
    LocalFileUnreadable { path: String, source: std::io::Error },
    /// The checksum is none.
    #[error(transparent)]
    InvalidChecksum(#[from] ReleaseError),
    /// etcd is not built for the server's processor.
    #[error("server {server} has a processor that etcd is not built for: {machine}")]
    UnsupportedArch {
        server: String,
        /// The output of `uname -m`.
        machine: String,
    },
    /// There is no etcd at the path on the server.
    #[error(
        "server {server} has no etcd at {path}: binary.host_path has to be the etcd binary, or a directory that contains it"
    )]
    MissingAtHostPath { server: String, path: String },
    #[error(
        "the binary at {path} on server {server} is etcd {actual}, but `version` is {desired}. Set `version` to the binary's version, or provide a binary of \
         the configured version"
    )]
    VersionMismatch {
        server: String,
        path: String,
        /// The version that it reports; empty if it reports none.
        actual: String,
        desired: Version,
    },
    #[error(
        "{path} has the SHA-256 sum {actual}, but binary.sha256 is {expected}. This step changed nothing on server {server}. Check that the file is the build that \
         you want. If it is, correct binary.sha256, and apply again"
    )]
    ChecksumMismatch {
        server: String,
        /// The program, here or on the server.
        path: String,
        actual: String,
        expected: String,
    },
    /// Nothing says what the archive is to be.
    #[error(
        "the provider has no built-in checksum of etcd {version} for {arch}, the processor of server {server}. Set binary.sha256 to the checksum of the \
         archive. This step changed nothing on this server"
    )]
    NoKnownChecksum {
        server: String,
        version: Version,
        arch: Arch,
    },
    /// It takes another program to run.
    #[error(
        "on server {server} {path} is a script. The member's service may execute only etcd, so give the path of the etcd binary itself. This step \
         changed nothing on this server"
    )]
    IsScript {
        server: String,
        /// Where the binaries are to be.
        path: String,
    },
    /// The member's user can't run it.
    #[error(
        "on server {server} the user {user} can't run {path}: {why}. Nothing was stopped or started. Every user must be able to enter each parent \
         directory of the binary. The binary's file system must not be mounted with noexec (`findmnt -T {path}`). Correct that, or use a different \
         location (`binary`), and apply again"
    )]
    NotExecutable {
        server: String,
        user: String,
        path: String,
        why: String,
    },
    /// The folder for the provider's programs has a file of the user's.
    #[error(
        "on server {server} installing the binaries would overwrite {dir}/{file_name}, which the provider did not install. To run the etcd that is there, \
         set `binary.host_path` to {dir}. Otherwise move that file to a different directory. Then apply again. The member was not changed"
    )]
    WouldOverwriteUserFile {
        server: String,
        dir: String,
        file_name: String,
    },
    /// Others can change it.
    #[error(
        "on server {server} a user other than root can modify the binary at {path} ({writable_path}). Make the binary and its parent directories writable only \
         by root (`chown root:root`, `chmod go-w`), or use a different location. This step changed nothing on this server"
    )]
    WritableByNonRoot {
        server: String,
        /// Where the binaries are to be.
        path: String,
        /// The first path that others can change, its owner and its mode.
        writable_path: String,
    },
}

/// Refuses a program that another user than root can change: root's snapshots run what is beside it, and the member is run from it.
///
/// # Errors
/// [`BinaryError::WritableByNonRoot`].
pub(super) fn check_binary_is_trusted(
    member: &MemberModel,
    version: &Version,
    seen: &ObservedMemberServer,
) -> Result<(), BinaryError> {
    match &seen.non_root_writable_path {
        None if seen.binary_is_script => Err(BinaryError::IsScript {
            server: member.server.clone(),
            path: actual_location(member, version, seen),
        }),
        None => check_host_binary_checksum(member, version, seen),
        Some(loose) => Err(BinaryError::WritableByNonRoot {
            server: member.server.clone(),
            path: actual_location(member, version, seen),
            writable_path: loose.clone(),
        }),
    }
}

/// Refuses a program that is on the server already, and is not what the user says.
fn check_host_binary_checksum(
    member: &MemberModel,
    version: &Version,
    seen: &ObservedMemberServer,
) -> Result<(), BinaryError> {
    let binary = member.binary.as_ref().filter(|binary| binary.host_path.is_some());
    match (binary.and_then(|binary| binary.sha256.as_ref()), &seen.binary_checksum) {
        (Some(wanted), Some(found)) if !wanted.eq_ignore_ascii_case(found) => Err(BinaryError::ChecksumMismatch {
            server: member.server.clone(),
            path: actual_location(member, version, seen),
            actual: found.clone(),
            expected: wanted.clone(),
        }),
        _ => Ok(()),
    }
}

/// The checksum and origin of the program that a member is to run.
#[derive(Debug, Default)]
pub(crate) struct ExpectedBinary {
    /// The checksum that the user gives, or else the one from the last apply.
    checksum: Option<String>,
    /// Whether it is to come from elsewhere now, though its version stays.
    source_has_changed: bool,
    /// Whether this run installed it. If so, the file on the server is right.
    was_installed_by_this_run: AtomicBool,
    /// What the last apply has uploaded.
    pub(crate) previous_upload: Option<UploadedBinaries>,
}

impl ExpectedBinary {
    pub(crate) fn new(checksum: Option<String>, source_has_changed: bool) -> Self {
        let was_installed_by_this_run = AtomicBool::new(false);
        Self {
            checksum,
            source_has_changed,
            was_installed_by_this_run,
            previous_upload: None,
        }
    }

    /// Whether the program's checksum has to be compared before the program starts.
    pub(super) fn has_checksum(&self) -> bool {
        self.checksum.is_some()
    }

    pub(crate) fn record_installed(&self) {
        self.was_installed_by_this_run.store(true, Ordering::Relaxed);
    }

    /// Whether it has to be brought to the server: another version is there, or another program.
    pub(crate) fn needs_install(&self, version: &Version, seen: &ObservedMemberServer) -> bool {
        let open = !self.was_installed_by_this_run.load(Ordering::Relaxed);
        seen.binary_version.as_deref() != Some(&version.to_string())
            || open && (self.source_has_changed || self.checksum_differs(&seen.binary_checksum))
    }

    /// Whether the process runs another program than the one that is right, from the same place.
    pub(crate) fn running_binary_differs(&self, seen: &ObservedMemberServer) -> bool {
        let open = !self.was_installed_by_this_run.load(Ordering::Relaxed) && self.checksum.is_some();
        seen.running_binary_checksum.is_some()
            && if open {
                self.checksum_differs(&seen.running_binary_checksum)
            } else {
                seen.binary_checksum.is_some() && seen.running_binary_checksum != seen.binary_checksum
            }
    }

    fn checksum_differs(&self, sum: &Option<String>) -> bool {
        self.checksum
            .as_ref()
            .zip(sum.as_ref())
            .is_some_and(|(right, sum)| right != sum)
    }
}

/// The file or folder on the server where the binaries are to be.
pub(crate) fn configured_location(member: &MemberModel, version: &Version) -> String {
    let chosen = member.binary.as_ref().and_then(|binary| binary.host_path.clone());
    chosen.unwrap_or_else(|| binaries_dir(version).to_string())
}

/// The same on this server, which may have no use for the usual folder.
pub(crate) fn actual_location(member: &MemberModel, version: &Version, seen: &ObservedMemberServer) -> String {
    let chosen = member.binary.as_ref().and_then(|binary| binary.host_path.clone());
    chosen.unwrap_or_else(|| install_dir(version, seen).to_string())
}

fn install_dir(version: &Version, seen: &ObservedMemberServer) -> ServerPath {
    if seen.uses_fallback_binary_dir {
        fallback_binaries_dir(version)
    } else {
        binaries_dir(version)
    }
}

/// The executable on the server, as the unit names it.
///
/// # Errors
/// If its path can't be used in a unit.
pub(crate) fn executable_path(
    member: &MemberModel,
    version: &Version,
    seen: &ObservedMemberServer,
) -> Result<ServerPath, PathError> {
    let chosen = actual_location(member, version, seen);
    let within = format!("{}/etcd", chosen.trim_end_matches('/'));
    // It is what was chosen, or in it: no server can say otherwise.
    let found = seen.binary_path.as_ref().filter(|found| **found == chosen);
    ServerPath::parse(found.unwrap_or(&within))
}

/// Brings the binaries onto the server, where that is ours to do.
///
/// # Errors
/// If they can't be brought there, or are not the wanted version's.
pub(super) async fn install_binaries(
    host: &Host,
    member: &MemberModel,
    version: &Version,
    seen: &ObservedMemberServer,
    known: &ExpectedBinary,
    within: Duration,
) -> Result<(), BinaryError> {
    let binary = member.binary.clone().unwrap_or_default();
    // The programs that an archive was unpacked to are changed without its stamp.
    let is_damaged = seen
        .binary_version
        .as_ref()
        .is_some_and(|found| *found != version.to_string());
    let again = is_damaged || known.checksum_differs(&seen.binary_checksum);
    let (directory, before) = (install_dir(version, seen), known.previous_upload.as_ref());
    match binary {
        BinaryModel {
            host_path: Some(path), ..
        } => {
            let server = member.server.clone();
            Err(match &seen.binary_version {
                None => BinaryError::MissingAtHostPath { server, path },
                Some(found) => BinaryError::VersionMismatch {
                    server,
                    path,
                    actual: found.clone(),
                    desired: version.clone(),
                },
            })
        }
        BinaryModel {
            upload: Some(local), ..
        } => upload_binaries(host, member, before, &local, &directory).await,
        _ => {
            owner::check_no_user_file_is_replaced(host, member, before, &directory, &[]).await?;
            download_on_server(host, member, version, seen, again, within).await
        }
    }?;
    let label = Script::new("labelling the binaries").set("folder", install_dir(version, seen).as_str());
    host.run_checked(&label.line("relabel -R \"${folder%/*}\"")).await?;
    known.record_installed();
    Ok(())
}

async fn upload_binaries(
    host: &Host,
    member: &MemberModel,
    before: Option<&UploadedBinaries>,
    local: &str,
    directory: &ServerPath,
) -> Result<(), BinaryError> {
    let mut files = Vec::new();
    for (local_path, name) in local_binaries(local)? {
        let sha256 = sha256_of(&local_path).await?;
        files.push((local_path, name, sha256));
    }
    let wanted = member.binary.as_ref().and_then(|binary| binary.sha256.as_ref());
    if let (Some(wanted), Some((local_path, _, found))) = (wanted, files.iter().find(|(_, name, _)| *name == "etcd"))
        && !wanted.eq_ignore_ascii_case(found)
    {
        return Err(BinaryError::ChecksumMismatch {
            server: member.server.clone(),
            path: local_path.display().to_string(),
            actual: found.clone(),
            expected: wanted.clone(),
        });
    }
    let uploads: Vec<(&str, &str)> = files.iter().map(|(_, name, sum)| (*name, sum.as_str())).collect();
    owner::check_no_user_file_is_replaced(host, member, before, directory, &uploads).await?;
    let names: Vec<&str> = uploads.iter().map(|(name, _)| *name).collect();
    let prepare = Script::new("creating the directory for binaries")
        .set("directory", directory.as_str())
        .include(PRIVILEGE_FUNCTIONS)
        .line("umask 022; mkdir -p \"$directory\"; only_roots \"$directory\"")
        .include(BINARIES_FUNCTIONS)
        .line(format!("note_uploaded \"$directory\" {}", names.join(" ")));
    host.run_checked(&prepare).await?;
    for (local_path, name, sha256) in files {
        let remote_path = format!("{directory}/{name}");
        host.upload(&Upload {
            local_path,
            remote_path,
            mode: 0o755,
            sha256,
            skip_if_present: true,
        })
        .await?;
    }
    Ok(())
}

/// The local binaries: the file itself, or those that the folder has.
fn local_binaries(local: &str) -> Result<Vec<(PathBuf, &'static str)>, BinaryError> {
    let path = PathBuf::from(local);
    let unreadable = |source| BinaryError::LocalFileUnreadable {
        path: local.to_owned(),
        source,
    };
    if !std::fs::metadata(&path).map_err(unreadable)?.is_dir() {
        return Ok(vec![(path, "etcd")]);
    }
    let found = ["etcdctl", "etcdutl", "etcd"].map(|name| (path.join(name), name));
    let found: Vec<_> = found.into_iter().filter(|(file, _)| file.is_file()).collect();
    if found.iter().any(|(_, name)| *name == "etcd") {
        return Ok(found);
    }
    Err(unreadable(std::io::Error::new(
        std::io::ErrorKind::NotFound,
        "the directory has no file named etcd",
    )))
}

async fn sha256_of(path: &Path) -> Result<String, BinaryError> {
    let unreadable = |source| BinaryError::LocalFileUnreadable {
        path: path.display().to_string(),
        source,
    };
    let mut file = tokio::fs::File::open(path).await.map_err(unreadable)?;
    let mut hash = Sha256::new();
    let mut buffer = vec![0u8; 1 << 18];
    loop {
        let read = file.read(&mut buffer).await.map_err(unreadable)?;
        if read == 0 {
            break;
        }
        hash.update(&buffer[..read]);
    }
    Ok(data_encoding::HEXLOWER.encode(&hash.finalize()))
}

/// The archive that the server fetches, with the sum that the user or the provider knows.
fn release_archive(member: &MemberModel, version: &Version, arch: Arch) -> Result<Archive, BinaryError> {
    let binary = member.binary.clone().unwrap_or_default();
    let given = binary.sha256.as_deref().map(Sha256Sum::parse).transpose()?;
    let sha256 = given.or_else(|| built_in_checksum(version, arch));
    if binary.url.is_some() && sha256.is_none() {
        return Err(BinaryError::NoKnownChecksum {
            server: member.server.clone(),
            version: version.clone(),
            arch,
        });
    }
    let url = binary.url.unwrap_or_else(|| official_url(version, arch));
    Ok(Archive { url, sha256 })
}

/// Lets the server fetch an archive itself; `again`, though it has fetched the same one before.
async fn download_on_server(
    host: &Host,
    member: &MemberModel,
    version: &Version,
    seen: &ObservedMemberServer,
    again: bool,
    within: Duration,
) -> Result<(), BinaryError> {
    let directory = install_dir(version, seen);
    let arguments = fetch_arguments(
        &release_archive(member, version, server_arch(&member.server, seen)?)?,
        version,
        &directory,
    );
    let arguments: Vec<String> = arguments.iter().map(|argument| quote(argument)).collect();
    let forget = format!("rm -f {directory}/.archive-sha256 {directory}/.archive-url");
    let script = Script::new("fetching etcd")
        .timeout(within)
        .include(PRIVILEGE_FUNCTIONS)
        .line(format!("only_roots {}", quote(directory.as_str())))
        .line(if again { forget } else { String::new() })
        .include(FETCH_ETCD_FUNCTION)
        .line(format!("umask 022; fetch_etcd {}", arguments.join(" ")));
    host.run_checked(&script)
        .await
        .map(drop)
        .map_err(BinaryError::ScriptFailed)
}

/// The processor of a server.
///
/// # Errors
/// If etcd is not built for it.
pub(crate) fn server_arch(server: &str, seen: &ObservedMemberServer) -> Result<Arch, BinaryError> {
    Arch::from_uname(&seen.uname_machine).ok_or_else(|| BinaryError::UnsupportedArch {
        server: server.to_owned(),
        machine: seen.uname_machine.clone(),
    })
}

#[cfg(test)]
#[path = "binary/tests.rs"]
mod tests;
