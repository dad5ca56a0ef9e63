//! Installs a member's binaries and files, and starts it.

mod bucket_test;
mod config_check;
pub(super) mod plan;
mod script;

use std::sync::atomic::Ordering;

use std::time::{Duration, Instant};

use super::apply_context::MemberApplyContext;
use super::errors::MemberApplyError;
use super::observation::{self, ObservedMemberServer};
use super::observe::{self, ObserveOptions};
use super::peers::lost_address::listens_on_lost_address;
use super::{DecodedMember, binary, permissions};
use crate::core::membership::member::StartMode;
use crate::core::reconcile::pauses::PauseWatch;
use crate::fleet::members::revocation::RevocationTarget;
use crate::fleet::members::survey::Survey;
use crate::fleet::servers::warnings;
use crate::host::file_system::access;
use crate::host::hosts_file::restore_watcher;
use crate::host::{Host, PRIVILEGE_FUNCTIONS, RunError, Script};
use plan::InstallPlan;
use script::InstallScript;

impl MemberApplyContext<'_> {
    pub(crate) async fn observe(&self, host: &Host) -> Result<ObservedMemberServer, RunError> {
        let DecodedMember { member, topology, layout, version } = self.decoded;
        let options = ObserveOptions {
            binary_location: &binary::configured_binary_location(member, version),
            may_skip_binary_checksum: !self.expected_binary.has_checksum(),
            checksum_files: true,
            check_ports_in_use: true,
            borrow_client_certificate: false,
            check_install_blockers: true,
            check_other_data_dir: self.plan.uses_default_data_dir,
            check_unused_disk: false,
            read_member_id_from_wal: self.plan.may_have_another_members_data,
            check_incoming_peer_connections: false,
            read_raft_snapshot: false,
            wake_snapshot_drive: self.has_to_wake_snapshot_drive.swap(false, Ordering::Relaxed),
        };
        let mut observed = observe::observe(host, member, layout, options).await?;
        if observed.binary.was_replaced {
            // Boxed: otherwise this future is part of every step's future, and those get too large for a thread's
            // stack.
            observed.binary.running_version = Box::pin(self.version_inspector(host).running_version()).await;
        }
        observed.service.listens_on_lost_address =
            Box::pin(listens_on_lost_address(host, topology, &member.server, &observed)).await?;
        Ok(observed)
    }

    /// Extends a script so that it starts the watcher that keeps the cluster's names in `/etc/hosts`, whatever else
    /// writes that file.
    pub(super) fn add_hosts_file_watcher_steps(&self, script: Script) -> Script {
        restore_watcher::add_steps_to_start_watcher(script, &self.decoded.topology, &self.decoded.member.server)
    }

    /// Repairs owners and modes. This needs neither a quorum nor a restart, since etcd reads its keys at each handshake.
    pub(super) async fn repair_permissions(&self, host: &Host) -> Result<(), MemberApplyError> {
        let files = permissions::judge_files(self.decoded, &self.observe(host).await?);
        host.run_checked(&access::repair_script(&files)).await?;
        let remaining = permissions::judge_files(self.decoded, &self.observe(host).await?);
        match remaining.iter().find_map(|file| Some((&file.path, file.repair?))) {
            Some((path, repair)) => Err(MemberApplyError::PathInaccessible {
                server: self.decoded.member.server.clone(),
                problem_and_remedy: format!(
                    "{path} has a second hard link, or can't be changed. Check the file, and run `chown {}:{} {path} && chmod {:o} {path}`",
                    repair.uid, repair.gid, repair.mode
                ),
            }),
            None => Ok(()),
        }
    }

    /// Replaces the expired certificates on the server, and returns a new observation. This needs no restart, since
    /// etcd reads them at each handshake.
    pub(super) async fn renew_expired_certificates(
        &self,
        host: &Host,
        plan: &InstallPlan,
    ) -> Result<ObservedMemberServer, MemberApplyError> {
        tracing::info!(server = self.decoded.member.server, "certificates have expired: new ones are installed first");
        let mut script = Script::new("renewing certificates that have expired")
            .set("pki", self.decoded.layout.pki_dir().as_str())
            .include(PRIVILEGE_FUNCTIONS)
            .line("only_roots \"$pki\" passable");
        for file in &plan.certificates.files_replacing_expired_certs {
            script = file.add_write_steps(script, &self.decoded.layout);
        }
        host.run_checked(&script).await?;
        self.forget_own_connections();
        Ok(self.observe(host).await?)
    }

    /// Uploads the binaries to a server of this cluster before the member takes its turn. Returns the time that took,
    /// which does not count against `timeouts`: on a slow line it would exceed them.
    pub(super) async fn upload_binaries(&self, host: &Host) -> Result<Duration, MemberApplyError> {
        let DecodedMember { member, version, .. } = self.decoded;
        if member.binary.as_ref().is_none_or(|binary| binary.upload.is_none()) {
            return Ok(Duration::ZERO);
        }
        let began = Instant::now();
        let observed = self.observe(host).await?;
        if observed.cluster_token.as_deref() == Some(member.cluster.token())
            && self.expected_binary.needs_install(version, &observed)
        {
            binary::install_binaries(host, member, version, &observed, &self.expected_binary, self.time_remaining())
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
        let DecodedMember { member, version, .. } = self.decoded;
        let needs_install = self.expected_binary.needs_install(version, observed);
        if needs_install {
            binary::install_binaries(host, member, version, observed, &self.expected_binary, self.time_remaining())
                .await?;
        }
        // The unit names the executable, whose path may be known only now. A process is also compared with the binary
        // that is installed now.
        match observed.binary.version.is_none() || needs_install {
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
        watch: Option<&PauseWatch>,
    ) -> Result<Option<ObservedMemberServer>, MemberApplyError> {
        let keeps_files = start == StartMode::ResumeWithOldFiles;
        let observed = if !keeps_files {
            self.ensure_binaries_installed(host, observed).await?
        } else if observed.binary.version.is_none() {
            self.observe(host).await?
        } else {
            observed.clone()
        };
        // The unit names the binary, whose path may be known only now.
        let plan = if plan.is_up_to_date || keeps_files { None } else { Some(self.plan_install(&observed)?) };

        let script = InstallScript { context: self, plan: plan.as_ref(), observed: &observed, start };
        Box::pin(script.stage_rollback_without_leases(host)).await?;
        let script = script.build(survey)?;
        if watch.is_some_and(PauseWatch::has_paused) {
            return Ok(None);
        }
        let mut installed = self.run_install_script_and_observe(host, script, &observed).await?;
        // A process that was not restarted still runs the same binary.
        installed.binary.running_checksum =
            observed.binary.running_checksum.filter(|_| start == StartMode::KeepRunning);
        Ok(Some(installed))
    }

    /// Adds what the deletes since the refresh have revoked.
    pub(super) async fn learn_revocations_of_peers(&self) {
        let DecodedMember { member, layout, .. } = self.decoded;
        if let Some(target) = RevocationTarget::for_cluster(self.connections, &member.cluster, layout) {
            let revoked = RevocationTarget { servers: member.other_servers(), ..target }.read_revoked().await;
            self.certificates_of_apply.add_revoked(&revoked.unwrap_or_default());
        }
    }

    /// Runs a script that installs the member, and observes its files in the same round trip.
    pub(super) async fn run_install_script_and_observe(
        &self,
        host: &Host,
        script: Script,
        observed: &ObservedMemberServer,
    ) -> Result<ObservedMemberServer, MemberApplyError> {
        let DecodedMember { member, layout, version, .. } = self.decoded;
        // The checksum of a new member's binary is computed now, while etcd elects a leader.
        let binary = match observed.binary.checksum {
            None => binary::configured_binary_location(member, version),
            Some(_) => String::new(),
        };
        let options = ObserveOptions { binary_location: &binary, checksum_files: true, ..ObserveOptions::default() };
        let script = observe::add_observe_steps(script, member, layout, options);
        let output = host.run_checked(&script).await?;
        self.forget_own_connections();
        if let Some(directory) = output.value("snapshots-left") {
            let warning = warnings::snapshots_left(&member.server, directory);
            self.connections.warn_after_change(warning);
        }
        self.check_config_was_accepted(&output)?;
        let mut installed = observation::parse_observation(&output);
        installed.binary = installed.binary.completed_from(&observed.binary);
        Ok(installed)
    }
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests;
