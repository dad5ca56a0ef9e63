//! The steps of a member removal that are specific to `etcd_member`. [`crate::fleet::members::member_removal`] has the
//! shared ones.

use async_trait::async_trait;
use futures::stream::{FuturesUnordered, StreamExt as _};

use super::close_stale_connections::disconnect_dead_member;
use super::member_resource_key;
use super::model::MemberModel;
use super::observation::ObservedMemberServer;
use super::observe::{self, ObserveOptions};
use super::parts::add_removal_functions;
use crate::config::distribution::Distribution;
use crate::core::membership::leaving::LeaveDecision;
use crate::core::membership::member::{DataDirState, MemberServiceState};
use crate::core::topology::Topology;
use crate::etcd::layout::Layout;
use crate::etcd::wal::HAS_WAL_FUNCTION;
use crate::fleet::members::etcd_client::{BorrowedCertificate, EtcdClient};
use crate::fleet::members::member_removal::{LeavingMember, OtherServerUsage, RemovalSteps};
use crate::fleet::members::removal_outcome::{RemovalOutcome, RemovalStepError};
use crate::fleet::members::stale_connections;
use crate::fleet::members::survey::{QUERY_TIMEOUT, Survey};
use crate::fleet::scripts::TOKEN_FUNCTIONS;
use crate::fleet::servers::connections::Connections;
use crate::fleet::servers::mounts;
use crate::fleet::servers::parallel::{file_name_timestamp, root_only_file};
use crate::host::{Host, RunError, Script, missing_mount};

pub(crate) struct MemberRemoval<'a> {
    pub connections: &'a Connections,
    pub member: &'a MemberModel,
    /// The topology of the member's cluster, as the member's state has it.
    pub topology: &'a Topology,
    pub layout: &'a Layout,
}

#[async_trait]
impl RemovalSteps for MemberRemoval<'_> {
    fn leaving_member(&self) -> LeavingMember<'_> {
        let (cluster, server) = (&self.member.cluster, &self.member.server);
        LeavingMember {
            distribution: Distribution::Etcd,
            connections: self.connections,
            cluster,
            configured_cluster_name: &cluster.name,
            topology: self.topology,
            server,
            member_id: self.member.adopted_member_id(),
            resource_key: member_resource_key(cluster.token(), server),
            unit_name: self.layout.unit_name(),
            has_etcd: true,
        }
    }

    /// Returns an etcd client with a certificate from the member's own server, or else from any other server.
    async fn etcd_client<'s>(&'s self, host: Option<&Host>) -> Option<EtcdClient<'s>> {
        let own = match host {
            Some(host) => self
                .observe(host, true)
                .await
                .ok()
                .and_then(|observed| observed.borrowed_certificate),
            None => None,
        };
        match self.client_with_certificate(own) {
            Some(etcd_client) => Some(etcd_client),
            None => self.client_from_other_server().await,
        }
    }

    async fn observe_other_server(&self, host: &Host) -> Result<OtherServerUsage, RunError> {
        let observed = self.observe(host, false).await?;
        // A stopped member still counts as a voter.
        let has_data = observed.data == DataDirState::MemberData || observed.unmounted_mount_point.is_some();
        let holds = observed.service == MemberServiceState::Running || (has_data && !observed.is_stopped_with_data);
        Ok(OtherServerUsage {
            has_owned_member: holds && !observed.was_left_running_by_delete,
            has_stopped_member: observed.is_stopped_with_data,
        })
    }

    async fn check_removable(&self, host: &Host, must_rename: bool) -> Result<(), RemovalStepError> {
        let script = self
            .removal_script()
            .line("nothing_mounted_in \"$cluster\" \"$mode\" || :");
        let script = script
            .set("data", self.layout.data_dir().as_str())
            .include(HAS_WAL_FUNCTION)
            .include(missing_mount::SHELL_FUNCTIONS)
            .line("has_log \"$data\" || tell_missing_mount \"$data/member\"")
            .line("has_disk_in \"$data\" || :");
        let output = host.run_checked(&script).await?;
        if let Some(point) = missing_mount::parse(&output) {
            return Err(RemovalStepError::DataDiskUnmounted(point));
        }
        let mounted = mounts::parse_blocking_mounts(&output);
        let state = "This step changed nothing. The member is still in its cluster.";
        if let Some(detail) = mounts::blocking_mounts_message(&self.member.server, &mounted, state) {
            return Err(RemovalStepError::MountBlocksDeletion(detail));
        }
        let disk = mounts::mount_point_inside_data(&output).filter(|_| must_rename);
        disk.map_or(Ok(()), |point| Err(RemovalStepError::MountPointInsideData(point)))
    }

    async fn disconnect_member(&self, survey: &Survey) {
        disconnect_dead_member(self.connections, self.member, self.topology, self.layout, survey).await;
    }

    async fn close_stale_connections(&self, _: Option<&Survey>, etcd_client: Option<&EtcdClient<'_>>) {
        stale_connections::close_in_cluster(self.connections, &self.member.cluster, self.topology, etcd_client).await;
    }

    async fn remove_from_server(&self, host: &Host, how: &LeaveDecision) -> Result<RemovalOutcome, RunError> {
        let script = self
            .removal_script()
            .set("token", self.member.cluster.token())
            .include(TOKEN_FUNCTIONS)
            .line("if names_another \"/etc/etcd/$cluster/token\" \"$token\" || is_anothers \"$cluster\" \"$server\"; then exit 0; fi");
        if !matches!(how, LeaveDecision::StopAndKeepData | LeaveDecision::LeaveRunning) {
            let mut script = script.line("remove_member \"$cluster\" \"$stamp\" \"$mode\"");
            if *how == LeaveDecision::RemoveAndStop {
                // A quorum agreed to the removal. The members that remain may be too few to show that the cluster was
                // bootstrapped.
                let token = self.member.cluster.token();
                script = script.write_file(&root_only_file(self.layout.bootstrapped_marker().to_string(), token));
            }
            return Ok(RemovalOutcome::from_output(&host.run_checked(&script).await?));
        }
        let step = match how {
            LeaveDecision::LeaveRunning => "leave_running",
            _ => "rest_member",
        };
        let script = script.line(format!("{step} \"$cluster\" \"$mode\""));
        let output = host.run_checked(&script).await?;
        let session = self.connections.session(self.member.cluster.token());
        if output.value("runs").is_some() {
            return Ok(RemovalOutcome::LeftRunning);
        }
        let leaving = session.member_changes.leaving_members();
        if output.value("rests").is_none() || self.member.cluster.servers.keys().all(|name| leaving.contains(name)) {
            return Ok(RemovalOutcome::Removed);
        }
        Ok(RemovalOutcome::StoppedWithData)
    }
}

impl MemberRemoval<'_> {
    async fn observe(&self, host: &Host, borrow_certificate: bool) -> Result<ObservedMemberServer, RunError> {
        let look = ObserveOptions {
            borrow_certificate,
            ..ObserveOptions::default()
        };
        observe::observe(host, self.member, self.layout, look).await
    }

    fn client_with_certificate(&self, borrowed: Option<BorrowedCertificate>) -> Option<EtcdClient<'_>> {
        EtcdClient::with_borrowed_certificate(self.connections, &self.member.cluster, self.topology, borrowed)
    }

    /// Returns an etcd client with a certificate borrowed from another server, for when this member's server has none
    /// or is unreachable.
    async fn client_from_other_server(&self) -> Option<EtcdClient<'_>> {
        let others = self
            .member
            .cluster
            .servers
            .iter()
            .filter(|(name, _)| **name != self.member.server);
        let mut asked: FuturesUnordered<_> = others
            .map(|(_, server)| async move {
                let host = self.connections.connect(server, QUERY_TIMEOUT * 3, false).await.ok()?;
                self.observe(&host, true).await.ok()?.borrowed_certificate
            })
            .collect();
        while let Some(found) = asked.next().await {
            if let Some(etcd_client) = self.client_with_certificate(found) {
                return Some(etcd_client);
            }
        }
        None
    }

    /// Starts a script with the variables and functions that removing the member from its server needs.
    fn removal_script(&self) -> Script {
        let script = Script::new("taking the member off the server")
            .set("cluster", &self.member.cluster.name)
            .set("stamp", file_name_timestamp())
            .set("mode", self.member.on_destroy.as_deref().unwrap_or("keep_data"))
            .set("server", &self.member.server);
        let script = add_removal_functions(script, self.layout.cluster());
        super::binary::owner::add_markers_before_removal(script, self.member)
    }
}
