//! Entries in a member's log that the next version of etcd can't read.

use super::change::V2Search;
use crate::backend::etcd::member::apply_context::MemberApplyContext;
use crate::backend::etcd::member::desired_file::DesiredFile;
use crate::backend::etcd::member::errors::MemberApplyError;
use crate::backend::etcd::member::observation::ObservedMemberServer;
use crate::backend::etcd::member::parts::service_unit::start_guard_script_file;
use crate::etcd::version::{MinorVersion, Version};
use crate::fleet::servers::parallel::root_only_one_line_file;
use crate::fleet::shell_fragments::END_MEMBER_FUNCTION;
use crate::host::{Host, PRIVILEGE_FUNCTIONS, Script, ShellFragment};

const FIND_OLD_LOG_ENTRIES_SCRIPT: ShellFragment =
    ShellFragment::commands(include_str!("old_entries.sh"), &[PRIVILEGE_FUNCTIONS]);

impl MemberApplyContext<'_> {
    /// Whether the member's log has entries that the desired version of etcd can't read. 3.7 does not know the v2 API
    /// requests that a member up to 3.5 wrote when it started (its `apply.Apply` panics: "unmarshal should never
    /// fail").
    pub(crate) async fn has_pre_3_6_raft_log_entries(
        &self,
        host: &Host,
        observed: &ObservedMemberServer,
    ) -> Result<bool, MemberApplyError> {
        if self.decoded.version.nearest_known_minor() < MinorVersion::V3_7 {
            return Ok(false);
        }
        // If the member's version is unknown, the log decides.
        if let Some(reported) = self.version_inspector(host).reported_version(observed).await
            && Version::parse(&reported).map(|version| version.nearest_known_minor()) != Ok(MinorVersion::V3_6)
        {
            return Ok(false);
        }
        let script = Script::new("looking for old entries in the member's log")
            .with_fixed_timeout(self.time_remaining())
            .set("user", self.decoded.layout.system_user_name())
            .set("data", self.decoded.layout.data_dir().as_str())
            .include(FIND_OLD_LOG_ENTRIES_SCRIPT);
        Ok(host.run_checked(&script).await?.value("old-entries").is_some())
    }

    /// Restarts the member with a configuration that makes it write a raft snapshot at once, so that it never reads
    /// older log entries again. Returns the observation after that.
    pub(crate) async fn restart_to_force_raft_snapshot(
        &self,
        host: &Host,
        observed: &ObservedMemberServer,
    ) -> Result<ObservedMemberServer, MemberApplyError> {
        let layout = &self.decoded.layout;
        let config = observed.config_file_contents.as_deref().unwrap_or_default();
        let lines = config.lines().filter(|line| !line.starts_with("snapshot-count:"));
        let file = DesiredFile {
            path: layout.config_file_for_one_start().to_string(),
            mode: 0o640,
            contents: lines.chain(["snapshot-count: 1"]).map(|line| format!("{line}\n")).collect::<String>().into(),
        };
        let restart_marker = root_only_one_line_file(layout.restart_pending_marker().to_string(), "");
        let script = Script::new("having the member write a raft snapshot")
            .with_fixed_timeout(self.time_remaining())
            .set("unit", layout.unit_name())
            .set("data", layout.data_dir().as_str())
            .set("pending", layout.restart_pending_marker().as_str())
            .write_file(&restart_marker);
        let script = start_guard_script_file(layout).add_write_steps(script, layout);
        let script = file.add_write_steps(script, layout);
        host.run_checked(&script.include(END_MEMBER_FUNCTION).line(include_str!("snapshot.sh"))).await?;
        // This fails if the new snapshot has v2 keys.
        Box::pin(self.version_inspector(host).needs_raft_snapshot_for_v2_traces(observed, V2Search::FreshSnapshot))
            .await?;
        Ok(self.observe(host).await?)
    }
}
