//! Classifies libssh2's error messages, since it has one code for several failures of a public key login
//! (`userauth.c`).

/// How a login with a public key failed.
pub(super) enum KeyLoginFailure {
    /// The server received the key's signature, but did not complete the login.
    RejectedAfterSignature,
    /// The agent or the key file gave no signature.
    SigningFailed,
    /// The server did not respond to the offered key.
    NoResponse,
}

pub(super) fn classify_key_failure(message: &str) -> KeyLoginFailure {
    if message.starts_with("Waiting for") {
        KeyLoginFailure::NoResponse
    } else if message.starts_with("Callback returned") {
        KeyLoginFailure::SigningFailed
    } else {
        KeyLoginFailure::RejectedAfterSignature
    }
}
