//! The name of a snapshot's file: `main-20260131T235959Z-r4711.db`, with `.age` behind it if it is encrypted.

use std::fmt;

use time::format_description::BorrowedFormatItem;
use time::format_description::well_known::Rfc3339;
use time::{OffsetDateTime, PrimitiveDateTime};

const STAMP: &[BorrowedFormatItem<'_>] =
    time::macros::format_description!("[year][month][day]T[hour][minute][second]Z");

/// The parts of a name. Older snapshots sort first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Name {
    /// By the clock of the machine that took it.
    pub taken_at: OffsetDateTime,
    /// Of the newest change in it.
    pub revision: i64,
    /// The cluster's name.
    pub cluster: String,
    /// With age.
    pub encrypted: bool,
}

impl Name {
    /// `None` for any other file, and for snapshots of other clusters.
    #[must_use]
    pub fn parse(cluster: &str, text: &str) -> Option<Self> {
        let (stamp, rest) = text.strip_prefix(cluster)?.strip_prefix('-')?.split_once("-r")?;
        let (revision, ending) = rest.split_once('.')?;
        let name = Self {
            taken_at: PrimitiveDateTime::parse(stamp, STAMP).ok()?.assume_utc(),
            revision: revision.parse().ok()?,
            cluster: cluster.to_owned(),
            encrypted: ending != "db",
        };
        (name.revision >= 0 && name.taken_at.year() >= 0 && name.to_string() == text).then_some(name)
    }

    /// Its time in RFC 3339.
    #[must_use]
    pub fn time(&self) -> String {
        self.taken_at.format(&Rfc3339).unwrap_or_default()
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let stamp = self.taken_at.format(STAMP).map_err(|_| fmt::Error)?;
        let ending = if self.encrypted { "db.age" } else { "db" };
        write!(f, "{}-{stamp}-r{}.{ending}", self.cluster, self.revision)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_this_clusters_snapshots_have_a_name() {
        let name = Name::parse("eu-red", "eu-red-20260131T235959Z-r4711.db.age").unwrap();
        assert_eq!(
            (name.time().as_str(), name.revision, name.encrypted),
            ("2026-01-31T23:59:59Z", 4711, true)
        );
        for other in [
            "main-2-20260101T000000Z-r5.db",
            "main--20260101T000000Z-r5.db",
            "main-20260101T000000Z-r.db",
            "main-20260101T000000Z-r-5.db",
            "main-20260101T000000Z-r5.db.partial",
            "main-20261301T000000Z-r5.db",
            "main-notes.db",
        ] {
            assert_eq!(Name::parse("main", other), None, "{other}");
        }
    }
}
