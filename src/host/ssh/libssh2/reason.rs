//! Reads the messages of libssh2, which has one code for several ends of a login with a key (`userauth.c`).

/// What became of a key that did not let the user in.
pub(super) enum KeyLoginFailure {
    /// The server got its signature.
    SignatureSent,
    /// The agent or the key file gave no signature.
    SigningFailed,
    /// The server did not answer.
    NoResponse,
}

pub(super) fn classify_key_failure(message: &str) -> KeyLoginFailure {
    if message.starts_with("Waiting for") {
        KeyLoginFailure::NoResponse
    } else if message.starts_with("Callback returned") {
        KeyLoginFailure::SigningFailed
    } else {
        KeyLoginFailure::SignatureSent
    }
}
