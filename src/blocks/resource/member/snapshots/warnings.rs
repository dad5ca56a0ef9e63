//! The warnings about a server's copies in a bucket. `docs/guides/codes.md` lists their codes.

use crate::backend::etcd::member::DecodedMember;
use crate::config::schema::member::MEMBER;
use crate::etcd::scheduled_snapshots::copy_marks::{CopyMarks, FailureKind, RequestFailure};
use crate::host::manual_commands;
use crate::plugin::diagnostics::Diagnostic;

/// A request of a server's copy service that has failed.
pub(crate) struct FailedCopies<'a> {
    server: &'a str,
    cluster: &'a str,
    failure: &'a RequestFailure,
    last_copied: Option<&'a str>,
    has_access_key: bool,
}

/// The warnings of a refresh about a server's copies.
pub(in crate::blocks::resource::member) fn copy_warnings(
    decoded: &DecodedMember,
    marks: &CopyMarks,
) -> Vec<Diagnostic> {
    let member = &decoded.member;
    let Some(s3) = member.configured_snapshots().and_then(|snapshots| snapshots.s3.as_ref()) else {
        return Vec::new();
    };
    let (server, cluster) = (member.server.as_str(), member.cluster.name.as_str());
    let last_copied = marks.last_copied.as_deref();
    let failed =
        |failure| FailedCopies { server, cluster, failure, last_copied, has_access_key: s3.access_key.is_some() };
    let warnings = [
        marks.upload_failure.as_ref().map(failed).map(snapshot_not_copied),
        marks.delete_failure.as_ref().map(failed).map(old_copies_not_deleted),
    ];
    warnings.into_iter().flatten().collect()
}

fn describe_last_copy(last_copied: Option<&str>) -> String {
    last_copied.map(|name| format!(" The last good copy is of {name}.")).unwrap_or_default()
}

/// The sentence that says how to take and copy a snapshot at once.
fn try_now(server: &str, cluster: &str) -> String {
    let start = manual_commands::start(&format!("etcd-snapshot@{cluster}"));
    format!("The server tries again with its next snapshot. To try at once, run as root on {server}: {start}")
}

pub(crate) fn bucket_test_failed(server: &str, cluster: &str, cause: &str) -> Diagnostic {
    let detail = format!(
        "The member runs, and has its timer for snapshots. But the test upload failed: {cause}.\n\n{}",
        try_now(server, cluster)
    );
    Diagnostic::warning("bucket-test-failed", format!("Server {server} can't copy snapshots to its bucket yet"), detail)
        .at(MEMBER.snapshots().s3())
}

pub(crate) fn snapshot_not_copied(
    FailedCopies { server, cluster, failure, last_copied, has_access_key }: FailedCopies<'_>,
) -> Diagnostic {
    let key_advice = match failure.kind == FailureKind::Refused && has_access_key {
        true => " If the key has changed, set `secret_key_wo`, increment `secret_key_wo_version`, and apply.",
        false => "",
    };
    let detail = format!(
        "The last upload failed: {}.{}{key_advice}\n\n{}",
        failure.cause,
        describe_last_copy(last_copied),
        try_now(server, cluster)
    );
    let summary = format!("Server {server} does not copy its snapshots to the bucket");
    Diagnostic::warning("snapshot-not-copied", summary, detail).at(MEMBER.snapshots().s3())
}

pub(crate) fn old_copies_not_deleted(
    FailedCopies { server, cluster, failure, last_copied, .. }: FailedCopies<'_>,
) -> Diagnostic {
    let advice = match failure.kind {
        FailureKind::Refused => {
            " Allow the server to list and delete objects, or remove `keep` and `max_age` from `s3`."
        }
        FailureKind::StoreUnavailable => " If that lasts, check the store, and the way to it.",
        FailureKind::Other => "",
    };
    let detail = format!(
        "The deletion failed: {}.{}{advice}\n\n{}",
        failure.cause,
        describe_last_copy(last_copied),
        try_now(server, cluster)
    );
    let summary = format!("Server {server} can't delete its old copies from the bucket");
    Diagnostic::warning("old-copies-not-deleted", summary, detail).at(MEMBER.snapshots().s3())
}

pub(crate) fn no_default_snapshots(server: &str, reason: &str) -> Diagnostic {
    let detail = format!(
        "A member without `snapshots` takes one each day, but server {server} does not: {reason}. Other servers may be affected too.\n\nCorrect \
         that, or set `snapshots` of the etcd_member, with a `schedule` and a `directory` of your choice. To do without snapshots, set \
         `snapshots = {{ schedule = \"never\" }}`."
    );
    Diagnostic::warning("no-default-snapshots", format!("Server {server} takes no daily snapshots"), detail)
}
