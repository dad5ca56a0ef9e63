//! Random text for tokens and identities.

use data_encoding::HEXLOWER;

use crate::ambient::random;
use crate::core::membership::incarnation::Incarnation;
use crate::plugin::diagnostics::Diagnostic;

/// 128 random bits in hexadecimal.
///
/// # Errors
/// If the machine gives none.
pub fn random_text() -> Result<String, Diagnostic> {
    let bytes = random::bytes()
        .map_err(|error| Diagnostic::error("The operating system returned no random numbers", error.to_string()))?;
    Ok(HEXLOWER.encode(&bytes))
}

/// A fresh identity.
///
/// # Errors
/// If the machine gives no random text.
pub fn fresh_incarnation() -> Result<Incarnation, Diagnostic> {
    let text = random_text()?;
    Incarnation::parse(&text).ok_or_else(|| Diagnostic::error("The operating system returned no random numbers", text))
}
