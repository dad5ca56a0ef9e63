//! Reads the messages of libssh2, which has one code for several ends of a login with a key (`userauth.c`).

/// What became of a key that did not let the user in.
pub(super) enum Unverified {
    /// The server got its signature.
    Signed,
    /// The agent or the key file gave no signature.
    NotSigned,
    /// The server did not answer.
    Unanswered,
}

pub(super) fn classify_key_failure(message: &str) -> Unverified {
    if message.starts_with("Waiting for") {
        Unverified::Unanswered
    } else if message.starts_with("Callback returned") {
        Unverified::NotSigned
    } else {
        Unverified::Signed
    }
}
