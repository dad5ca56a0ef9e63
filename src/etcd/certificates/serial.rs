//! The serial numbers of certificates.

use std::fmt;

use data_encoding::HEXLOWER;

/// A serial number has 20 bytes at most.
const MAX_DIGITS: usize = 40;

/// Hexadecimal digits in lower case, without zeros in front.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Serial(String);

impl Serial {
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Self {
        Self(HEXLOWER.encode(bytes).trim_start_matches('0').to_owned())
    }

    #[must_use]
    pub fn from_hex(digits: &str) -> Option<Self> {
        let digits = digits.trim_start_matches('0');
        let is_valid = (1..=MAX_DIGITS).contains(&digits.len()) && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
        is_valid.then(|| Self(digits.to_lowercase()))
    }

    pub(super) fn to_bytes(&self) -> Vec<u8> {
        let padding = if self.0.len().is_multiple_of(2) { "" } else { "0" };
        HEXLOWER.decode(format!("{padding}{}", self.0).as_bytes()).unwrap_or_default()
    }
}

impl fmt::Display for Serial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
