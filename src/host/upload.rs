//! Uploads large files over a separate SSH channel, in constant memory.

use std::path::PathBuf;
use std::time::Duration;

use sha2::{Digest as _, Sha256};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};

use super::connection_pool::Host;
use super::errors::UploadError;
use super::root_shell::{RunningRootShell, random_nonce};
use super::root_shell_protocol::ScriptFrame;
use super::script::Script;
use super::shell_quoting::quote;
use super::{DISK_SYNC_FUNCTIONS, compression, reported_values};
use crate::host::ssh::SshConnection;

/// How many bytes are read and sent at once.
const CHUNK_BYTES: usize = 256 * 1024;
/// How long the server may take to accept one chunk. A caller with a later deadline waits longer.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// A local file to upload, and its destination on the server.
#[derive(Clone, Debug)]
pub struct Upload {
    pub local_path: PathBuf,
    /// Absolute path on the machine. Its directory must exist.
    pub remote_path: String,
    /// Permission bits, `0o755` for example.
    pub mode: u32,
    /// The expected SHA-256 of the file on the server, in lower-case hex.
    pub sha256: String,
    /// Whether to check first if the server already has the file, at the cost of a round trip. The check also finds out
    /// whether the upload can be compressed.
    pub skip_if_present: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UploadOutcome {
    AlreadyPresent,
    /// The file was uploaded and renamed into place.
    Sent {
        bytes: u64,
    },
}

impl Host {
    /// Uploads a file to a temporary path next to its destination, verifies its `sha256`, and renames it into place.
    /// Root owns the file.
    ///
    /// # Errors
    /// [`UploadError`]; nothing is in place then.
    pub async fn upload(&self, upload: &Upload) -> Result<UploadOutcome, UploadError> {
        let (has_it, unpacks) = match upload.skip_if_present {
            true => self.server_has_file_and_gzip(upload).await?,
            false => (false, false),
        };
        if has_it {
            return Ok(UploadOutcome::AlreadyPresent);
        }
        let local = |source| UploadError::LocalFileUnreadable {
            path: upload.local_path.display().to_string(),
            source,
        };
        let file = tokio::fs::File::open(&upload.local_path).await.map_err(local)?;
        self.stream_upload(file, upload, unpacks).await
    }

    async fn stream_upload(
        &self,
        mut reader: impl AsyncRead + Unpin,
        upload: &Upload,
        packs: bool,
    ) -> Result<UploadOutcome, UploadError> {
        let local = |source| UploadError::LocalFileUnreadable {
            path: upload.local_path.display().to_string(),
            source,
        };
        let broken = |detail: String| UploadError::Interrupted {
            server: self.target().to_string(),
            path: upload.remote_path.clone(),
            detail,
        };
        let started = std::time::Instant::now();
        let (mut ssh, sudo) = self
            .connection_and_sudo_settings()
            .await
            .map_err(|error| UploadError::ScriptFailed(error.into()))?;
        let frame = ScriptFrame::new(random_nonce());
        let start =
            |ssh: &SshConnection| RunningRootShell::start(ssh, &sudo).map_err(|error| broken(error.to_string()));
        let mut shell = start(&ssh)?;
        if shell.start_was_refused().await {
            ssh = self
                .open_extra_connection()
                .await
                .map_err(|error| UploadError::ScriptFailed(error.into()))?;
            shell = start(&ssh)?;
        }
        let stall = STALL_TIMEOUT.max(self.time_until_deadline());
        let stalled = || broken(format!("the server accepted no data for {} s", stall.as_secs()));
        let script = receiving_script(upload, packs);
        let shell = tokio::time::timeout(stall, shell.send_script_that_reads_stdin(&frame, &script)).await;
        let mut shell = shell.map_err(|_| stalled())?.map_err(|error| {
            broken(
                ssh.status()
                    .close_reason()
                    .map_or_else(|| error.to_string(), str::to_owned),
            )
        })?;
        let mut chunk = vec![0; CHUNK_BYTES];
        let mut bytes = 0;
        let mut waited = Duration::ZERO;
        let mut digest = Sha256::new();
        loop {
            let count = tokio::select! {
                count = reader.read(&mut chunk) => count.map_err(local)?,
                () = self.wait_until_cancelled() => return Err(broken("stopped on request".to_owned())),
            };
            digest.update(&chunk[..count]);
            // The empty piece at the end is packed too, since gzip refuses an empty input.
            let packed =
                packs.then(|| compression::gzip_chunk(&chunk[..count], compression::choose_level(bytes, waited)));
            let packed = packed.transpose().map_err(local)?;
            let offered = std::time::Instant::now();
            let taking = tokio::time::timeout(
                stall,
                shell
                    .script_stdin()
                    .write_all(packed.as_deref().unwrap_or(&chunk[..count])),
            );
            let sent = tokio::select! {
                sent = taking => sent.map_err(|_| stalled())?,
                () = self.wait_until_cancelled() => return Err(broken("stopped on request".to_owned())),
            };
            // If the shell has ended, `finish` finds out why.
            if count == 0 || sent.is_err() {
                break;
            }
            waited += offered.elapsed();
            bytes += count as u64;
        }
        // Only a whole file carries its checksum, so a cut one is never taken for it.
        let _ = shell.script_stdin().shutdown().await;
        let sent = format!("{:x}", digest.finalize());
        let output = tokio::time::timeout(
            self.time_until_deadline().max(Duration::from_secs(300)),
            shell.wait_for_final_output(&frame, &ssh),
        )
        .await
        .map_err(|_| broken("no answer after the whole file was sent".to_owned()))?
        .map_err(|error| UploadError::ScriptFailed(self.to_run_error("receiving a file", error)))?;
        let millis = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
        tracing::debug!(server = %self.target(), path = upload.remote_path, bytes, millis, exit_code = output.exit_code, "upload");
        match output.exit_code {
            0 => Ok(UploadOutcome::Sent { bytes }),
            3 => Err(UploadError::ChecksumMismatch {
                server: self.target().to_string(),
                path: upload.remote_path.clone(),
                expected: upload.sha256.clone(),
                actual: output.value("sha256").unwrap_or(&sent).to_owned(),
            }),
            code => Err(broken(format!("exit code {code}: {}", output.last_lines()))),
        }
    }

    /// Returns whether the server already has the file, and whether it has gzip.
    async fn server_has_file_and_gzip(&self, upload: &Upload) -> Result<(bool, bool), UploadError> {
        let script = Script::new("looking for a file").set("path", &upload.remote_path).line(format!(
            r#"if [ -f "$path" ] && [ "$(stat -c %a "$path")" = {:o} ]; then sum=$(sha256sum <"$path"); tell sha256 "${{sum%% *}}"; fi"#,
            upload.mode
        ));
        let script = script.line("if command -v gzip >/dev/null 2>&1; then tell gzip yes; fi");
        let output = self.run(&script).await?;
        let has_it = output
            .value("sha256")
            .is_some_and(|seen| seen.eq_ignore_ascii_case(&upload.sha256));
        Ok((has_it, output.value("gzip").is_some()))
    }
}

/// Builds the script that receives an upload from standard input. It exits with code 3 if the checksum differs.
fn receiving_script(upload: &Upload, is_packed: bool) -> String {
    format!(
        r#"set -eu
{answers}{DISK_SYNC_FUNCTIONS}path={path}
expected={expected}
temporary=$(mktemp "$path.XXXXXX")
trap 'rm -f "$temporary"' EXIT
{read} >"$temporary"
sum=$(sha256sum <"$temporary")
sum=${{sum%% *}}
tell sha256 "$sum"
[ "$sum" = "$expected" ] || exit 3
chmod {mode:o} "$temporary"
replace_file "$temporary" "$path"
trap - EXIT"#,
        answers = reported_values::VALUE_REPORTING_SHELL_FUNCTIONS,
        read = if is_packed { "gzip -dc" } else { "cat" },
        path = quote(&upload.remote_path),
        expected = quote(&upload.sha256.to_ascii_lowercase()),
        mode = upload.mode,
    )
}
