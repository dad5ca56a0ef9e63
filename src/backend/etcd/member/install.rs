//! A member's desired files, and the script that installs them.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::apply_context::MemberApply;
use super::binary::{self, BinaryError};
use super::errors::MemberApplyError;
use super::file::{CertificateFiles, DesiredFile};
use super::observation::{self, ObservedMemberServer};
use super::observe::{self, ObserveOptions};
use super::parts::{self, ApplyInputs, OnServer, PARTS, Part, Stage, certificates, configuration, snapshots};
use crate::backend::etcd::member::{PREPARE, PREPARE_DATA};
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
const LEEWAY: Duration = Duration::from_millis(50);
/// The longest that founders let the first one start before them.
const LONGEST_HEAD_START: Duration = Duration::from_secs(1);
const RESTORE: Fragment = Fragment::commands(
    include_str!("restore.sh"),
    &[PRIVILEGE_FUNCTIONS, RESTORE_DATA_FUNCTION, HAS_WAL_FUNCTION],
);

/// The server's desired state, and its differences from the observed state.
pub(super) struct Plan {
    pub(super) files: Vec<DesiredFile>,
    pub(super) certificates: CertificateFiles,
    pub(super) configuration: String,
    /// The parts that need their steps.
    differing: Vec<&'static dyn Part>,
    pub(super) installed: bool,
    pub(super) restarts: BTreeSet<RestartReason>,
}

impl Plan {
    /// Whether certificates have ended that can be renewed by themselves.
    pub(super) fn has_expired(&self) -> bool {
        !self.restarts.contains(&RestartReason::TrustedCas) && !self.certificates.expired.is_empty()
    }

    pub(super) fn has_other_configuration(&self) -> bool {
        self.restarts.contains(&RestartReason::Configuration)
    }

    /// Whether other CAs are trusted, or other certificates revoked.
    fn trusts_others(&self) -> bool {
        self.restarts.contains(&RestartReason::TrustedCas)
            || self.restarts.contains(&RestartReason::RevokedCertificates)
    }
}

impl MemberApply<'_> {
    pub(crate) async fn observe(&self, host: &Host) -> Result<ObservedMemberServer, RunError> {
        let look = ObserveOptions {
            binary: &binary::path(self.member, self.version),
            sum_can_wait: !self.program.has_sum(),
            files: true,
            ports: true,
            key: false,
            checks_blockers: true,
            data_id: self.suspect,
            callers: false,
        };
        let mut seen = observe::observe(host, self.member, self.layout, look).await?;
        if seen.replaced {
            // In a box: it is in every step's future otherwise, and those get too large for a thread's stack.
            seen.running = Box::pin(self.running_version()).await;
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
    pub(super) fn plan(&self, seen: &ObservedMemberServer) -> Result<Plan, MemberApplyError> {
        self.plan_for(seen, &[])
    }

    /// The same for a member that is dialled at these hosts too: its certificate for peers carries them.
    pub(super) fn plan_for(&self, seen: &ObservedMemberServer, hosts: &[String]) -> Result<Plan, MemberApplyError> {
        // An installed member can still be changed. Its refresh warns.
        if let Some(reset) = seen
            .reset_at_boot
            .clone()
            .filter(|_| seen.configuration.is_none() || seen.closed.is_some())
        {
            let server = self.member.server.clone();
            return Err(MemberApplyError::ResetAtBoot {
                server,
                reset,
                is_closed: seen.closed.is_some(),
            });
        }
        if let Some(closed) = &seen.closed {
            return Err(MemberApplyError::Closed {
                server: self.member.server.clone(),
                closed: remote_text::to_single_line(closed),
            });
        }
        binary::is_roots(self.member, self.version, seen)?;
        let configuration = configuration::configurations(self.decoded)?.normal;
        let certificates = certificates::issue(self.decoded, self.keys, seen, hosts)?;
        let (mut files, mut differing) = (Vec::new(), Vec::new());
        let mut restarts = BTreeSet::from_iter(seen.restart_pending.then_some(RestartReason::PendingRestart));
        for part in PARTS {
            let found = part.compare(self.on_server(seen, &certificates))?;
            restarts.extend(
                found
                    .restart
                    .into_iter()
                    .chain(parts::restarts_for_drift(self.layout, found.drift.kinds())),
            );
            files.extend(found.files);
            differing.extend(found.needs_steps.then_some(part));
        }
        if self.keeps_running
            && seen.service == MemberServiceState::Running
            && !seen.restart_pending
            && !restarts.is_empty()
        {
            let reasons = restarts.into_iter().collect();
            return Err(MemberApplyError::ChangedSincePlan(self.member.server.clone(), reasons));
        }
        Ok(Plan {
            installed: differing.is_empty() && files.iter().all(|file| file.is_up_to_date(seen)),
            files,
            certificates,
            configuration,
            differing,
            restarts,
        })
    }

    fn on_server<'s>(&'s self, observed: &'s ObservedMemberServer, certificates: &'s CertificateFiles) -> OnServer<'s> {
        let program = &self.program;
        OnServer {
            decoded: self.decoded,
            observed,
            apply: Some(ApplyInputs { program, certificates }),
        }
    }

    /// Appends the steps that the differing parts take at this stage.
    fn write_parts(
        &self,
        script: Script,
        plan: Option<&Plan>,
        seen: &ObservedMemberServer,
        stage: Stage,
    ) -> Result<Script, MemberApplyError> {
        let Some(plan) = plan else { return Ok(script) };
        let mut parts = plan.differing.iter().filter(|part| part.stage() == stage);
        parts.try_fold(script, |script, part| {
            tracing::debug!(attributes = ?part.attributes(), "a part of the member differs");
            part.write(script, self.on_server(seen, &plan.certificates))
        })
    }

    /// Has the cluster's names kept in `/etc/hosts`, whatever else writes that file.
    pub(super) fn keeping_names(&self, script: Script) -> Script {
        watcher::add_start_steps(script, self.topology, &self.member.server)
    }

    /// Brings new certificates into place in place of those that have ended: etcd reads them at each handshake.
    pub(super) async fn renew(&self, host: &Host, plan: &Plan) -> Result<ObservedMemberServer, MemberApplyError> {
        tracing::info!(
            server = self.member.server,
            "certificates have expired: new ones are installed first"
        );
        let mut script = Script::new("renewing certificates that have expired");
        for file in &plan.certificates.expired {
            script = file.put(script, self.layout);
        }
        host.run_checked(&script).await?;
        Ok(self.observe(host).await?)
    }

    /// Uploads the programs to a server of this cluster, before the member takes any turn. Returns the time for that, which is not the member's: on a
    /// slow line it takes longer than `timeouts` allows.
    pub(super) async fn upload_ahead(&self, host: &Host) -> Result<Duration, MemberApplyError> {
        if self.member.binary.as_ref().is_none_or(|binary| binary.upload.is_none()) {
            return Ok(Duration::ZERO);
        }
        let (began, seen) = (Instant::now(), self.observe(host).await?);
        if seen.token.as_deref() == Some(self.member.cluster.token())
            && self.program.is_to_be_brought(self.version, &seen)
        {
            binary::provide(host, self.member, self.version, &seen, &self.program, self.remaining()).await?;
        }
        Ok(began.elapsed())
    }

    /// Brings etcd's programs if they are not there, and returns what is there then.
    pub(super) async fn with_program(
        &self,
        host: &Host,
        seen: &ObservedMemberServer,
    ) -> Result<ObservedMemberServer, MemberApplyError> {
        let bring = self.program.is_to_be_brought(self.version, seen);
        if bring {
            binary::provide(host, self.member, self.version, seen, &self.program, self.remaining()).await?;
        }
        // The unit names the executable, whose place may only be known now; and what is there now is what a process is compared with.
        match seen.binary.is_none() || bring {
            true => Ok(self.observe(host).await?),
            false => Ok(seen.clone()),
        }
    }

    /// Brings everything into place and starts etcd, in one script; returns what is there then.
    pub(super) async fn install(
        &self,
        host: &Host,
        plan: &Plan,
        seen: &ObservedMemberServer,
        start: StartMode,
        survey: Option<&Survey>,
    ) -> Result<ObservedMemberServer, MemberApplyError> {
        let as_it_is = start == StartMode::WithOldFiles;
        if !as_it_is {
            let earlier = snapshots::try_bucket(host, self.decoded, seen).await?;
            if let Some(file) = earlier.filter(|_| start == StartMode::Bootstrap) {
                self.earlier_snapshot.get_or_init(|| file);
            }
        }
        let seen = &match as_it_is {
            true if seen.binary.is_none() => self.observe(host).await?,
            true => seen.clone(),
            false => self.with_program(host, seen).await?,
        };
        let unchanged = plan.installed || as_it_is;
        let plan = if unchanged { None } else { Some(self.plan(seen)?) };
        let is_down = matches!(start, StartMode::ResumeWithData | StartMode::WithOldFiles);
        let mut script = Script::new("installing the member").timeout(self.remaining());
        script = script
            .set("data", self.layout.data_dir().as_str())
            .set("user", self.layout.user_name())
            .set("directory", self.layout.etc_dir().as_str())
            .set("pki", self.layout.pki_dir().as_str())
            .set("unit", self.layout.unit_name())
            .set("is_down", if is_down { "yes" } else { "" })
            .include(MOUNT_FUNCTIONS)
            .include(PREPARE)
            .include(PREPARE_DATA);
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
            if marks && plan.trusts_others() {
                script = script.write_file(&pending);
            }
            if asks {
                script = self.add_config_check_steps(script, plan, seen)?;
            }
        }
        if let Some(file) = self.claim.file_to_install(self.layout.etc_dir().as_str()) {
            script = script.write_file(&file);
        }
        if !is_new {
            script = script.include(BINARIES_FUNCTIONS);
            script = binary::owner::note(script, self.member, self.program.uploaded.as_ref());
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
            script = file.put(script, self.layout);
        }
        script = self.write_parts(script, plan.as_ref(), seen, Stage::BeforePermit)?;
        if let (StartMode::Join, Some(survey)) = (start, survey) {
            let joining = configuration::joining(self.decoded, survey)?;
            script = joining.put(script, self.layout);
            let token = self.member.cluster.token();
            for path in [
                format!("{}/token", self.layout.etc_dir()),
                self.layout.join_permit_file().to_string(),
            ] {
                script = script.write_file(&root_only_file(path, token));
            }
        }
        let restores = match &seen.restore {
            Some(order) if start == StartMode::Bootstrap => Some(order),
            _ => None,
        };
        if let Some(order) = restores {
            script = self.restoring(script, order, seen)?;
        }
        script = self.write_parts(script, plan.as_ref(), seen, Stage::BeforeStart)?;
        let restarts_enabled = start == StartMode::Restart && seen.enabled;
        script = script.set("restarts_enabled", if restarts_enabled { "yes" } else { "" });
        script = script.line(include_str!("enable.sh"));
        if start == StartMode::Bootstrap {
            script = script.line(format!("sleep {:.2}", self.head_start().as_secs_f64()));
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
        script = self.write_parts(script, plan.as_ref(), seen, Stage::AfterStart)?;
        script = self.keeping_names(script);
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
        let running_sum = seen.running_sum.clone().filter(|_| start == StartMode::KeepRunning);
        Ok(ObservedMemberServer { running_sum, ..after })
    }

    /// Runs a script that installs the member, and observes its files in the same round trip.
    pub(super) async fn run_and_observe(
        &self,
        host: &Host,
        script: Script,
        seen: &ObservedMemberServer,
    ) -> Result<ObservedMemberServer, MemberApplyError> {
        // The checksum of a new member's program is computed now, while etcd elects a leader.
        let binary = match seen.binary_sum {
            None => binary::path(self.member, self.version),
            Some(_) => String::new(),
        };
        let look = ObserveOptions {
            binary: &binary,
            files: true,
            ..ObserveOptions::default()
        };
        let script = observe::append(script, self.member, self.layout, look);
        let output = host.run_checked(&script).await?;
        self.accepted(&output)?;
        Ok(observation::parse_observation(&output).after(seen))
    }

    /// Has etcd say whether it accepts the wanted configuration, before any file is another but those with certificates: it reads those, and the member
    /// that runs takes them as they are. If it does not accept it, the script ends.
    pub(super) fn add_config_check_steps(
        &self,
        mut script: Script,
        plan: &Plan,
        seen: &ObservedMemberServer,
    ) -> Result<Script, MemberApplyError> {
        let trust = |file: &&DesiredFile| self.layout.is_pki_file(&file.path);
        for file in plan.files.iter().filter(trust) {
            script = file.put(script, self.layout);
        }
        let file = DesiredFile {
            path: self.layout.dry_run_config_file().to_string(),
            mode: 0o640,
            contents: dry_run::to_dry_run_configuration(&plan.configuration).into(),
        };
        let arch = binary::arch(&self.member.server, seen)?;
        let script = script
            .set("check", &file.path)
            .set("program", binary::executable(self.member, self.version, seen)?.as_str())
            .set("arch", arch.to_string())
            .include(dry_run::DRY_RUN_FUNCTIONS);
        let script = file.put(script, self.layout);
        Ok(script.line("if ! ask_etcd; then rm -f \"$check\"; exit 0; fi\nrm -f \"$check\""))
    }

    /// # Errors
    /// If etcd could not be run, or did not accept the configuration.
    pub(super) fn accepted(&self, output: &Output) -> Result<(), MemberApplyError> {
        if let Some(why) = dry_run::execution_error(output) {
            return Err(MemberApplyError::Binary(BinaryError::NotRun {
                server: self.member.server.clone(),
                user: self.layout.user_name().to_owned(),
                path: binary::path(self.member, self.version),
                why: remote_text::to_single_line(&why),
            }));
        }
        let refused = |cause: String| MemberApplyError::Configuration {
            server: self.member.server.clone(),
            version: self.version.to_string(),
            cause: remote_text::to_single_line(&cause),
        };
        dry_run::configuration_error(output).map_or(Ok(()), |cause| Err(refused(cause)))
    }

    /// Makes the member's data of the snapshot that lies on its server, unless an earlier run did.
    fn restoring(
        &self,
        script: Script,
        order: &RestoreInstructions,
        seen: &ObservedMemberServer,
    ) -> Result<Script, MemberApplyError> {
        if let Some(needs) = order
            .min_minor_version
            .filter(|needs| self.version.major_minor().1 < *needs)
        {
            return Err(MemberApplyError::OldForSnapshot {
                server: self.member.server.clone(),
                version: self.version.to_string(),
                needs,
            });
        }
        let executable = binary::executable(self.member, self.version, seen)?;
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
            .include(RESTORE))
    }

    /// How long this founder lets the first one start before it. etcd asks every founder, one after the other, whether the cluster is there
    /// already (`getClusterFromRemotePeers`): one that does not listen yet refuses at once, one that listens and does not serve yet costs a
    /// second. The first one meets refusals only, and the others ask it first, as peer URLs are asked in their order.
    fn head_start(&self) -> Duration {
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
        (round_trip.saturating_mul(others) + LEEWAY).min(LONGEST_HEAD_START)
    }
}

#[cfg(test)]
#[path = "install/tests.rs"]
mod tests;
