//! A member's desired files, and the script that installs them.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::binary::{self, BinaryError};
use super::bring_up::BringUp;
use super::errors::BringUpError;
use super::file::WantedFile;
use super::observe::{self, Look, Seen};
use super::old_service::DropIn;
use super::service_files::service_files;
use super::wanted::{self, Certificates, certificates, configurations};
use super::{leader_timer, reconnect, revoked, scheduled, textfile};
use crate::backend::etcd::member::{PREPARE, PREPARE_DATA};
use crate::core::membership::member::{Service, Start};
use crate::core::topology::timing;
use crate::etcd::command;
use crate::etcd::config::{check, restarting};
use crate::etcd::reconnect::Reconnect;
use crate::etcd::restoring::{self, Order, RESTORE_DATA, snapshot_folder};
use crate::etcd::wal::HAS_LOG;
use crate::fleet::members::survey::{QUESTION, Survey};
use crate::fleet::scripts::{BINARIES, START, TCP_RETRIES};
use crate::fleet::servers::each::root_file;
use crate::host::hosts_file::watcher;
use crate::host::{Fragment, Host, MOUNTS, Output, PRIVILEGE, RunError, Script, said};

/// How much longer a process may take to start on one server than on another.
const LEEWAY: Duration = Duration::from_millis(50);
/// The longest that founders let the first one start before them.
const LONGEST_HEAD_START: Duration = Duration::from_secs(1);
const RESTORE: Fragment = Fragment::steps(include_str!("restore.sh"), &[PRIVILEGE, RESTORE_DATA, HAS_LOG]);

/// The server's desired state, and its differences from the observed state.
pub(super) struct Plan {
    pub(super) files: Vec<WantedFile>,
    pub(super) certificates: Certificates,
    pub(super) configuration: String,
    /// Snapshots by a timer.
    scheduled: Option<scheduled::Wanted>,
    textfile: Option<WantedFile>,
    reconnect: Reconnect,
    pub(super) installed: bool,
    pub(super) restart_needed: bool,
    /// Whether the configuration on the server differs in what etcd reads only when it starts.
    pub(super) other_configuration: bool,
    /// Whether other authorities are trusted, or other certificates revoked: etcd reads that only when it starts.
    trusts_others: bool,
}

impl Plan {
    /// Whether certificates have ended that can be renewed by themselves.
    pub(super) fn has_expired(&self) -> bool {
        !self.certificates.restart_needed && !self.certificates.expired.is_empty()
    }
}

impl BringUp<'_> {
    pub(crate) async fn observe(&self, host: &Host) -> Result<Seen, RunError> {
        let look = Look {
            binary: &binary::path(self.member, self.version),
            sum_can_wait: !self.program.has_sum(),
            files: &wanted::compared_files(self.layout),
            ports: true,
            key: false,
            obstacles: true,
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
        let (_, status) = self.etcd_client().ok()?.ask(&self.member.server, QUESTION).await.ok()?;
        Some(status.version)
    }

    /// Compares the server's desired state with the observed one.
    pub(super) fn plan(&self, seen: &Seen) -> Result<Plan, BringUpError> {
        self.plan_for(seen, &[])
    }

    /// The same for a member that is dialled at these hosts too: its certificate for peers carries them.
    pub(super) fn plan_for(&self, seen: &Seen, hosts: &[String]) -> Result<Plan, BringUpError> {
        // An installed member can still be changed. Its refresh warns.
        if let Some(reset) = seen
            .reset_at_boot
            .clone()
            .filter(|_| seen.configuration.is_none() || seen.closed.is_some())
        {
            let server = self.member.server.clone();
            return Err(BringUpError::ResetAtBoot {
                server,
                reset,
                is_closed: seen.closed.is_some(),
            });
        }
        if let Some(closed) = &seen.closed {
            return Err(BringUpError::Closed {
                server: self.member.server.clone(),
                closed: said::one_line(closed),
            });
        }
        binary::is_roots(self.member, self.version, seen)?;
        let texts = configurations(self.member, self.topology, self.layout, self.version)?;
        let (member, topology, layout) = (self.member, self.topology, self.layout);
        let certificates = certificates(member, topology, layout, self.version, self.keys, seen, hosts)?;
        let executable = binary::executable(self.member, self.version, seen)?;
        let mut files = vec![WantedFile {
            path: self.layout.config_file().to_string(),
            mode: 0o640,
            contents: texts.standing.clone().into(),
        }];
        files.extend(service_files(
            self.member,
            self.topology,
            self.layout,
            self.version,
            seen,
        )?);
        if seen.permit.is_some() && seen.restore.is_none() {
            files.push(WantedFile {
                path: self.layout.founding_file().to_string(),
                mode: 0o640,
                contents: texts.founding.into(),
            });
        }
        files.extend(certificates.files.iter().cloned());
        // Connections that were accepted before are closed by a restart alone.
        let revoked = revoked::wanted(member, layout).map_err(wanted::WantedError::from)?;
        let other_list = revoked.as_ref().is_some_and(|list| !list.is_there(seen));
        files.extend(revoked);
        let scheduled = scheduled::wanted(member, topology, layout, self.version, seen)?;
        let textfile = textfile::wanted(member, layout, &certificates.leaves);
        let reconnect = reconnect::desired(member, topology, layout, self.version);
        let right_binary = !self.program.is_to_be_brought(self.version, seen);
        let retries = seen.tcp_retries2 == self.member.tcp_retries2;
        let installed = right_binary
            && seen.enabled
            && !seen.lacks_command
            && retries
            && leader_timer::differences(member, layout, seen).is_empty()
            && reconnect.drift(&seen.reconnect).is_none()
            && DropIn::lacking(member, seen).is_none()
            && textfile::in_place(textfile.as_ref(), layout, seen)
            && files.iter().all(|file| file.is_there(seen))
            && scheduled::in_place(scheduled.as_ref(), layout, seen);
        let other_version = seen
            .running
            .as_ref()
            .is_some_and(|runs| *runs != self.version.to_string());
        let runs_other =
            other_version || seen.other_executable(executable.as_str()).is_some() || self.program.runs_other(seen);
        let other_configuration = seen
            .configuration
            .as_deref()
            .is_some_and(|before| restarting::is_needed(before, &texts.standing));
        let unit = self.layout.unit_file().to_string();
        let other_unit = files.iter().any(|file| file.path == unit && !file.is_there(seen));
        if self.keeps_running && seen.service == Service::Running && (other_configuration || other_unit) {
            return Err(BringUpError::ChangedSincePlan(member.server.clone()));
        }
        let restart_needed = runs_other
            || other_configuration
            || other_unit
            || other_list
            || certificates.restart_needed
            || seen.restart_pending;
        let trusts_others = other_list || certificates.restart_needed;
        Ok(Plan {
            other_configuration,
            trusts_others,
            files,
            certificates,
            configuration: texts.standing,
            scheduled,
            textfile,
            reconnect,
            installed,
            restart_needed,
        })
    }

    /// Has the cluster's names kept in `/etc/hosts`, whatever else writes that file.
    pub(super) fn keeping_names(&self, script: Script) -> Script {
        watcher::start(script, self.topology, &self.member.server)
    }

    /// Brings new certificates into place in place of those that have ended: etcd reads them at each handshake.
    pub(super) async fn renew(&self, host: &Host, plan: &Plan) -> Result<Seen, BringUpError> {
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
    pub(super) async fn upload_ahead(&self, host: &Host) -> Result<Duration, BringUpError> {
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
    pub(super) async fn with_program(&self, host: &Host, seen: &Seen) -> Result<Seen, BringUpError> {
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
        seen: &Seen,
        start: Start,
        survey: Option<&Survey>,
    ) -> Result<Seen, BringUpError> {
        let as_it_is = start == Start::AsItIs;
        if !as_it_is {
            let earlier = scheduled::try_bucket(host, self.member, plan.scheduled.as_ref(), self.layout, seen).await?;
            if let Some(file) = earlier.filter(|_| start == Start::Found) {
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
        let is_down = matches!(start, Start::Resume | Start::AsItIs);
        let mut script = Script::new("installing the member").timeout(self.remaining());
        script = script
            .set("data", self.layout.data_dir().as_str())
            .set("user", self.layout.user())
            .set("directory", self.layout.etc_dir().as_str())
            .set("pki", self.layout.pki_dir().as_str())
            .set("unit", self.layout.unit_name())
            .set("is_down", if is_down { "yes" } else { "" })
            .include(MOUNTS)
            .include(PREPARE)
            .include(PREPARE_DATA);
        // Cut off between the files and the start, the next run knows that it is still to come; and so it does where the server started it
        // by itself meanwhile.
        let starts = matches!(start, Start::Found | Start::Join | Start::Resume);
        let marks = start == Start::Restart || (starts && plan.is_some());
        // A new member whose options and authorities are all the provider's has nothing that etcd could refuse.
        let is_new = matches!(start, Start::Found | Start::Join);
        let tls = self.member.cluster.tls.as_ref();
        let given = tls.is_some_and(|tls| {
            tls.peer_ca_certificate.is_some() || tls.client_ca_certificate.is_some() || tls.revoked.is_some()
        });
        let asks = start != Start::No && (!is_new || given || self.member.config.is_some());
        let pending = root_file(self.layout.restart_pending().to_string(), "");
        if let Some(plan) = plan.as_ref().filter(|_| start != Start::No) {
            if marks && plan.trusts_others {
                script = script.write_file(&pending);
            }
            if asks {
                script = self.asking_etcd(script, plan, seen)?;
            }
        }
        if let Some(file) = self.claim.file(self.layout.etc_dir().as_str()) {
            script = script.write_file(&file);
        }
        if !is_new {
            script = script.include(BINARIES);
            script = binary::owner::note(script, self.member, self.program.uploaded.as_ref());
        }
        if start == Start::Restart {
            script = script.line("before=$(binaries_of \"$unit\")");
        }
        if marks {
            script = script.write_file(&pending);
        }
        // Those that etcd was asked with are there.
        let is_there = |file: &&WantedFile| asks && self.layout.is_of_trust(&file.path);
        for file in plan.iter().flat_map(|plan| &plan.files).filter(|file| !is_there(file)) {
            script = file.put(script, self.layout);
        }
        if let Some((drop_in, _)) = DropIn::lacking(self.member, seen) {
            script = drop_in.put(script);
        }
        if self.member.tcp_retries2 != seen.tcp_retries2 {
            script = script
                .set("cluster", &self.member.cluster.name)
                .include(TCP_RETRIES)
                .line(match self.member.tcp_retries2 {
                    Some(number) => format!("set_retries \"$cluster\" {number}"),
                    None => "forget_retries \"$cluster\"".to_owned(),
                });
        }
        if let Some(plan) = &plan
            && !textfile::in_place(plan.textfile.as_ref(), self.layout, seen)
        {
            script = textfile::put(script, plan.textfile.as_ref(), self.layout);
        }
        if let Some(plan) = &plan
            && !scheduled::in_place(plan.scheduled.as_ref(), self.layout, seen)
        {
            script = scheduled::put(script, plan.scheduled.as_ref(), self.layout);
        }
        if plan.is_some() && !leader_timer::differences(self.member, self.layout, seen).is_empty() {
            script = leader_timer::put(script, self.member, self.layout);
        }
        if let (Start::Join, Some(survey)) = (start, survey) {
            let joining = wanted::joining(self.member, self.topology, self.layout, self.version, survey)?;
            script = joining.put(script, self.layout);
            let token = self.member.cluster.token();
            for path in [
                format!("{}/token", self.layout.etc_dir()),
                self.layout.joining_permit().to_string(),
            ] {
                script = script.write_file(&root_file(path, token));
            }
        }
        let restores = match &seen.restore {
            Some(order) if start == Start::Found => Some(order),
            _ => None,
        };
        if let Some(order) = restores {
            script = self.restoring(script, order, seen)?;
        }
        if seen.lacks_command && plan.is_some() {
            script = script
                .set("cluster", &self.member.cluster.name)
                .include(command::SCRIPT)
                .line("link_command \"$cluster\"");
        }
        let restarts_enabled = start == Start::Restart && seen.enabled;
        script = script.set("restarts_enabled", if restarts_enabled { "yes" } else { "" });
        script = script.line(include_str!("enable.sh"));
        if start == Start::Found {
            script = script.line(format!("sleep {:.2}", self.head_start().as_secs_f64()));
        }
        if start != Start::No {
            script = script
                .set("pending", self.layout.restart_pending().as_str())
                .set("verb", if start == Start::Restart { "restart" } else { "start" })
                .include(START);
        }
        // After the start, while etcd elects a leader.
        if let Some(plan) = &plan
            && plan.reconnect.drift(&seen.reconnect).is_some()
        {
            script = plan.reconnect.put(script);
        }
        script = self.keeping_names(script);
        if start == Start::Restart {
            script = script.line("remove_unused \"$before\"");
        }
        if restores.is_some() || start == Start::Join {
            script = script
                .set("folder", snapshot_folder(self.topology.cluster()))
                .include(MOUNTS)
                .line("delete_trees \"$folder\"; rmdir /var/lib/etcd-restore 2>/dev/null || true");
        }
        // The ports are the member's own now, and the binary is what it was.
        let after = self.run_and_observe(host, script, seen).await?;
        // The same process runs the same program.
        let running_sum = seen.running_sum.clone().filter(|_| start == Start::No);
        Ok(Seen { running_sum, ..after })
    }

    /// Runs a script that installs the member, and observes its files in the same round trip.
    pub(super) async fn run_and_observe(&self, host: &Host, script: Script, seen: &Seen) -> Result<Seen, BringUpError> {
        // The checksum of a new member's program is computed now, while etcd elects a leader.
        let binary = match seen.binary_sum {
            None => binary::path(self.member, self.version),
            Some(_) => String::new(),
        };
        let look = Look {
            binary: &binary,
            files: &wanted::compared_files(self.layout),
            ..Look::default()
        };
        let script = observe::append(script, self.member, self.layout, look);
        let output = host.run_checked(&script).await?;
        self.accepted(&output)?;
        Ok(observe::seen(&output).after(seen))
    }

    /// Has etcd say whether it accepts the wanted configuration, before any file is another but those with certificates: it reads those, and the member
    /// that runs takes them as they are. If it does not accept it, the script ends.
    pub(super) fn asking_etcd(&self, mut script: Script, plan: &Plan, seen: &Seen) -> Result<Script, BringUpError> {
        let trust = |file: &&WantedFile| self.layout.is_of_trust(&file.path);
        for file in plan.files.iter().filter(trust) {
            script = file.put(script, self.layout);
        }
        let file = WantedFile {
            path: self.layout.asked_file().to_string(),
            mode: 0o640,
            contents: check::asked(&plan.configuration).into(),
        };
        let arch = binary::arch(&self.member.server, seen)?;
        let script = script
            .set("check", &file.path)
            .set("program", binary::executable(self.member, self.version, seen)?.as_str())
            .set("arch", arch.to_string())
            .include(check::SCRIPT);
        let script = file.put(script, self.layout);
        Ok(script.line("if ! ask_etcd; then rm -f \"$check\"; exit 0; fi\nrm -f \"$check\""))
    }

    /// # Errors
    /// If etcd could not be run, or did not accept the configuration.
    pub(super) fn accepted(&self, output: &Output) -> Result<(), BringUpError> {
        if let Some(why) = check::not_run(output) {
            return Err(BringUpError::Binary(BinaryError::NotRun {
                server: self.member.server.clone(),
                user: self.layout.user().to_owned(),
                path: binary::path(self.member, self.version),
                why: said::one_line(&why),
            }));
        }
        let refused = |cause: String| BringUpError::Configuration {
            server: self.member.server.clone(),
            version: self.version.to_string(),
            cause: said::one_line(&cause),
        };
        check::refused(output).map_or(Ok(()), |cause| Err(refused(cause)))
    }

    /// Makes the member's data of the snapshot that lies on its server, unless an earlier run did.
    fn restoring(&self, script: Script, order: &Order, seen: &Seen) -> Result<Script, BringUpError> {
        if let Some(needs) = order.minor.filter(|needs| self.version.number().1 < *needs) {
            return Err(BringUpError::OldForSnapshot {
                server: self.member.server.clone(),
                version: self.version.to_string(),
                needs,
            });
        }
        let executable = binary::executable(self.member, self.version, seen)?;
        let folder = executable.as_str().rsplit_once('/').map_or("", |(folder, _)| folder);
        // A rollback does not ask for the bump by name, and its plan has warned.
        let bumps = !order.alone || restoring::can_bump(self.version);
        let bump = order.bump_revision.filter(|_| bumps).map(|bump| bump.to_string());
        let initial_cluster = match order.alone {
            true => format!("{}={}", self.member.server, self.own_peer_url()?),
            false => self.topology.name_form(),
        };
        Ok(script
            .set("cluster", &self.member.cluster.name)
            .set("tool", format!("{folder}/{}", restoring::tool(self.version)))
            .set("snapshot", &order.snapshot)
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
        let founders: BTreeSet<String> = self.member.remaining_founders().into_iter().collect();
        if founders.first() == Some(&self.member.server) {
            return Duration::ZERO;
        }
        let others = u32::try_from(founders.len().saturating_sub(1)).unwrap_or(u32::MAX);
        let cluster = &self.member.cluster;
        // A heartbeat is about a round trip.
        let heartbeat = cluster.heartbeat_interval.unwrap_or(timing::DEFAULT.heartbeat_ms);
        let measured = self.connections.session(cluster.token()).measured.round_trip();
        let round_trip = measured.unwrap_or(Duration::from_millis(heartbeat.into()));
        (round_trip.saturating_mul(others) + LEEWAY).min(LONGEST_HEAD_START)
    }
}

#[cfg(test)]
#[path = "install/tests.rs"]
mod tests;
