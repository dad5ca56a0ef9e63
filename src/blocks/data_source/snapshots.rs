//! `etcd_snapshots`: the snapshots in a bucket or directory. It needs no server and no state.

use std::sync::Arc;

use crate::ambient::clock;
use crate::config::declare::{attributes, object};
use crate::config::schema::snapshot::check_directory;
use crate::config::warnings::SharedWarning;
use crate::fleet::servers::connections::Connections;
use crate::plugin::block::{Context, DataSource, DataSourceResponse};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::schema::Schema;
use crate::plugin::value::Value;
use crate::store::ListedSnapshot;

/// The maximum length of the attribute `snapshots`, since the state stores every element.
const MAX_LISTED_SNAPSHOTS: usize = 1000;
/// The revision of a cluster that was never written to.
const EMPTY_CLUSTER_REVISION: i64 = 1;
/// Two snapshots of one cluster that are less than this time apart may have their revisions out of order. Servers name
/// a snapshot when it begins, by their own clocks.
const REVISION_ORDER_TIME_TOLERANCE: time::Duration = time::Duration::minutes(15);

attributes! {
    /// The attributes of the data source `etcd_snapshots`.
    struct SnapshotsAttributes as SNAPSHOTS {
        /// Where to look for snapshots: `s3://bucket/prefix` with everything below it, or one directory on the machine
        /// that runs Terraform.
        directory: String [required, nullable, check(check_directory)],
        /// The name of the cluster that the snapshots were taken from.
        cluster_name: String [required, nullable],
        /// Up to 1000 snapshots, newest first.
        snapshots: Vec<StoredSnapshot> [computed],
        /// The newest of `snapshots`. Snapshots of an empty cluster (revision 1) are skipped if an older snapshot has
        /// data. Null if there is no snapshot.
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

fn snapshot_value(snapshot: &ListedSnapshot) -> Value {
    object!(STORED {
        file: snapshot.path.as_str(),
        taken_at: snapshot.name.taken_at_rfc3339(),
        revision: snapshot.name.revision,
        size: i64::try_from(snapshot.size).ok(),
        encrypted: snapshot.name.is_encrypted
    })
}

/// A warning if the newest snapshot has a lower revision than an older one, so that it can't come from the same cluster
/// history.
fn revision_decreased_warning(oldest_first: &[ListedSnapshot]) -> Option<Diagnostic> {
    let latest = oldest_first.last()?;
    let directory =
        |snapshot: &'_ ListedSnapshot| snapshot.path.rsplit_once('/').map(|(directory, _)| directory.to_owned());
    let is_certainly_older = |snapshot: &&ListedSnapshot| {
        latest.name.revision == EMPTY_CLUSTER_REVISION
            || directory(snapshot) == directory(latest)
            || snapshot.name.taken_at + REVISION_ORDER_TIME_TOLERANCE < latest.name.taken_at
    };
    let older_snapshot = oldest_first
        .iter()
        .filter(is_certainly_older)
        .rfind(|snapshot| snapshot.name.revision > latest.name.revision)?;

    let warning = SharedWarning::NewestSnapshotHasLowerRevision {
        newest_snapshot: &latest.path,
        older_snapshot: &older_snapshot.path,
        newest_is_still_selected: latest.name.revision > EMPTY_CLUSTER_REVISION,
    };
    Some(Diagnostic::from(warning).at(SNAPSHOTS.directory()))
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
                let newest = snapshots
                    .iter()
                    .rfind(|snapshot| snapshot.name.revision > EMPTY_CLUSTER_REVISION)
                    .or(snapshots.last());
                state.set(SNAPSHOTS.newest(), newest.map(snapshot_value));
                diagnostics.extend(revision_decreased_warning(&snapshots));
                state.set(
                    SNAPSHOTS.snapshots(),
                    snapshots.iter().rev().take(MAX_LISTED_SNAPSHOTS).map(snapshot_value).collect::<Vec<_>>(),
                );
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
