//! The part of SSH that a library does. Judging host keys, the order of credentials, retries and bastions are not in it.

use std::sync::Arc;
use std::sync::mpsc::Receiver;
use std::time::Duration;

use super::{Command, ConnectionStatus, Wire};
use crate::host::identity::Identity;
use crate::host::platform::Socket;
use crate::host::target::Credential;

/// One session of an SSH library. Each method blocks, and runs on a thread that may block.
pub(crate) trait Transport: Sized + Send + 'static {
    /// Exchanges keys by the methods of [`crate::host::methods`], and sends no credential. Each answer may take `time`.
    fn shake_hands(socket: Socket, time: Duration, host_key_algorithms: &[&str]) -> Result<Self, Fault>;

    /// The key that the server showed, in the form of RFC 4253, 6.6.
    fn host_key(&self) -> Option<&[u8]>;

    /// Offers a credential in each of its forms, until the server lets the user in. An agent leaves out the keys in `judged`.
    fn offer(&self, user: &str, credential: &Credential, judged: &[Identity]) -> Vec<Attempt>;

    /// Asks how the login may continue. That costs a round trip.
    fn next_methods(&self, user: &str) -> Methods;

    /// Opens channels and carries their bytes, until the connection ends or is no longer used.
    fn carry(self, channels: Channels);
}

pub(crate) enum Fault {
    TimedOut,
    /// Both sides have no method in common, or never came to compare them.
    NoAgreement(String),
    Broken(String),
}

/// The result of offering one form of a credential.
pub(crate) enum Attempt {
    In,
    /// The server knows the key of this name, and did not let the user in for its signature.
    Known(String),
    Refused(String),
    /// The server ended the connection at the key of this name, as sshd does after `MaxAuthTries` refusals.
    Unanswered(String),
    /// The server was not asked.
    Unusable(String),
    Broken(Fault),
}

/// How a login may continue.
pub(crate) enum Methods {
    /// The server lets the user in without a credential.
    NotNeeded,
    /// Their names, separated by commas, as the server sent them.
    Named(String),
    Closed,
}

/// The side of a [`super::Ssh`] that a transport serves.
pub(crate) struct Channels {
    /// A clone of the session's own.
    pub(super) wire: Wire,
    pub(super) commands: Receiver<Command>,
    /// Gets a byte for each command, and for the end.
    pub(super) woken: Socket,
    pub(super) keep_alive: Duration,
    pub(super) status: Arc<ConnectionStatus>,
    /// Whether to open a channel before the first command asks for it.
    pub(super) spare_channel: bool,
}
