//! The part of SSH that a library does. Judging host keys, the order of credentials, retries and bastions are not in it.

use std::sync::Arc;
use std::sync::mpsc::Receiver;
use std::time::Duration;

use super::{ConnectionStatus, OpenChannelRequest, SessionSocket};
use crate::host::identity::Identity;
use crate::host::platform::Socket;
use crate::host::target::Credential;

/// One session of an SSH library. Each method blocks, and runs on a thread that may block.
pub(crate) trait Transport: Sized + Send + 'static {
    /// Exchanges keys by the methods of [`crate::host::algorithms`], and sends no credential. Each answer may take `time`.
    fn handshake(socket: Socket, time: Duration, host_key_algorithms: &[&str]) -> Result<Self, TransportError>;

    /// The key that the server showed, in the form of RFC 4253, 6.6.
    fn host_key(&self) -> Option<&[u8]>;

    /// Offers a credential in each of its forms, until the server lets the user in. An agent leaves out the keys in `judged`.
    fn try_credential(&self, user: &str, credential: &Credential, judged: &[Identity]) -> Vec<AuthOutcome>;

    /// Asks how the login may continue. That costs a round trip.
    fn remaining_auth_methods(&self, user: &str) -> RemainingAuthMethods;

    /// Opens channels and carries their bytes, until the connection ends or is no longer used.
    fn serve_channels(self, channels: IoThreadContext);
}

pub(crate) enum TransportError {
    TimedOut,
    /// Both sides have no method in common, or never came to compare them.
    KeyExchangeFailed(String),
    ConnectionBroken(String),
}

/// The result of offering one form of a credential.
pub(crate) enum AuthOutcome {
    LoggedIn,
    /// The server knows the key of this name, and did not let the user in for its signature.
    KeyKnownButInsufficient(String),
    Refused(String),
    /// The server ended the connection at the key of this name, as sshd does after `MaxAuthTries` refusals.
    DisconnectedAtKey(String),
    /// The server was not asked.
    UnusableCredential(String),
    TransportFailed(TransportError),
}

/// How a login may continue.
pub(crate) enum RemainingAuthMethods {
    /// The server lets the user in without a credential.
    NotNeeded,
    /// Their names, separated by commas, as the server sent them.
    Listed(String),
    ConnectionClosed,
}

/// The side of a [`super::Ssh`] that a transport serves.
pub(crate) struct IoThreadContext {
    /// A clone of the session's own.
    pub(super) session_socket: SessionSocket,
    pub(super) channel_requests: Receiver<OpenChannelRequest>,
    /// Gets a byte for each command, and for the end.
    pub(super) wakeup_socket: Socket,
    pub(super) keep_alive_interval: Duration,
    pub(super) status: Arc<ConnectionStatus>,
    /// Whether to open a channel before the first command asks for it.
    pub(super) opens_spare_channel: bool,
}
