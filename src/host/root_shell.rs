//! The one root shell of a connection: scripts queue up, run one after the other, and cost a round trip each.

pub mod marked_output_parser;
pub mod protocol;
mod sudo_dialog;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, split};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::errors::BecomeRootError;
use super::init::ScriptInitSystem;
use super::login::target::Sudo;
use super::output::ScriptOutput;
use super::script::Script;
use super::secret::Secret;
use super::server_text_sanitizing::last_lines;
use crate::ambient::random;
use crate::host::ssh::{ChannelStream, RemoteCommand, SshConnection};
use marked_output_parser::{MAX_STDERR_BYTES, MAX_STDOUT_BYTES, MarkedOutputParser, OutputLimitExceeded};
use protocol::{ScriptFrame, ScriptStdin, parse_become_root_error, root_shell_command};

const QUEUE_CAPACITY: usize = 64;
/// How long to wait for the last output of a shell that accepts no more input.
const LAST_OUTPUT_TIMEOUT: Duration = Duration::from_secs(2);
const LINES_IN_MESSAGES: usize = 3;

const READ_BUFFER_BYTES: usize = 16 * 1024;

/// Why a script produced no output. Unlike a `RunError`, it does not name the server or the script.
#[derive(Debug)]
pub(super) enum ShellError {
    BecomeRoot(BecomeRootError),
    ConnectionLost {
        script_was_sent: bool,
        detail: String,
    },
    OutputTooLarge(OutputLimitExceeded),
    TimedOut {
        waited: Duration,
    },
    /// An earlier script still runs. This one was not sent.
    EarlierScriptStillRunning {
        waited: Duration,
    },
    Cancelled,
}

struct QueuedScript {
    script: Script,
    /// Set by whichever comes first: the shell task that sends the script, or the caller that withdraws it.
    is_sent_or_withdrawn: Arc<AtomicBool>,
    reply: oneshot::Sender<Result<ScriptOutput, ShellError>>,
}

/// A handle for queuing scripts on a connection's root shell.
#[derive(Clone, Debug)]
pub(super) struct RootShell {
    script_queue: mpsc::Sender<QueuedScript>,
}

impl std::fmt::Debug for QueuedScript {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "Job({})", self.script.title())
    }
}

impl RootShell {
    /// Creates the handle and its task. The shell opens with the first script, and ends when the last clone of the
    /// handle is dropped.
    pub(super) fn new(ssh: Arc<SshConnection>, sudo: Sudo, cancelled: CancellationToken) -> Self {
        let (script_queue, queue) = mpsc::channel(QUEUE_CAPACITY);
        tokio::spawn(run_queued_scripts(ssh, sudo, cancelled, queue));
        Self { script_queue }
    }

    /// Queues a script and waits for its output. A script that was sent runs to completion, even if the returned future
    /// is dropped. It is withdrawn if it is still queued after `time_limit`.
    pub(super) async fn run(&self, script: Script, time_limit: Duration) -> Result<ScriptOutput, ShellError> {
        let (reply, mut receiver) = oneshot::channel();
        let closed_error =
            || ShellError::ConnectionLost { script_was_sent: false, detail: "the connection was closed".to_owned() };
        let is_sent_or_withdrawn = Arc::new(AtomicBool::new(false));
        let job = QueuedScript { script, is_sent_or_withdrawn: Arc::clone(&is_sent_or_withdrawn), reply };
        self.script_queue.send(job).await.map_err(|_| closed_error())?;
        match timeout(time_limit, &mut receiver).await {
            Ok(result) => result.map_err(|_| closed_error())?,
            Err(_) if is_sent_or_withdrawn.swap(true, Ordering::Relaxed) => {
                receiver.await.map_err(|_| closed_error())?
            }
            Err(_) => Err(ShellError::EarlierScriptStillRunning { waited: time_limit }),
        }
    }
}

/// What earlier scripts have shown about the form in which the server needs them.
#[derive(Default)]
struct ScriptFormat {
    lacks_gzip: bool,
    init_system: ScriptInitSystem,
}

async fn run_queued_scripts(
    ssh: Arc<SshConnection>,
    sudo: Sudo,
    cancelled: CancellationToken,
    mut queue: mpsc::Receiver<QueuedScript>,
) {
    let mut idle_shell: Option<RunningRootShell> = None;
    let mut format = ScriptFormat::default();
    while let Some(job) = queue.recv().await {
        if job.is_sent_or_withdrawn.swap(true, Ordering::Relaxed) {
            continue;
        }
        if cancelled.is_cancelled() {
            // The caller may have gone.
            let _ = job.reply.send(Err(ShellError::Cancelled));
            continue;
        }

        let started = Instant::now();
        let mut shell = match idle_shell.take() {
            Some(shell) => shell,
            None => match RunningRootShell::start(&ssh, &sudo) {
                Ok(shell) => shell,
                Err(error) => {
                    let _ = job
                        .reply
                        .send(Err(ShellError::ConnectionLost { script_was_sent: false, detail: error.to_string() }));
                    continue;
                }
            },
        };
        let (mut result, frame_bytes) = shell.run_script(&job.script, &mut format, &ssh).await;
        if let Ok(output) = &mut result {
            output.elapsed = started.elapsed();
            shell.has_completed_any_script = true;
            idle_shell = Some(shell);
        }
        tracing::debug!(
            title = job.script.title(),
            bytes = frame_bytes,
            millis = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX),
            ok = result.is_ok(),
            "script"
        );
        let _ = job.reply.send(result);
    }
}

/// Returns 128 random bits for a frame's nonce, which a script can't predict.
pub(super) fn random_nonce() -> u128 {
    // The SSH connection has already needed random bytes. No script may run with a nonce that can be guessed.
    u128::from_be_bytes(random::bytes().expect("the system gives random bytes"))
}

pub(super) struct RunningRootShell {
    remote_shell_process: RemoteCommand,
    /// The password that sudo may ask for, until the shell is root.
    sudo_password: Option<Secret>,
    has_completed_any_script: bool,
}

/// The part of a script's output that has arrived.
pub(super) struct PartialOutput {
    reported_value_line_prefix: String,
    stdout: MarkedOutputParser,
    stderr: MarkedOutputParser,
}

impl PartialOutput {
    pub(super) fn for_frame(frame: &ScriptFrame) -> Self {
        Self {
            reported_value_line_prefix: frame.reported_value_line_prefix().to_owned(),
            stdout: frame.new_output_stream_parser(MAX_STDOUT_BYTES),
            stderr: frame.new_output_stream_parser(MAX_STDERR_BYTES),
        }
    }
}

/// Why the exchange with the shell ended before the script's output was complete.
pub(super) enum ScriptExchangeError {
    /// The shell ended, or the connection did.
    ConnectionLost {
        script_was_sent: bool,
        error: Option<io::Error>,
    },
    OutputTooLarge(OutputLimitExceeded),
}

impl From<OutputLimitExceeded> for ScriptExchangeError {
    fn from(excess: OutputLimitExceeded) -> Self {
        Self::OutputTooLarge(excess)
    }
}

impl RunningRootShell {
    pub(super) fn start(ssh: &SshConnection, sudo: &Sudo) -> io::Result<Self> {
        let remote_shell_process = ssh.execute(root_shell_command(sudo))?;
        let sudo_password = match sudo {
            Sudo::Enabled { password } => password.clone(),
            Sudo::Disabled => None,
        };
        Ok(Self { remote_shell_process, sudo_password, has_completed_any_script: false })
    }

    /// Waits until the shell takes frames. Without a password it does so at once, and saves a round trip.
    async fn become_root(&mut self) -> io::Result<sudo_dialog::Outcome> {
        let Some(password) = self.sudo_password.take() else {
            return Ok(sudo_dialog::Outcome::Root);
        };
        let RemoteCommand { stdio, stderr, .. } = &mut self.remote_shell_process;
        sudo_dialog::become_root(&password, stdio, stderr).await
    }

    /// Whether the server refused to start this shell, for example at its session limit. The check costs a round trip.
    pub(super) async fn start_was_refused(&mut self) -> bool {
        matches!((&mut self.remote_shell_process.start_result_receiver).await, Ok(Err(_)))
    }

    /// Runs a script. If the server needs it in another form, corrects `format` and sends it again. Also returns the
    /// size of the last frame.
    async fn run_script(
        &mut self,
        script: &Script,
        format: &mut ScriptFormat,
        ssh: &SshConnection,
    ) -> (Result<ScriptOutput, ShellError>, usize) {
        loop {
            let frame = ScriptFrame::new(random_nonce());
            let text = script.render(format.init_system);
            let compressed_frame = if format.lacks_gzip { None } else { frame.encode_compressed(&text) };
            let is_compressed = compressed_frame.is_some();
            let bytes = compressed_frame.unwrap_or_else(|| frame.encode(&text, ScriptStdin::Empty));

            let mut partial_output = PartialOutput::for_frame(&frame);
            let exchange = self.send_frame_and_read_output(&mut partial_output, &bytes);
            let result = match timeout(script.time_limit(), exchange).await {
                Ok(result) => result.map_err(|failure| self.diagnose_failure(failure, &partial_output, ssh)),
                Err(_) => Err(ShellError::TimedOut { waited: script.time_limit() }),
            };

            if is_compressed && result.as_ref().is_ok_and(ScriptFrame::gzip_was_missing) {
                format.lacks_gzip = true;
            } else if let Ok(output) = &result
                && let Some(init_system) = format.init_system.actual_init_system_if_different(output)
            {
                format.init_system = init_system;
            } else {
                return (result, bytes.len());
            }
        }
    }

    /// Sends a frame, and reads until both output streams have their end marks.
    async fn send_frame_and_read_output(
        &mut self,
        partial_output: &mut PartialOutput,
        bytes: &[u8],
    ) -> Result<ScriptOutput, ScriptExchangeError> {
        let connection_lost = |script_was_sent, error| ScriptExchangeError::ConnectionLost { script_was_sent, error };
        if let sudo_dialog::Outcome::Ended(stderr) =
            self.become_root().await.map_err(|error| connection_lost(false, Some(error)))?
        {
            partial_output.stderr.feed(stderr.as_bytes())?;
            let stdout = &mut self.remote_shell_process.stdio;
            let mut buffer = vec![0; READ_BUFFER_BYTES];
            let _ =
                timeout(LAST_OUTPUT_TIMEOUT, read_remaining_output(stdout, &mut partial_output.stdout, &mut buffer))
                    .await;
            return Err(connection_lost(false, None));
        }

        let (mut from_shell, mut to_shell) = split(&mut self.remote_shell_process.stdio);
        let mut script_was_sent = false;
        let send = to_shell.write_all(bytes);
        tokio::pin!(send);

        let mut stdout_open = true;
        let mut stderr_open = true;
        let mut stdout_buffer = vec![0; READ_BUFFER_BYTES];
        let mut stderr_buffer = vec![0; READ_BUFFER_BYTES];
        loop {
            if let Some(output) = ScriptFrame::output_if_complete(
                &partial_output.reported_value_line_prefix,
                &partial_output.stdout,
                &partial_output.stderr,
            ) {
                return Ok(output);
            }
            if !stdout_open && !stderr_open {
                return Err(connection_lost(script_was_sent, None));
            }
            tokio::select! {
                result = &mut send, if !script_was_sent => match result {
                    Ok(()) => script_was_sent = true,
                    // The shell's last output may explain why it ended.
                    Err(_) => {
                        let stderr = &mut self.remote_shell_process.stderr;
                        let read_stderr = read_remaining_output(stderr, &mut partial_output.stderr, &mut stderr_buffer);
                        let _ = timeout(LAST_OUTPUT_TIMEOUT, read_stderr).await;
                        return Err(connection_lost(script_was_sent, None));
                    }
                },
                result = from_shell.read(&mut stdout_buffer), if stdout_open => {
                    let count = result.map_err(|error| connection_lost(script_was_sent, Some(error)))?;
                    partial_output.stdout.feed(&stdout_buffer[..count])?;
                    stdout_open = count > 0;
                },
                result = self.remote_shell_process.stderr.read(&mut stderr_buffer), if stderr_open => {
                    let count = result.map_err(|error| connection_lost(script_was_sent, Some(error)))?;
                    partial_output.stderr.feed(&stderr_buffer[..count])?;
                    stderr_open = count > 0;
                },
            }
        }
    }

    /// Determines why the shell failed: it could not become root, lost its connection, or exceeded an output limit. In
    /// the last case this also closes the connection, since the server can't be trusted.
    fn diagnose_failure(
        &mut self,
        failure: ScriptExchangeError,
        partial_output: &PartialOutput,
        ssh: &SshConnection,
    ) -> ShellError {
        let (script_was_sent, error) = match failure {
            ScriptExchangeError::OutputTooLarge(excess) => {
                ssh.abort(format!("the server sent {excess}"));
                return ShellError::OutputTooLarge(excess);
            }
            ScriptExchangeError::ConnectionLost { script_was_sent, error } => (script_was_sent, error),
        };
        if let Ok(Err(refusal)) = self.remote_shell_process.start_result_receiver.try_recv() {
            return ShellError::ConnectionLost {
                script_was_sent: false,
                detail: format!("no command could be started: {refusal}"),
            };
        }

        let became_root = self.has_completed_any_script || partial_output.stdout.has_start_mark();
        let stderr = String::from_utf8_lossy(partial_output.stderr.buffered_bytes());
        match (ssh.status().close_reason(), error) {
            (Some(reason), _) => ShellError::ConnectionLost { script_was_sent, detail: reason.to_owned() },
            (None, Some(error)) => ShellError::ConnectionLost { script_was_sent, detail: error.to_string() },
            (None, None) if became_root => ShellError::ConnectionLost {
                script_was_sent,
                detail: format!("the root shell exited. {}", last_lines(&stderr, LINES_IN_MESSAGES)),
            },
            // A forced command writes its message to standard output.
            (None, None) if stderr.trim().is_empty() => ShellError::BecomeRoot(parse_become_root_error(
                &String::from_utf8_lossy(partial_output.stdout.buffered_bytes()),
            )),
            (None, None) => ShellError::BecomeRoot(parse_become_root_error(&stderr)),
        }
    }

    /// Sends the shell's last script, whose standard input is what the caller writes to the returned stream until it
    /// shuts it down.
    pub(super) async fn send_script_that_reads_stdin(mut self, frame: &ScriptFrame, script: &str) -> io::Result<Self> {
        if let sudo_dialog::Outcome::Ended(stderr) = self.become_root().await? {
            return Err(io::Error::other(parse_become_root_error(&stderr)));
        }
        self.remote_shell_process.stdio.write_all(&frame.encode(script, ScriptStdin::RemainingChannelInput)).await?;
        Ok(self)
    }

    /// The standard input of the script that [`Self::send_script_that_reads_stdin`] sent.
    pub(super) fn script_stdin(&mut self) -> &mut ChannelStream {
        &mut self.remote_shell_process.stdio
    }

    /// The channel of the script that [`Self::send_script_that_reads_stdin`] sent, for output that is too large to keep.
    pub(super) fn into_command(self) -> RemoteCommand {
        self.remote_shell_process
    }

    /// Waits for the output of the script that [`Self::send_script_that_reads_stdin`] sent. The caller must have shut
    /// down the script's input.
    pub(super) async fn wait_for_final_output(
        mut self,
        frame: &ScriptFrame,
        ssh: &SshConnection,
    ) -> Result<ScriptOutput, ShellError> {
        let mut partial_output = PartialOutput::for_frame(frame);
        let result = self.send_frame_and_read_output(&mut partial_output, &[]).await;
        result.map_err(|failure| self.diagnose_failure(failure, &partial_output, ssh))
    }
}

async fn read_remaining_output(stream: &mut ChannelStream, parser: &mut MarkedOutputParser, chunk: &mut [u8]) {
    while let Ok(count) = stream.read(chunk).await {
        if count == 0 || parser.feed(&chunk[..count]).is_err() {
            break;
        }
    }
}
