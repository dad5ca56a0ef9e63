//! Downloads a large file over a separate SSH channel, in constant memory. The first parts come as they are, and
//! measure the network. If it is slower than gzip, the rest is compressed.

use std::io::Write as _;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use flate2::write::GzDecoder;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::time::timeout;

use super::compression::GZIP_BYTES_PER_SECOND;
use super::pool::Host;
use crate::host::reported_values::VALUE_REPORTING_SHELL_FUNCTIONS;
use crate::host::root_shell::protocol::ScriptFrame;
use crate::host::root_shell::random_nonce;
use crate::host::script::Script;
use crate::host::script::fragment::ShellFragment;
use crate::host::server_text_sanitizing::to_single_line;
use crate::host::shell_quoting::without_comments;
use crate::host::ssh::{ChannelStream, SshConnection};

/// The shell functions `unless_stalled COMMAND` and `send_file SIZE`, for the script of [`Host::download`].
pub const SEND_FUNCTIONS: ShellFragment = ShellFragment::functions(include_str!("send.sh"), &[]);

/// Both ends give up after this time without progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);
const STDERR_TIMEOUT: Duration = Duration::from_secs(2);
/// The limit for a script's output before the file, and for its errors.
const MAX_TEXT_BYTES: u64 = 64 << 10;
const MAX_REASON_CHARS: usize = 400;
const CHUNK_BYTES: usize = 256 << 10;
const BLOCK_BYTES: u64 = 64 << 10;

/// TCP needs these to speed up, however fast the line is.
const SLOW_START_ROUND_TRIPS: u32 = 5;

/// A part that measures the network. If it is too slow, the rest comes from gzip with this option.
struct Probe {
    bytes: u64,
    min_bytes_per_second: u64,
    gzip_option: &'static str,
}

/// The first probe is short, since it costs a thin line the most.
const PROBES: &[Probe] = &[
    Probe { bytes: 256 << 10, min_bytes_per_second: GZIP_BYTES_PER_SECOND / 8, gzip_option: "-6" },
    Probe { bytes: 2 << 20, min_bytes_per_second: GZIP_BYTES_PER_SECOND / 8, gzip_option: "-6" },
    // Near its own speed gzip gains little, and loses much on a slow server.
    Probe { bytes: 8 << 20, min_bytes_per_second: GZIP_BYTES_PER_SECOND / 2, gzip_option: "-1" },
];

/// A file that a server is sending. Dropping it ends the sender.
pub struct Download {
    _connection: Arc<SshConnection>,
    stderr: ChannelStream,
    mark: String,
    /// The shortest wait for the first byte of a probe. A longer one was for the writer of the file.
    round_trip: Duration,
    channel: BufReader<ChannelStream>,
    size: u64,
    received: u64,
    /// The position in the file at which the requested part ends.
    requested: u64,
    next_probes: &'static [Probe],
    /// The requested probe, and the time from which its speed counts.
    probe: Option<(&'static Probe, Instant)>,
    decoder: Option<GzDecoder<Vec<u8>>>,
}

impl Host {
    /// Runs a script that opens a file as descriptor 7 and calls `send_file`. Of the shared functions, the script has
    /// only those that report values. The caller limits the time.
    ///
    /// # Errors
    ///
    /// With the script's last error line, if it ends before it sends the file.
    pub async fn download(&self, script: &Script) -> Result<Download> {
        let (connection, shell) = self.start_transfer_shell(anyhow::Error::from).await?;
        let frame = ScriptFrame::new(random_nonce());
        let text = format!(
            "set -eu\nstall_seconds={}\n{}{}",
            STALL_TIMEOUT.as_secs(),
            without_comments(VALUE_REPORTING_SHELL_FUNCTIONS),
            script.render_without_shared_functions()
        );
        let mut command = shell.send_script_that_reads_stdin(&frame, &text).await?.into_command();
        let mut channel = BufReader::with_capacity(CHUNK_BYTES, command.stdio);

        let mark = frame.reported_value_line_prefix();
        let mut next_probes: &[Probe] = &[];
        let mut lines = (&mut channel).take(MAX_TEXT_BYTES).split(b'\n');
        while let Some(line) = lines.next_segment().await? {
            let line = String::from_utf8_lossy(&line);
            let Some(answer) = line.strip_prefix(mark) else {
                continue;
            };
            match answer.split_once('=') {
                Some(("gzip", _)) => next_probes = PROBES,
                Some(("size", size)) => {
                    return Ok(Download {
                        _connection: connection,
                        stderr: command.stderr,
                        mark: mark.to_owned(),
                        round_trip: Duration::MAX,
                        channel,
                        size: size.parse().context("the server reported no size")?,
                        received: 0,
                        requested: 0,
                        next_probes,
                        probe: None,
                        decoder: None,
                    });
                }
                _ if answer.starts_with('>') => break,
                _ => {}
            }
        }
        bail!(last_error_line(&mut command.stderr, mark).await)
    }
}

async fn last_error_line(stderr: &mut ChannelStream, mark: &str) -> String {
    let mut bytes = Vec::new();
    // What has arrived by then is enough.
    let _ = timeout(STDERR_TIMEOUT, stderr.take(MAX_TEXT_BYTES).read_to_end(&mut bytes)).await;
    let text = String::from_utf8_lossy(&bytes);
    let line = text.lines().rfind(|line| !line.is_empty() && !line.starts_with(mark));
    to_single_line(line.unwrap_or("its script ended without a message")).chars().take(MAX_REASON_CHARS).collect()
}

impl Download {
    /// The size that the server has announced.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// The next bytes of the file, or `None` after the last. The caller has to verify them.
    ///
    /// # Errors
    ///
    /// If the server stops sending.
    pub async fn next_chunk(&mut self) -> Result<Option<Vec<u8>>> {
        if self.received >= self.size {
            return Ok(None);
        }
        let chunk = timeout(STALL_TIMEOUT, self.receive()).await;
        let chunk = chunk.ok().with_context(|| format!("no data arrived for {} s", STALL_TIMEOUT.as_secs()))??;
        self.received += chunk.len() as u64;
        Ok(Some(chunk))
    }

    async fn receive(&mut self) -> Result<Vec<u8>> {
        if self.received == self.requested {
            self.request_next_part().await?;
        }
        loop {
            let input = self.channel.fill_buf().await?;
            let (used, chunk) = match &mut self.decoder {
                // One write yields at most one buffer of the decoder, however well the input is compressed.
                Some(decoder) => {
                    let used = decoder.write(input)?;
                    decoder.flush()?;
                    (used, std::mem::take(decoder.get_mut()))
                }
                None => {
                    let used = input.len().min(usize::try_from(self.requested - self.received).unwrap_or(usize::MAX));
                    (used, input[..used].to_vec())
                }
            };
            self.channel.consume(used);
            if !chunk.is_empty() {
                return Ok(chunk);
            }
            if used == 0 {
                let reason = last_error_line(&mut self.stderr, &self.mark).await;
                bail!("the transfer ended after {} of {} bytes: {reason}", self.received, self.size);
            }
        }
    }

    async fn request_next_part(&mut self) -> Result<()> {
        let slow_probe = self.probe.take().filter(|(probe, began_at)| {
            began_at.elapsed() > Duration::from_millis(probe.bytes * 1000 / probe.min_bytes_per_second)
        });
        self.requested = self.size;
        if let Some((probe, _)) = slow_probe {
            self.decoder = Some(GzDecoder::new(Vec::new()));
            return self.request(probe.gzip_option).await;
        }
        let Some((probe, later_probes)) = self.next_probes.split_first() else {
            return self.request("plain").await;
        };
        self.next_probes = later_probes;
        self.requested = self.size.min(self.received + probe.bytes);
        let requested_at = Instant::now();
        self.request(&(probe.bytes / BLOCK_BYTES).to_string()).await?;
        self.channel.fill_buf().await?;
        self.round_trip = self.round_trip.min(requested_at.elapsed());
        self.probe = Some((probe, Instant::now() + self.round_trip * SLOW_START_ROUND_TRIPS));
        Ok(())
    }

    async fn request(&mut self, request: &str) -> Result<()> {
        tracing::debug!(request, "download");
        Ok(self.channel.write_all(format!("{request}\n").as_bytes()).await?)
    }
}
