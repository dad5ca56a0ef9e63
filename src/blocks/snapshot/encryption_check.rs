//! Refuses snapshots that go to a bucket unencrypted, unless the user says that they should.

use crate::config::schema::snapshot::SNAPSHOT;
use crate::config::{refusals, warnings};
use crate::plugin::diagnostics::Diagnostic;
use crate::plugin::value::Value;
use crate::store::store_selection::Stores;

/// Refuses unencrypted snapshots without `plaintext`, and warns if unencrypted copies remain after encryption is turned
/// on. `prior` and `planned` are the objects that have the bucket's `age_recipients` and `plaintext`.
pub fn check_bucket_encryption(bucket_location: &str, prior: &Value, planned: &Value) -> Option<Diagnostic> {
    if !is_plain(planned) {
        return is_plain(prior).then(|| warnings::plaintext_copies_stay(bucket_location));
    }
    if planned.get(SNAPSHOT.plaintext()).is_unknown() || planned.known(SNAPSHOT.plaintext()) == Some(true) {
        return None;
    }
    Some(refusals::bucket_not_encrypted(bucket_location))
}

fn is_plain(bucket: &Value) -> bool {
    bucket.as_map().is_some() && bucket.get(SNAPSHOT.age_recipients()).is_null()
}

/// [`check_bucket_encryption`] for the resource or the action `etcd_snapshot`. `None` for a local destination.
pub fn check_snapshot_encryption(prior: &Value, planned: &Value) -> Option<Diagnostic> {
    fn bucket_location(block: &Value) -> Option<&str> {
        let location = block.known(SNAPSHOT.path()).or(block.known(SNAPSHOT.directory()));
        location.filter(|location| !Stores::default().store_for_path(location).is_on_local_disk())
    }
    let location = bucket_location(planned)?;
    let prior_bucket = if bucket_location(prior) == Some(location) { prior } else { &Value::Null };
    let finding = check_bucket_encryption(location, prior_bucket, planned)?;
    Some(finding.at(SNAPSHOT.age_recipients()))
}
