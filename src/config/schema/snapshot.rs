//! The attributes of `etcd_snapshot`.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::checks;
use super::cluster::{ClusterModel, cluster_argument_without_ca_keys, snapshot_writer_attributes};
use crate::config::declare::attributes;
use crate::config::schema::timeouts::{self, TIMEOUTS, Timeouts};
use crate::plugin::diagnostics::Diagnostic;
use crate::plugin::value::Value;
use crate::store::store_selection::Stores;

attributes! {
    /// The attributes of the resource `etcd_snapshot`. The action of that name has those that this model decodes, and
    /// `member`.
    #[derive(Clone, Debug, Deserialize)]
    pub struct SnapshotModel as SNAPSHOT {
        /// The cluster: `etcd_cluster.<name>`.
        pub cluster: ClusterModel [required, nested([cluster_argument_without_ca_keys(), snapshot_writer_attributes()].concat())],
        /// A single file that each new snapshot replaces: a path on the machine that runs Terraform, or
        /// `s3://bucket/key`. Set either `path` or `directory`.
        pub path: Option<String> [check(check_file)],
        /// A directory that gets a new file for each snapshot, such as `main-20260131T235959Z-r4711-3fa9c2d1.db`. It is
        /// a path on the machine that runs Terraform, or `s3://bucket/prefix`.
        pub directory: Option<String> [check(check_directory)],
        /// How many snapshots of this cluster are kept in `directory`. When there are more, the oldest are deleted.
        /// Default: all.
        pub keep: Option<usize> [check(|value| checks::check_whole_number(value, 1.., "Invalid keep", "`keep` has to be a whole number, at least 1."))],
        /// After each new snapshot, the provider deletes this cluster's snapshots in `directory` that are older than
        /// this duration, such as `30d`. Default: no limit.
        pub max_age: Option<String> [check(checks::check_max_age)],
        /// The public age keys (`age1…`) for which the provider encrypts a snapshot before it uploads it to a bucket.
        /// Required for a bucket, unless `plaintext` is true.
        pub age_recipients: Option<Vec<String>> [check(checks::check_age_recipients)],
        /// Set it to true to store snapshots in a bucket unencrypted, without `age_recipients`. Default: false.
        plaintext: bool,
        /// The server to take the snapshot from. If the cluster has lost its quorum, you can take a snapshot only by
        /// setting this argument. Default: a healthy follower that is up to date.
        member: String [optional_computed, use_state_for_unknown],
        /// Arbitrary values. When one of them changes, the next apply takes a new snapshot.
        triggers: BTreeMap<String, String>,
        /// What a destroy does with the snapshot file: `keep` or `delete`. Default: `keep`.
        on_destroy: String [default("keep"), check(|value| checks::check_on_destroy(value, "keep", "delete"))],
        /// The path of the snapshot file.
        id: String [computed, use_state_for_unknown],
        /// The path of the snapshot file.
        file: String [computed, use_state_for_unknown, verbatim],
        /// The revision of the newest change in the snapshot.
        revision: i64 [computed, use_state_for_unknown],
        /// The size of the snapshot in bytes, before any encryption.
        size: i64 [computed, use_state_for_unknown],
        /// The SHA-256 of the file before any encryption, in hexadecimal.
        sha256: String [computed, use_state_for_unknown],
        /// The etcd cluster ID, in hexadecimal.
        cluster_id: String [computed, use_state_for_unknown],
        /// The version of etcd that the member ran.
        etcd_version: String [computed, use_state_for_unknown],
        /// When the snapshot was taken, in RFC 3339 format.
        taken_at: String [computed, use_state_for_unknown],
        timeouts: Timeouts [with_schema_of(timeouts::schema_for_operations(&[
            (TIMEOUTS.create(), "How long a snapshot may take. Default: `1h` without progress."),
            (TIMEOUTS.update(), "How long a new snapshot may take in an update. Default: `1h` without progress."),
        ]))],
    }
}

/// Checks the path of a snapshot directory, on this machine or in a bucket.
pub fn check_directory(value: &Value) -> Option<Diagnostic> {
    check_snapshot_path(value, "Invalid directory")
}

fn check_file(value: &Value) -> Option<Diagnostic> {
    check_snapshot_path(value, "Invalid path")
}

fn check_snapshot_path(value: &Value, summary: &str) -> Option<Diagnostic> {
    let detail = match value.as_str()? {
        "" => "The path is empty.".to_owned(),
        path if path.trim().contains('\n') => {
            "The value has several lines. Give the path of a file, not its contents.".to_owned()
        }
        path => Stores::default().store_for_path(path).reason_path_is_invalid(path)?,
    };
    Some(Diagnostic::error(summary, detail))
}
