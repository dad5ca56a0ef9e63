//! A member's desired files, and the script that installs them.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::apply_context::MemberApply;
use super::binary::{self, BinaryError};
use super::errors::MemberApplyError;
use super::file::{CertificateFiles, DesiredFile};
use super::observation::{self, ObservedMemberServer};
use super::observe::{self, ObserveOptions};
use super::parts::{
    self, ApplyInputs, InstallStage, MEMBER_PARTS, MemberPart, PartContext, certificates, configuration, snapshots,
};
use crate::backend::etcd::member::{CREATE_USER_AND_DIRS_SCRIPT, PREPARE_DATA_DIR_SCRIPT};
use crate::core::membership::member::{MemberServiceState, StartMode};
use crate::core::membership::restart_reason::RestartReason;
use crate::core::topology::timing;
use crate::etcd::config::dry_run;
use crate::etcd::restore::{self, RESTORE_DATA_FUNCTION, RestoreInstructions, snapshot_upload_dir};
use crate::etcd::wal::HAS_WAL_FUNCTION;
use crate::fleet::members::survey::{QUERY_TIMEOUT, Survey};
use crate::fleet::scripts::{BINARIES_FUNCTIONS, START_MEMBER_SCRIPT};
use crate::fleet::servers::parallel::root_only_file;
use crate::host::hosts_file::watcher;
use crate::host::{Fragment, Host, MOUNT_FUNCTIONS, Output, PRIVILEGE_FUNCTIONS, RunError, Script, remote_text};

/// How much longer a process may take to start on one server than on another.
const START_TIME_MARGIN: Duration = Duration::from_millis(50);
/// The longest that founders let the first one start before them.
const MAX_HEAD_START: Duration = Duration::from_secs(1);
const RESTORE_SNAPSHOT_SCRIPT: Fragment = Fragment::commands(
    include_str!("restore.sh"),
    &[PRIVILEGE_FUNCTIONS, RESTORE_DATA_FUNCTION, HAS_WAL_FUNCTION],
);

/// The server's desired state, and its differences from the observed state.
pub(super) struct InstallPlan {
    pub(super) files: Vec<DesiredFile>,
    pub(super) certificates: CertificateFiles,
    pub(super) configuration: String,
    /// The parts that need their steps.
    parts_needing_steps: Vec<&'static dyn MemberPart>,
    pub(super) is_up_to_date: bool,
    pub(super) restart_reasons: BTreeSet<RestartReason>,
}

impl InstallPlan {
    /// Whether certificates have ended that can be renewed by themselves.
    pub(super) fn has_renewable_expired_certs(&self) -> bool {
        !self.restart_reasons.contains(&RestartReason::TrustedCas)
            && !self.certificates.replacements_for_expired.is_empty()
    }

    pub(super) fn changes_configuration(&self) -> bool {
        self.restart_reasons.contains(&RestartReason::Configuration)
    }

    /// Whether other CAs are trusted, or other certificates revoked.
    fn changes_cas_or_revocations(&self) -> bool {
        self.restart_reasons.contains(&RestartReason::TrustedCas)
            || self.restart_reasons.contains(&RestartReason::RevokedCertificates)
    }
}

impl MemberApply<'_> {
    pub(crate) async fn observe(&self, host: &Host) -> Result<ObservedMemberServer, RunError> {
        let look = ObserveOptions {
            binary_location: &binary::configured_location(self.member, self.version),
            may_skip_binary_checksum: !self.expected_binary.has_checksum(),
            checksum_files: true,
            check_ports_in_use: true,
            borrow_certificate: false,
            checks_blockers: true,
            read_member_id_from_wal: self.may_have_copied_data,
            check_incoming_peers: false,
        };
        let mut seen = observe::observe(host, self.member, self.layout, look).await?;
        if seen.executable_was_replaced {
            // In a box: it is in every step's future otherwise, and those get too large for a thread's stack.
            seen.running_version = Box::pin(self.running_version()).await;
        }
        Ok(seen)
    }

    /// The version that the running member reports.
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
    pub(super) fn plan_install(&self, seen: &ObservedMemberServer) -> Result<InstallPlan, MemberApplyError> {
        self.plan_install_with_hosts(seen, &[])
    }

    /// The same for a member that is dialled at these hosts too: its certificate for peers carries them.
    pub(super) fn plan_install_with_hosts(
        &self,
        seen: &ObservedMemberServer,
        hosts: &[String],
    ) -> Result<InstallPlan, MemberApplyError> {
        // An installed member can still be changed. Its refresh warns.
        if let Some(tmpfiles_rule) = seen
            .tmpfiles_lockout_rule
            .clone()
            .filter(|_| seen.configuration.is_none() || seen.inaccessible_path_message.is_some())
        {
            let server = self.member.server.clone();
            return Err(MemberApplyError::PermissionsResetAtBoot {
                server,
                tmpfiles_rule,
                is_already_inaccessible: seen.inaccessible_path_message.is_some(),
            });
        }
        if let Some(closed) = &seen.inaccessible_path_message {
            return Err(MemberApplyError::PathInaccessible {
                server: self.member.server.clone(),
                problem_and_remedy: remote_text::to_single_line(closed),
            });
        }
        binary::check_binary_is_trusted(self.member, self.version, seen)?;
        let configuration = configuration::render_configs(self.decoded)?.normal;
        let certificates = certificates::issue_certificates(self.decoded, self.ca_keys, seen, hosts)?;
        let (mut files, mut parts_needing_steps) = (Vec::new(), Vec::new());
        let mut restart_reasons = BTreeSet::from_iter(seen.restart_pending.then_some(RestartReason::PendingRestart));
        for part in MEMBER_PARTS {
            let found = part.compare(self.part_context(seen, &certificates))?;
            restart_reasons.extend(
                found
                    .restart_reason
                    .into_iter()
                    .chain(parts::restart_reasons_for_drift(self.layout, found.drift.kinds())),
            );
            files.extend(found.files);
            parts_needing_steps.extend(found.needs_install_steps.then_some(part));
        }
        if self.plan_promised_no_restart
            && seen.service == MemberServiceState::Running
            && !seen.restart_pending
            && !restart_reasons.is_empty()
        {
            let reasons = restart_reasons.into_iter().collect();
            return Err(MemberApplyError::ChangedSincePlan(self.member.server.clone(), reasons));
        }
        Ok(InstallPlan {
            is_up_to_date: parts_needing_steps.is_empty() && files.iter().all(|file| file.is_up_to_date(seen)),
            files,
            certificates,
            configuration,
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
            decoded: self.decoded,
            observed,
            apply_inputs: Some(ApplyInputs {
                expected_binary,
                certificates,
            }),
        }
    }

    /// Appends the steps that the differing parts take at this stage.
    fn add_part_steps(
        &self,
        script: Script,
        plan: Option<&InstallPlan>,
        seen: &ObservedMemberServer,
        stage: InstallStage,
    ) -> Result<Script, MemberApplyError> {
        let Some(plan) = plan else { return Ok(script) };
        let mut parts = plan
            .parts_needing_steps
            .iter()
            .filter(|part| part.install_stage() == stage);
        parts.try_fold(script, |script, part| {
            tracing::debug!(attributes = ?part.source_attributes(), "a part of the member differs");
            part.add_install_steps(script, self.part_context(seen, &plan.certificates))
        })
    }

    /// Has the cluster's names kept in `/etc/hosts`, whatever else writes that file.
    pub(super) fn add_hosts_watcher_steps(&self, script: Script) -> Script {
        watcher::add_start_steps(script, self.topology, &self.member.server)
    }

    /// Brings new certificates into place in place of those that have ended: etcd reads them at each handshake.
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
        for file in &plan.certificates.replacements_for_expired {
            script = file.add_write_steps(script, self.layout);
        }
        host.run_checked(&script).await?;
        Ok(self.observe(host).await?)
    }

    /// Uploads the programs to a server of this cluster, before the member takes any turn. Returns the time for that, which is not the member's: on a
    /// slow line it takes longer than `timeouts` allows.
    pub(super) async fn upload_binaries_early(&self, host: &Host) -> Result<Duration, MemberApplyError> {
        if self.member.binary.as_ref().is_none_or(|binary| binary.upload.is_none()) {
            return Ok(Duration::ZERO);
        }
        let (began, seen) = (Instant::now(), self.observe(host).await?);
        if seen.cluster_token.as_deref() == Some(self.member.cluster.token())
            && self.expected_binary.needs_install(self.version, &seen)
        {
            binary::install_binaries(
                host,
                self.member,
                self.version,
                &seen,
                &self.expected_binary,
                self.time_remaining(),
            )
            .await?;
        }
        Ok(began.elapsed())
    }

    /// Brings etcd's programs if they are not there, and returns what is there then.
    pub(super) async fn ensure_binaries_installed(
        &self,
        host: &Host,
        seen: &ObservedMemberServer,
    ) -> Result<ObservedMemberServer, MemberApplyError> {
        let bring = self.expected_binary.needs_install(self.version, seen);
        if bring {
            binary::install_binaries(
                host,
                self.member,
                self.version,
                seen,
                &self.expected_binary,
                self.time_remaining(),
            )
            .await?;
        }
        // The unit names the executable, whose place may only be known now; and what is there now is what a process is compared with.
        match seen.binary_version.is_none() || bring {
            true => Ok(self.observe(host).await?),
            false => Ok(seen.clone()),
        }
    }

    /// Brings everything into place and starts etcd, in one script; returns what is there then.
    pub(super) async fn install_and_start(
        &self,
        host: &Host,
        plan: &InstallPlan,
        seen: &ObservedMemberServer,
        start: StartMode,
        survey: Option<&Survey>,
    ) -> Result<ObservedMemberServer, MemberApplyError> {
        let as_it_is = start == StartMode::WithOldFiles;
        if !as_it_is {
            let earlier = snapshots::test_bucket_if_changed(host, self.decoded, seen).await?;
            if let Some(file) = earlier.filter(|_| start == StartMode::Bootstrap) {
                self.earlier_cluster_snapshot.get_or_init(|| file);
            }
        }
        let seen = &match as_it_is {
            true if seen.binary_version.is_none() => self.observe(host).await?,
            true => seen.clone(),
            false => self.ensure_binaries_installed(host, seen).await?,
        };
        let unchanged = plan.is_up_to_date || as_it_is;
        let plan = if unchanged {
            None
        } else {
            Some(self.plan_install(seen)?)
        };
        let is_down = matches!(start, StartMode::ResumeWithData | StartMode::WithOldFiles);
        let mut script = Script::new("installing the member").timeout(self.time_remaining());
        script = script
            .set("data", self.layout.data_dir().as_str())
            .set("user", self.layout.user_name())
            .set("directory", self.layout.etc_dir().as_str())
            .set("pki", self.layout.pki_dir().as_str())
            .set("unit", self.layout.unit_name())
            .set("is_down", if is_down { "yes" } else { "" })
            .include(MOUNT_FUNCTIONS)
            .include(CREATE_USER_AND_DIRS_SCRIPT)
            .include(PREPARE_DATA_DIR_SCRIPT);
        // Cut off between the files and the start, the next run knows that it is still to come; and so it does where the server started it
        // by itself meanwhile.
        let starts = matches!(
            start,
            StartMode::Bootstrap | StartMode::Join | StartMode::ResumeWithData
        );
        let marks = start == StartMode::Restart || (starts && plan.is_some());
        // A new member whose options and authorities are all the provider's has nothing that etcd could refuse.
        let is_new = matches!(start, StartMode::Bootstrap | StartMode::Join);
        let tls = self.member.cluster.tls.as_ref();
        let given = tls.is_some_and(|tls| {
            tls.peer_ca_certificate.is_some() || tls.client_ca_certificate.is_some() || tls.revoked.is_some()
        });
        let asks = start != StartMode::KeepRunning && (!is_new || given || self.member.config.is_some());
        let pending = root_only_file(self.layout.restart_pending_marker().to_string(), "");
        if let Some(plan) = plan.as_ref().filter(|_| start != StartMode::KeepRunning) {
            if marks && plan.changes_cas_or_revocations() {
                script = script.write_file(&pending);
            }
            if asks {
                script = self.add_config_check_steps(script, plan, seen)?;
            }
        }
        if let Some(file) = self.ownership_claim.file_to_install(self.layout.etc_dir().as_str()) {
            script = script.write_file(&file);
        }
        if !is_new {
            script = script.include(BINARIES_FUNCTIONS);
            script = binary::owner::add_ownership_marker_steps(
                script,
                self.member,
                self.expected_binary.previous_upload.as_ref(),
            );
        }
        if start == StartMode::Restart {
            script = script.line("before=$(binaries_of \"$unit\")");
        }
        if marks {
            script = script.write_file(&pending);
        }
        // Those that etcd was asked with are there.
        let is_there = |file: &&DesiredFile| asks && self.layout.is_pki_file(&file.path);
        for file in plan.iter().flat_map(|plan| &plan.files).filter(|file| !is_there(file)) {
            script = file.add_write_steps(script, self.layout);
        }
        script = self.add_part_steps(script, plan.as_ref(), seen, InstallStage::BeforePermit)?;
        if let (StartMode::Join, Some(survey)) = (start, survey) {
            let joining = configuration::join_config_file(self.decoded, survey)?;
            script = joining.add_write_steps(script, self.layout);
            let token = self.member.cluster.token();
            for path in [
                format!("{}/token", self.layout.etc_dir()),
                self.layout.join_permit_file().to_string(),
            ] {
                script = script.write_file(&root_only_file(path, token));
            }
        }
        let restores = match &seen.restore_instructions {
            Some(order) if start == StartMode::Bootstrap => Some(order),
            _ => None,
        };
        if let Some(order) = restores {
            script = self.add_restore_steps(script, order, seen)?;
        }
        script = self.add_part_steps(script, plan.as_ref(), seen, InstallStage::BeforeStart)?;
        let restarts_enabled = start == StartMode::Restart && seen.service_is_enabled;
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
        script = self.add_part_steps(script, plan.as_ref(), seen, InstallStage::AfterStart)?;
        script = self.add_hosts_watcher_steps(script);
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
        let after = self.run_and_observe(host, script, seen).await?;
        // The same process runs the same program.
        let running_binary_checksum = seen
            .running_binary_checksum
            .clone()
            .filter(|_| start == StartMode::KeepRunning);
        Ok(ObservedMemberServer {
            running_binary_checksum,
            ..after
        })
    }

    /// Runs a script that installs the member, and observes its files in the same round trip.
    pub(super) async fn run_and_observe(
        &self,
        host: &Host,
        script: Script,
        seen: &ObservedMemberServer,
    ) -> Result<ObservedMemberServer, MemberApplyError> {
        // The checksum of a new member's program is computed now, while etcd elects a leader.
        let binary = match seen.binary_checksum {
            None => binary::configured_location(self.member, self.version),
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
        Ok(observation::parse_observation(&output).with_binary_info_from(seen))
    }

    /// Has etcd say whether it accepts the wanted configuration, before any file is another but those with certificates: it reads those, and the member
    /// that runs takes them as they are. If it does not accept it, the script ends.
    pub(super) fn add_config_check_steps(
        &self,
        mut script: Script,
        plan: &InstallPlan,
        seen: &ObservedMemberServer,
    ) -> Result<Script, MemberApplyError> {
        let trust = |file: &&DesiredFile| self.layout.is_pki_file(&file.path);
        for file in plan.files.iter().filter(trust) {
            script = file.add_write_steps(script, self.layout);
        }
        let file = DesiredFile {
            path: self.layout.dry_run_config_file().to_string(),
            mode: 0o640,
            contents: dry_run::to_dry_run_configuration(&plan.configuration).into(),
        };
        let arch = binary::server_arch(&self.member.server, seen)?;
        let script = script
            .set("check", &file.path)
            .set(
                "program",
                binary::executable_path(self.member, self.version, seen)?.as_str(),
            )
            .set("arch", arch.to_string())
            .include(dry_run::DRY_RUN_FUNCTIONS);
        let script = file.add_write_steps(script, self.layout);
        Ok(script.line("if ! ask_etcd; then rm -f \"$check\"; exit 0; fi\nrm -f \"$check\""))
    }

    /// # Errors
    /// If etcd could not be run, or did not accept the configuration.
    pub(super) fn check_config_was_accepted(&self, output: &Output) -> Result<(), MemberApplyError> {
        if let Some(why) = dry_run::execution_error(output) {
            return Err(MemberApplyError::Binary(BinaryError::NotExecutable {
                server: self.member.server.clone(),
                user: self.layout.user_name().to_owned(),
                path: binary::configured_location(self.member, self.version),
                why: remote_text::to_single_line(&why),
            }));
        }
        let refused = |cause: String| MemberApplyError::ConfigurationRejected {
            server: self.member.server.clone(),
            version: self.version.to_string(),
            cause: remote_text::to_single_line(&cause),
        };
        dry_run::configuration_error(output).map_or(Ok(()), |cause| Err(refused(cause)))
    }

    /// Makes the member's data of the snapshot that lies on its server, unless an earlier run did.
    fn add_restore_steps(
        &self,
        script: Script,
        order: &RestoreInstructions,
        seen: &ObservedMemberServer,
    ) -> Result<Script, MemberApplyError> {
        if let Some(required_minor_version) = order
            .min_minor_version
            .filter(|required_minor_version| self.version.major_minor().1 < *required_minor_version)
        {
            return Err(MemberApplyError::VersionOlderThanSnapshot {
                server: self.member.server.clone(),
                version: self.version.to_string(),
                required_minor_version,
            });
        }
        let executable = binary::executable_path(self.member, self.version, seen)?;
        let folder = executable.as_str().rsplit_once('/').map_or("", |(folder, _)| folder);
        // A rollback does not ask for the bump by name, and its plan has warned.
        let bumps = !order.starts_as_only_member || restore::can_bump_revision(self.version);
        let bump = order.bump_revision.filter(|_| bumps).map(|bump| bump.to_string());
        let initial_cluster = match order.starts_as_only_member {
            true => format!("{}={}", self.member.server, self.own_peer_url()?),
            false => self.topology.initial_cluster_with_names(),
        };
        Ok(script
            .set("cluster", &self.member.cluster.name)
            .set("tool", format!("{folder}/{}", restore::restore_tool_name(self.version)))
            .set("snapshot", &order.snapshot_path)
            .set("bump", bump.unwrap_or_default())
            .set("name", &self.member.server)
            .set("peer_url", self.own_peer_url()?)
            .set("initial_cluster", initial_cluster)
            .set("token", &order.token)
            .include(RESTORE_SNAPSHOT_SCRIPT))
    }

    /// How long this founder lets the first one start before it. etcd asks every founder, one after the other, whether the cluster is there
    /// already (`getClusterFromRemotePeers`): one that does not listen yet refuses at once, one that listens and does not serve yet costs a
    /// second. The first one meets refusals only, and the others ask it first, as peer URLs are asked in their order.
    fn bootstrap_start_delay(&self) -> Duration {
        let founders: BTreeSet<String> = self.member.remaining_initial_members().into_iter().collect();
        if founders.first() == Some(&self.member.server) {
            return Duration::ZERO;
        }
        let others = u32::try_from(founders.len().saturating_sub(1)).unwrap_or(u32::MAX);
        let cluster = &self.member.cluster;
        // A heartbeat is about a round trip.
        let heartbeat = cluster
            .heartbeat_interval
            .unwrap_or(timing::ETCD_DEFAULT_TIMING.heartbeat_interval_ms);
        let measured = self.connections.session(cluster.token()).measurements.max_round_trip();
        let round_trip = measured.unwrap_or(Duration::from_millis(heartbeat.into()));
        (round_trip.saturating_mul(others) + START_TIME_MARGIN).min(MAX_HEAD_START)
    }
}

#[cfg(test)]
#[path = "install/tests.rs"]
mod tests;
