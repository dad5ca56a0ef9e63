//! Tests that a server can write to its bucket. If a failure is no error, the test waits until the member runs, so that
//! a silent store does not delay a repair.

use super::plan::InstallPlan;
use crate::backend::etcd::member::DecodedMember;
use crate::backend::etcd::member::apply_context::MemberApplyContext;
use crate::backend::etcd::member::errors::MemberApplyError;
use crate::backend::etcd::member::observation::ObservedMemberServer;
use crate::backend::etcd::member::observation::timers::FaultySnapshotSetting;
use crate::core::membership::member::MemberServiceState;
use crate::core::membership::member::bucket_test::BucketSetup;
use crate::host::server_text_sanitizing::to_single_line;
use crate::host::{Host, RunError, Secret};

/// The server's answer to a test of its bucket.
enum TestResult {
    /// It may have found a snapshot of another cluster, at this URL.
    Passed(Option<String>),
    Failed(String),
}

async fn run_test(
    host: &Host,
    decoded: &DecodedMember,
    new_secret_key: Option<&Secret>,
) -> Result<TestResult, RunError> {
    let DecodedMember { member, layout, .. } = decoded;
    let Some(s3) = member.configured_snapshots().and_then(|snapshots| snapshots.s3.as_ref()) else {
        return Ok(TestResult::Passed(None));
    };
    let output = s3.write_test_object(host, &member.cluster, layout, &member.server, new_secret_key).await?;
    Ok(match output.value("s3") {
        Some(why) => TestResult::Failed(to_single_line(why)),
        None => {
            TestResult::Passed(output.value("earlier").map(|key| format!("s3://{}/{}", s3.bucket, to_single_line(key))))
        }
    })
}

impl MemberApplyContext<'_> {
    /// The situation in which the server gets new files for its bucket, if it does.
    pub(in crate::backend::etcd::member) fn bucket_setup(
        &self,
        plan: &InstallPlan,
        observed: &ObservedMemberServer,
    ) -> Option<BucketSetup> {
        plan.changes_bucket_files.then(|| BucketSetup {
            restores_snapshot: observed.permit.restore.is_some(),
            member_is_running: observed.service.state == MemberServiceState::Running
                && !observed.service.is_crash_looping,
            is_planned_change: self.plan.changes_bucket,
        })
    }

    /// Tests the bucket that the server is about to get. Returns the URL of another cluster's snapshot, if it found one.
    pub(in crate::backend::etcd::member) async fn test_new_bucket(
        &self,
        host: &Host,
        observed: &ObservedMemberServer,
    ) -> Result<Option<String>, MemberApplyError> {
        let DecodedMember { member, layout, .. } = self.decoded;
        let s3 = member.configured_snapshots().and_then(|snapshots| snapshots.s3.as_ref());
        match run_test(host, self.decoded, s3.and_then(|s3| s3.secret_key_to_write(layout, observed))).await? {
            TestResult::Passed(earlier_snapshot) => Ok(earlier_snapshot),
            TestResult::Failed(why) => Err(MemberApplyError::SnapshotScheduleBlocked {
                server: self.decoded.member.server.clone(),
                setting: FaultySnapshotSetting::Bucket,
                why,
            }),
        }
    }

    /// Tests the bucket that the server has got. Returns why the test failed, or did not finish.
    pub(in crate::backend::etcd::member) async fn test_installed_bucket(&self, host: &Host) -> Option<String> {
        match run_test(host, self.decoded, None).await {
            Ok(TestResult::Passed(_)) => None,
            Ok(TestResult::Failed(why)) => Some(why),
            Err(error) => Some(error.to_string()),
        }
    }
}
