//! Errors of tunnels and uploads.

use super::*;

#[derive(Debug, thiserror::Error)]
pub enum TunnelError {
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// The SSH server refused to open the tunnel, or no process listens at the destination.
    #[error("{server}: no SSH tunnel to {address} could be opened on the server: {detail}")]
    Refused {
        /// The server's SSH destination, as `user@host:port`.
        server: String,
        /// The tunnel's destination as seen from the server, as `address:port`.
        address: String,
        detail: String,
        /// Whether the SSH server's settings forbid the forwarding.
        is_forwarding_prohibited: bool,
    },
    #[error("{server}: stopped on request while opening a tunnel")]
    Cancelled {
        /// The server's SSH destination, as `user@host:port`.
        server: String,
    },
}

#[derive(Debug, thiserror::Error)]
pub enum UploadError {
    #[error(transparent)]
    ScriptFailed(#[from] RunError),
    #[error("{path}: {source}")]
    LocalFileUnreadable {
        path: String,
        #[source]
        source: std::io::Error,
    },
    /// The uploaded file has a different checksum than expected, so it was not installed.
    #[error(
        "{server}: {path} arrived with sha256 {actual} instead of {expected}; this step changed nothing. Apply again to repeat the upload"
    )]
    ChecksumMismatch {
        /// The server's SSH destination, as `user@host:port`.
        server: String,
        path: String,
        /// The expected checksum, in hex.
        expected: String,
        /// The actual checksum, in hex.
        actual: String,
    },
    /// The connection ended or the user canceled during the upload. The file was not installed.
    #[error("{server}: the upload of {path} was interrupted: {detail}. Apply again to repeat the upload")]
    Interrupted {
        /// The server's SSH destination, as `user@host:port`.
        server: String,
        path: String,
        detail: String,
    },
}
