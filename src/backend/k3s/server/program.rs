//! Brings the program of k3s onto a server.

use std::time::{Duration, Instant};

use super::errors::K3sApplyError;
use super::install::{Installed, RESOLVE_BINARY_PATH_FUNCTION, observe_installation, version_text};
use super::model::{InstallModel, K3sServerModel, installed_at};
use super::release;
use crate::host::shell::quote;
use crate::host::{DOWNLOAD_FUNCTION, Fragment, Host, RunError, Script, Upload};

const FETCH_SCRIPT: Fragment = Fragment::functions(include_str!("fetch.sh"), &[DOWNLOAD_FUNCTION]);

/// The program that a server is to run.
#[derive(Clone)]
pub(crate) struct Program {
    pub path: String,
    /// The version that it reports.
    pub version: String,
    /// Its SHA-256.
    pub sum: Option<String>,
}

/// The checksum of a local program.
///
/// # Errors
/// If it can't be read.
pub(super) fn local_sum(path: &str) -> std::io::Result<String> {
    use sha2::{Digest as _, Sha256};
    let mut hash = Sha256::new();
    std::io::copy(&mut std::fs::File::open(path)?, &mut hash)?;
    Ok(format!("{:x}", hash.finalize()))
}

/// Where the program is to be on the server, and its SHA-256 if the configuration tells it. `None` while a local file can't be read.
pub(crate) fn desired_path_and_checksum(server: &K3sServerModel) -> Option<(String, Option<String>)> {
    let Some(install) = &server.install else {
        return Some((release::path(server.version.as_ref()?), None));
    };
    let given = install.sha256.as_ref().map(|sum| sum.to_ascii_lowercase());
    if let Some(path) = &install.host_path {
        return Some((path.clone(), given));
    }
    let sum = match &install.upload {
        Some(local) => local_sum(local).ok()?,
        None => given?,
    };
    Some((installed_at(&sum), Some(sum)))
}

/// Brings the program onto the server, and checks what it is.
///
/// # Errors
/// If it can't be brought there, or is none.
pub(super) async fn provide(host: &Host, server: &K3sServerModel, within: Duration) -> Result<Program, K3sApplyError> {
    let install = &server.install.clone().unwrap_or_default();
    let failed = |why: String| K3sApplyError::Binary {
        server: server.server.clone(),
        why,
    };
    let fetch = async |command: String| {
        let script = Script::new("fetching k3s").timeout(within).include(FETCH_SCRIPT);
        host.run_checked(&script.line(command)).await
    };
    let path = match install {
        InstallModel {
            host_path: Some(path), ..
        } => path.clone(),
        InstallModel {
            upload: Some(local), ..
        } => {
            let sum = local_sum(local).map_err(|error| failed(format!("{local} can't be read: {error}")))?;
            check_checksum(install, local, Some(&sum)).map_err(&failed)?;
            let to = installed_at(&sum);
            let upload = Upload {
                local_path: local.into(),
                remote_path: make_place(host, &to).await?,
                mode: 0o755,
                sha256: sum,
                skip_if_present: true,
            };
            host.upload(&upload).await.map_err(|error| failed(error.to_string()))?;
            to
        }
        InstallModel {
            url: Some(url),
            sha256: Some(sum),
            ..
        } => {
            let (sum, to) = (sum.to_ascii_lowercase(), installed_at(&sum.to_ascii_lowercase()));
            let place = make_place(host, &to).await?;
            fetch(format!("fetch_k3s {} {} {}", quote(url), quote(&sum), quote(&place))).await?;
            to
        }
        _ => {
            let version = server.version.as_deref().unwrap_or_default();
            let to = release::path(version);
            let place = make_place(host, &to).await?;
            fetch(format!(
                "fetch_release {} {}",
                quote(&release::url(version)),
                quote(&place)
            ))
            .await?;
            to
        }
    };
    let Installed {
        version: found,
        loose,
        sum,
        ..
    } = observe_installation(host, server, &path).await?;
    if let Some(loose) = loose {
        return Err(failed(format!(
            "a user other than root can modify the binary at {path}, which runs as root ({loose}). Make the binary and its parent directories writable \
             only by root (`chown root:root`, `chmod go-w`), or use a different location. This step changed nothing on this server"
        )));
    }
    check_checksum(install, &path, sum.as_deref()).map_err(&failed)?;
    match (found, &server.version) {
        (None, _) => Err(failed(format!(
            "there is no k3s binary at {path}. Correct `install`, and apply again"
        ))),
        (Some(found), Some(wanted)) if version_text(&found) != version_text(wanted) => Err(failed(format!(
            "the binary at {path} is k3s {found}, but `version` is {wanted}. Set `version` to the binary's version, or provide a binary of the configured version"
        ))),
        (Some(version), _) => Ok(Program { path, version, sum }),
    }
}

/// Uploads a program that the server does not have. Returns the time for that, which does not count against `timeouts`.
pub(super) async fn upload_ahead(host: &Host, server: &K3sServerModel) -> Result<Duration, K3sApplyError> {
    let began = Instant::now();
    if server.install.as_ref().is_some_and(|install| install.upload.is_some())
        && let Some((path, _)) = desired_path_and_checksum(server)
        && observe_installation(host, server, &path).await?.sum.is_none()
    {
        provide(host, server, Duration::ZERO).await?;
    }
    Ok(began.elapsed())
}

/// Makes the folder for a program, and returns the program's path on this server.
async fn make_place(host: &Host, usual: &str) -> Result<String, RunError> {
    let script = Script::new("creating the directory for k3s").set("usual", usual).include(RESOLVE_BINARY_PATH_FUNCTION)
        .line("place=$(place_of \"$usual\"); only_roots \"$place\"; umask 022; mkdir -p \"${place%/*}\"; tell place \"$place\"");
    Ok(match host.run_checked(&script).await?.value("place") == Some(usual) {
        true => usual.to_owned(),
        false => usual.replacen("/usr/local/lib/", "/opt/terraform-", 1),
    })
}

/// Compares the SHA-256 of a program with the one that the configuration gives.
fn check_checksum(install: &InstallModel, path: &str, found: Option<&str>) -> Result<(), String> {
    match (&install.sha256, found) {
        (Some(wanted), Some(found)) if !wanted.eq_ignore_ascii_case(found) => Err(format!(
            "{path} has the SHA-256 {found}, but `sha256` is {wanted}. This step changed nothing on this server. Check that the file is the build that you want. \
             If it is, correct `sha256`, and apply again"
        )),
        _ => Ok(()),
    }
}
