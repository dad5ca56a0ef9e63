//! Random text for tokens and identities.

use data_encoding::HEXLOWER;

use crate::ambient::random;
use crate::plugin::diagnostics::Diagnostic;

/// 128 random bits in hexadecimal.
///
/// # Errors
/// If the machine gives none.
pub fn random_text() -> Result<String, Diagnostic> {
    let bytes =
        random::bytes().map_err(|error| Diagnostic::error("The system gave no random numbers", error.to_string()))?;
    Ok(HEXLOWER.encode(&bytes))
}
