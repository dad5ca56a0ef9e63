//! Has the service for scheduled snapshots take one at once.

use std::time::Duration;

use super::apply_context::MemberApplyContext;
use super::errors::MemberApplyError;
use crate::etcd::scheduled_snapshots::service_name;
use crate::host::server_text_sanitizing::to_single_line;
use crate::host::{Host, RunError, Script};

/// The service has the same limit.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(3600);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

impl MemberApplyContext<'_> {
    fn snapshot_script(&self, title: &str) -> Script {
        Script::new(title).set("taker", service_name(self.decoded.layout.cluster()))
    }

    /// Does not wait for it. A refresh reports a failure.
    pub(super) async fn start_first_snapshot(&self, host: &Host) -> Result<(), RunError> {
        let script = self.snapshot_script("starting the first snapshot").line("service_begin start \"$taker\"");
        host.run_checked(&script).await.map(drop)
    }

    /// Returns `false` on a server that has no such service yet.
    pub(super) async fn take_snapshot_before_upgrade(&self, host: &Host) -> Result<bool, MemberApplyError> {
        let script = self.snapshot_script("taking a snapshot before the upgrade");
        let script = script.with_fixed_timeout(SNAPSHOT_TIMEOUT).line(include_str!("snapshot_now.sh"));
        let mut run = Box::pin(host.run_checked(&script));
        // The other members wait for their turn meanwhile.
        let output = loop {
            self.deadline.record_progress();
            if let Ok(output) = tokio::time::timeout(PROGRESS_INTERVAL, &mut run).await {
                break output?;
            }
        };
        match output.value("failed") {
            None => Ok(output.value("taken").is_some()),
            Some(why) => Err(MemberApplyError::NoSnapshotBeforeUpgrade {
                server: self.decoded.member.server.clone(),
                why: to_single_line(why),
            }),
        }
    }
}
