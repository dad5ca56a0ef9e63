//! Uploads large files over a separate SSH channel, in constant memory.

use std::borrow::Cow;
use std::io::SeekFrom;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use aws_lc_rs::digest::{Context, SHA256};
use data_encoding::HEXLOWER;
use tokio::fs::File;
use tokio::io::{AsyncReadExt as _, AsyncSeekExt as _, AsyncWriteExt as _};
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::compression;
use super::pool::Host;
use crate::host::DISK_SYNC_FUNCTIONS;
use crate::host::errors::{RunError, UploadError};
use crate::host::reported_values;
use crate::host::root_shell::protocol::ScriptFrame;
use crate::host::root_shell::{RunningRootShell, random_nonce};
use crate::host::script::Script;
use crate::host::shell_quoting::quote;
use crate::host::ssh::SshConnection;
use crate::host::transfer_log::TransferLog;

/// How many bytes are read and sent at once.
const CHUNK_BYTES: usize = 256 * 1024;
/// How long the server may take to accept one chunk. A caller with a later deadline waits longer.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// How long the server may take to check and store the whole file. A caller with a later deadline waits longer.
const FINISH_TIMEOUT: Duration = Duration::from_secs(300);
/// The exit code of [`receiving_script`] for a wrong checksum.
const CHECKSUM_MISMATCH_EXIT_CODE: i32 = 3;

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

impl Upload {
    fn read_error(&self, source: std::io::Error) -> UploadError {
        let path = self.local_path.display().to_string();
        UploadError::LocalFileUnreadable { path, source }
    }

    fn interruption(&self, host: &Host, detail: impl ToString) -> UploadError {
        UploadError::Interrupted {
            server: host.target().to_string(),
            path: self.remote_path.clone(),
            detail: detail.to_string(),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Encoding {
    Plain,
    Gzip,
}

struct Destination {
    has_file: bool,
    has_gzip: bool,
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
        let file = File::open(&upload.local_path).await.map_err(|error| upload.read_error(error))?;
        self.upload_open_file(upload, &Mutex::new(file)).await
    }

    /// Like [`Self::upload`], from a file that may have no name, and that other uploads may be reading.
    pub(crate) async fn upload_open_file(
        &self,
        upload: &Upload,
        file: &Mutex<File>,
    ) -> Result<UploadOutcome, UploadError> {
        let mut encoding = Encoding::Plain;
        if upload.skip_if_present {
            let destination = self.inspect_destination(upload).await?;
            if destination.has_file {
                return Ok(UploadOutcome::AlreadyPresent);
            }
            if destination.has_gzip {
                encoding = Encoding::Gzip;
            }
        }
        self.stream_upload(file, upload, encoding).await
    }

    async fn stream_upload(
        &self,
        reader: &Mutex<File>,
        upload: &Upload,
        encoding: Encoding,
    ) -> Result<UploadOutcome, UploadError> {
        let started = Instant::now();
        let (ssh, shell) = self.start_transfer_shell(|error| upload.interruption(self, error)).await?;
        let transfer =
            Transfer { host: self, upload, encoding, stall_timeout: STALL_TIMEOUT.max(self.time_until_deadline()) };
        let frame = ScriptFrame::new(random_nonce());
        let mut shell = transfer.send_script(shell, &frame, &ssh).await?;
        let (bytes, local_sha256) = transfer.send_file(reader, &mut shell).await?;

        let time_limit = self.time_until_deadline().max(FINISH_TIMEOUT);
        let output = timeout(time_limit, shell.wait_for_final_output(&frame, &ssh))
            .await
            .map_err(|_| upload.interruption(self, "no answer after the whole file was sent"))?
            .map_err(|error| self.to_run_error("receiving a file", error))?;
        let millis = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
        tracing::debug!(server = %self.target(), path = upload.remote_path, bytes, millis, exit_code = output.exit_code, "upload");
        match output.exit_code {
            0 => Ok(UploadOutcome::Sent { bytes }),
            CHECKSUM_MISMATCH_EXIT_CODE => Err(UploadError::ChecksumMismatch {
                server: self.target().to_string(),
                path: upload.remote_path.clone(),
                expected: upload.sha256.clone(),
                actual: output.value("sha256").unwrap_or(&local_sha256).to_owned(),
            }),
            code => Err(upload.interruption(self, format!("exit code {code}: {}", output.last_lines()))),
        }
    }

    /// Starts a root shell for one transfer. It gets its own connection if the server refuses another session.
    pub(super) async fn start_transfer_shell<E: From<RunError>>(
        &self,
        to_error: impl Fn(std::io::Error) -> E,
    ) -> Result<(Arc<SshConnection>, RunningRootShell), E> {
        let (mut ssh, sudo) = self.connection_and_sudo_settings().await.map_err(RunError::from)?;
        let start = |ssh: &SshConnection| RunningRootShell::start(ssh, &sudo).map_err(&to_error);
        let mut shell = start(&ssh)?;
        if shell.start_was_refused().await {
            ssh = self.open_extra_connection().await.map_err(RunError::from)?;
            shell = start(&ssh)?;
        }
        Ok((ssh, shell))
    }

    /// Returns whether the server already has the file, and whether it has gzip.
    async fn inspect_destination(&self, upload: &Upload) -> Result<Destination, UploadError> {
        let script = Script::new("looking for a file").set("path", &upload.remote_path).line(format!(
            r#"if [ -f "$path" ] && [ "$(stat -c %a "$path")" = {:o} ]; then sum=$(sha256sum <"$path"); tell sha256 "${{sum%% *}}"; fi"#,
            upload.mode
        ));
        let script = script.line("if command -v gzip >/dev/null 2>&1; then tell gzip yes; fi");
        let output = self.run(&script).await?;
        let has_file = output.value("sha256").is_some_and(|sha256| sha256.eq_ignore_ascii_case(&upload.sha256));
        Ok(Destination { has_file, has_gzip: output.value("gzip").is_some() })
    }
}

/// Sends an upload to its shell: first the receiving script, then the file.
struct Transfer<'a> {
    host: &'a Host,
    upload: &'a Upload,
    encoding: Encoding,
    stall_timeout: Duration,
}

impl Transfer<'_> {
    async fn send_script(
        &self,
        shell: RunningRootShell,
        frame: &ScriptFrame,
        ssh: &SshConnection,
    ) -> Result<RunningRootShell, UploadError> {
        let script = receiving_script(self.upload, self.encoding);
        timeout(self.stall_timeout, shell.send_script_that_reads_stdin(frame, &script))
            .await
            .map_err(|_| self.stall_error())?
            .map_err(|error| match ssh.status().close_reason() {
                Some(reason) => self.upload.interruption(self.host, reason),
                None => self.upload.interruption(self.host, error),
            })
    }

    /// Sends the file and ends the script's input. Returns the number of bytes sent, and the SHA-256 of those read.
    async fn send_file(
        &self,
        reader: &Mutex<File>,
        shell: &mut RunningRootShell,
    ) -> Result<(u64, String), UploadError> {
        let read_error = |error| self.upload.read_error(error);
        let mut buffer = vec![0; CHUNK_BYTES];
        let mut sent_bytes = 0;
        let activity = format!("{}: uploading {}", self.host.target(), self.upload.remote_path);
        let mut log = TransferLog::new(activity, reader.lock().await.metadata().await.map_err(read_error)?.len());
        let mut network_delay = Duration::ZERO;
        let mut digest = Context::new(&SHA256);
        loop {
            let read = async {
                let mut file = reader.lock().await;
                file.seek(SeekFrom::Start(sent_bytes)).await?;
                file.read(&mut buffer).await
            };
            let count = self.unless_cancelled(read).await?.map_err(read_error)?;
            let chunk = &buffer[..count];
            digest.update(chunk);
            let payload = match self.encoding {
                Encoding::Plain => Cow::Borrowed(chunk),
                // The empty chunk at the end is compressed too, since gzip refuses an empty input.
                Encoding::Gzip => {
                    let level = compression::choose_level(sent_bytes, network_delay);
                    Cow::Owned(compression::gzip_chunk(chunk, level).map_err(read_error)?)
                }
            };

            let write_started = Instant::now();
            let write = timeout(self.stall_timeout, shell.script_stdin().write_all(&payload));
            let write_result = self.unless_cancelled(write).await?.map_err(|_| self.stall_error())?;
            // If the shell has ended, its final output says why.
            if count == 0 || write_result.is_err() {
                break;
            }
            network_delay += write_started.elapsed();
            sent_bytes += count as u64;
            log.report_if_due(sent_bytes);
            self.host.record_progress();
        }
        // Only a whole file carries its checksum, so a cut one is never taken for it.
        let _ = shell.script_stdin().shutdown().await;
        Ok((sent_bytes, HEXLOWER.encode(digest.finish().as_ref())))
    }

    async fn unless_cancelled<T>(&self, work: impl Future<Output = T>) -> Result<T, UploadError> {
        tokio::select! {
            output = work => Ok(output),
            () = self.host.wait_until_cancelled() => Err(self.upload.interruption(self.host, "stopped on request")),
        }
    }

    fn stall_error(&self) -> UploadError {
        let detail = format!("the server accepted no data for {} s", self.stall_timeout.as_secs());
        self.upload.interruption(self.host, detail)
    }
}

/// Builds the script that receives an upload from standard input. It exits with code 3 if the checksum differs.
fn receiving_script(upload: &Upload, encoding: Encoding) -> String {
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
        read = if encoding == Encoding::Gzip { "gzip -dc" } else { "cat" },
        path = quote(&upload.remote_path),
        expected = quote(&upload.sha256.to_ascii_lowercase()),
        mode = upload.mode,
    )
}
