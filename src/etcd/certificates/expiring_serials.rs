//! Serial numbers with the expiry of their certificates: those that a resource issued, or that deletes revoked.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::{Serial, parse};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExpiringSerials(BTreeMap<Serial, OffsetDateTime>);

impl ExpiringSerials {
    /// Reads pairs of a serial number and a time in RFC 3339 format, and skips all others.
    pub fn from_texts<'a>(pairs: impl IntoIterator<Item = (&'a str, &'a str)>) -> Self {
        let entry = |(serial, expiry)| Some((Serial::from_hex(serial)?, OffsetDateTime::parse(expiry, &Rfc3339).ok()?));
        Self(pairs.into_iter().filter_map(entry).collect())
    }

    /// Reads what [`fmt::Display`] writes: a server's file.
    #[must_use]
    pub fn from_lines(text: &str) -> Self {
        Self::from_texts(text.lines().filter_map(|line| line.trim().split_once(' ')))
    }

    /// Those of these certificates in PEM that are readable, and no CA.
    pub fn of_certificates<'a>(pems: impl IntoIterator<Item = &'a str>) -> Self {
        let leaves = pems.into_iter().filter_map(|pem| parse(pem).ok()).filter(|certificate| !certificate.is_ca);
        Self(leaves.map(|certificate| (certificate.serial, certificate.not_after)).collect())
    }

    pub fn texts(&self) -> impl Iterator<Item = (String, String)> {
        self.0.iter().map(|(serial, expiry)| (serial.to_string(), expiry.format(&Rfc3339).unwrap_or_default()))
    }

    #[must_use]
    pub fn serials(&self) -> BTreeSet<Serial> {
        self.0.keys().cloned().collect()
    }

    #[must_use]
    pub fn contains(&self, serial: &Serial) -> bool {
        self.0.contains_key(serial)
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The later expiry wins, so that no server can end a revocation early.
    #[must_use]
    pub fn with(mut self, other: &Self) -> Self {
        for (serial, expiry) in &other.0 {
            let kept = self.0.entry(serial.clone()).or_insert(*expiry);
            *kept = (*kept).max(*expiry);
        }
        self
    }

    #[must_use]
    pub fn without(mut self, serials: &BTreeSet<Serial>) -> Self {
        self.0.retain(|serial, _| !serials.contains(serial));
        self
    }

    #[must_use]
    pub fn unexpired_at(mut self, now: OffsetDateTime) -> Self {
        self.0.retain(|_, expiry| *expiry > now);
        self
    }
}

impl fmt::Display for ExpiringSerials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.texts().try_for_each(|(serial, expiry)| writeln!(f, "{serial} {expiry}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_file_is_read_whole() {
        let lines = String::from_iter((1..=10_001).map(|number| format!("{number:x} 2100-01-01T00:00:00Z\n")));
        assert_eq!(ExpiringSerials::from_lines(&lines).serials().len(), 10_001);
    }

    #[test]
    fn a_file_is_read_without_its_damaged_lines_and_no_server_shortens_a_revocation() {
        let read = ExpiringSerials::from_lines("0A 2030-01-01T00:00:00Z\r\nxyz 2030-01-01T00:00:00Z\nb never\n\0\0\n");
        assert_eq!(read.to_string(), "a 2030-01-01T00:00:00Z\n");
        let early = ExpiringSerials::from_lines("a 2020-01-01T00:00:00Z\nb 2020-01-01T00:00:00Z\n");
        let now = time::macros::datetime!(2025-01-01 0:00 UTC);
        assert_eq!(read.clone().with(&early).unexpired_at(now), read);
        assert_eq!(early.with(&read).unexpired_at(now), read);
    }
}
