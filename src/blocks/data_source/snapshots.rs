//! `etcd_snapshots`: the snapshots in a bucket or directory. It needs no server and no state.

mod selection;

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::ambient::clock;
use crate::config::declare::{attributes, object};
use crate::config::schema::snapshot::check_directory;
use crate::config::warnings;
use crate::etcd::snapshot::series::{NO_SERIES, Series, series_text};
use crate::fleet::servers::connections::Connections;
use crate::host::server_text_sanitizing::to_single_line;
use crate::plugin::block::{Context, DataSource, DataSourceResponse};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::schema::Schema;
use crate::plugin::value::Value;
use crate::store::ListedSnapshot;
use selection::{Selection, SnapshotsBySeries};

/// The maximum length of the attribute `snapshots`, since the state stores every element.
const MAX_LISTED_SNAPSHOTS: usize = 1000;
/// How many series, and how many servers of each, a warning names.
const MAX_NAMED: usize = 20;

attributes! {
    /// The attributes of the data source `etcd_snapshots`.
    struct SnapshotsAttributes as SNAPSHOTS {
        /// Where to look for snapshots: `s3://bucket/prefix` with everything below it, or one directory on the machine
        /// that runs Terraform.
        directory: String [required, nullable, check(check_directory)],
        /// The name of the cluster that the snapshots were taken from.
        cluster_name: String [required, nullable],
        /// Lists only the snapshots of the cluster with this `snapshot_series`, the eight hexadecimal digits that end
        /// each file name. `none` selects the files without such digits. Default: all.
        series: String [check(check_series)],
        /// Up to 1000 snapshots, newest first.
        snapshots: Vec<StoredSnapshot> [computed],
        /// The snapshot to restore. Null if there is none, or if the listed snapshots come from several clusters.
        newest: StoredSnapshot [computed],
    }

    /// One snapshot in the bucket or directory: an element of the attribute `snapshots`, or `newest`.
    struct StoredSnapshot as STORED {
        /// The path of the snapshot, for `restore.snapshot_file`.
        file: String [computed, verbatim],
        /// When the snapshot was taken, in RFC 3339 format.
        taken_at: String [computed],
        /// The revision of the newest change in the snapshot.
        revision: i64 [computed],
        /// The `snapshot_series` of the snapshot's cluster, or `none`.
        series: String [computed],
        /// The size of the file in bytes.
        size: i64 [computed],
        /// Whether the snapshot is encrypted, so that a restore needs the provider's `age_identity`.
        encrypted: bool [computed],
    }
}

pub struct SnapshotsDataSource {
    connections: Arc<Connections>,
}

impl SnapshotsDataSource {
    pub fn new(connections: Arc<Connections>) -> Self {
        Self { connections }
    }
}

fn check_series(value: &Value) -> Option<Diagnostic> {
    let text = value.as_str().filter(|text| *text != NO_SERIES && Series::parse(text).is_none())?;
    let detail = format!(
        "{text:?} is no series. Write the eight hexadecimal digits of a cluster's `snapshot_series` in lowercase, or {NO_SERIES:?}."
    );
    Some(Diagnostic::error("Invalid series", detail))
}

fn snapshot_value(snapshot: &ListedSnapshot) -> Value {
    object!(STORED {
        file: snapshot.path.as_str(),
        taken_at: snapshot.name.taken_at_rfc3339(),
        revision: snapshot.name.revision,
        series: series_text(snapshot.name.series),
        size: i64::try_from(snapshot.size).ok(),
        encrypted: snapshot.name.is_encrypted
    })
}

/// One line for each series, the one with the latest snapshot first.
fn describe_series(snapshots: &SnapshotsBySeries<'_>) -> Vec<String> {
    let mut all = Vec::from_iter(snapshots);
    all.sort_by_key(|(_, snapshots)| std::cmp::Reverse(snapshots.last()));
    let describe = |(series, snapshots): (&Option<Series>, &Vec<&ListedSnapshot>)| {
        let (first, last) = (&snapshots.first()?.name, &snapshots.last()?.name);
        let servers = BTreeSet::from_iter(snapshots.iter().filter_map(|snapshot| snapshot.subdirectory.as_deref()));
        let servers = to_single_line(&Vec::from_iter(servers.into_iter().take(MAX_NAMED)).join(", "));
        Some(format!(
            "{}: {} to {}, last revision {}{}{servers}",
            series_text(*series),
            first.taken_at_rfc3339(),
            last.taken_at_rfc3339(),
            last.revision,
            if servers.is_empty() { "" } else { ", from " }
        ))
    };
    let others = (all.len() > MAX_NAMED).then(|| format!("and {} older ones", all.len() - MAX_NAMED));
    all.into_iter().take(MAX_NAMED).filter_map(describe).chain(others).collect()
}

impl DataSource for SnapshotsDataSource {
    fn name(&self) -> &'static str {
        "etcd_snapshots"
    }

    fn schema(&self) -> Schema {
        Schema {
            version: 0,
            description: "Lists the snapshots of a cluster in a bucket, or in a directory on the machine that runs Terraform.",
            attributes: SNAPSHOTS.attributes(),
        }
    }

    async fn read(&self, _context: &Context, config: Value) -> DataSourceResponse {
        let [directory, cluster] =
            [SNAPSHOTS.directory(), SNAPSHOTS.cluster_name()].map(|field| config.known(field).unwrap_or_default());
        let store = self.connections.snapshot_stores().store_for_path(directory);
        let mut state = config.clone();
        let mut diagnostics = Diagnostics::new();
        match store.list_snapshots(directory, cluster, clock::now()).await {
            Ok(snapshots) => {
                let selection = Selection::new(&snapshots, config.known(SNAPSHOTS.series()).map(Series::parse));
                state.set(SNAPSHOTS.newest(), selection.newest().map(snapshot_value));
                let listed = selection.newest_first().into_iter().take(MAX_LISTED_SNAPSHOTS);
                state.set(SNAPSHOTS.snapshots(), Vec::from_iter(listed.map(snapshot_value)));
                if selection.by_series.len() > 1 {
                    let series_lines = describe_series(&selection.by_series);
                    let warning = warnings::snapshots_of_several_clusters(directory, series_lines);
                    diagnostics.push(warning.at(SNAPSHOTS.directory()));
                }
            }
            Err(error) => {
                let detail = format!(
                    "{directory} can't be read: {error}. Check `directory`, and that the provider may read it."
                );
                diagnostics.push(Diagnostic::error("The snapshots can't be listed", detail).at(SNAPSHOTS.directory()));
            }
        }
        DataSourceResponse { state, diagnostics }
    }
}
