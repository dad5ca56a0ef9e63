//! The script that writes a member's files and starts it.

use std::time::Duration;

use super::plan::InstallPlan;
use crate::backend::etcd::member::apply_context::MemberApplyContext;
use crate::backend::etcd::member::errors::MemberApplyError;
use crate::backend::etcd::member::observation::ObservedMemberServer;
use crate::backend::etcd::member::parts::{InstallStage, configuration};
use crate::backend::etcd::member::{CREATE_USER_AND_DIRS_SCRIPT, DecodedMember, PREPARE_DATA_DIR_SCRIPT, binary};
use crate::backend::etcd::temporary_etcd::{self, RestoredData};
use crate::core::membership::member::StartMode;
use crate::core::topology::raft_timing;
use crate::etcd::restore::{self, RESTORE_DATA_FUNCTION, RestoreInstructions, snapshot_upload_dir};
use crate::etcd::wal::HAS_WAL_FUNCTION;
use crate::fleet::members::survey::Survey;
use crate::fleet::servers::parallel::root_only_one_line_file;
use crate::fleet::shell_fragments::{BINARY_OWNERSHIP_FUNCTIONS, START_MEMBER_SCRIPT};
use crate::host::{Host, MOUNT_FUNCTIONS, PRIVILEGE_FUNCTIONS, Script, ShellFragment};

/// The margin for how much longer etcd may take to start on one server than on another.
const STARTUP_TIME_VARIATION: Duration = Duration::from_millis(50);

/// The longest time that initial members wait so that the first one starts before them.
const MAX_BOOTSTRAP_START_DELAY: Duration = Duration::from_secs(1);

const RESTORE_SNAPSHOT_SCRIPT: ShellFragment = ShellFragment::commands(
    include_str!("restore.sh"),
    &[PRIVILEGE_FUNCTIONS, RESTORE_DATA_FUNCTION, HAS_WAL_FUNCTION],
);

const STAGE_SNAPSHOT_SCRIPT: ShellFragment = ShellFragment::commands(
    "alone_on \"restoring-$cluster\" 600; lend_snapshot \"$snapshot\"; restore_data \"$snapshot\"; exec 9>&-",
    &[PRIVILEGE_FUNCTIONS, RESTORE_DATA_FUNCTION],
);

pub(super) struct InstallScript<'a, 'b> {
    pub context: &'a MemberApplyContext<'b>,
    /// `None` if the files stay as they are.
    pub plan: Option<&'a InstallPlan>,
    pub observed: &'a ObservedMemberServer,
    pub start: StartMode,
}

impl InstallScript<'_, '_> {
    /// Builds the script. A join needs the `survey`, which has the current members.
    pub(super) fn build(&self, survey: Option<&Survey>) -> Result<Script, MemberApplyError> {
        let add_parts = |script, stage| self.context.add_part_steps(script, self.plan, self.observed, stage);
        let restore = self.restore_instructions();

        let mut script = self.add_file_steps(self.prepare_directories())?;
        script = add_parts(script, InstallStage::BeforeStartPermit)?;
        if let (StartMode::Join, Some(survey)) = (self.start, survey) {
            script = self.add_join_permit_steps(script, survey)?;
        }
        if let Some(instructions) = restore {
            script = self
                .set_restore_variables(script, instructions)?
                .set_flag("is_staged", self.rollback_with_leases().is_some())
                .include(RESTORE_SNAPSHOT_SCRIPT);
        }

        script = add_parts(script, InstallStage::BeforeStart)?;
        script = self.add_enable_steps(script);
        if self.start != StartMode::KeepRunning {
            script = self.add_start_steps(script)?;
        }
        script = add_parts(script, InstallStage::AfterStart)?;
        script = self.context.add_hosts_file_watcher_steps(script);

        if self.start == StartMode::Restart {
            script = script.line("remove_unused \"$before\"");
        }
        if restore.is_some() || self.start == StartMode::Join {
            script = script
                .set("folder", snapshot_upload_dir(self.context.decoded.topology.cluster_name()))
                .include(MOUNT_FUNCTIONS)
                .line("delete_trees \"$folder\"; rmdir /var/lib/etcd-restore 2>/dev/null || true");
        }
        Ok(script)
    }

    fn restore_instructions(&self) -> Option<&RestoreInstructions> {
        self.observed.permit.restore.as_ref().filter(|_| self.start == StartMode::Bootstrap)
    }

    fn rollback_with_leases(&self) -> Option<&RestoreInstructions> {
        let has_leases = self.observed.permit.has_restored_leases;
        self.restore_instructions().filter(|instructions| instructions.starts_as_only_member && has_leases)
    }

    /// Restores the snapshot of a rollback next to the member's data, and revokes its leases there, if it has any. The
    /// script then only puts that data in place.
    pub(super) async fn stage_rollback_without_leases(&self, host: &Host) -> Result<(), MemberApplyError> {
        let Some(instructions) = self.rollback_with_leases() else { return Ok(()) };
        let DecodedMember { member, layout, version, .. } = self.context.decoded;
        let stage = self.set_restore_variables(self.prepare_directories(), instructions)?;
        host.run_checked(&stage.include(STAGE_SNAPSHOT_SCRIPT)).await?;

        let leases = self.context.read_restored_leases(host).await?;
        let variables = Script::new(temporary_etcd::START_TITLE)
            .set("data", layout.data_dir().as_str())
            .set("user", layout.system_user_name())
            .set("binary", binary::executable_path(member, version, self.observed)?.as_str());
        let restored_data = RestoredData { host, cluster: layout.cluster(), server: &member.server };
        Ok(restored_data.revoke_leases(variables, &leases).await?)
    }

    fn prepare_directories(&self) -> Script {
        let layout = &self.context.decoded.layout;
        let is_down = matches!(self.start, StartMode::ResumeWithData | StartMode::ResumeWithOldFiles);
        Script::new("installing the member")
            .with_fixed_timeout(self.context.time_remaining())
            .set("data", layout.data_dir().as_str())
            .set("user", layout.system_user_name())
            .set("directory", layout.etc_dir().as_str())
            .set("pki", layout.pki_dir().as_str())
            .set("unit", layout.unit_name())
            .set_flag("is_down", is_down)
            .include(MOUNT_FUNCTIONS)
            .include(CREATE_USER_AND_DIRS_SCRIPT)
            .include(PREPARE_DATA_DIR_SCRIPT)
    }

    fn add_file_steps(&self, mut script: Script) -> Result<Script, MemberApplyError> {
        let layout = &self.context.decoded.layout;
        let restart_marker = root_only_one_line_file(layout.restart_pending_marker().to_string(), "");
        let checks_config = self.context.needs_config_check(self.start);
        if let Some(plan) = self.plan {
            // The check writes the certificates, so the marker has to precede it.
            if self.needs_restart_marker() && plan.changes_cas_or_revocations() {
                script = script.write_file(&restart_marker);
            }
            if checks_config {
                script = self.context.add_config_check_steps(script, plan, self.observed)?;
            }
        }
        script = self.add_ownership_steps(script);
        if self.needs_restart_marker() {
            script = script.write_file(&restart_marker);
        }
        for file in self.plan.iter().flat_map(|plan| &plan.files) {
            let is_written_by_check = checks_config && layout.is_pki_file(&file.path);
            if !is_written_by_check {
                script = file.add_write_steps(script, layout);
            }
        }
        Ok(script)
    }

    /// With the marker, the next run knows that a restart is still due if this one is interrupted between the files
    /// and the start, even if the server has started the member in the meantime.
    fn needs_restart_marker(&self) -> bool {
        match self.start {
            StartMode::Restart => true,
            StartMode::Bootstrap | StartMode::Join | StartMode::ResumeWithData => self.plan.is_some(),
            _ => false,
        }
    }

    /// Records which Terraform object owns the member, and which binaries are the provider's.
    fn add_ownership_steps(&self, mut script: Script) -> Script {
        let DecodedMember { member, layout, .. } = self.context.decoded;
        if let Some(claim_file) = self.context.ownership_claim.claim_file_and_mark_written(layout.etc_dir().as_str()) {
            script = script.write_file(&claim_file);
        }
        if !matches!(self.start, StartMode::Bootstrap | StartMode::Join) {
            let previous_upload = self.context.expected_binary.previously_uploaded_binaries.as_ref();
            script = script.include(BINARY_OWNERSHIP_FUNCTIONS);
            script = binary::file_ownership::add_ownership_marker_steps(script, member, previous_upload);
        }
        if self.start == StartMode::Restart {
            script = script.line("before=$(binaries_of \"$unit\")");
        }
        script
    }

    fn add_join_permit_steps(&self, script: Script, survey: &Survey) -> Result<Script, MemberApplyError> {
        let DecodedMember { member, layout, .. } = self.context.decoded;
        let token = member.cluster.token();
        Ok(configuration::join_config_file(self.context.decoded, survey)?
            .add_write_steps(script, layout)
            .write_file(&root_only_one_line_file(format!("{}/token", layout.etc_dir()), token))
            .write_file(&root_only_one_line_file(layout.join_permit_file().to_string(), token)))
    }

    /// Makes the service start at boot.
    fn add_enable_steps(&self, script: Script) -> Script {
        let restarts_enabled_unit = self.start == StartMode::Restart && self.observed.service.is_enabled;
        script.set_flag("restarts_enabled", restarts_enabled_unit).line(include_str!("enable.sh"))
    }

    fn add_start_steps(&self, mut script: Script) -> Result<Script, MemberApplyError> {
        let decoded = self.context.decoded;
        let is_restart = self.start == StartMode::Restart;
        if self.start == StartMode::Bootstrap {
            script = script.line(format!("sleep {:.2}", self.bootstrap_start_delay().as_secs_f64()));
        }
        if self.restore_instructions().is_some_and(|instructions| !instructions.starts_as_only_member) {
            script = configuration::first_restored_start_file(decoded)?.add_write_steps(script, &decoded.layout);
        }
        Ok(script
            .set("pending", decoded.layout.restart_pending_marker().as_str())
            .set("verb", if is_restart { "restart" } else { "start" })
            .include(START_MEMBER_SCRIPT))
    }

    /// Sets what `restore_data` needs to restore the member's data from the snapshot on its server.
    fn set_restore_variables(
        &self,
        script: Script,
        instructions: &RestoreInstructions,
    ) -> Result<Script, MemberApplyError> {
        let DecodedMember { member, topology, version, .. } = self.context.decoded;
        if let Some(required) =
            instructions.min_etcd_minor_version.filter(|required| version.major_minor().1 < *required)
        {
            return Err(MemberApplyError::VersionOlderThanSnapshot {
                server: member.server.clone(),
                version: version.to_string(),
                required_minor_version: required,
            });
        }
        let executable = binary::executable_path(member, version, self.observed)?;
        let dir = executable.as_str().rsplit_once('/').map_or("", |(dir, _)| dir);
        // A rollback does not ask for the bump by name, and its plan has warned.
        let bumps = !instructions.starts_as_only_member || restore::can_bump_revision(version);
        let bump = instructions.bump_revision.filter(|_| bumps).map(|bump| bump.to_string());
        let initial_cluster = match instructions.starts_as_only_member {
            true => format!("{}={}", member.server, member.desired_peer_url(topology)?),
            false => topology.initial_cluster_with_stable_names(),
        };
        Ok(script
            .set("cluster", &member.cluster.name)
            .set("tool", format!("{dir}/{}", restore::restore_tool_name(version)))
            .set("snapshot", &instructions.snapshot_path)
            .set("bump", bump.unwrap_or_default())
            .set("name", &member.server)
            .set("peer_url", member.desired_peer_url(topology)?)
            .set("initial_cluster", initial_cluster)
            .set("token", &instructions.new_cluster_token))
    }

    /// Returns how long this initial member waits so that the first one starts before it.
    ///
    /// etcd asks every initial member, one after the other, whether the cluster already exists
    /// (`getClusterFromRemotePeers`). One that does not listen yet refuses at once, but one that listens and does not
    /// serve yet costs a second. The first member meets only refusals, and the others ask it first, since peer URLs are
    /// queried in order.
    fn bootstrap_start_delay(&self) -> Duration {
        let member = &self.context.decoded.member;
        let initial_members = member.remaining_initial_members();
        if initial_members.first() == Some(&member.server) {
            return Duration::ZERO;
        }
        let other_count = u32::try_from(initial_members.len().saturating_sub(1)).unwrap_or(u32::MAX);
        let cluster = &member.cluster;
        // A heartbeat is about a round trip.
        let heartbeat = cluster.heartbeat_interval.unwrap_or(raft_timing::ETCD_DEFAULT_TIMING.heartbeat_interval_ms);
        let measured =
            self.context.connections.cluster_session(cluster.token()).round_trip_measurements.max_round_trip();
        let round_trip = measured.unwrap_or(Duration::from_millis(heartbeat.into()));
        (round_trip.saturating_mul(other_count) + STARTUP_TIME_VARIATION).min(MAX_BOOTSTRAP_START_DELAY)
    }
}
