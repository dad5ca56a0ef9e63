//! The attribute `snapshots`: validation and plan.

pub(crate) mod warnings;

use crate::blocks::snapshot::encryption_check::check_bucket_encryption;
use crate::config::field::Field;
use crate::config::model::service_attribute::ServiceState;
use crate::config::schema::member::{BUCKET, MEMBER, MemberModel, NEVER, SCHEDULED};
use crate::core::topology::ClusterName;
use crate::etcd::layout::{Layout, data_dir_apart_from_other_installs, data_dir_in_package_dir};
use crate::etcd::scheduled_snapshots;
use crate::host::Secret;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::path::Path;
use crate::plugin::value::Value;

pub(crate) fn validate(config: &Value, diagnostics: &mut Diagnostics) {
    let snapshots = config.get(MEMBER.snapshots());

    validate_bucket(snapshots.get(SCHEDULED.s3()), &MEMBER.snapshots().s3().to_path(), diagnostics);
    let name = config.known(MEMBER.cluster().name());
    let cluster = name.and_then(|name| ClusterName::parse(name).ok());
    let data_dirs = match (config.get(MEMBER.data_dir()), config.known(MEMBER.cluster().default_data_dir())) {
        (Value::String(dir), _) => vec![dir.clone()],
        (Value::Null, Some(dir)) => vec![dir.to_owned()],
        // A new cluster has not chosen yet.
        (Value::Null, None) => Vec::from_iter(
            name.iter().flat_map(|name| [data_dir_apart_from_other_installs(name), data_dir_in_package_dir(name)]),
        ),
        _ => Vec::new(),
    };
    let mut layouts = data_dirs.iter().filter_map(|dir| Layout::new(cluster.as_ref()?, Some(dir)).ok());
    if let Some(directory) = snapshots.known(SCHEDULED.directory())
        && let Some(error) =
            layouts.find_map(|layout| scheduled_snapshots::validate_directory(&layout, directory).err())
    {
        diagnostics.push(
            Diagnostic::error("Invalid directory for snapshots", error.to_string()).at(MEMBER.snapshots().directory()),
        );
    }
}

/// Plans the cluster's default snapshot directory, if the configuration does not set `snapshots.directory`.
pub(crate) fn plan_default_directory(config: &Value, planned: &mut Value) {
    let cluster = planned.known(MEMBER.cluster().name());
    let cluster = cluster.and_then(|name| ClusterName::parse(name).ok());
    let directory = MEMBER.snapshots().directory();
    if let Some(cluster) = cluster.filter(|_| config.get(directory).is_null()) {
        planned.set(directory, scheduled_snapshots::default_directory(&cluster));
    }
}

/// Refuses copies that go to a bucket unencrypted, and warns if unencrypted copies remain there.
pub(crate) fn check_encryption(prior: &Value, planned: &Value) -> Option<Diagnostic> {
    let s3 = MEMBER.snapshots().s3();
    let name = planned.get(s3.bucket());
    let location = name.as_str().map_or_else(|| "the bucket".to_owned(), |name| format!("the bucket {name}"));
    let prior_bucket = if prior.get(s3.bucket()) == name { prior.get(s3) } else { &Value::Null };
    let planned = Some(planned.get(s3)).filter(|s3| s3.as_map().is_some())?;
    Some(check_bucket_encryption(&location, prior_bucket, planned)?.at(s3))
}

/// Whether the plan changes `s3` in a way that reaches the server, which `plaintext` does not.
pub(crate) fn changes_bucket(prior: &Value, planned: &Value) -> bool {
    let settings = |block: &Value| {
        let mut settings = block.get(MEMBER.snapshots().s3()).as_map()?.clone();
        settings.remove(BUCKET.plaintext().attribute_name());
        Some(settings)
    };
    settings(prior) != settings(planned)
}

/// Whether a member has `snapshots` that don't turn them off.
pub(crate) fn are_configured(block: &Value) -> bool {
    !block.get(MEMBER.snapshots()).is_null() && block.known(MEMBER.snapshots().schedule()) != Some(NEVER)
}

/// Whether the plan gives a running member `snapshots`, or a place for them that has none yet.
pub(crate) fn needs_first_snapshot(prior: &Value, planned: &Value) -> bool {
    let s3 = MEMBER.snapshots().s3();
    let is_new = |field: Field<String>| {
        !planned.get(field).is_null() && (prior.get(field) != planned.get(field) || !are_configured(prior))
    };
    ServiceState::Running.is_service_attribute_of(prior)
        && are_configured(planned)
        && [MEMBER.snapshots().directory(), s3.endpoint(), s3.bucket(), s3.folder()].into_iter().any(is_new)
}

/// Copies the bucket's write-only secret key, which only the configuration has, into the member's model.
pub(crate) fn add_bucket_secret_key(member: &mut MemberModel, config: &Value, replaces_secret_key: bool) {
    let s3 = member.snapshots.as_mut().and_then(|snapshots| snapshots.s3.as_mut());
    if let Some(s3) = s3 {
        let key = config.known(MEMBER.snapshots().s3().secret_key_wo());
        s3.secret_key = key.map(|key| Secret::from(without_line_end(key)));
        s3.replaces_secret_key = replaces_secret_key;
    }
}

/// Checks that `access_key` and `secret_key_wo` of a bucket are set together, and that the secret is one line. `path` is
/// the attribute path of `s3`.
fn validate_bucket(s3: &Value, path: &Path, diagnostics: &mut Diagnostics) {
    let mut report = |name: Field<String>, text: String| {
        diagnostics.push(Diagnostic::error("Invalid bucket for snapshots", text).at(path.join(name)));
    };

    let secret = s3.get(BUCKET.secret_key_wo());
    if s3.get(BUCKET.access_key()).is_null() && secret.as_str().is_some() {
        report(
            BUCKET.access_key(),
            "`secret_key_wo` needs `access_key`. For the instance profile, leave out `secret_key_wo` too.".into(),
        );
    }
    if (secret.is_null() && s3.known(BUCKET.access_key()).is_some())
        || secret.as_str().map(without_line_end).is_some_and(|text| text.is_empty() || text.contains(char::is_control))
    {
        report(BUCKET.secret_key_wo(), "`access_key` needs `secret_key_wo`, as one line of text.".into());
    }
}

/// Strips the line break that a key has at its end if it was read with Terraform's `file()`.
fn without_line_end(key: &str) -> &str {
    key.trim_end_matches(['\r', '\n'])
}

#[cfg(test)]
mod tests;
