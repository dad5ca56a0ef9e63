//! The steps of a member removal that are specific to `etcd_member`. [`crate::fleet::members::member_removal`] has the
//! shared ones.

use std::collections::BTreeSet;
use std::sync::OnceLock;

use futures::stream::{FuturesUnordered, StreamExt as _};

use super::derived_settings::MemberModel;
use super::member_key_in_process;
use super::observe::{self, ObserveOptions};
use super::parts::add_removal_shell_functions;
use super::peers::dead_connections::close_connections_to_dead_member;
use crate::config::distribution_wording::Distribution;
use crate::core::membership::leaving::LeaveDecision;
use crate::core::membership::member::{DataDirState, MemberServiceState};
use crate::core::topology::Topology;
use crate::etcd::certificates::{ExpiringSerials, Serial};
use crate::etcd::layout::Layout;
use crate::etcd::wal::HAS_WAL_FUNCTION;
use crate::fleet::members::etcd_client::{BorrowedClientCertificate, EtcdClient};
use crate::fleet::members::member_removal::{DistributionRemovalSteps, LeavingMember, MemberPresenceOnOtherServer};
use crate::fleet::members::removal_outcome::{RemovalOutcome, RemovalStepError};
use crate::fleet::members::revocation::RevocationTarget;
use crate::fleet::members::stale_connections;
use crate::fleet::members::survey::{QUERY_TIMEOUT, Survey};
use crate::fleet::servers::connections::Connections;
use crate::fleet::servers::mounts;
use crate::fleet::servers::parallel::{file_name_timestamp, root_only_one_line_file};
use crate::fleet::servers::revoked_in_process::Revocation;
use crate::fleet::servers::warnings;
use crate::fleet::shell_fragments::CLUSTER_TOKEN_FILE_FUNCTIONS;
use crate::fleet::shell_fragments::REPORT_REMOVED_DATA_FUNCTIONS;
use crate::host::file_system::missing_mount;
use crate::host::{Host, RunError, Script};

pub(crate) struct MemberRemoval<'a> {
    pub connections: &'a Connections,
    pub member: &'a MemberModel,
    /// The topology of the member's cluster, as the member's state has it.
    pub topology: &'a Topology,
    pub layout: &'a Layout,
    /// Set once the member is in no member list.
    pub has_left: OnceLock<()>,
    /// Set once the delete has taken this very member off its server.
    pub was_uninstalled: OnceLock<()>,
    pub certificates: CertificatesToRevoke,
    pub revocation: OnceLock<Revocation>,
}

/// The certificates of a member that is removed.
#[derive(Default)]
pub(crate) struct CertificatesToRevoke {
    pub issued: ExpiringSerials,
    /// With these, a member that may still run learns from its peers that it was removed.
    pub for_peers: BTreeSet<Serial>,
    /// Whether an earlier delete was interrupted in their revocation, after its step on the server.
    pub were_left_by_earlier_delete: bool,
}

/// Revokes the numbers on the member's peers, and on its own server if it stays.
pub(crate) async fn revoke(
    connections: &Connections,
    member: &MemberModel,
    layout: &Layout,
    serials: ExpiringSerials,
    member_stays: bool,
) -> Option<Revocation> {
    let mut target = RevocationTarget::for_cluster(connections, &member.cluster, layout)?;
    target.servers.retain(|name, _| member_stays || *name != member.server);
    target.leaving_server = Some(&member.server);
    let revocation = Box::pin(target.revoke(serials)).await?;
    connections.forget_shared_etcd_connections(member.cluster.token());
    Some(revocation)
}

impl DistributionRemovalSteps for MemberRemoval<'_> {
    fn leaving_member(&self) -> LeavingMember<'_> {
        let cluster = &self.member.cluster;
        let server = &self.member.server;
        LeavingMember {
            distribution: Distribution::Etcd,
            connections: self.connections,
            cluster,
            configured_cluster_name: &cluster.name,
            topology: self.topology,
            server,
            member_id: self.member.adopted_member_id(),
            key_in_process: member_key_in_process(cluster.token(), server),
            unit_name: self.layout.unit_name(),
            runs_etcd_member: true,
        }
    }

    /// Returns an etcd client with a certificate from the member's own server, or else from any other server.
    async fn etcd_client<'s>(&'s self, host: Option<&Host>) -> Option<EtcdClient<'s>> {
        let own_certificate = match host {
            Some(host) => self.borrow_certificate(host).await,
            None => None,
        };
        match self.etcd_client_with_certificate(own_certificate) {
            Some(etcd_client) => Some(etcd_client),
            None => self.etcd_client_with_other_servers_cert().await,
        }
    }

    async fn observe_other_server(&self, host: &Host) -> Result<MemberPresenceOnOtherServer, RunError> {
        let observed = observe::observe(host, self.member, self.layout, ObserveOptions::default()).await?;
        // A stopped member still counts as a voter.
        let has_data = observed.data.state == DataDirState::MemberData || observed.data.missing_mount.is_some();
        let has_member = observed.service.state == MemberServiceState::Running
            || (has_data && !observed.claim.was_stopped_by_delete_with_data);
        Ok(MemberPresenceOnOtherServer {
            has_terraform_owned_member: has_member && !observed.claim.was_left_running_by_delete,
            has_stopped_member: observed.claim.was_stopped_by_delete_with_data,
        })
    }

    async fn check_removable_from_server(&self, host: &Host, must_rename: bool) -> Result<(), RemovalStepError> {
        let script = self.new_removal_script().line("nothing_mounted_in \"$cluster\" \"$mode\" || :");
        let script = script
            .set("data", self.layout.data_dir().as_str())
            .include(HAS_WAL_FUNCTION)
            .include(missing_mount::SHELL_FUNCTIONS)
            .line("has_log \"$data\" || tell_missing_mount \"$data/member\"")
            .line("has_disk_in \"$data\" || :");
        let output = host.run_checked(&script).await?;
        if let Some(mount_point) = missing_mount::reported_missing_mount_point(&output) {
            return Err(RemovalStepError::DataDiskUnmounted(mount_point));
        }
        let mounted = mounts::parse_blocking_mounts(&output);
        let what_changed = "This step changed nothing. The member is still in its cluster.";
        if let Some(detail) = mounts::blocking_mounts_message(&self.member.server, &mounted, what_changed) {
            return Err(RemovalStepError::MountBlocksDeletion(detail));
        }
        let inner_mount = mounts::mount_point_inside_data(&output).filter(|_| must_rename);
        inner_mount.map_or(Ok(()), |mount_point| Err(RemovalStepError::MountPointInsideData(mount_point)))
    }

    async fn disconnect_peers_from_silent_member(&self, survey: &Survey) {
        close_connections_to_dead_member(self.connections, self.member, self.topology, self.layout, survey).await;
    }

    async fn close_stale_connections(&self, _: Option<&Survey>, etcd_client: Option<&EtcdClient<'_>>) {
        stale_connections::close_in_cluster(self.connections, &self.member.cluster, self.topology, etcd_client).await;
    }

    async fn after_member_has_left(&self, decision: &LeaveDecision) {
        if matches!(decision, LeaveDecision::RemoveFromMemberListAndStop | LeaveDecision::StopAlreadyRemovedMember) {
            self.has_left.get_or_init(|| ());
        }
    }

    async fn revoke_certificates(&self, outcome: &RemovalOutcome) {
        let CertificatesToRevoke { issued, for_peers, were_left_by_earlier_delete } = &self.certificates;
        let serials = match outcome {
            // The delete fails, and the next one needs the member's certificate.
            RemovalOutcome::FileDeletionBlockedByMounts(_) => return,
            RemovalOutcome::Removed if self.was_uninstalled.get().is_some() || *were_left_by_earlier_delete => {
                issued.clone()
            }
            _ => issued.clone().without(for_peers),
        };
        if let Some(revocation) = revoke(self.connections, self.member, self.layout, serials, false).await {
            self.revocation.get_or_init(|| revocation);
        }
    }

    async fn remove_from_server(&self, host: &Host, decision: &LeaveDecision) -> Result<RemovalOutcome, RunError> {
        let script = self
            .new_removal_script()
            .set("token", self.member.cluster.token())
            .include(CLUSTER_TOKEN_FILE_FUNCTIONS)
            .line("if names_another \"/etc/etcd/$cluster/token\" \"$token\" || is_anothers \"$cluster\" \"$server\"; then exit 0; fi");
        if !matches!(decision, LeaveDecision::StopAndKeepData | LeaveDecision::LeaveRunningForClusterDelete) {
            let script = script.line("if [ -f \"/etc/etcd/$cluster/etcd.yaml\" ]; then tell was-installed yes; fi");
            let mut script = script.line("remove_member \"$cluster\" \"$stamp\" \"$mode\"");
            if *decision == LeaveDecision::RemoveFromMemberListAndStop {
                // A quorum agreed to the removal. The members that remain may be too few to show that the cluster was
                // bootstrapped.
                let token = self.member.cluster.token();
                script = script
                    .write_file(&root_only_one_line_file(self.layout.had_quorum_marker_file().to_string(), token));
            }
            if self.member.on_destroy.as_deref() == Some("delete_data") {
                script = script.include(REPORT_REMOVED_DATA_FUNCTIONS).line("tell_removed_data \"$cluster\"");
            }
            let output = host.run_checked(&script).await?;
            if let Some(warning) = warnings::earlier_data_warning(&self.member.server, output.values("aside")) {
                self.connections.warn_after_change(warning);
            }
            if let Some(directory) = output.value("snapshots-left") {
                self.connections.warn_after_change(warnings::snapshots_left(&self.member.server, directory));
            }
            let outcome = RemovalOutcome::from_output(&output);
            if matches!(outcome, RemovalOutcome::Removed) && output.value("was-installed").is_some() {
                self.was_uninstalled.get_or_init(|| ());
            }
            return Ok(outcome);
        }
        let step = match decision {
            LeaveDecision::LeaveRunningForClusterDelete => "leave_running",
            _ => "rest_member",
        };
        let script = script.line(format!("{step} \"$cluster\" \"$mode\""));
        let output = host.run_checked(&script).await?;
        let session = self.connections.cluster_session(self.member.cluster.token());
        if output.value("runs").is_some() {
            return Ok(RemovalOutcome::LeftRunning);
        }
        let leaving = session.member_changes.members_to_remove_permanently();
        if output.value("rests").is_none() || self.member.cluster.servers.keys().all(|name| leaving.contains(name)) {
            return Ok(RemovalOutcome::Removed);
        }
        Ok(RemovalOutcome::LastMemberStoppedWithDataKept)
    }
}

impl MemberRemoval<'_> {
    async fn borrow_certificate(&self, host: &Host) -> Option<BorrowedClientCertificate> {
        let options = ObserveOptions { borrow_client_certificate: true, ..ObserveOptions::default() };
        let observed = observe::observe(host, self.member, self.layout, options).await.ok()?;
        observed.borrowed_client_certificate
    }

    fn etcd_client_with_certificate(&self, borrowed: Option<BorrowedClientCertificate>) -> Option<EtcdClient<'_>> {
        EtcdClient::with_borrowed_certificate(self.connections, &self.member.cluster, self.topology, borrowed)
    }

    /// Returns an etcd client with a certificate borrowed from another server, for when this member's server has none
    /// or is unreachable.
    async fn etcd_client_with_other_servers_cert(&self) -> Option<EtcdClient<'_>> {
        let others = self.member.cluster.servers.iter().filter(|(name, _)| **name != self.member.server);
        let mut queries: FuturesUnordered<_> = others
            .map(|(_, server)| async move {
                let host = self.connections.connect(server, QUERY_TIMEOUT * 3).await.ok()?;
                self.borrow_certificate(&host).await
            })
            .collect();
        while let Some(certificate) = queries.next().await {
            if let Some(etcd_client) = self.etcd_client_with_certificate(certificate) {
                return Some(etcd_client);
            }
        }
        None
    }

    /// Starts a script with the variables and functions that removing the member from its server needs.
    fn new_removal_script(&self) -> Script {
        let script = Script::new("taking the member off the server")
            .set("cluster", &self.member.cluster.name)
            .set("stamp", file_name_timestamp())
            .set("mode", self.member.on_destroy.as_deref().unwrap_or("keep_data"))
            .set("server", &self.member.server);
        let script = add_removal_shell_functions(script, self.layout.cluster());
        super::binary::file_ownership::add_ownership_markers_for_removal(script, self.member)
    }
}
