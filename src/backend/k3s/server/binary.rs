//! Installs the k3s binary on a server.

use std::time::{Duration, Instant};

use super::config_files::{K3sBinarySourceModel, K3sServerModel, binary_path_for_checksum};
use super::errors::K3sApplyError;
use super::install::{ObservedK3sInstallation, RESOLVE_BINARY_PATH_FUNCTION, observe_installation, with_v_prefix};
use super::release;
use crate::backend::k3s::BINARY_INFO_FUNCTIONS;
use crate::etcd::urls::shown_url;
use crate::fleet::programs::Program;
use crate::fleet::programs::trial::{FileWithoutVersion, TRIAL_FUNCTIONS, Trial};
use crate::host::platform;
use crate::host::shell_quoting::quote;
use crate::host::{DOWNLOAD_FUNCTION, Host, RunError, Script, ShellFragment, Upload};
use crate::store::checksum::local_checksum;

const DOWNLOAD_K3S_FUNCTIONS: ShellFragment = ShellFragment::functions(include_str!("fetch.sh"), &[DOWNLOAD_FUNCTION]);

/// The k3s binary that a server is to run.
#[derive(Clone)]
pub(crate) struct K3sBinary {
    pub path: String,
    /// The version that the binary reports.
    pub version: String,
    /// The SHA-256 of the binary.
    pub checksum: Option<String>,
    /// What the binary is, if it reports no version and is new to the server.
    pub new_without_version: Option<FileWithoutVersion>,
}

/// The files of an upload or a download on the server.
struct Destination {
    /// The binary's path on this server, which may be in the fallback directory.
    place: String,
    /// The path of a new binary until it has passed its trial.
    candidate: String,
}

impl Destination {
    fn script(&self, title: &str) -> Script {
        Script::new(title).set("place", &self.place).set("candidate", &self.candidate).include(TRIAL_FUNCTIONS)
    }

    async fn accept_candidate(&self, host: &Host) -> Result<(), RunError> {
        let script = self.script("putting k3s into place").line(r#"accept_candidate "$candidate" "$place""#);
        host.run_checked(&script).await.map(drop)
    }

    async fn discard_candidate(&self, host: &Host) -> Result<(), RunError> {
        let script = self
            .script("removing the new k3s")
            .line(r#"if [ ! -e "$place" ]; then remove_files "$place.sha256"; fi; discard_candidate "$candidate""#);
        host.run_checked(&script).await.map(drop)
    }
}

/// Returns the desired path of the k3s binary on the server, and its SHA-256 if the configuration determines it. `None`
/// while a local file can't be read.
pub(crate) fn desired_path_and_checksum(server: &K3sServerModel) -> Option<(String, Option<String>)> {
    let Some(install) = &server.install else {
        return Some((release::install_path(server.version.as_ref()?), None));
    };
    let configured = install.sha256.as_ref().map(|checksum| checksum.to_ascii_lowercase());
    if let Some(path) = &install.host_path {
        return Some((path.clone(), configured));
    }
    let checksum = match &install.upload {
        Some(local) => local_checksum(platform::local_path(local)).ok()?,
        None => configured?,
    };
    Some((binary_path_for_checksum(&checksum), Some(checksum)))
}

/// Installs the k3s binary on the server, and checks its permissions, checksum and version. `applied_checksum` is that of
/// the binary that the last apply left.
///
/// # Errors
///
/// If it can't be installed, or fails a check.
pub(super) async fn install_binary(
    host: &Host,
    server: &K3sServerModel,
    applied_checksum: Option<&str>,
    time_limit: Duration,
) -> Result<K3sBinary, K3sApplyError> {
    let install = &server.install.clone().unwrap_or_default();
    let failed = |why: String| K3sApplyError::BinaryInstallFailed { server: server.server.clone(), why };
    let (path, destination) = fetch_candidate(host, server, time_limit).await?;
    if let Some(destination) = destination {
        try_candidate(host, server, &destination).await?;
        destination.accept_candidate(host).await?;
    }
    let observed = observe_installation(host, server, &path).await?;
    let is_already_running = observed.service_state().is_active()
        && observed.binary_path.as_ref() == Some(&path)
        && !observed.binary_checksum_differs(applied_checksum);
    let ObservedK3sInstallation {
        binary_version: actual,
        binary_path_writable_by_non_root: writable_path,
        binary_checksum: checksum,
        ..
    } = observed;
    if let Some(writable_path) = writable_path {
        return Err(failed(format!(
            "a user other than root can modify the binary at {path}, which runs as root ({writable_path}). Make the binary and its parent directories writable \
             only by root (`chown root:root`, `chmod go-w`), or use a different location. This step changed nothing on this server"
        )));
    }
    check_checksum(install, &path, checksum.as_deref()).map_err(&failed)?;
    let mut new_without_version = None;
    if actual.as_deref() == Some("unknown")
        && !is_already_running
        && let Some(Trial::NoVersion(file)) = try_binary(host, server, &path).await?
    {
        new_without_version = Some(file);
    }
    match (actual, &server.version) {
        (None, _) => Err(failed(format!("there is no k3s binary at {path}. Correct `install`, and apply again"))),
        (Some(actual), Some(desired)) if with_v_prefix(&actual) != with_v_prefix(desired) => Err(failed(format!(
            "the binary at {path} is k3s {actual}, but `version` is {desired}. Set `version` to the binary's version, or provide a binary of the configured version"
        ))),
        (Some(version), _) => Ok(K3sBinary { path, version, checksum, new_without_version }),
    }
}

/// The version of the configured binary, if its install would overwrite another one. An upgrade controller replaces the
/// binary in place, and that file is the only record of the version that has run.
pub(super) async fn version_of_replacement(
    host: &Host,
    server: &K3sServerModel,
    time_limit: Duration,
) -> Result<Option<String>, K3sApplyError> {
    let is_preinstalled = server.install.as_ref().is_some_and(|install| install.host_path.is_some());
    let Some((path, checksum)) = desired_path_and_checksum(server).filter(|_| !is_preinstalled) else {
        return Ok(None);
    };
    if !observe_installation(host, server, &path).await?.binary_checksum_differs(checksum.as_deref()) {
        return Ok(None);
    }

    let (_, Some(destination)) = fetch_candidate(host, server, time_limit).await? else {
        return Ok(None);
    };
    let trial = try_candidate(host, server, &destination).await?;
    destination.discard_candidate(host).await?;
    Ok(trial.map(|trial| trial.version().unwrap_or("unknown").to_owned()))
}

/// Runs the binary at `path` once, and refuses it if k3s must not be started with it.
async fn try_binary(host: &Host, server: &K3sServerModel, path: &str) -> Result<Option<Trial>, K3sApplyError> {
    let script = Script::new("trying the new k3s")
        .set("tried", path)
        .include(TRIAL_FUNCTIONS)
        .include(BINARY_INFO_FUNCTIONS)
        .include(RESOLVE_BINARY_PATH_FUNCTION)
        .line(r#"try_program "$(place_of "$tried")""#);
    let trial = Trial::from_output(&host.run_checked(&script).await?);
    let source = match server.install.clone().unwrap_or_default() {
        K3sBinarySourceModel { host_path: Some(path), .. } => path,
        K3sBinarySourceModel { upload: Some(local), .. } => platform::local_path(&local).display().to_string(),
        K3sBinarySourceModel { url: Some(url), .. } => shown_url(&url),
        _ => release::download_base_url(server.version.as_deref().unwrap_or_default()),
    };
    if let Some(trial) = &trial {
        trial.check(Program::K3s, &server.server, &source, server.version.as_deref())?;
    }
    Ok(trial)
}

/// Like [`try_binary`], for a candidate, which is removed if it fails.
async fn try_candidate(
    host: &Host,
    server: &K3sServerModel,
    destination: &Destination,
) -> Result<Option<Trial>, K3sApplyError> {
    let result = try_binary(host, server, &destination.candidate).await;
    if result.is_err() {
        destination.discard_candidate(host).await.ok();
    }
    result
}

/// Uploads or downloads the binary as a candidate, unless the server has it. Returns its path as a plan knows it, and
/// the destination if there is a candidate.
async fn fetch_candidate(
    host: &Host,
    server: &K3sServerModel,
    time_limit: Duration,
) -> Result<(String, Option<Destination>), K3sApplyError> {
    let install = &server.install.clone().unwrap_or_default();
    let failed = |why: String| K3sApplyError::BinaryInstallFailed { server: server.server.clone(), why };
    let download = async |path: String, command: String| {
        let (destination, _) = prepare_destination(host, &path, None).await?;
        let script = Script::new("fetching k3s")
            .with_fixed_timeout(time_limit)
            .include(DOWNLOAD_K3S_FUNCTIONS)
            .line(format!("{command} {} {}", quote(&destination.place), quote(&destination.candidate)));
        let was_fetched = host.run_checked(&script).await?.value("fetched").is_some();
        Ok((path, was_fetched.then_some(destination)))
    };
    match install {
        K3sBinarySourceModel { host_path: Some(path), .. } => Ok((path.clone(), None)),
        K3sBinarySourceModel { upload: Some(local), .. } => {
            let local_path = platform::local_path(local);
            let checksum =
                local_checksum(&local_path).map_err(|error| failed(format!("{local} can't be read: {error}")))?;
            check_checksum(install, local, Some(&checksum)).map_err(&failed)?;
            let path = binary_path_for_checksum(&checksum);
            let (destination, is_present) = prepare_destination(host, &path, Some(&checksum)).await?;
            if is_present {
                return Ok((path, None));
            }
            let remote_path = destination.candidate.clone();
            let upload = Upload { local_path, remote_path, mode: 0o755, sha256: checksum, skip_if_present: true };
            if let Err(error) = host.upload(&upload).await {
                destination.discard_candidate(host).await.ok();
                return Err(failed(error.to_string()));
            }
            Ok((path, Some(destination)))
        }
        K3sBinarySourceModel { url: Some(url), sha256: Some(checksum), .. } => {
            let checksum = checksum.to_ascii_lowercase();
            let command = format!("fetch_k3s {} {}", quote(url), quote(&checksum));
            download(binary_path_for_checksum(&checksum), command).await
        }
        _ => {
            let version = server.version.as_deref().unwrap_or_default();
            let command = format!("fetch_release {}", quote(&release::download_base_url(version)));
            download(release::install_path(version), command).await
        }
    }
}

/// Uploads the k3s binary if the server lacks it. Returns the time that took, which does not count against `timeouts`.
pub(super) async fn upload_binary_and_measure_time(
    host: &Host,
    server: &K3sServerModel,
) -> Result<Duration, K3sApplyError> {
    let began = Instant::now();
    if server.install.as_ref().is_some_and(|install| install.upload.is_some())
        && let Some((path, _)) = desired_path_and_checksum(server)
        && observe_installation(host, server, &path).await?.binary_checksum.is_none()
    {
        install_binary(host, server, None, Duration::ZERO).await?;
    }
    Ok(began.elapsed())
}

/// Creates the directory for a k3s binary, at `default_path` or in the fallback directory. With the checksum of an
/// upload, it also returns whether the server has that file, and otherwise creates the candidate's directory.
async fn prepare_destination(
    host: &Host,
    default_path: &str,
    upload_checksum: Option<&str>,
) -> Result<(Destination, bool), RunError> {
    let mut script = Script::new("creating the directory for k3s")
        .set("usual", default_path)
        .include(RESOLVE_BINARY_PATH_FUNCTION)
        .line(r#"place=$(place_of "$usual"); only_roots "$place"; umask 022; mkdir -p "${place%/*}"; tell place "$place""#);
    if let Some(checksum) = upload_checksum {
        script = script
            .set("sum", checksum)
            .include(TRIAL_FUNCTIONS)
            .line(r#"if has_program "$place" "$sum"; then tell present yes; else mkdir -p "${place%/*}/.new"; fi"#);
    }
    let output = host.run_checked(&script).await?;
    let place = match output.value("place") == Some(default_path) {
        true => default_path.to_owned(),
        false => default_path.replacen("/usr/local/lib/", "/opt/terraform-", 1),
    };
    let candidate = format!("{}/.new/k3s", place.trim_end_matches("/k3s"));
    Ok((Destination { place, candidate }, output.value("present").is_some()))
}

/// Checks that a binary's SHA-256 is the one in `install.sha256`, if that is set.
fn check_checksum(install: &K3sBinarySourceModel, path: &str, actual: Option<&str>) -> Result<(), String> {
    match (&install.sha256, actual) {
        (Some(desired), Some(actual)) if !desired.eq_ignore_ascii_case(actual) => Err(format!(
            "{path} has the SHA-256 {actual}, but `sha256` is {desired}. This step changed nothing on this server. Check that the file is the build that you want. \
             If it is, correct `sha256`, and apply again"
        )),
        _ => Ok(()),
    }
}
