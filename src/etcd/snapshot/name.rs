//! The name of a snapshot's file: `main-20260131T235959Z-r4711.db`, with `.age` behind it if it is encrypted.

use crate::host::Fragment;
use std::fmt;

use time::format_description::BorrowedFormatItem;
use time::format_description::well_known::Rfc3339;
use time::{OffsetDateTime, PrimitiveDateTime};

/// The same grammar as shell functions, for the scripts on servers.
pub const SCRIPT: Fragment = Fragment::functions(include_str!("name.sh"), &[]);

const STAMP: &[BorrowedFormatItem<'_>] =
    time::macros::format_description!("[year][month][day]T[hour][minute][second]Z");

/// The parts of a name. Older snapshots sort first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Name {
    /// By the clock of the machine that took it.
    pub taken_at: OffsetDateTime,
    /// Of the newest change in it.
    pub revision: i64,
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

    fn output_in_each_shell(call: &str, name: &str) -> Vec<String> {
        let said = crate::host::test_shells().map(|shell| {
            let ran = std::process::Command::new(shell[0])
                .args(&shell[1..])
                .args(["-c", &format!("set -eu\n{SCRIPT}{call}"), "sh", name])
                .output();
            String::from_utf8(ran.unwrap().stdout).unwrap().trim_end().to_owned()
        });
        said.collect()
    }

    #[test]
    fn servers_and_provider_agree_on_names() {
        for name in [
            "main-20260131T235959Z-r4711.db",
            "main-20260131T235959Z-r0.db.age",
            "main-20260131T235959Z-r9223372036854775807.db",
            "main-20260131T235959Z-r10000000000000000000.db",
            "main-20260131T235959Z-r.db",
            "main-20260131T235959Z-r1Z-r2.db",
            "main-20260131T235959Z-r5.db.age.age",
            "main-20260131T235959Z-r5.db.partial",
            "main-20260131T235959Z-r5.db\n",
            "main-2-20260131T235959Z-r5.db",
            "main-2026131T235959Z-r5.db",
            "main-*.db",
        ] {
            let time = Name::parse("main", name).map_or("", |_| "20260131235959");
            for said in output_in_each_shell("if is_snapshot main \"$1\"; then snapshot_time main \"$1\"; fi", name) {
                assert_eq!(said, time, "{name}");
            }
        }
        for name in output_in_each_shell("snapshot_name main \"$(snapshot_stamp)\" 7", "") {
            assert_eq!(Name::parse("main", &name).map(|name| name.revision), Some(7), "{name}");
        }
    }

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
