//! Runs scripts on a host, within the caller's deadline.

use std::sync::PoisonError;
use std::time::Duration;

use futures::FutureExt as _;
use tokio::time::Instant;

use super::Host;
use crate::ambient::clock;
use crate::host::root_shell::{RootShell, ShellError};
use crate::host::{ClockOffset, Output, RunError, Script};

/// How long a script waits for earlier ones if its caller has less time left. A step that hangs on a server delays such
/// queries no longer than this.
const MIN_QUEUE_TIMEOUT: Duration = Duration::from_secs(60);

impl Host {
    /// Sets the caller's deadline on this handle. Scripts without a fixed timeout may run until then.
    #[must_use]
    pub fn with_deadline(mut self, deadline: Instant) -> Self {
        self.deadline = Some(deadline);
        self
    }

    /// The time until the caller's deadline. Zero if there is no deadline.
    pub(in crate::host) fn remaining_time(&self) -> Duration {
        let left = |deadline: Instant| deadline.saturating_duration_since(Instant::now());
        self.deadline.map_or(Duration::ZERO, left)
    }

    /// The server's clock offset, as last measured. `None` before the first script.
    pub fn clock_offset(&self) -> Option<ClockOffset> {
        *self
            .pool_entry
            .clock_offset
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Measures the server's clock offset again, with one script.
    ///
    /// # Errors
    /// [`RunError`].
    pub async fn measure_clock_offset(&self) -> Result<Option<ClockOffset>, RunError> {
        self.run(&Script::new("reading the clock").with_clock_report()).await?;
        Ok(self.clock_offset())
    }

    /// Runs a script in a shell of its own, so that it waits for no other. That costs a channel and a run of sudo.
    ///
    /// # Errors
    /// [`RunError`], but never [`RunError::Failed`].
    pub async fn run_in_separate_shell(&self, script: &Script) -> Result<Output, RunError> {
        let run_on = |ssh| async {
            let shell = RootShell::new(ssh, self.target.sudo.clone(), self.pool.cancelled.clone());
            shell.run(script.clone(), MIN_QUEUE_TIMEOUT).await
        };
        let ran = match run_on(self.connection().await?.ssh).await {
            // Its SSH server may allow one session for each connection.
            Err(ShellError::ConnectionLost { sent: false, .. }) => run_on(self.open_extra_connection().await?).await,
            ran => ran,
        };
        ran.map_err(|error| self.to_run_error(script.title(), error))
    }

    /// Runs a script as root, after those that are queued already, whatever its exit code. It costs one round trip (the
    /// first of a connection: two).
    ///
    /// # Errors
    /// [`RunError`], but never [`RunError::Failed`].
    pub async fn run(&self, script: &Script) -> Result<Output, RunError> {
        if self.pool.cancelled.is_cancelled() {
            return Err(self.to_run_error(script.title(), ShellError::Cancelled));
        }
        let connection = self.connection().await?;
        // One line for each step, so users see which server and step they wait for.
        tracing::info!(server = %self.target, "{}", script.title());
        #[cfg(feature = "acceptance")]
        crate::host::script_recorder::record(&self.target, script);
        let mut sent = script.clone().extend_timeout(self.remaining_time());
        if self.clock_offset().is_none() {
            sent = sent.with_clock_report();
        }
        let ran = connection
            .shell
            .run(sent, self.remaining_time().max(MIN_QUEUE_TIMEOUT))
            .boxed();
        let output = ran.await.map_err(|error| self.to_run_error(script.title(), error))?;
        if let Some(offset) = ClockOffset::from_single_reading(&output, clock::system_time()) {
            *self
                .pool_entry
                .clock_offset
                .lock()
                .unwrap_or_else(PoisonError::into_inner) = Some(offset);
        }
        match output.parse_error() {
            None => Ok(output),
            Some(fault) => Err(RunError::InvalidReport {
                server: self.target.to_string(),
                title: script.title().to_owned(),
                parse_error: fault.clone(),
            }),
        }
    }

    /// Runs a script like [`Self::run`], but fails unless its exit code is 0.
    ///
    /// # Errors
    /// [`RunError`]; [`RunError::Failed`] has the last lines that the script wrote.
    pub async fn run_checked(&self, script: &Script) -> Result<Output, RunError> {
        let output = self.run(script).boxed().await?;
        if output.exit_code == 0 {
            return Ok(output);
        }
        Err(RunError::Failed {
            server: self.target.to_string(),
            title: script.title().to_owned(),
            exit_code: output.exit_code,
            last_lines: output.last_lines(),
        })
    }
}
