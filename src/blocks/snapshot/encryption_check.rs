//! Refuses snapshots that go to a bucket unencrypted, unless the user says that they should.

use crate::config::schema::snapshot::SNAPSHOT;
use crate::config::warnings;
use crate::fleet::terraform_command;
use crate::plugin::diagnostics::{Diagnostic, Severity};
use crate::plugin::value::Value;
use crate::store::store_selection::Stores;

/// Refuses unencrypted snapshots without `plaintext`, and warns if unencrypted copies remain after encryption is turned
/// on. `prior` and `planned` are the objects that have the bucket's `age_recipients` and `plaintext`. In an emergency,
/// the refusal is a warning.
pub fn check_bucket_encryption(
    bucket_location: &str,
    prior: &Value,
    planned: &Value,
    is_emergency: bool,
) -> Option<Diagnostic> {
    if !is_plain(planned) {
        return is_plain(prior).then(|| warnings::plaintext_copies_stay(bucket_location));
    }
    if planned.get(SNAPSHOT.plaintext()).is_unknown() || planned.known(SNAPSHOT.plaintext()) == Some(true) {
        return None;
    }
    let severity = if is_emergency || terraform_command::is_destroy() { Severity::Warning } else { Severity::Error };
    Some(warnings::bucket_not_encrypted(bucket_location, severity))
}

fn is_plain(bucket: &Value) -> bool {
    bucket.as_map().is_some() && bucket.get(SNAPSHOT.age_recipients()).is_null()
}

/// Whether a block's plan may be part of a recovery or a rollback. `recovery` may also be left over, so a block that
/// stays in its cluster counts only if it was unencrypted already.
pub fn is_recovering(prior: &Value, config: &Value, prior_bucket: &Value) -> bool {
    let token = SNAPSHOT.cluster().token();
    !config.get(SNAPSHOT.cluster().recovery()).is_null()
        && (prior.get(token) != config.get(token) || is_plain(prior_bucket))
}

/// [`check_bucket_encryption`] for the resource or the action `etcd_snapshot`. `None` for a local destination.
pub fn check_snapshot_encryption(prior: &Value, planned: &Value, config: &Value) -> Option<Diagnostic> {
    fn bucket_location(block: &Value) -> Option<&str> {
        let location = block.known(SNAPSHOT.path()).or(block.known(SNAPSHOT.directory()));
        location.filter(|location| !Stores::default().store_for_path(location).is_on_local_disk())
    }
    let location = bucket_location(planned)?;
    let prior_bucket = if bucket_location(prior) == Some(location) { prior } else { &Value::Null };
    let finding = check_bucket_encryption(location, prior_bucket, planned, is_recovering(prior, config, prior_bucket))?;
    Some(finding.at(SNAPSHOT.age_recipients()))
}
