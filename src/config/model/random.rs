//! Random text for tokens and object IDs.

use data_encoding::HEXLOWER;

use crate::ambient::random;
use crate::core::membership::terraform::object_id::TerraformObjectId;
use crate::plugin::diagnostics::Diagnostic;

/// 128 random bits in hexadecimal.
///
/// # Errors
///
/// If the operating system returns no random numbers.
pub fn random_hex_token() -> Result<String, Diagnostic> {
    let bytes = random::bytes()
        .map_err(|error| Diagnostic::error("The operating system returned no random numbers", error.to_string()))?;
    Ok(HEXLOWER.encode(&bytes))
}

/// A new random ID for a Terraform object.
///
/// # Errors
///
/// If the operating system returns no random numbers.
pub fn random_object_id() -> Result<TerraformObjectId, Diagnostic> {
    let text = random_hex_token()?;
    TerraformObjectId::parse(&text)
        .ok_or_else(|| Diagnostic::error("The operating system returned no random numbers", text))
}
