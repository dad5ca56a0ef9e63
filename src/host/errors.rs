//! Errors of connections, scripts, tunnels and uploads.
//!
//! Every message names the server, states what was observed, and gives advice if the remedy is not obvious.

mod transfers;

pub use transfers::{TunnelError, UploadError};

use std::time::Duration;

use super::login::algorithms::AlgorithmMismatch;
use super::login::known_hosts::HostKey;
use super::login::target::HostKeyConfigLocation;
use super::platform::{OUT_OF_FILES_ADVICE, is_out_of_files};

/// `ssh-keygen -lf` takes one file, and a server usually has three host keys.
pub(crate) const PRINT_FINGERPRINTS_COMMAND: &str =
    "for key in /etc/ssh/ssh_host_*_key.pub; do ssh-keygen -lf $key; done";

/// The `step` of [`ConnectError::TimedOut`] for opening the TCP connection, where a firewall is the likely cause.
pub(super) const TCP_CONNECT_STEP_DESCRIPTION: &str = "opening a TCP connection";

/// The `step` of [`ConnectError::TimedOut`] for a login in which the server has answered, and the agent has not.
pub(super) const AGENT_STEP_DESCRIPTION: &str = "waiting for the SSH agent on the machine that runs Terraform";

fn advice_after_timeout(step: &str) -> &'static str {
    match step {
        TCP_CONNECT_STEP_DESCRIPTION => {
            ". Check that the machine is up, that the SSH port is right, and that firewalls let it through"
        }
        AGENT_STEP_DESCRIPTION => {
            ". The server has answered. Unlock the agent, approve its request or touch the security key, and run Terraform again"
        }
        _ => "",
    }
}

#[derive(Clone, Debug, thiserror::Error)]
pub enum ConnectError {
    #[error(
        "{server}: no connection was opened, because the machine that runs Terraform has too many open files. {OUT_OF_FILES_ADVICE}"
    )]
    OutOfFiles {
        /// The server's SSH destination, as `user@host:port`.
        server: String,
    },
    /// The host name can't be resolved to an address.
    #[error(
        "{server}: the name {host} can't be resolved: {detail}. Check the name's spelling, and that the name resolves on the machine that runs Terraform"
    )]
    NameResolutionFailed {
        /// The server's SSH destination, as `user@host:port`.
        server: String,
        host: String,
        detail: String,
    },
    /// The TCP connection failed: nothing listens on the port, or there is no route to the server.
    #[error(
        "{server}: no TCP connection: {detail}. Check that the machine is up, that the SSH port is right, and that firewalls let it through"
    )]
    Unreachable {
        /// The server's SSH destination, as `user@host:port`.
        server: String,
        detail: String,
    },
    #[error("{server}: no answer within {}s while {step}{}", waited.as_secs(), advice_after_timeout(.step))]
    TimedOut {
        /// The server's SSH destination, as `user@host:port`.
        server: String,
        step: &'static str,
        waited: Duration,
    },
    /// The connection ended during the login, or the server did not speak SSH.
    #[error("{server}: the SSH connection failed while {step}: {detail}")]
    ConnectionBroken {
        /// The server's SSH destination, as `user@host:port`.
        server: String,
        step: &'static str,
        detail: String,
    },
    /// No host key is known for the server, and the policy does not accept new keys.
    #[error(
        "{server}: its host key is not known: the server presented {} ({}). Compare that fingerprint with what \
         `{PRINT_FINGERPRINTS_COMMAND}` prints on the machine. If the fingerprints are equal, write this into {config_location}:\n  host_key = \
         \"{}\"\nor this line into a known_hosts file:\n  {known_hosts_name} {}\nWith `ssh.host_key_checking = \"accept_new\"` the first key of a server is \
         accepted and pinned{}",
        .presented_key.fingerprint(), .presented_key.algorithm(), .presented_key.to_openssh_line(), .presented_key.to_openssh_line(), format_unusable_known_hosts_lines(.unusable_known_hosts_lines)
    )]
    HostKeyUnknown {
        /// The server's SSH destination, as `user@host:port`.
        server: String,
        /// The server's name in known_hosts files.
        known_hosts_name: Box<str>,
        config_location: HostKeyConfigLocation,
        presented_key: Box<HostKey>,
        /// The known_hosts lines about the server that can't be used, each with the reason.
        unusable_known_hosts_lines: Vec<String>,
    },
    /// A known_hosts file names a CA for the server, but the server presented no valid certificate from that CA.
    #[error(
        "{server}: {known_hosts_ca_locations} names an SSH CA for this server, but {reason}. Nothing was sent. Sign the server's host key for this name. Or check the \
         fingerprint {} on the machine, and write this into {config_location}:\n  host_key = \"{}\"",
        .presented_key.fingerprint(), .presented_key.to_openssh_line()
    )]
    HostKeyNotCertified {
        /// The server's SSH destination, as `user@host:port`.
        server: String,
        /// The known_hosts files and lines that name the CAs.
        known_hosts_ca_locations: String,
        /// What is wrong with the server's host certificate.
        reason: Box<str>,
        config_location: HostKeyConfigLocation,
        presented_key: Box<HostKey>,
    },
    /// The server presented a different host key than the known one. This error is never retried.
    #[error(
        "{server}: ITS HOST KEY HAS CHANGED: expected {}, but the server presented {}. Either the machine was reinstalled, or another machine intercepts \
         the connection. Nothing was sent. Compare the new fingerprint with what `{PRINT_FINGERPRINTS_COMMAND}` \
         prints at the machine's console. {advice}",
        .expected_fingerprints.join(" or "), .presented_key.fingerprint()
    )]
    HostKeyChanged {
        /// The server's SSH destination, as `user@host:port`.
        server: String,
        expected_fingerprints: Vec<String>,
        /// Where the expected keys came from, and what to run if the change is legitimate.
        advice: String,
        presented_key: Box<HostKey>,
    },
    /// A key that a known_hosts file marks `@revoked`.
    #[error(
        "{server}: its host key {} is marked as revoked ({revocation_file_and_line}). Nothing was sent. Give the machine a new host key, and pin the new key",
        .presented_key.fingerprint()
    )]
    HostKeyRevoked {
        /// The server's SSH destination, as `user@host:port`.
        server: String,
        /// The known_hosts file and line that revoke the key.
        revocation_file_and_line: String,
        presented_key: Box<HostKey>,
    },
    /// A known_hosts file or the pinned host key can't be read.
    #[error("{server}: {detail}")]
    HostKeySourceUnreadable {
        /// The server's SSH destination, as `user@host:port`.
        server: String,
        /// The file or text that can't be read, and the reason.
        detail: String,
    },
    /// Client and server have no algorithm in common. No credential was sent.
    #[error("{server}: {}. Enable one of these in the server's sshd_config", .mismatches.iter().map(describe_algorithm_mismatch).collect::<Vec<_>>().join("; "))]
    NoCommonAlgorithm {
        /// The server's SSH destination, as `user@host:port`.
        server: String,
        /// One entry for each kind of algorithm, such as ciphers, that has no match.
        mismatches: Vec<AlgorithmMismatch>,
    },
    /// The server accepted none of the credentials.
    #[error(
        "{server}: authentication failed. Tried: {}. The server accepts: {accepted_auth_methods}. Check the user and its key or password in `ssh`",
        if .failed_attempts.is_empty() { "nothing (no credentials were given)".to_owned() } else { .failed_attempts.join("; ") }
    )]
    Authentication {
        /// The server's SSH destination, as `user@host:port`.
        server: String,
        /// Each authentication method that was tried, with the reason for its failure.
        failed_attempts: Vec<String>,
        /// The authentication methods that the server accepts.
        accepted_auth_methods: String,
    },
    /// None of the credentials could be tried. The fault is local, so a retry won't help.
    #[error(
        "{server}: no usable credentials: {}. The server accepts: {accepted_auth_methods}. Nothing was sent. Correct the credentials in `ssh` of the etcd_server or of \
         the provider",
        if .credential_errors.is_empty() { "no credentials were given".to_owned() } else { .credential_errors.join("; ") }
    )]
    NoUsableCredentials {
        /// The server's SSH destination, as `user@host:port`.
        server: String,
        /// Each credential, with what is wrong with it.
        credential_errors: Vec<String>,
        /// The authentication methods that the server accepts.
        accepted_auth_methods: String,
    },
    /// The connection or the login to the bastion failed.
    #[error("{server}: its bastion: {source}")]
    BastionConnectionFailed {
        /// The server's SSH destination, as `user@host:port`.
        server: String,
        /// The error of the connection to the bastion.
        #[source]
        source: Box<ConnectError>,
    },
    /// The bastion refused to open a connection to the machine.
    #[error("{server}: the bastion {bastion} could not reach the server: {detail}")]
    BastionCannotReachServer {
        /// The server's SSH destination, as `user@host:port`.
        server: String,
        bastion: String,
        detail: String,
    },
    /// The bastion does not forward connections to the server, and has no shell that could relay one.
    #[error(
        "{server}: the bastion {bastion} does not forward connections to the server: {detail}. Allow forwarding in the bastion's sshd_config \
         (`AllowTcpForwarding local`, `PermitOpen`)"
    )]
    BastionForbidsForwarding {
        /// The server's SSH destination, as `user@host:port`.
        server: String,
        bastion: String,
        detail: String,
    },
    /// A setting on this machine or on the server prevents the connection, so a retry won't help.
    #[error("{server}: {detail}")]
    Misconfigured {
        /// The server's SSH destination, as `user@host:port`.
        server: String,
        /// The setting, and how to correct it.
        detail: String,
    },
    #[error("{reason} (gave up after {attempts} attempts in {}s)", waited.as_secs())]
    RetriesExhausted {
        attempts: u32,
        waited: Duration,
        /// The server's refusal, if there was one. Otherwise the error of the last attempt.
        #[source]
        reason: Box<ConnectError>,
    },
    #[error("{server}: stopped on request while connecting")]
    Cancelled {
        /// The server's SSH destination, as `user@host:port`.
        server: String,
    },
}

impl ConnectError {
    /// The error for a socket or process that could not be opened. `otherwise` describes any cause but a lack of files.
    pub(crate) fn from_io(server: &str, error: &std::io::Error, otherwise: impl FnOnce(String) -> Self) -> Self {
        if is_out_of_files(error) {
            return Self::OutOfFiles { server: server.to_owned() };
        }
        otherwise(server.to_owned())
    }

    /// Returns the underlying error, without the wrappers for bastions and for exhausted retries.
    pub fn root_cause(&self) -> &Self {
        match self {
            Self::BastionConnectionFailed { source: inner, .. } | Self::RetriesExhausted { reason: inner, .. } => {
                inner.root_cause()
            }
            other => other,
        }
    }

    /// Whether the error is a rejection and not a lack of response: the server or its bastion refused the login, or the
    /// provider refused the host key or the settings.
    pub fn is_login_or_host_key_refusal(&self) -> bool {
        match self {
            Self::HostKeyUnknown { .. }
            | Self::HostKeyNotCertified { .. }
            | Self::HostKeyChanged { .. }
            | Self::HostKeyRevoked { .. }
            | Self::HostKeySourceUnreadable { .. }
            | Self::NoCommonAlgorithm { .. }
            | Self::NoUsableCredentials { .. }
            | Self::Misconfigured { .. }
            | Self::Authentication { .. } => true,
            Self::BastionConnectionFailed { source, .. } => source.is_login_or_host_key_refusal(),
            Self::RetriesExhausted { reason, .. } => reason.is_login_or_host_key_refusal(),
            Self::NameResolutionFailed { .. }
            | Self::Unreachable { .. }
            | Self::TimedOut { .. }
            | Self::ConnectionBroken { .. }
            | Self::BastionCannotReachServer { .. }
            | Self::BastionForbidsForwarding { .. }
            | Self::OutOfFiles { .. }
            | Self::Cancelled { .. } => false,
        }
    }

    /// Whether a server that is still being created may fail in this way, so that a retry can help. Failed
    /// authentication counts, since cloud-init may not have written the key yet. A wrong host key never does.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::NameResolutionFailed { .. }
            | Self::Unreachable { .. }
            | Self::TimedOut { .. }
            | Self::ConnectionBroken { .. }
            | Self::Authentication { .. }
            | Self::BastionCannotReachServer { .. }
            | Self::BastionForbidsForwarding { .. } => true,
            Self::BastionConnectionFailed { source, .. } => source.is_retryable(),
            Self::HostKeyUnknown { .. }
            | Self::HostKeyNotCertified { .. }
            | Self::HostKeyChanged { .. }
            | Self::HostKeyRevoked { .. }
            | Self::HostKeySourceUnreadable { .. }
            | Self::NoCommonAlgorithm { .. }
            | Self::NoUsableCredentials { .. }
            | Self::Misconfigured { .. }
            | Self::RetriesExhausted { .. }
            | Self::OutOfFiles { .. }
            | Self::Cancelled { .. } => false,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BecomeRootError {
    /// The SSH user is not root, and sudo is disabled in the configuration.
    #[error(
        "the SSH user isn't root, and sudo is disabled. Set `ssh.user` to root, or remove `ssh.sudo.enabled = false`"
    )]
    SudoDisabled,
    /// There is neither `sudo` nor `doas` on the machine.
    #[error(
        "the SSH user isn't root and the machine has neither sudo nor doas. Install one of them on the machine, or set `ssh.user` to root"
    )]
    SudoNotInstalled,
    /// doas has no rule that lets this user become root without a password.
    #[error("the machine has no sudo, and its doas refuses: {message}. Add `permit nopass` for this user to doas.conf")]
    NoDoasRights { message: String },
    /// The sudoers file doesn't let this user run a shell as root.
    #[error("sudo doesn't let the user become root: {message}")]
    NoSudoRights { message: String },
    #[error(
        "the sudoers file allows this user only some commands, and the provider needs `ALL` for its root shell. Run `sudo visudo` on the server, and \
         add the rule `USER ALL=(root) ALL`. That rule needs the user's password, in `ssh.sudo.password` or ETCD_SSH_SUDO_PASSWORD"
    )]
    SudoLimitedToSomeCommands,
    #[error(
        "the root shell is not allowed to run programs, which happens with `noexec` in the sudoers file. Add `Defaults:USER !noexec` to that file, and \
         remove any NOEXEC tag of this user"
    )]
    SudoNoExec,
    /// sudo wants a password and none was given.
    #[error(
        "sudo asks for a password and none is configured. Set `ssh.sudo.password` of the provider, or ETCD_SSH_SUDO_PASSWORD"
    )]
    SudoPasswordNeeded,
    #[error(
        "sudo did not accept the password. Set the right password in `ssh.sudo.password` of the provider, or in ETCD_SSH_SUDO_PASSWORD. If the \
         password is right, earlier failures may have locked the account. As root on the server, `faillock --user USER --reset` unlocks it"
    )]
    SudoPasswordWrong,
    /// sudo requires a terminal, because the sudoers file has `Defaults requiretty`.
    #[error("sudo wants a terminal (`Defaults requiretty` in the sudoers file): switch that off for this user")]
    SudoNeedsTerminal,
    #[error("the root shell did not start: {message}")]
    Other {
        /// The last lines of standard error.
        message: String,
    },
}

#[derive(Debug, thiserror::Error)]
pub enum RunError {
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error("{server}: {source}")]
    BecomeRoot {
        /// The server's SSH destination, as `user@host:port`.
        server: String,
        #[source]
        source: BecomeRootError,
    },
    /// The connection ended before the script's result arrived. If it was sent, the script still runs to completion
    /// on the server.
    #[error("{server}: the connection was lost {} \"{script_title}\": {detail}", if *.script_was_sent { "while running" } else { "before it could run" })]
    ConnectionLost {
        /// The server's SSH destination, as `user@host:port`.
        server: String,
        script_title: String,
        /// Whether all of the script was sent.
        script_was_sent: bool,
        detail: String,
    },
    /// The script's output exceeded a size limit. The connection is not used again.
    #[error(
        "{server}: \"{script_title}\" returned {exceeded_limit}. The connection was closed, but the step may have run on the server anyway. None of the provider's \
         scripts prints that much: check that server's login scripts and its sshd"
    )]
    OutputTooLarge {
        /// The server's SSH destination, as `user@host:port`.
        server: String,
        script_title: String,
        /// Names the limit that was exceeded, and its size.
        exceeded_limit: String,
    },
    /// The script did not finish within its time limit. It may still be running on the server.
    #[error("{server}: \"{script_title}\" did not finish within {}s (it may still be running on the server). If the server is only slow, raise \
        `timeouts`, and apply again", waited.as_secs())]
    TimedOut {
        /// The server's SSH destination, as `user@host:port`.
        server: String,
        script_title: String,
        waited: Duration,
    },
    /// An earlier script was still running on the server, so this one was not sent.
    #[error("{server}: \"{script_title}\" did not begin within {}s, since an earlier step is still running on the server. Wait for that step to finish, and apply \
        again", waited.as_secs())]
    EarlierScriptStillRunning {
        /// The server's SSH destination, as `user@host:port`.
        server: String,
        script_title: String,
        waited: Duration,
    },
    /// The script ended with a nonzero exit code.
    #[error("{server}: \"{script_title}\" failed with exit code {exit_code}{}", if .last_output_lines.is_empty() { String::new() } else { format!(":\n  {}", .last_output_lines) })]
    NonzeroExitCode {
        /// The server's SSH destination, as `user@host:port`.
        server: String,
        script_title: String,
        exit_code: i32,
        /// The last lines of the script's standard error, or of its standard output if there are none.
        last_output_lines: String,
    },
    /// The script ran, but the values that it reported can't be parsed.
    #[error(
        "{server}: the output of \"{script_title}\" can't be used: {parse_error}. Either the server is damaged, or it is not the server that you expect. Check the \
         server's address, and log in to check the machine"
    )]
    InvalidReportedValues {
        /// The server's SSH destination, as `user@host:port`.
        server: String,
        script_title: String,
        parse_error: super::reported_values::ReportParseError,
    },
    /// The user asked to stop, and the script had not been sent.
    #[error("{server}: stopped on request before \"{script_title}\"")]
    Cancelled {
        /// The server's SSH destination, as `user@host:port`.
        server: String,
        script_title: String,
    },
}

impl RunError {
    /// Whether a program on the server has reported EROFS or EIO. A shell gives no error numbers, only their texts.
    pub fn is_disk_failure(&self) -> bool {
        let text = self.to_string();
        matches!(self, Self::NonzeroExitCode { .. } | Self::BecomeRoot { .. })
            && (text.contains("Read-only file system") || text.contains("Input/output error"))
    }

    /// Whether the connection failed or was lost. The script may still have run.
    pub fn is_connection_error(&self) -> bool {
        matches!(self, Self::Connect(_) | Self::ConnectionLost { .. } | Self::OutputTooLarge { .. })
    }
}

fn format_unusable_known_hosts_lines(lines: &[String]) -> String {
    match lines {
        [] => String::new(),
        lines => format!(". Not used: {}", lines.join("; ")),
    }
}

/// Describes an algorithm mismatch for an error message. The server's list is truncated, since it can have any length.
fn describe_algorithm_mismatch(mismatch: &AlgorithmMismatch) -> String {
    const MAX_OFFER_CHARS: usize = 400;
    let offered: String = mismatch.offered.join(", ").chars().take(MAX_OFFER_CHARS).collect();
    let offered = if offered.is_empty() { "nothing" } else { &offered };
    format!(
        "no {} in common: the server offers {offered}, and the provider supports {}{}",
        mismatch.kind,
        mismatch.supported.join(", "),
        if mismatch.lacks_ml_kem() { " (ML-KEM needs a provider that is built with OpenSSL 3.5 or later)" } else { "" }
    )
}

// Scripts have their own messages for it.
pub(super) use super::server_text_sanitizing::last_lines;
