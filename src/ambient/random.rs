//! Randomness from the operating system. The libraries for TLS, SSH and encryption make their keys themselves.

pub use getrandom::Error;

/// Returns 128 random bits, enough for a token that must not be guessed.
///
/// # Errors
///
/// If the operating system provides no randomness.
pub fn bytes() -> Result<[u8; 16], Error> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes)?;
    Ok(bytes)
}
