//! Errors of connections, scripts, tunnels and uploads.
//!
//! Every message names the machine, says what was seen, and what to do where that isn't plain.

use std::time::Duration;

use super::algorithms::AlgorithmMismatch;
use super::known_hosts::HostKey;

/// The step of [`ConnectError::TimedOut`] that a firewall makes fail.
pub(super) const TCP_CONNECT_STEP: &str = "opening a TCP connection";

#[derive(Clone, Debug, thiserror::Error)]
pub enum ConnectError {
    /// The name has no address.
    #[error(
        "{server}: the name {host} can't be resolved: {detail}. Check the name's spelling, and that the name resolves on the machine that runs Terraform"
    )]
    Resolve {
        /// `user@host:port`.
        server: String,
        host: String,
        detail: String,
    },
    /// Nothing listens there, or there is no way there.
    #[error(
        "{server}: no TCP connection: {detail}. Check that the machine is up, that the SSH port is right, and that firewalls let it through"
    )]
    Unreachable {
        /// `user@host:port`.
        server: String,
        detail: String,
    },
    #[error("{server}: no answer within {}s while {step}{}", waited.as_secs(), if *.step == TCP_CONNECT_STEP { ". Check that the machine is up, that the SSH port is right, and that firewalls let it through" } else { "" })]
    TimedOut {
        /// `user@host:port`.
        server: String,
        step: &'static str,
        waited: Duration,
    },
    /// The connection ended, or didn't speak SSH.
    #[error("{server}: the SSH connection failed while {step}: {detail}")]
    ConnectionBroken {
        /// `user@host:port`.
        server: String,
        step: &'static str,
        detail: String,
    },
    /// A machine of which no key is known.
    #[error(
        "{server}: its host key is not known: the server presented {} ({}). Compare that fingerprint with what `ssh-keygen -lf \
         /etc/ssh/ssh_host_*_key.pub` prints on the machine. If the fingerprints are equal, write this into the server's `ssh`:\n  host_key = \
         \"{}\"\nor this line into a known_hosts file:\n  {known_hosts_name} {}\nWith `ssh.host_key_checking = \"accept_new\"` the first key of a server is \
         accepted and pinned{}",
        .presented_key.fingerprint(), .presented_key.algorithm(), .presented_key.to_openssh_line(), .presented_key.to_openssh_line(), format_unusable_lines(.unusable_lines)
    )]
    HostKeyUnknown {
        /// `user@host:port`.
        server: String,
        /// Its name in known_hosts files.
        known_hosts_name: String,
        /// The key that it showed.
        presented_key: Box<HostKey>,
        /// Lines about it in known_hosts files that can't be used, each with the reason.
        unusable_lines: Vec<String>,
    },
    /// A known_hosts file has an authority for the machine, and that does not vouch for it.
    #[error(
        "{server}: {ca_lines} names an SSH CA for this server, but {reason}. Nothing was sent. Sign the server's host key for this name. Or check the \
         fingerprint {} on the machine, and write this into the server's `ssh`:\n  host_key = \"{}\"",
        .presented_key.fingerprint(), .presented_key.to_openssh_line()
    )]
    HostKeyNotCertified {
        /// `user@host:port`.
        server: String,
        /// The files and lines of the authorities.
        ca_lines: String,
        /// The flaw of its certificate.
        reason: String,
        /// The key that it showed.
        presented_key: Box<HostKey>,
    },
    /// Another key than the known one. Never retried.
    #[error(
        "{server}: ITS HOST KEY HAS CHANGED: expected {}, but the server presented {}. Either the machine was reinstalled, or another machine intercepts \
         the connection. Nothing was sent. Compare the new fingerprint with what `for key in /etc/ssh/ssh_host_*_key.pub; do ssh-keygen -lf $key; done` \
         prints at the machine's console. {advice}",
        .expected_fingerprints.join(" or "), .presented_key.fingerprint()
    )]
    HostKeyChanged {
        /// `user@host:port`.
        server: String,
        /// Fingerprints of the keys that are known.
        expected_fingerprints: Vec<String>,
        /// Where they are known from, and what to run if the change is right.
        advice: String,
        /// The key that it showed.
        presented_key: Box<HostKey>,
    },
    /// A key that a known_hosts file marks `@revoked`.
    #[error(
        "{server}: its host key {} is marked as revoked ({revoking_line}). Nothing was sent. Give the machine a new host key, and pin the new key",
        .presented_key.fingerprint()
    )]
    HostKeyRevoked {
        /// `user@host:port`.
        server: String,
        /// File and line.
        revoking_line: String,
        /// The key that it showed.
        presented_key: Box<HostKey>,
    },
    /// The source of the known host keys can't be read.
    #[error("{server}: {detail}")]
    HostKeySourceUnreadable {
        /// `user@host:port`.
        server: String,
        /// Which file or text, and why.
        detail: String,
    },
    /// Both sides have no method in common. Nothing was sent.
    #[error("{server}: {}. Enable one of these in the server's sshd_config", .mismatches.iter().map(describe_algorithm_mismatch).collect::<Vec<_>>().join("; "))]
    NoCommonAlgorithm {
        /// `user@host:port`.
        server: String,
        /// Each kind of method that is missing.
        mismatches: Vec<AlgorithmMismatch>,
    },
    /// The machine let none of the credentials in.
    #[error(
        "{server}: authentication failed. Tried: {}. The server accepts: {server_methods}. Check the user and its key or password in `ssh`",
        if .failed_attempts.is_empty() { "nothing (no credentials were given)".to_owned() } else { .failed_attempts.join("; ") }
    )]
    Authentication {
        /// `user@host:port`.
        server: String,
        /// Each method, with why it failed.
        failed_attempts: Vec<String>,
        /// The methods that the server names.
        server_methods: String,
    },
    /// None of the credentials could be tried. The fault is local, so a retry won't help.
    #[error(
        "{server}: no usable credentials: {}. The server accepts: {server_methods}. Nothing was sent. Correct the credentials in `ssh` of the etcd_server or of \
         the provider",
        if .credential_errors.is_empty() { "no credentials were given".to_owned() } else { .credential_errors.join("; ") }
    )]
    NoUsableCredentials {
        /// `user@host:port`.
        server: String,
        /// Each credential, with what is wrong with it.
        credential_errors: Vec<String>,
        /// The methods that the server names.
        server_methods: String,
    },
    /// The bastion can't be entered, or doesn't lead further.
    #[error("{server}: its bastion: {source}")]
    Bastion {
        /// `user@host:port`.
        server: String,
        /// The error of that connection.
        #[source]
        source: Box<ConnectError>,
    },
    /// The bastion refused to open a connection to the machine.
    #[error("{server}: the bastion {bastion} could not reach the server: {detail}")]
    BastionRefused {
        /// `user@host:port`.
        server: String,
        bastion: String,
        detail: String,
    },
    /// The bastion forwards no connection to the machine, and has no shell that could carry one.
    #[error(
        "{server}: the bastion {bastion} does not forward connections to the server: {detail}. Allow forwarding in the bastion's sshd_config \
         (`AllowTcpForwarding local`, `PermitOpen`)"
    )]
    BastionForbidsForwarding {
        /// `user@host:port`.
        server: String,
        bastion: String,
        detail: String,
    },
    /// A setting here or there allows no connection, so a retry won't help.
    #[error("{server}: {detail}")]
    Misconfigured {
        /// `user@host:port`.
        server: String,
        /// The setting, and how to correct it.
        detail: String,
    },
    #[error("{reason} (gave up after {attempts} attempts in {}s)", waited.as_secs())]
    GaveUp {
        attempts: u32,
        waited: Duration,
        /// Why the server refused us, if it did; else the last attempt's error.
        #[source]
        reason: Box<ConnectError>,
    },
    #[error("{server}: stopped on request while connecting")]
    Cancelled {
        /// `user@host:port`.
        server: String,
    },
}

impl ConnectError {
    /// The error of the machine that it is about, which may be a bastion, in the attempt that says most.
    pub fn root_cause(&self) -> &Self {
        match self {
            Self::Bastion { source: inner, .. } | Self::GaveUp { reason: inner, .. } => inner.root_cause(),
            other => other,
        }
    }

    /// Whether the machine, or its bastion, answered and refused us, or is one that we must refuse: that is not for want of an answer.
    pub fn is_refusal(&self) -> bool {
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
            Self::Bastion { source, .. } => source.is_refusal(),
            Self::GaveUp { reason, .. } => reason.is_refusal(),
            Self::Resolve { .. }
            | Self::Unreachable { .. }
            | Self::TimedOut { .. }
            | Self::ConnectionBroken { .. }
            | Self::BastionRefused { .. }
            | Self::BastionForbidsForwarding { .. }
            | Self::Cancelled { .. } => false,
        }
    }

    /// Whether a machine that is only just being created may fail in this way. Authentication counts: cloud-init may
    /// not have written the key yet. A wrong host key never does.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Resolve { .. }
            | Self::Unreachable { .. }
            | Self::TimedOut { .. }
            | Self::ConnectionBroken { .. }
            | Self::Authentication { .. }
            | Self::BastionRefused { .. }
            | Self::BastionForbidsForwarding { .. } => true,
            Self::Bastion { source, .. } => source.is_retryable(),
            Self::HostKeyUnknown { .. }
            | Self::HostKeyNotCertified { .. }
            | Self::HostKeyChanged { .. }
            | Self::HostKeyRevoked { .. }
            | Self::HostKeySourceUnreadable { .. }
            | Self::NoCommonAlgorithm { .. }
            | Self::NoUsableCredentials { .. }
            | Self::Misconfigured { .. }
            | Self::GaveUp { .. }
            | Self::Cancelled { .. } => false,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BecomeRootError {
    /// Not root, and sudo is not to be used.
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
        "sudo allows this user only some commands without a password, and the provider needs a root shell. Add `USER ALL=(root) NOPASSWD: ALL` to \
         the sudoers file. If `sudo -l` shows that the user may run all commands with a password, set ETCD_SSH_SUDO_PASSWORD instead"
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
        "sudo did not accept the password. Set the right password in `ssh.sudo.password` of the provider, or in ETCD_SSH_SUDO_PASSWORD"
    )]
    SudoPasswordWrong,
    /// `Defaults requiretty`.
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
        /// `user@host:port`.
        server: String,
        #[source]
        source: BecomeRootError,
    },
    /// The connection ended before the script's result came. When `sent`, the script runs to its end over there.
    #[error("{server}: the connection was lost {} \"{title}\": {detail}", if *.sent { "while running" } else { "before it could run" })]
    ConnectionLost {
        /// `user@host:port`.
        server: String,
        title: String,
        /// Whether all of the script was sent.
        sent: bool,
        detail: String,
    },
    /// The answer was longer than any of the provider's scripts gives. The connection is not used again.
    #[error(
        "{server}: \"{title}\" returned {exceeded_limit}. The connection was closed, but the step may have run on the server anyway. None of the provider's \
         scripts prints that much: check that server's login scripts and its sshd"
    )]
    OutputTooLarge {
        /// `user@host:port`.
        server: String,
        title: String,
        /// Names the limit that was exceeded, and its size.
        exceeded_limit: String,
    },
    /// No result within the script's time. It may still be running over there.
    #[error("{server}: \"{title}\" did not finish within {}s (it may still be running on the server). If the server is only slow, raise \
        `timeouts`, and apply again", waited.as_secs())]
    TimedOut {
        /// `user@host:port`.
        server: String,
        title: String,
        waited: Duration,
    },
    /// The script was not sent.
    #[error("{server}: \"{title}\" did not begin within {}s, since an earlier step is still running on the server. Wait for that step to finish, and apply \
        again", waited.as_secs())]
    Busy {
        /// `user@host:port`.
        server: String,
        title: String,
        waited: Duration,
    },
    /// The script ended with another exit code than 0.
    #[error("{server}: \"{title}\" failed with exit code {exit_code}{}", if .last_lines.is_empty() { String::new() } else { format!(":\n  {}", .last_lines) })]
    Failed {
        /// `user@host:port`.
        server: String,
        title: String,
        exit_code: i32,
        /// The last lines of its standard error (or output, where that is empty).
        last_lines: String,
    },
    /// The script ran, but its answer can't be used.
    #[error(
        "{server}: the output of \"{title}\" can't be used: {parse_error}. Either the server is damaged, or it is not the server that you expect. Check the \
         server's address, and log in to check the machine"
    )]
    InvalidReport {
        /// `user@host:port`.
        server: String,
        title: String,
        parse_error: super::reported_values::ReportParseError,
    },
    /// The user asked to stop, and the script had not been sent.
    #[error("{server}: stopped on request before \"{title}\"")]
    Cancelled {
        /// `user@host:port`.
        server: String,
        title: String,
    },
}

impl RunError {
    /// Whether the connection failed or was lost. The script may still have run.
    pub fn is_connection_error(&self) -> bool {
        matches!(
            self,
            Self::Connect(_) | Self::ConnectionLost { .. } | Self::OutputTooLarge { .. }
        )
    }
}

#[derive(Debug, thiserror::Error)]
pub enum TunnelError {
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// The machine refused to open it, or no process listens there.
    #[error("{server}: no SSH tunnel to {address} could be opened on the server: {detail}")]
    Refused {
        /// `user@host:port`.
        server: String,
        /// `address:port` on the machine.
        address: String,
        detail: String,
        /// Whether the SSH server's settings forbid the forwarding.
        is_forwarding_prohibited: bool,
    },
    #[error("{server}: stopped on request while opening a tunnel")]
    Cancelled {
        /// `user@host:port`.
        server: String,
    },
}

#[derive(Debug, thiserror::Error)]
pub enum UploadError {
    #[error(transparent)]
    Run(#[from] RunError),
    #[error("{path}: {source}")]
    LocalFile {
        path: String,
        #[source]
        source: std::io::Error,
    },
    /// Other bytes than expected arrived; nothing was put in place.
    #[error(
        "{server}: {path} arrived with sha256 {actual} instead of {expected}; this step changed nothing. Apply again to repeat the upload"
    )]
    ChecksumMismatch {
        /// `user@host:port`.
        server: String,
        path: String,
        /// The expected checksum, in hex.
        expected: String,
        /// The actual checksum, in hex.
        actual: String,
    },
    /// The connection ended, or the user asked to stop, in the middle; nothing was put in place.
    #[error("{server}: the upload of {path} was interrupted: {detail}. Apply again to repeat the upload")]
    Interrupted {
        /// `user@host:port`.
        server: String,
        path: String,
        detail: String,
    },
}

fn format_unusable_lines(lines: &[String]) -> String {
    match lines {
        [] => String::new(),
        lines => format!(". Not used: {}", lines.join("; ")),
    }
}

/// A server may offer any number of names of any length.
fn describe_algorithm_mismatch(gap: &AlgorithmMismatch) -> String {
    let offered: String = gap.offered.join(", ").chars().take(400).collect();
    let offered = if offered.is_empty() { "nothing" } else { &offered };
    format!(
        "no {} in common: the server offers {offered}, and the provider supports {}",
        gap.kind,
        gap.supported.join(", ")
    )
}

// Scripts have their own messages for it.
pub(super) use super::remote_text::last_lines;
