//! The name of a snapshot's file: `main-20260131T235959Z-r4711-3fa9c2d1.db`, then `.gz` if it is compressed, and `.age`
//! if it is encrypted. The series at its end may be missing.

use super::series::Series;
use crate::host::ShellFragment;
use std::fmt;

use time::format_description::BorrowedFormatItem;
use time::format_description::well_known::Rfc3339;
use time::{OffsetDateTime, PrimitiveDateTime};

/// The shell functions with which scripts on servers recognize snapshot file names, by the same rules as
/// [`SnapshotName`].
pub const SNAPSHOT_NAME_FUNCTIONS: ShellFragment = ShellFragment::functions(include_str!("name.sh"), &[]);

const TIMESTAMP_FORMAT: &[BorrowedFormatItem<'_>] =
    time::macros::format_description!("[year][month][day]T[hour][minute][second]Z");

/// The parts of a snapshot's file name. Older snapshots sort first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SnapshotName {
    /// When the snapshot was taken, by the clock of the machine that took it.
    pub taken_at: OffsetDateTime,
    /// The revision of the newest change in the snapshot.
    pub revision: i64,
    pub cluster: String,
    pub series: Option<Series>,
    /// Whether the file is encrypted with age.
    pub is_encrypted: bool,
    pub is_compressed: bool,
}

impl SnapshotName {
    /// Parses the file name of a snapshot of `cluster`. `None` for any other file, and for snapshots of other clusters.
    #[must_use]
    pub fn parse(cluster: &str, text: &str) -> Option<Self> {
        let (timestamp, rest) = text.strip_prefix(cluster)?.strip_prefix('-')?.split_once("-r")?;
        let (numbers, extension) = rest.split_once('.')?;
        let (revision, series) = numbers.split_once('-').unwrap_or((numbers, ""));
        let name = Self {
            taken_at: PrimitiveDateTime::parse(timestamp, TIMESTAMP_FORMAT).ok()?.assume_utc(),
            revision: revision.parse().ok()?,
            cluster: cluster.to_owned(),
            series: Series::parse(series),
            is_encrypted: extension.ends_with(".age"),
            is_compressed: extension.starts_with("db.gz"),
        };
        (name.revision >= 0 && name.taken_at.year() >= 0 && name.to_string() == text).then_some(name)
    }

    /// Parses the last part of a path or URL as the name of any cluster's snapshot.
    #[must_use]
    pub fn from_path(path: &str) -> Option<Self> {
        let name = path.rsplit(['/', '\\']).next()?;
        let (cluster, _timestamp) = name.rsplit_once('Z')?.0.rsplit_once('-')?;
        Self::parse(cluster, name)
    }

    /// When the snapshot was taken, in RFC 3339 format.
    #[must_use]
    pub fn taken_at_rfc3339(&self) -> String {
        self.taken_at.format(&Rfc3339).unwrap_or_default()
    }
}

impl fmt::Display for SnapshotName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let timestamp = self.taken_at.format(TIMESTAMP_FORMAT).map_err(|_| fmt::Error)?;
        let gz = if self.is_compressed { ".gz" } else { "" };
        let age = if self.is_encrypted { ".age" } else { "" };
        let series = self.series.map(|series| format!("-{series}")).unwrap_or_default();
        write!(f, "{}-{timestamp}-r{}{series}.db{gz}{age}", self.cluster, self.revision)
    }
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    use super::*;

    fn output_in_each_shell(call: &str, name: &str) -> Vec<String> {
        let reported = crate::host::installed_shells_for_tests().map(|shell| {
            let ran = std::process::Command::new(shell[0])
                .args(&shell[1..])
                .args(["-c", &format!("set -eu\n{SNAPSHOT_NAME_FUNCTIONS}{call}"), "sh", name])
                .output();
            String::from_utf8(ran.unwrap().stdout).unwrap().trim_end().to_owned()
        });
        reported.collect()
    }

    #[test]
    fn shell_and_rust_parse_snapshot_names_the_same_way() {
        for name in [
            "main-20260131T235959Z-r4711.db",
            "main-20260131T235959Z-r4711-3fa9c2d1.db",
            "main-20260131T235959Z-r4711-03fa9c2d.db.gz.age",
            "main-20260131T235959Z-r4711-3FA9C2D1.db",
            "main-20260131T235959Z-r4711-3fa9c2d.db",
            "main-20260131T235959Z-r4711-3fa9c2d1-3fa9c2d1.db",
            "main-20260131T235959Z-r-3fa9c2d1.db",
            "main-20260131T235959Z-r4711-.db",
            "main-20260131T235959Z-r0.db.age",
            "main-20260131T235959Z-r0.db.gz",
            "main-20260131T235959Z-r0.db.gz.age",
            "main-20260131T235959Z-r0.db.age.gz",
            "main-20260131T235959Z-r0.db.gz.gz",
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
            let parsed = SnapshotName::parse("main", name);
            let series = |name: SnapshotName| name.series.map(|series| series.to_string()).unwrap_or_default();
            let expected = parsed.map(|name| format!("20260131235959\n={}", series(name))).unwrap_or_default();
            let call = "if is_copy main \"$1\"; then snapshot_time main \"$1\"; echo \"=$name_series\"; fi";
            for reported in output_in_each_shell(call, name) {
                assert_eq!(reported, expected, "{name}");
            }
        }
        for series in ["3fa9c2d1", ""] {
            for name in output_in_each_shell("snapshot_name main \"$(snapshot_stamp)\" 7 \"$1\"", series) {
                let parts = SnapshotName::from_path(&name).map(|name| (name.revision, name.series));
                assert_eq!(parts, Some((7, Series::parse(series))), "{name}");
            }
        }
    }

    #[test]
    fn only_names_of_this_clusters_snapshots_are_parsed() {
        let name = SnapshotName::parse("eu-red", "eu-red-20260131T235959Z-r4711.db.age").unwrap();
        assert_eq!(
            (name.taken_at_rfc3339().as_str(), name.revision, name.is_encrypted),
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
            assert_eq!(SnapshotName::parse("main", other), None, "{other}");
        }
    }
}
