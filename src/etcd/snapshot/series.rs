//! The series of a snapshot: eight hexadecimal digits that tell its cluster from others of the same name.

use std::fmt;

use sha2::{Digest as _, Sha256};

use crate::core::membership::cluster_token::ClusterToken;

const DIGITS: usize = 8;
/// The series below this begin with `0`.
const FIRST_RANDOM_SERIES: u32 = 0x1000_0000;

/// How users read and write a missing series.
pub const NO_SERIES: &str = "none";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Series(u32);

impl Series {
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let series = Self(u32::from_str_radix(text, 16).ok()?);
        (series.to_string() == text).then_some(series)
    }

    /// The series of a cluster that begins now, empty or from a snapshot.
    #[must_use]
    pub fn from_random_bytes([a, b, c, d, ..]: [u8; 16]) -> Self {
        Self(FIRST_RANDOM_SERIES + u32::from_be_bytes([a, b, c, d]) % FIRST_RANDOM_SERIES.wrapping_neg())
    }

    /// The series of a cluster that existed without one. Its state and its servers give the same.
    #[must_use]
    pub fn of_existing_cluster(token: &ClusterToken, peer_ca_pem: Option<&str>) -> Self {
        let ca = peer_ca_pem.and_then(|text| pem::parse(crate::input::normalize_whitespace(text)).ok());
        let digest =
            Sha256::new().chain_update(token.as_str()).chain_update(ca.as_ref().map_or(&[][..], pem::Pem::contents));
        let [a, b, c, d, ..]: [u8; 32] = digest.finalize().into();
        Self(u32::from_be_bytes([a, b, c, d]) % FIRST_RANDOM_SERIES)
    }

    /// Whether the cluster got this series at its create, and not later, as an adopted one does.
    #[must_use]
    pub fn was_drawn(self) -> bool {
        self.0 >= FIRST_RANDOM_SERIES
    }
}

impl fmt::Display for Series {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:0DIGITS$x}", self.0)
    }
}

/// A series as users read and write it.
#[must_use]
pub fn series_text(series: Option<Series>) -> String {
    series.map_or_else(|| NO_SERIES.to_owned(), |series| series.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_series_of_an_existing_cluster_begins_with_zero() {
        for byte in [0, 0x0f, 0xef, 0xf0, 0xff] {
            let text = Series::from_random_bytes([byte; 16]).to_string();
            assert!(text.len() == DIGITS && !text.starts_with('0'), "{text}");
            assert!(Series::from_random_bytes([byte; 16]).was_drawn());
        }
        assert!(!Series::of_existing_cluster(ClusterToken::new("token"), None).was_drawn());
        let ca = |contents: &str| pem::encode(&pem::Pem::new("CERTIFICATE", contents));
        let of = |token, ca: Option<&str>| Series::of_existing_cluster(token, ca).to_string();
        assert_eq!(of(ClusterToken::new("token"), None), "0c469e9d");
        assert!(of(ClusterToken::new("token"), Some(&ca("one"))).starts_with('0'));
        assert_ne!(of(ClusterToken::new("token"), Some(&ca("one"))), of(ClusterToken::new("token"), Some(&ca("two"))));
        assert_eq!(
            of(ClusterToken::new("token"), Some(&ca("one"))),
            of(ClusterToken::new("token"), Some(&(ca("one").replace('\r', "") + &ca("next"))))
        );
    }

    #[test]
    fn a_series_has_one_spelling() {
        assert!(Series::parse("03fa9c2d").is_some());
        for text in ["3fa9c2d", "3FA9C2D1", "+3fa9c2d", "03fa9c2d1", NO_SERIES, ""] {
            assert_eq!(Series::parse(text), None, "{text}");
        }
    }
}
