//! Random text for tokens, object IDs and series.

use data_encoding::HEXLOWER;

use crate::ambient::random;
use crate::core::membership::terraform::object_id::TerraformObjectId;
use crate::etcd::snapshot::series::Series;
use crate::plugin::diagnostics::Diagnostic;

fn random_bytes() -> Result<[u8; 16], Diagnostic> {
    random::bytes()
        .map_err(|error| Diagnostic::error("The operating system returned no random numbers", error.to_string()))
}

/// 128 random bits in hexadecimal.
///
/// # Errors
///
/// If the operating system returns no random numbers.
pub fn random_hex_token() -> Result<String, Diagnostic> {
    Ok(HEXLOWER.encode(&random_bytes()?))
}

/// The series of a new cluster's snapshots.
///
/// # Errors
///
/// If the operating system returns no random numbers.
pub fn random_series() -> Result<Series, Diagnostic> {
    random_bytes().map(Series::from_random_bytes)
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
