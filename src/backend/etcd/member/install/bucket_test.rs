//! Tests that a server can write to its bucket. If a failure is no error, the test waits until the member runs, so that
//! a silent store does not delay a repair.

use crate::backend::etcd::member::DecodedMember;
use crate::backend::etcd::member::apply_context::MemberApplyContext;
use crate::backend::etcd::member::errors::MemberApplyError;
use crate::backend::etcd::member::observation::ObservedMemberServer;
use crate::backend::etcd::member::observation::timers::FaultySnapshotSetting;
use crate::backend::etcd::member::parts::scheduled_snapshots::bucket_files_change;
use crate::core::membership::member::bucket_test::BucketSetup;
use crate::core::membership::member::{MemberServiceState, StartMode};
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
    let Some(s3) = member.snapshots.as_ref().and_then(|snapshots| snapshots.s3.as_ref()) else {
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
    /// Tests the bucket, or postpones the test, if the server is about to get new files for it.
    pub(super) async fn test_bucket_if_required(
        &self,
        host: &Host,
        observed: &ObservedMemberServer,
        start: StartMode,
    ) -> Result<(), MemberApplyError> {
        if !bucket_files_change(self.decoded, observed)? {
            return Ok(());
        }
        let setup = BucketSetup {
            start,
            restores_snapshot: observed.permit.restore.is_some(),
            member_is_running: observed.service.state == MemberServiceState::Running
                && !observed.service.is_crash_looping,
            is_planned_change: self.plan_changes_bucket,
        };
        if !setup.requires_working_bucket() {
            self.postponed_bucket_test.get_or_init(|| ());
            return Ok(());
        }
        let DecodedMember { member, layout, .. } = self.decoded;
        let s3 = member.snapshots.as_ref().and_then(|snapshots| snapshots.s3.as_ref());
        match run_test(host, self.decoded, s3.and_then(|s3| s3.secret_key_to_write(layout, observed))).await? {
            TestResult::Passed(Some(url)) if start == StartMode::Bootstrap => {
                self.earlier_cluster_snapshot_url.get_or_init(|| url);
                Ok(())
            }
            TestResult::Passed(_) => Ok(()),
            TestResult::Failed(why) => Err(MemberApplyError::SnapshotScheduleBlocked {
                server: self.decoded.member.server.clone(),
                setting: FaultySnapshotSetting::Bucket,
                why,
            }),
        }
    }

    /// Runs the test of the bucket if it was postponed. Returns why it failed, or did not finish.
    pub(in crate::backend::etcd::member) async fn run_postponed_bucket_test(&self, host: &Host) -> Option<String> {
        self.postponed_bucket_test.get()?;
        match run_test(host, self.decoded, None).await {
            Ok(TestResult::Passed(_)) => None,
            Ok(TestResult::Failed(why)) => Some(why),
            Err(error) => Some(error.to_string()),
        }
    }
}
