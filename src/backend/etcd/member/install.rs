//! A member's desired files, and the script that installs them.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::apply_context::MemberApplyContext;
use super::binary::{self, BinaryError};
use super::desired_file::{CertificateFiles, DesiredFile};
use super::errors::MemberApplyError;
use super::observation::{self, ObservedMemberServer};
use super::observe::{self, ObserveOptions};
use super::parts::{
    self, ApplyOnlyInputs, InstallStage, MEMBER_PARTS, MemberPart, PartContext, certificates, configuration,
    scheduled_snapshots,
};
use crate::backend::etcd::member::{CREATE_USER_AND_DIRS_SCRIPT, PREPARE_DATA_DIR_SCRIPT};
use crate::core::membership::member::{MemberServiceState, StartMode};
use crate::core::membership::restart_reason::RestartReason;
use crate::core::topology::raft_timing;
use crate::etcd::config::dry_run;
use crate::etcd::restore::{self, RESTORE_DATA_FUNCTION, RestoreInstructions, snapshot_upload_dir};
use crate::etcd::wal::HAS_WAL_FUNCTION;
use crate::fleet::members::survey::{QUERY_TIMEOUT, Survey};
use crate::fleet::servers::parallel::root_only_one_line_file;
use crate::fleet::shell_fragments::{BINARY_OWNERSHIP_FUNCTIONS, START_MEMBER_SCRIPT};
use crate::host::hosts_file::restore_watcher;
use crate::host::{
    Host, MOUNT_FUNCTIONS, PRIVILEGE_FUNCTIONS, RunError, Script, ScriptOutput, ShellFragment, server_text_sanitizing,
};

/// The margin for how much longer etcd may take to start on one server than on another.
const STARTUP_TIME_VARIATION: Duration = Duration::from_millis(50);
/// The longest time that initial members wait so that the first one starts before them.
const MAX_BOOTSTRAP_START_DELAY: Duration = Duration::from_secs(1);
const RESTORE_SNAPSHOT_SCRIPT: ShellFragment = ShellFragment::commands(
    include_str!("restore.sh"),
    &[PRIVILEGE_FUNCTIONS, RESTORE_DATA_FUNCTION, HAS_WAL_FUNCTION],
);

/// The server's desired state, and its differences from the observed state.
pub(super) struct InstallPlan {
    pub(super) files: Vec<DesiredFile>,
    pub(super) certificates: CertificateFiles,
    pub(super) rendered_etcd_config: String,
    /// The parts whose script steps have to run.
    parts_needing_steps: Vec<&'static dyn MemberPart>,
    pub(super) is_up_to_date: bool,
    pub(super) restart_reasons: BTreeSet<RestartReason>,
}

impl InstallPlan {
    /// Whether certificates have expired that can be renewed without a change of the trusted CAs.
    pub(super) fn has_renewable_expired_certs(&self) -> bool {
        !self.restart_reasons.contains(&RestartReason::TrustedCasChanged)
            && !self.certificates.files_replacing_expired_certs.is_empty()
    }

    pub(super) fn changes_configuration(&self) -> bool {
        self.restart_reasons.contains(&RestartReason::ConfigurationChanged)
    }

    /// Whether the trusted CAs or the revoked certificates change.
    fn changes_cas_or_revocations(&self) -> bool {
        self.restart_reasons.contains(&RestartReason::TrustedCasChanged)
            || self.restart_reasons.contains(&RestartReason::RevokedCertificates)
    }
}

impl MemberApplyContext<'_> {
    pub(crate) async fn observe(&self, host: &Host) -> Result<ObservedMemberServer, RunError> {
        let look = ObserveOptions {
            binary_location: &binary::configured_binary_location(self.member, self.version),
            may_skip_binary_checksum: !self.expected_binary.has_checksum(),
            checksum_files: true,
            check_ports_in_use: true,
            borrow_client_certificate: false,
            check_install_blockers: true,
            read_member_id_from_wal: self.may_have_another_members_data,
            check_incoming_peer_connections: false,
        };
        let mut observed = observe::observe(host, self.member, self.layout, look).await?;
        if observed.executable_was_replaced {
            // Boxed: otherwise this future is part of every step's future, and those get too large for a thread's
            // stack.
            observed.running_version = Box::pin(self.running_version()).await;
        }
        Ok(observed)
    }

    /// Queries the version that the running member reports. `None` if it does not respond.
    pub(super) async fn running_version(&self) -> Option<String> {
        let (_, status) = self
            .etcd_client()
            .ok()?
            .query_status(&self.member.server, QUERY_TIMEOUT)
            .await
            .ok()?;
        Some(status.version)
    }

    /// Compares the server's desired state with the observed one.
    pub(super) fn plan_install(&self, observed: &ObservedMemberServer) -> Result<InstallPlan, MemberApplyError> {
        self.plan_install_with_extra_peer_cert_hosts(observed, &[])
    }

    /// Compares the server's desired state with the observed one, for a member whose peer certificate must also be
    /// valid for `hosts`.
    pub(super) fn plan_install_with_extra_peer_cert_hosts(
        &self,
        observed: &ObservedMemberServer,
        hosts: &[String],
    ) -> Result<InstallPlan, MemberApplyError> {
        // An installed member can still be changed. Its refresh warns.
        if let Some(tmpfiles_rule) = observed
            .tmpfiles_lockout_rule
            .clone()
            .filter(|_| observed.config_file_contents.is_none() || observed.inaccessible_path_message.is_some())
        {
            let server = self.member.server.clone();
            return Err(MemberApplyError::PermissionsResetAtBoot {
                server,
                tmpfiles_rule,
                is_already_inaccessible: observed.inaccessible_path_message.is_some(),
            });
        }
        if let Some(closed) = &observed.inaccessible_path_message {
            return Err(MemberApplyError::PathInaccessible {
                server: self.member.server.clone(),
                problem_and_remedy: server_text_sanitizing::to_single_line(closed),
            });
        }
        binary::check_binary_is_safe_to_run(self.member, self.version, observed)?;
        let rendered_etcd_config = configuration::render_configs(self.decoded_member)?.for_normal_start;
        let certificates = certificates::issue_certificates(self.decoded_member, self.ca_keys, observed, hosts)?;
        let mut files = Vec::new();
        let mut parts_needing_steps = Vec::new();
        let mut restart_reasons = BTreeSet::from_iter(
            observed
                .restart_pending
                .then_some(RestartReason::InterruptedBeforeRestart),
        );
        for part in MEMBER_PARTS {
            let found = part.compare_with_desired(self.part_context(observed, &certificates))?;
            restart_reasons.extend(
                found
                    .restart_reason
                    .into_iter()
                    .chain(parts::restart_reasons_for_drift(self.layout, found.drift.kinds())),
            );
            files.extend(found.desired_files);
            parts_needing_steps.extend(found.needs_install_steps.then_some(part));
        }
        if self.plan_promised_no_restart
            && observed.service_state == MemberServiceState::Running
            && !observed.restart_pending
            && !restart_reasons.is_empty()
        {
            let reasons = restart_reasons.into_iter().collect();
            return Err(MemberApplyError::UnplannedRestartNeeded(
                self.member.server.clone(),
                reasons,
            ));
        }
        Ok(InstallPlan {
            is_up_to_date: parts_needing_steps.is_empty() && files.iter().all(|file| file.is_up_to_date(observed)),
            files,
            certificates,
            rendered_etcd_config,
            parts_needing_steps,
            restart_reasons,
        })
    }

    fn part_context<'s>(
        &'s self,
        observed: &'s ObservedMemberServer,
        certificates: &'s CertificateFiles,
    ) -> PartContext<'s> {
        let expected_binary = &self.expected_binary;
        PartContext {
            decoded_member: self.decoded_member,
            observed,
            apply_only_inputs: Some(ApplyOnlyInputs {
                expected_binary,
                certificates,
            }),
        }
    }

    /// Extends a script with the steps that the differing parts take at this stage.
    fn add_part_steps(
        &self,
        script: Script,
        plan: Option<&InstallPlan>,
        observed: &ObservedMemberServer,
        stage: InstallStage,
    ) -> Result<Script, MemberApplyError> {
        let Some(plan) = plan else { return Ok(script) };
        let mut parts = plan
            .parts_needing_steps
            .iter()
            .filter(|part| part.install_stage() == stage);
        parts.try_fold(script, |script, part| {
            tracing::debug!(attributes = ?part.terraform_attributes_used(), "a part of the member differs");
            part.add_install_steps(script, self.part_context(observed, &plan.certificates))
        })
    }

    /// Extends a script so that it starts the watcher that keeps the cluster's names in `/etc/hosts`, whatever else
    /// writes that file.
    pub(super) fn add_hosts_file_watcher_steps(&self, script: Script) -> Script {
        restore_watcher::add_steps_to_start_watcher(script, self.topology, &self.member.server)
    }

    /// Replaces the expired certificates on the server, and returns a new observation. This needs no restart, since
    /// etcd reads them at each handshake.
    pub(super) async fn renew_expired_certificates(
        &self,
        host: &Host,
        plan: &InstallPlan,
    ) -> Result<ObservedMemberServer, MemberApplyError> {
        tracing::info!(
            server = self.member.server,
            "certificates have expired: new ones are installed first"
        );
        let mut script = Script::new("renewing certificates that have expired");
        for file in &plan.certificates.files_replacing_expired_certs {
            script = file.add_write_steps(script, self.layout);
        }
        host.run_checked(&script).await?;
        Ok(self.observe(host).await?)
    }

    /// Uploads the binaries to a server of this cluster before the member takes its turn. Returns the time that took,
    /// which does not count against `timeouts`: on a slow line it would exceed them.
    pub(super) async fn upload_binaries_and_measure_time(&self, host: &Host) -> Result<Duration, MemberApplyError> {
        if self.member.binary.as_ref().is_none_or(|binary| binary.upload.is_none()) {
            return Ok(Duration::ZERO);
        }
        let began = Instant::now();
        let observed = self.observe(host).await?;
        if observed.cluster_token.as_deref() == Some(self.member.cluster.token())
            && self.expected_binary.needs_install(self.version, &observed)
        {
            binary::install_binaries(
                host,
                self.member,
                self.version,
                &observed,
                &self.expected_binary,
                self.time_remaining(),
            )
            .await?;
        }
        Ok(began.elapsed())
    }

    /// Installs etcd's binaries if the server lacks the right ones, and returns an up-to-date observation.
    pub(super) async fn ensure_binaries_installed(
        &self,
        host: &Host,
        observed: &ObservedMemberServer,
    ) -> Result<ObservedMemberServer, MemberApplyError> {
        let bring = self.expected_binary.needs_install(self.version, observed);
        if bring {
            binary::install_binaries(
                host,
                self.member,
                self.version,
                observed,
                &self.expected_binary,
                self.time_remaining(),
            )
            .await?;
        }
        // The unit names the executable, whose path may be known only now. A process is also compared with the binary
        // that is installed now.
        match observed.binary_version.is_none() || bring {
            true => Ok(self.observe(host).await?),
            false => Ok(observed.clone()),
        }
    }

    /// Writes the member's files and starts or restarts etcd as `start` says, in one script. Returns the observation
    /// after that.
    pub(super) async fn install_and_start(
        &self,
        host: &Host,
        plan: &InstallPlan,
        observed: &ObservedMemberServer,
        start: StartMode,
        survey: Option<&Survey>,
    ) -> Result<ObservedMemberServer, MemberApplyError> {
        let as_it_is = start == StartMode::ResumeWithOldFiles;
        if !as_it_is {
            let earlier =
                scheduled_snapshots::test_bucket_and_find_older_snapshot(host, self.decoded_member, observed).await?;
            if let Some(file) = earlier.filter(|_| start == StartMode::Bootstrap) {
                self.earlier_cluster_snapshot_url.get_or_init(|| file);
            }
        }
        let observed = &match as_it_is {
            true if observed.binary_version.is_none() => self.observe(host).await?,
            true => observed.clone(),
            false => self.ensure_binaries_installed(host, observed).await?,
        };
        let unchanged = plan.is_up_to_date || as_it_is;
        let plan = if unchanged {
            None
        } else {
            Some(self.plan_install(observed)?)
        };
        let is_down = matches!(start, StartMode::ResumeWithData | StartMode::ResumeWithOldFiles);
        let mut script = Script::new("installing the member").with_fixed_timeout(self.time_remaining());
        script = script
            .set("data", self.layout.data_dir().as_str())
            .set("user", self.layout.system_user_name())
            .set("directory", self.layout.etc_dir().as_str())
            .set("pki", self.layout.pki_dir().as_str())
            .set("unit", self.layout.unit_name())
            .set("is_down", if is_down { "yes" } else { "" })
            .include(MOUNT_FUNCTIONS)
            .include(CREATE_USER_AND_DIRS_SCRIPT)
            .include(PREPARE_DATA_DIR_SCRIPT);
        // With the marker, the next run knows that a restart is still due if this one is interrupted between the files
        // and the start, even if the server has started the member in the meantime.
        let starts = matches!(
            start,
            StartMode::Bootstrap | StartMode::Join | StartMode::ResumeWithData
        );
        let marks = start == StartMode::Restart || (starts && plan.is_some());
        // A new member whose options and CAs are all the provider's has nothing that etcd could refuse.
        let is_new = matches!(start, StartMode::Bootstrap | StartMode::Join);
        let tls = self.member.cluster.tls.as_ref();
        let given = tls.is_some_and(|tls| {
            tls.peer_ca_certificate.is_some() || tls.client_ca_certificate.is_some() || tls.revoked.is_some()
        });
        let asks = start != StartMode::KeepRunning && (!is_new || given || self.member.config.is_some());
        let pending = root_only_one_line_file(self.layout.restart_pending_marker().to_string(), "");
        if let Some(plan) = plan.as_ref().filter(|_| start != StartMode::KeepRunning) {
            if marks && plan.changes_cas_or_revocations() {
                script = script.write_file(&pending);
            }
            if asks {
                script = self.add_config_check_steps(script, plan, observed)?;
            }
        }
        if let Some(file) = self
            .ownership_claim
            .claim_file_and_mark_written(self.layout.etc_dir().as_str())
        {
            script = script.write_file(&file);
        }
        if !is_new {
            script = script.include(BINARY_OWNERSHIP_FUNCTIONS);
            script = binary::file_ownership::add_ownership_marker_steps(
                script,
                self.member,
                self.expected_binary.previously_uploaded_binaries.as_ref(),
            );
        }
        if start == StartMode::Restart {
            script = script.line("before=$(binaries_of \"$unit\")");
        }
        if marks {
            script = script.write_file(&pending);
        }
        // The files that etcd checked the configuration with are already written.
        let is_there = |file: &&DesiredFile| asks && self.layout.is_pki_file(&file.path);
        for file in plan.iter().flat_map(|plan| &plan.files).filter(|file| !is_there(file)) {
            script = file.add_write_steps(script, self.layout);
        }
        script = self.add_part_steps(script, plan.as_ref(), observed, InstallStage::BeforeStartPermit)?;
        if let (StartMode::Join, Some(survey)) = (start, survey) {
            let joining = configuration::join_config_file(self.decoded_member, survey)?;
            script = joining.add_write_steps(script, self.layout);
            let token = self.member.cluster.token();
            for path in [
                format!("{}/token", self.layout.etc_dir()),
                self.layout.join_permit_file().to_string(),
            ] {
                script = script.write_file(&root_only_one_line_file(path, token));
            }
        }
        let restores = match &observed.restore_instructions {
            Some(order) if start == StartMode::Bootstrap => Some(order),
            _ => None,
        };
        if let Some(order) = restores {
            script = self.add_snapshot_restore_steps(script, order, observed)?;
        }
        script = self.add_part_steps(script, plan.as_ref(), observed, InstallStage::BeforeStart)?;
        let restarts_enabled = start == StartMode::Restart && observed.service_is_enabled;
        script = script.set("restarts_enabled", if restarts_enabled { "yes" } else { "" });
        script = script.line(include_str!("enable.sh"));
        if start == StartMode::Bootstrap {
            script = script.line(format!("sleep {:.2}", self.bootstrap_start_delay().as_secs_f64()));
        }
        if start != StartMode::KeepRunning {
            script = script
                .set("pending", self.layout.restart_pending_marker().as_str())
                .set(
                    "verb",
                    if start == StartMode::Restart {
                        "restart"
                    } else {
                        "start"
                    },
                )
                .include(START_MEMBER_SCRIPT);
        }
        script = self.add_part_steps(script, plan.as_ref(), observed, InstallStage::AfterStart)?;
        script = self.add_hosts_file_watcher_steps(script);
        if start == StartMode::Restart {
            script = script.line("remove_unused \"$before\"");
        }
        if restores.is_some() || start == StartMode::Join {
            script = script
                .set("folder", snapshot_upload_dir(self.topology.cluster_name()))
                .include(MOUNT_FUNCTIONS)
                .line("delete_trees \"$folder\"; rmdir /var/lib/etcd-restore 2>/dev/null || true");
        }
        // The ports are the member's own now, and the binary is what it was.
        let after = self.run_install_script_and_observe(host, script, observed).await?;
        // The process was not restarted, so it still runs the same binary.
        let running_binary_checksum = observed
            .running_binary_checksum
            .clone()
            .filter(|_| start == StartMode::KeepRunning);
        Ok(ObservedMemberServer {
            running_binary_checksum,
            ..after
        })
    }

    /// Runs a script that installs the member, and observes its files in the same round trip.
    pub(super) async fn run_install_script_and_observe(
        &self,
        host: &Host,
        script: Script,
        observed: &ObservedMemberServer,
    ) -> Result<ObservedMemberServer, MemberApplyError> {
        // The checksum of a new member's binary is computed now, while etcd elects a leader.
        let binary = match observed.binary_checksum {
            None => binary::configured_binary_location(self.member, self.version),
            Some(_) => String::new(),
        };
        let look = ObserveOptions {
            binary_location: &binary,
            checksum_files: true,
            ..ObserveOptions::default()
        };
        let script = observe::add_observe_steps(script, self.member, self.layout, look);
        let output = host.run_checked(&script).await?;
        self.check_config_was_accepted(&output)?;
        Ok(observation::parse_observation(&output).with_binary_info_from(observed))
    }

    /// Extends a script so that etcd checks the desired configuration, and the script ends if etcd rejects it. Only the
    /// certificate files are written before that: the check reads them, and a running member accepts them as they are.
    pub(super) fn add_config_check_steps(
        &self,
        mut script: Script,
        plan: &InstallPlan,
        observed: &ObservedMemberServer,
    ) -> Result<Script, MemberApplyError> {
        let trust = |file: &&DesiredFile| self.layout.is_pki_file(&file.path);
        for file in plan.files.iter().filter(trust) {
            script = file.add_write_steps(script, self.layout);
        }
        let file = DesiredFile {
            path: self.layout.dry_run_config_file().to_string(),
            mode: 0o640,
            contents: dry_run::to_dry_run_configuration(&plan.rendered_etcd_config).into(),
        };
        let arch = binary::server_arch(&self.member.server, observed)?;
        let script = script
            .set("check", &file.path)
            .set(
                "program",
                binary::executable_path(self.member, self.version, observed)?.as_str(),
            )
            .set("arch", arch.to_string())
            .include(dry_run::DRY_RUN_FUNCTIONS);
        let script = file.add_write_steps(script, self.layout);
        Ok(script.line("if ! ask_etcd; then rm -f \"$check\"; exit 0; fi\nrm -f \"$check\""))
    }

    /// Reads the result of etcd's configuration check from a script's output.
    ///
    /// # Errors
    ///
    /// If etcd could not be run, or rejected the configuration.
    pub(super) fn check_config_was_accepted(&self, output: &ScriptOutput) -> Result<(), MemberApplyError> {
        if let Some(why) = dry_run::error_if_etcd_could_not_run(output) {
            return Err(MemberApplyError::BinaryInstallOrCheckFailed(
                BinaryError::NotExecutable {
                    server: self.member.server.clone(),
                    user: self.layout.system_user_name().to_owned(),
                    path: binary::configured_binary_location(self.member, self.version),
                    why: server_text_sanitizing::to_single_line(&why),
                },
            ));
        }
        let refused = |cause: String| MemberApplyError::ConfigurationRejected {
            server: self.member.server.clone(),
            version: self.version.to_string(),
            cause: server_text_sanitizing::to_single_line(&cause),
        };
        dry_run::error_if_etcd_refused_config(output).map_or(Ok(()), |cause| Err(refused(cause)))
    }

    /// Extends a script so that it restores the member's data from the snapshot on its server, unless an earlier run
    /// did.
    fn add_snapshot_restore_steps(
        &self,
        script: Script,
        order: &RestoreInstructions,
        observed: &ObservedMemberServer,
    ) -> Result<Script, MemberApplyError> {
        if let Some(needs) = order
            .min_etcd_minor_version
            .filter(|needs| self.version.major_minor().1 < *needs)
        {
            return Err(MemberApplyError::VersionOlderThanSnapshot {
                server: self.member.server.clone(),
                version: self.version.to_string(),
                required_minor_version: needs,
            });
        }
        let executable = binary::executable_path(self.member, self.version, observed)?;
        let dir = executable.as_str().rsplit_once('/').map_or("", |(dir, _)| dir);
        // A rollback does not ask for the bump by name, and its plan has warned.
        let bumps = !order.starts_as_only_member || restore::can_bump_revision(self.version);
        let bump = order.bump_revision.filter(|_| bumps).map(|bump| bump.to_string());
        let initial_cluster = match order.starts_as_only_member {
            true => format!("{}={}", self.member.server, self.own_peer_url()?),
            false => self.topology.initial_cluster_with_stable_names(),
        };
        Ok(script
            .set("cluster", &self.member.cluster.name)
            .set("tool", format!("{dir}/{}", restore::restore_tool_name(self.version)))
            .set("snapshot", &order.snapshot_path)
            .set("bump", bump.unwrap_or_default())
            .set("name", &self.member.server)
            .set("peer_url", self.own_peer_url()?)
            .set("initial_cluster", initial_cluster)
            .set("token", &order.new_cluster_token)
            .include(RESTORE_SNAPSHOT_SCRIPT))
    }

    /// Returns how long this initial member waits so that the first one starts before it.
    ///
    /// etcd asks every initial member, one after the other, whether the cluster already exists
    /// (`getClusterFromRemotePeers`). One that does not listen yet refuses at once, but one that listens and does not
    /// serve yet costs a second. The first member meets only refusals, and the others ask it first, since peer URLs are
    /// queried in order.
    fn bootstrap_start_delay(&self) -> Duration {
        let initial_members: BTreeSet<String> = self.member.remaining_initial_members().into_iter().collect();
        if initial_members.first() == Some(&self.member.server) {
            return Duration::ZERO;
        }
        let others = u32::try_from(initial_members.len().saturating_sub(1)).unwrap_or(u32::MAX);
        let cluster = &self.member.cluster;
        // A heartbeat is about a round trip.
        let heartbeat = cluster
            .heartbeat_interval
            .unwrap_or(raft_timing::ETCD_DEFAULT_TIMING.heartbeat_interval_ms);
        let measured = self
            .connections
            .cluster_session(cluster.token())
            .round_trip_measurements
            .max_round_trip();
        let round_trip = measured.unwrap_or(Duration::from_millis(heartbeat.into()));
        (round_trip.saturating_mul(others) + STARTUP_TIME_VARIATION).min(MAX_BOOTSTRAP_START_DELAY)
    }
}

#[cfg(test)]
#[path = "install/tests.rs"]
mod tests;
