//! Sorts listed snapshots into their series, and chooses the one to restore. Pure.

use std::collections::BTreeMap;

use crate::core::membership::recovery::RECOVERY_REVISION_BUMP;
use crate::etcd::snapshot::series::Series;
use crate::store::ListedSnapshot;

/// A server that a recovery left behind may go on uploading. Its revisions are lower by more than this.
const MAX_REVISIONS_BEHIND: i64 = RECOVERY_REVISION_BUMP / 2;

/// The oldest first. `None` is the series `none`, of the names without one.
pub(super) type SnapshotsBySeries<'a> = BTreeMap<Option<Series>, Vec<&'a ListedSnapshot>>;

pub(super) struct Selection<'a> {
    pub by_series: SnapshotsBySeries<'a>,
}

impl<'a> Selection<'a> {
    /// Keeps the snapshots of the `wanted` series, or all without one.
    pub(super) fn new(oldest_first: &'a [ListedSnapshot], wanted: Option<Option<Series>>) -> Self {
        let mut by_series = SnapshotsBySeries::new();
        for snapshot in oldest_first {
            by_series.entry(snapshot.name.series).or_default().push(snapshot);
        }
        by_series.retain(|series, _| wanted.is_none_or(|wanted| wanted == *series));
        Self { by_series }
    }

    pub(super) fn newest_first(&self) -> Vec<&'a ListedSnapshot> {
        let mut all = Vec::from_iter(self.by_series.values().flatten().copied());
        all.sort_by_key(|snapshot| std::cmp::Reverse(*snapshot));
        all
    }

    /// `None` unless there is exactly one series.
    pub(super) fn newest(&self) -> Option<&'a ListedSnapshot> {
        let (_, snapshots) = self.by_series.first_key_value().filter(|_| self.by_series.len() == 1)?;
        let highest = snapshots.iter().map(|snapshot| snapshot.name.revision).max()?;
        snapshots.iter().copied().rfind(|snapshot| highest - snapshot.name.revision <= MAX_REVISIONS_BEHIND)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::etcd::snapshot::name::SnapshotName;
    use crate::etcd::snapshot::series::series_text;

    /// The names are given from their revision on, the oldest first. Returns each one's series, and the newest.
    fn select(names: &[&str], wanted: Option<&str>) -> (Vec<String>, Option<String>) {
        let listed = |(minute, name): (usize, &&str)| ListedSnapshot {
            name: SnapshotName::parse("main", &format!("main-20260101T00{minute:02}00Z-r{name}.db")).unwrap(),
            path: (*name).to_owned(),
            size: 1,
            subdirectory: None,
        };
        let snapshots = Vec::from_iter(names.iter().enumerate().map(listed));
        let selection = Selection::new(&snapshots, wanted.map(Series::parse));
        let series = selection.newest_first().into_iter().rev().map(|snapshot| series_text(snapshot.name.series));
        (series.collect(), selection.newest().map(|snapshot| snapshot.path.clone()))
    }

    fn newest(names: &[&str], wanted: Option<&str>) -> String {
        select(names, wanted).1.unwrap_or_default()
    }

    #[test]
    fn no_snapshot_is_chosen_among_several_clusters() {
        let names = ["900-aaaaaaaa", "950-aaaaaaaa", "3-bbbbbbbb"];
        assert_eq!(newest(&names, None), "");
        assert_eq!(newest(&names, Some("aaaaaaaa")), "950-aaaaaaaa");
        assert_eq!(newest(&names, Some("bbbbbbbb")), "3-bbbbbbbb");
        assert_eq!(select(&names, Some("cccccccc")), (vec![], None));
        assert_eq!(newest(&names[..2], None), "950-aaaaaaaa");
    }

    #[test]
    fn names_without_a_series_are_the_series_none() {
        assert_eq!(select(&["7"], None), (vec!["none".into()], Some("7".into())));
        assert_eq!(select(&["7"], Some("0aaaaaaa")), (vec![], None));
        for series in ["0aaaaaaa", "aaaaaaaa"] {
            let names = ["7", &format!("8-{series}")];
            assert_eq!(select(&names, None), (vec!["none".into(), series.into()], None));
            assert_eq!(newest(&names, Some("none")), "7");
            assert_eq!(newest(&names, Some(series)), names[1]);
        }
    }

    #[test]
    fn uploads_of_a_server_that_a_recovery_left_behind_are_passed_over() {
        assert_eq!(newest(&["1000000050-aaaaaaaa", "60-aaaaaaaa"], None), "1000000050-aaaaaaaa");
        assert_eq!(newest(&["1000000050-aaaaaaaa", "1000000049-aaaaaaaa"], None), "1000000049-aaaaaaaa");
    }
}
