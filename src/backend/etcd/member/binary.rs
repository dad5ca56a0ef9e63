//! Where a member's binaries come from, and how they get onto its server.

pub(crate) mod download_tools;
pub(crate) mod file_ownership;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::derived_settings::{BinarySourceModel, MemberModel};
use super::observation::ObservedMemberServer;
use crate::etcd::layout::{PathError, ServerPath, binaries_dir, fallback_binaries_dir};
use crate::etcd::release::{
    Arch, Archive, FETCH_ETCD_FUNCTION, ReleaseError, Sha256Sum, built_in_checksum, fetch_etcd_shell_arguments,
    official_url,
};
use crate::etcd::urls::shown_url;
use crate::etcd::version::Version;
use crate::fleet::programs::Program;
use crate::fleet::programs::trial::{TRIAL_FUNCTIONS, Trial, UnusableProgram};
use crate::fleet::shell_fragments::BINARY_OWNERSHIP_FUNCTIONS;
use crate::host::platform;
use crate::host::shell_quoting::quote;
use crate::host::{Host, PRIVILEGE_FUNCTIONS, RunError, Script, ScriptOutput, Upload, UploadError};
use crate::store::checksum::local_checksum;
use file_ownership::UploadedBinaries;

#[derive(Debug, thiserror::Error)]
pub(crate) enum BinaryError {
    /// The path on the server can't be used.
    #[error(transparent)]
    InvalidPath(#[from] PathError),
    #[error(transparent)]
    ScriptFailed(#[from] RunError),
    #[error(transparent)]
    UploadFailed(#[from] UploadError),
    #[error(transparent)]
    FailedTrial(#[from] Box<UnusableProgram>),
    #[error("{path} can't be read: {source}")]
    LocalFileUnreadable { path: String, source: std::io::Error },
    /// `binary.sha256` is not a valid SHA-256 checksum.
    #[error(transparent)]
    InvalidChecksum(#[from] ReleaseError),
    /// etcd is not built for the server's processor.
    #[error("server {server} has a processor that etcd is not built for: {uname_machine}")]
    UnsupportedArch {
        server: String,
        /// The output of `uname -m`.
        uname_machine: String,
    },
    /// There is no etcd at the path on the server.
    #[error(
        "server {server} has no working etcd at {path}: binary.host_path has to be the etcd binary, or a directory that contains it"
    )]
    MissingAtHostPath { server: String, path: String },
    #[error(
        "the binary at {path} on server {server} is etcd {actual_version}, but `version` is {desired_version}. Set `version` to the binary's version, or provide a binary of \
         the configured version"
    )]
    VersionMismatch { server: String, path: String, actual_version: String, desired_version: Version },
    #[error(
        "{path} has the SHA-256 sum {actual_checksum}, but binary.sha256 is {expected_checksum}. This step changed nothing on server {server}. Check that the file is the build that \
         you want. If it is, correct binary.sha256, and apply again"
    )]
    ChecksumMismatch {
        server: String,
        /// The path of the binary, on the local machine or on the server.
        path: String,
        actual_checksum: String,
        expected_checksum: String,
    },
    /// Neither the user nor the provider has a checksum to verify the release archive with.
    #[error(
        "the provider has no built-in checksum of etcd {version} for {arch}, the processor of server {server}. Set binary.sha256 to the checksum of the \
         archive. This step changed nothing on this server"
    )]
    NoKnownChecksum { server: String, version: Version, arch: Arch },
    /// The file is a script, but the member's service may execute only etcd itself.
    #[error(
        "on server {server} {path} is a script. The member's service may execute only etcd, so give the path of the etcd binary itself. This step \
         changed nothing on this server"
    )]
    BinaryIsScript {
        server: String,
        /// The configured location of the binaries.
        path: String,
    },
    /// The member's user can't execute the binary.
    #[error(
        "on server {server} the user {user} can't run {path}: {why}. Nothing was stopped or started. Every user must be able to enter each parent \
         directory of the binary. The binary's file system must not be mounted with noexec (`findmnt -T {path}`). Correct that, or use a different \
         location (`binary`), and apply again"
    )]
    NotExecutable { server: String, user: String, path: String, why: String },
    /// The directory for the provider's binaries has a file that the provider did not install.
    #[error(
        "on server {server} installing the binaries would overwrite {dir}/{file_name}, which the provider did not install. To run the etcd that is there, \
         set `binary.host_path` to {dir}. Otherwise move that file to a different directory. Then apply again. The member was not changed"
    )]
    WouldOverwriteUserFile { server: String, dir: String, file_name: String },
    /// A user other than root can modify the binary.
    #[error(
        "on server {server} a user other than root can modify the binary at {path} ({writable_path}). Make the binary and its parent directories writable only \
         by root (`chown root:root`, `chmod go-w`), or use a different location. This step changed nothing on this server"
    )]
    WritableByNonRoot {
        server: String,
        /// The configured location of the binaries.
        path: String,
        /// The first path that a user other than root can modify, with its owner and mode.
        writable_path: String,
    },
}

/// Refuses a binary that a user other than root can modify, that is a script, or that has the wrong checksum. The
/// member runs this binary, and root runs the tools next to it for snapshots.
///
/// # Errors
///
/// [`BinaryError::WritableByNonRoot`], [`BinaryError::BinaryIsScript`] or [`BinaryError::ChecksumMismatch`].
pub(super) fn check_binary_is_safe_to_run(
    member: &MemberModel,
    version: &Version,
    observed: &ObservedMemberServer,
) -> Result<(), BinaryError> {
    match &observed.binary.writable_by_non_root {
        None if observed.binary.is_script => Err(BinaryError::BinaryIsScript {
            server: member.server.clone(),
            path: binary_location_on_server(member, version, observed),
        }),
        None => check_host_path_binary_checksum(member, version, observed),
        Some(writable_path) => Err(BinaryError::WritableByNonRoot {
            server: member.server.clone(),
            path: binary_location_on_server(member, version, observed),
            writable_path: writable_path.clone(),
        }),
    }
}

/// Refuses a binary at `binary.host_path` whose checksum differs from `binary.sha256`.
fn check_host_path_binary_checksum(
    member: &MemberModel,
    version: &Version,
    observed: &ObservedMemberServer,
) -> Result<(), BinaryError> {
    let binary = member.binary.as_ref().filter(|binary| binary.host_path.is_some());
    match (binary.and_then(|binary| binary.sha256.as_ref()), &observed.binary.checksum) {
        (Some(desired), Some(actual)) if !desired.eq_ignore_ascii_case(actual) => Err(BinaryError::ChecksumMismatch {
            server: member.server.clone(),
            path: binary_location_on_server(member, version, observed),
            actual_checksum: actual.clone(),
            expected_checksum: desired.clone(),
        }),
        _ => Ok(()),
    }
}

/// The checksum and source of the binary that a member is to run.
#[derive(Debug, Default)]
pub(crate) struct ExpectedBinary {
    /// The checksum that the user gives, or else the one from the last apply.
    checksum: Option<String>,
    /// Whether the binary's source changes while its version stays the same.
    source_has_changed: bool,
    /// Whether this run installed the binary. If so, the file on the server is the right one.
    was_installed_by_this_run: AtomicBool,
    /// The binaries that the last apply uploaded.
    pub(crate) previously_uploaded_binaries: Option<UploadedBinaries>,
}

impl ExpectedBinary {
    pub(crate) fn new(checksum: Option<String>, source_has_changed: bool) -> Self {
        let was_installed_by_this_run = AtomicBool::new(false);
        Self { checksum, source_has_changed, was_installed_by_this_run, previously_uploaded_binaries: None }
    }

    /// Whether an expected checksum is known, which has to be compared before the binary starts.
    pub(super) fn has_checksum(&self) -> bool {
        self.checksum.is_some()
    }

    pub(crate) fn mark_installed_by_this_run(&self) {
        self.was_installed_by_this_run.store(true, Ordering::Relaxed);
    }

    /// Whether the binary has to be installed on the server, because the one there has another version, source or
    /// checksum.
    pub(crate) fn needs_install(&self, version: &Version, observed: &ObservedMemberServer) -> bool {
        let may_be_outdated = !self.was_installed_by_this_run.load(Ordering::Relaxed);
        observed.binary.version.as_deref() != Some(&version.to_string())
            || may_be_outdated && (self.source_has_changed || self.checksum_differs(&observed.binary.checksum))
    }

    /// Whether the member's process was started from the right path, but from a file with the wrong checksum.
    pub(crate) fn running_binary_has_wrong_checksum(&self, observed: &ObservedMemberServer) -> bool {
        let compares_with_expected = !self.was_installed_by_this_run.load(Ordering::Relaxed) && self.checksum.is_some();
        observed.binary.running_checksum.is_some()
            && if compares_with_expected {
                self.checksum_differs(&observed.binary.running_checksum)
            } else {
                observed.binary.checksum.is_some() && observed.binary.running_checksum != observed.binary.checksum
            }
    }

    fn checksum_differs(&self, checksum: &Option<String>) -> bool {
        self.checksum.as_ref().zip(checksum.as_ref()).is_some_and(|(expected, checksum)| expected != checksum)
    }
}

/// Returns the file or directory of the binaries on the server: `binary.host_path`, or else the default directory of
/// this version.
pub(crate) fn configured_binary_location(member: &MemberModel, version: &Version) -> String {
    let location = member.binary.as_ref().and_then(|binary| binary.host_path.clone());
    location.unwrap_or_else(|| binaries_dir(version).to_string())
}

/// Returns the location of the binaries on this server: `binary.host_path`, or else the provider's directory, which is
/// the fallback one if the default can't be used there.
pub(crate) fn binary_location_on_server(
    member: &MemberModel,
    version: &Version,
    observed: &ObservedMemberServer,
) -> String {
    let location = member.binary.as_ref().and_then(|binary| binary.host_path.clone());
    location.unwrap_or_else(|| install_dir(version, observed).to_string())
}

fn install_dir(version: &Version, observed: &ObservedMemberServer) -> ServerPath {
    if observed.binary.uses_fallback_dir { fallback_binaries_dir(version) } else { binaries_dir(version) }
}

/// Returns the path of the etcd executable on the server, as the service unit names it.
///
/// # Errors
///
/// If the path can't be used in a unit.
pub(crate) fn executable_path(
    member: &MemberModel,
    version: &Version,
    observed: &ObservedMemberServer,
) -> Result<ServerPath, PathError> {
    let location = binary_location_on_server(member, version, observed);
    let file_in_dir = format!("{}/etcd", location.trim_end_matches('/'));
    // The executable is the chosen path or a file in it. A server can't report any other path.
    let reported = observed.binary.path.as_ref().filter(|reported| **reported == location);
    ServerPath::parse(reported.unwrap_or(&file_in_dir))
}

/// Installs the binaries on the server by upload or download. A binary at `binary.host_path` is never installed, so
/// that case returns the error that says what is wrong with it.
///
/// # Errors
///
/// If the binaries can't be installed, or etcd does not report the desired version. The installed ones stay then.
pub(super) async fn install_binaries(
    host: &Host,
    member: &MemberModel,
    version: &Version,
    observed: &ObservedMemberServer,
    expected: &ExpectedBinary,
    time_limit: Duration,
) -> Result<(), BinaryError> {
    let binary = member.binary.clone().unwrap_or_default();
    // Binaries that were unpacked from an archive can change while the archive's stamp stays.
    let is_damaged = observed.binary.version.as_ref().is_some_and(|installed| *installed != version.to_string());
    let force = is_damaged || expected.checksum_differs(&observed.binary.checksum);
    let directory = install_dir(version, observed);
    let previous_upload = expected.previously_uploaded_binaries.as_ref();
    let finish = match binary {
        BinarySourceModel { host_path: Some(path), .. } => {
            let server = member.server.clone();
            Err(match &observed.binary.version {
                None => BinaryError::MissingAtHostPath { server, path },
                Some(installed) if installed.is_empty() => BinaryError::MissingAtHostPath { server, path },
                Some(installed) => BinaryError::VersionMismatch {
                    server,
                    path,
                    actual_version: installed.clone(),
                    desired_version: version.clone(),
                },
            })
        }
        BinarySourceModel { upload: Some(local), .. } => {
            upload_binaries(host, member, version, previous_upload, &local, &directory).await
        }
        _ => {
            file_ownership::check_no_user_file_is_replaced(host, member, previous_upload, &directory, &[]).await?;
            download_on_server(host, member, version, observed, force, time_limit).await?;
            Ok(Script::new("labelling the binaries"))
        }
    }?;
    host.run_checked(&finish.set("folder", directory.as_str()).line("relabel -R \"${folder%/*}\"")).await?;
    expected.mark_installed_by_this_run();
    Ok(())
}

/// Uploads etcd as a candidate, and the other binaries once it has passed its trial. Returns the script that gives etcd
/// its place. That comes last, so that an interrupted upload is continued.
async fn upload_binaries(
    host: &Host,
    member: &MemberModel,
    version: &Version,
    previous_upload: Option<&UploadedBinaries>,
    local: &str,
    directory: &ServerPath,
) -> Result<Script, BinaryError> {
    let mut files = Vec::new();
    for (local_path, name) in local_binaries_to_upload(local)? {
        let sha256 = sha256_of(&local_path).await?;
        files.push((local_path, name, sha256));
    }
    let desired = member.binary.as_ref().and_then(|binary| binary.sha256.as_ref());
    if let (Some(desired), Some((local_path, _, actual))) = (desired, files.iter().find(|(_, name, _)| *name == "etcd"))
        && !desired.eq_ignore_ascii_case(actual)
    {
        return Err(BinaryError::ChecksumMismatch {
            server: member.server.clone(),
            path: local_path.display().to_string(),
            actual_checksum: actual.clone(),
            expected_checksum: desired.clone(),
        });
    }
    let uploads: Vec<(&str, &str)> = files.iter().map(|(_, name, checksum)| (*name, checksum.as_str())).collect();
    file_ownership::check_no_user_file_is_replaced(host, member, previous_upload, directory, &uploads).await?;
    let names: Vec<&str> = uploads.iter().map(|(name, _)| *name).collect();
    let (etcd, tools): (Vec<_>, Vec<_>) = files.iter().partition(|(_, name, _)| *name == "etcd");
    let (local_etcd, _, etcd_checksum) = etcd[0];
    let send = async |local_path: &Path, remote_path: String, sha256: &str| {
        let (local_path, sha256) = (local_path.to_owned(), sha256.to_owned());
        host.upload(&Upload { local_path, remote_path, mode: 0o755, sha256, skip_if_present: true }).await
    };

    // Several clusters on one server share the directory.
    let candidate = format!("{directory}/.new-{}/etcd", member.cluster.name);
    let script = |title: &str| {
        Script::new(title).set("directory", directory.as_str()).set("candidate", &candidate).include(TRIAL_FUNCTIONS)
    };
    let prepare = script("creating the directory for binaries")
        .set("sum", etcd_checksum)
        .line(r#"umask 022; mkdir -p "$directory"; only_roots "$directory" passable"#)
        .line(r#"if has_program "$directory/etcd" "$sum"; then tell present yes; else mkdir -p "${candidate%/*}"; fi"#);
    let is_present = host.run_checked(&prepare).await?.value("present").is_some();
    let tried = if is_present { format!("{directory}/etcd") } else { candidate.clone() };
    let trial = script("trying the new etcd")
        .set("tried", tried)
        .set("wanted", version.to_string())
        .include(BINARY_OWNERSHIP_FUNCTIONS)
        .line(r#"try_program "$tried""#)
        .line(format!(r#"if [ "$version" = "$wanted" ]; then note_uploaded "$directory" {}; fi"#, names.join(" ")));
    let result = async {
        if !is_present {
            send(local_etcd, candidate.clone(), etcd_checksum).await?;
        }
        check_trial(&host.run_checked(&trial).await?, member, version, &local_etcd.display().to_string())?;
        for (local_path, name, sha256) in tools {
            send(local_path, format!("{directory}/{name}"), sha256).await?;
        }
        Ok(())
    };
    if let Err(error) = Box::pin(result).await {
        host.run_checked(&script("removing the new etcd").line(r#"discard_candidate "$candidate""#)).await.ok();
        return Err(error);
    }
    Ok(match is_present {
        true => Script::new("labelling the binaries"),
        false => script("putting etcd into place").line(r#"accept_candidate "$candidate" "$directory/etcd""#),
    })
}

/// Refuses an etcd that a script has tried, unless it has reported `version`.
fn check_trial(
    output: &ScriptOutput,
    member: &MemberModel,
    version: &Version,
    source: &str,
) -> Result<(), Box<UnusableProgram>> {
    let version = version.to_string();
    Trial::from_output(output)
        .map_or(Ok(()), |trial| trial.check(Program::Etcd, &member.server, source, Some(&version)))
}

/// Returns the local binaries to upload, each with its name on the server: the file `local` itself, or the etcd
/// binaries in that directory.
fn local_binaries_to_upload(local: &str) -> Result<Vec<(PathBuf, &'static str)>, BinaryError> {
    let path = platform::local_path(local);
    let unreadable = |source| BinaryError::LocalFileUnreadable { path: local.to_owned(), source };
    if !std::fs::metadata(&path).map_err(unreadable)?.is_dir() {
        return Ok(vec![(path, "etcd")]);
    }
    let binaries = ["etcdctl", "etcdutl", "etcd"].map(|name| (path.join(name), name));
    let binaries: Vec<_> = binaries.into_iter().filter(|(file, _)| file.is_file()).collect();
    if binaries.iter().any(|(_, name)| *name == "etcd") {
        return Ok(binaries);
    }
    Err(unreadable(std::io::Error::new(std::io::ErrorKind::NotFound, "the directory has no file named etcd")))
}

async fn sha256_of(path: &Path) -> Result<String, BinaryError> {
    let unreadable = |source| BinaryError::LocalFileUnreadable { path: path.display().to_string(), source };
    let file = path.to_owned();
    let hashed = tokio::task::spawn_blocking(|| local_checksum(file)).await;
    hashed.unwrap_or_else(|error| Err(error.into())).map_err(unreadable)
}

/// Returns the URL of the archive that the server downloads, with the user's or the provider's checksum for it.
fn release_archive(member: &MemberModel, version: &Version, arch: Arch) -> Result<Archive, BinaryError> {
    let binary = member.binary.clone().unwrap_or_default();
    let configured = binary.sha256.as_deref().map(Sha256Sum::parse).transpose()?;
    let sha256 = configured.or_else(|| built_in_checksum(version, arch));
    if binary.url.is_some() && sha256.is_none() {
        return Err(BinaryError::NoKnownChecksum { server: member.server.clone(), version: version.clone(), arch });
    }
    let url = binary.url.unwrap_or_else(|| official_url(version, arch));
    Ok(Archive { url, sha256 })
}

/// Has the server download and unpack the release archive. With `force`, it does so even if it has downloaded the same
/// archive before.
async fn download_on_server(
    host: &Host,
    member: &MemberModel,
    version: &Version,
    observed: &ObservedMemberServer,
    force: bool,
    time_limit: Duration,
) -> Result<(), BinaryError> {
    let directory = install_dir(version, observed);
    let archive = release_archive(member, version, server_arch(&member.server, observed)?)?;
    let arguments = fetch_etcd_shell_arguments(&archive, version, &directory);
    let arguments: Vec<String> = arguments.iter().map(|argument| quote(argument)).collect();
    let script = Script::new("fetching etcd")
        .with_fixed_timeout(time_limit)
        .include(PRIVILEGE_FUNCTIONS)
        .line(format!("only_roots {} passable", quote(directory.as_str())))
        .set_flag("fetch_again", force)
        .set("wanted", version.to_string())
        .include(TRIAL_FUNCTIONS)
        .line(r#"passes_trial() { try_program "$1"; [ "$version" = "$wanted" ]; }"#)
        .include(FETCH_ETCD_FUNCTION)
        .line(format!("umask 022; fetch_etcd {}", arguments.join(" ")));
    let source = format!("the etcd in {}", shown_url(&archive.url));
    Ok(check_trial(&host.run_checked(&script).await?, member, version, &source)?)
}

/// Returns the CPU architecture of a server.
///
/// # Errors
///
/// If etcd is not built for it.
pub(crate) fn server_arch(server: &str, observed: &ObservedMemberServer) -> Result<Arch, BinaryError> {
    Arch::from_uname(&observed.uname_machine).ok_or_else(|| BinaryError::UnsupportedArch {
        server: server.to_owned(),
        uname_machine: observed.uname_machine.clone(),
    })
}

#[cfg(test)]
#[path = "binary/tests.rs"]
mod tests;
