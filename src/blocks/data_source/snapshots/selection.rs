//! Sorts listed snapshots into their series, and chooses the one to restore. Pure.

use std::collections::{BTreeMap, BTreeSet};

use crate::core::membership::recovery::RECOVERY_REVISION_BUMP;
use crate::etcd::snapshot::series::Series;
use crate::store::ListedSnapshot;

/// A server that a recovery left behind may go on uploading. Its revisions are lower by more than this.
const MAX_REVISIONS_BEHIND: i64 = RECOVERY_REVISION_BUMP / 2;

/// The oldest first. `None` has the snapshots that belong to no series.
pub(super) type SnapshotsBySeries<'a> = BTreeMap<Option<Series>, Vec<&'a ListedSnapshot>>;

pub(super) struct Selection<'a> {
    pub by_series: SnapshotsBySeries<'a>,
}

impl<'a> Selection<'a> {
    /// Keeps the snapshots of the `wanted` series, or all without one.
    pub(super) fn new(oldest_first: &'a [ListedSnapshot], wanted: Option<Option<Series>>) -> Self {
        // A wanted series may have no name of its own yet.
        let known = oldest_first.iter().filter_map(|snapshot| snapshot.name.series).chain(wanted.flatten());
        let heirs = BTreeSet::from_iter(known.filter(|series| series.continues_names_without_series()));
        // A name without a series that is later than the heir's first own name is another cluster's.
        let has_taken_over = |heir: &Series| {
            let mut since_its_first = oldest_first.iter().skip_while(|snapshot| snapshot.name.series != Some(*heir));
            since_its_first.all(|snapshot| snapshot.name.series.is_some())
        };
        let heir = heirs.first().copied().filter(|_| heirs.len() == 1).filter(has_taken_over);

        let mut by_series = SnapshotsBySeries::new();
        for snapshot in oldest_first {
            by_series.entry(snapshot.name.series.or(heir)).or_default().push(snapshot);
        }
        by_series.retain(|series, _| wanted.is_none_or(|wanted| wanted == *series));
        Self { by_series }
    }

    pub(super) fn newest_first(&self) -> Vec<(Option<Series>, &'a ListedSnapshot)> {
        let all = self.by_series.iter().flat_map(|(series, snapshots)| snapshots.iter().map(|one| (*series, *one)));
        let mut all = Vec::from_iter(all);
        all.sort_by_key(|(_, snapshot)| std::cmp::Reverse(*snapshot));
        all
    }

    /// `None` unless there is exactly one series.
    pub(super) fn newest(&self) -> Option<(Option<Series>, &'a ListedSnapshot)> {
        let (series, snapshots) = self.by_series.first_key_value().filter(|_| self.by_series.len() == 1)?;
        // A name without a series may be another cluster's.
        let has_own_name = snapshots.iter().any(|snapshot| snapshot.name.series.is_some());
        let candidates = || snapshots.iter().filter(|snapshot| snapshot.name.series.is_some() == has_own_name);
        let highest = candidates().map(|snapshot| snapshot.name.revision).max()?;
        let newest = candidates().rfind(|snapshot| highest - snapshot.name.revision <= MAX_REVISIONS_BEHIND)?;
        Some((*series, newest))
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
        let series = selection.newest_first().into_iter().rev().map(|(series, _)| series_text(series));
        (series.collect(), selection.newest().map(|(_, snapshot)| snapshot.path.clone()))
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
    fn names_without_a_series_belong_to_the_only_cluster_that_is_older_than_its_series() {
        assert_eq!(select(&["7"], None), (vec!["none".into()], Some("7".into())));
        assert_eq!(select(&["7"], Some("0aaaaaaa")), (vec!["0aaaaaaa".into()], Some("7".into())));
        assert_eq!(select(&["9", "8-0aaaaaaa"], None), (vec!["0aaaaaaa".into(); 2], Some("8-0aaaaaaa".into())));
        assert_eq!(newest(&["7", "8-0aaaaaaa"], Some("0bbbbbbb")), "");
        for others in [&["7", "8-aaaaaaaa"][..], &["7", "8-0aaaaaaa", "9-0bbbbbbb"], &["6", "8-0aaaaaaa", "7"]] {
            assert_eq!((select(others, None).0[0].as_str(), newest(others, None).as_str()), ("none", ""));
            assert_eq!(newest(others, Some("none")), "7");
        }
    }

    #[test]
    fn uploads_of_a_server_that_a_recovery_left_behind_are_passed_over() {
        assert_eq!(newest(&["1000000050-aaaaaaaa", "60-aaaaaaaa"], None), "1000000050-aaaaaaaa");
        assert_eq!(newest(&["1000000050-aaaaaaaa", "1000000049-aaaaaaaa"], None), "1000000049-aaaaaaaa");
    }
}
