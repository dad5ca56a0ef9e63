//! The attributes of `etcd_snapshot`.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::checks;
use super::cluster::{ClusterModel, inputs_without_keys};
use crate::config::schema::timeouts::{self, TIMEOUTS, Timeouts};
use crate::plugin::declare::attributes;
use crate::plugin::diagnostics::Diagnostic;
use crate::plugin::value::Value;
use crate::store::stores::Stores;

attributes! {
    /// The resource. The action has the attributes of the model, and `member`.
    #[derive(Clone, Debug, Deserialize)]
    pub struct SnapshotModel as SNAPSHOT {
        /// The cluster: `etcd_cluster.<name>`. Private keys are left out, and are in no state here.
        pub cluster: ClusterModel [required, nested(inputs_without_keys())],
        /// The file for the snapshot: on this machine, or `s3://bucket/key`. Another snapshot replaces the whole file.
        pub path: Option<String> [check(|value| check_place(value, "Invalid path"))],
        /// In place of `path`: a folder on this machine, or `s3://bucket/folder`. Each snapshot gets a name of cluster, time and revision in it,
        /// such as `main-20260131T235959Z-r4711.db`.
        pub directory: Option<String> [check(check_directory)],
        /// With `directory`: how many snapshots of this cluster stay in it. When there are more, the oldest are deleted. Default: all.
        pub keep: Option<usize> [check(|value| checks::whole_number(value, 1.., "Invalid keep", "It has to be a whole number, 1 at least."))],
        /// With `directory`: older snapshots of this cluster are deleted after a new one is stored. A duration such as `30d`. Default: no limit.
        pub max_age: Option<String> [check(checks::max_age)],
        /// With a bucket: public keys of age (`age1…`). The provider encrypts the snapshot for them before the upload. Default: not encrypted.
        pub age_recipients: Option<Vec<String>> [check(checks::age_recipients)],
        /// The server whose member it is taken from. Default: a healthy voting member that has caught up and does not lead. The one that is named
        /// here is taken even if it has lost its quorum.
        member: String [or_computed, use_state],
        /// Any texts. When one of them changes, the next apply takes another snapshot.
        triggers: BTreeMap<String, String>,
        /// When this resource is destroyed, `keep` (the default) keeps the file, and `delete` deletes it.
        on_destroy: String [default("keep"), check(|value| checks::on_destroy(value, "keep", "delete"))],
        /// The file.
        id: String [computed, use_state],
        /// The file with the snapshot.
        file: String [computed, use_state, verbatim],
        /// The revision of the newest change in it.
        revision: i64 [computed, use_state],
        /// Its size in bytes, before any encryption.
        size: i64 [computed, use_state],
        /// The SHA-256 of the file before any encryption, in hexadecimal.
        sha256: String [computed, use_state],
        /// etcd's ID of the cluster, in hexadecimal.
        cluster_id: String [computed, use_state],
        /// The version of etcd that the member ran.
        etcd_version: String [computed, use_state],
        /// When it was taken, in RFC 3339.
        taken_at: String [computed, use_state],
        timeouts: Timeouts [like(timeouts::attribute(&[
            (TIMEOUTS.create(), "How long a snapshot may take. Default: `1h`."),
            (TIMEOUTS.update(), "How long another snapshot may take. Default: `1h`."),
        ]))],
    }
}

/// Checks a folder on this machine or in a bucket.
pub fn check_directory(value: &Value) -> Option<Diagnostic> {
    check_place(value, "Invalid directory")
}

fn check_place(value: &Value, summary: &str) -> Option<Diagnostic> {
    let text = match value.as_str()? {
        "" => "It is empty.".to_owned(),
        path if path.trim().contains('\n') => {
            "It has several lines. Give the path of a file, and not its contents.".to_owned()
        }
        path => Stores::default().of(path).fault(path)?,
    };
    Some(Diagnostic::error(summary, text))
}
