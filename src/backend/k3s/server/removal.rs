//! The steps of a member removal that are specific to a k3s server. [`crate::fleet::members::member_removal`] has the
//! shared ones.

use super::config_files::K3sServerModel;
use super::install::script_to_remove_join_permit;
use super::k3s_server_key_in_process;
use crate::backend::k3s::server_queries::{KubernetesNodeObject, delete_node_object, query_versions_and_tokens};
use crate::backend::k3s::{REMOVE_K3S_FUNCTIONS, etcd_client, observe, warn_of_undeleted_data};
use crate::config::distribution_wording::Distribution;
use crate::config::model::cluster::ClusterModel;
use crate::config::model::k3s::DEFAULT_DATA_DIR;
use crate::core::membership::k3s::DatastoreState;
use crate::core::membership::leaving::LeaveDecision;
use crate::core::topology::{K3sAddressTranslation, Topology};
use crate::fleet::members::etcd_client::EtcdClient;
use crate::fleet::members::member_removal::{DistributionRemovalSteps, LeavingMember, MemberPresenceOnOtherServer};
use crate::fleet::members::removal_outcome::{RemovalOutcome, RemovalStepError};
use crate::fleet::members::survey::Survey;
use crate::fleet::servers::connections::Connections;
use crate::fleet::servers::mounts;
use crate::fleet::servers::parallel::file_name_timestamp;
use crate::host::{Host, MOUNT_FUNCTIONS, RunError, Script};

pub(crate) struct K3sServerRemoval<'a> {
    pub connections: &'a Connections,
    pub server: &'a K3sServerModel,
    pub topology: &'a Topology,
    /// The address translation for the members of the embedded etcd. `None` with an external datastore.
    pub member_address_translation: Option<&'a K3sAddressTranslation>,
    /// The k3s cluster as an etcd cluster's model, for the etcd client.
    pub embedded_etcd_as_cluster_model: &'a ClusterModel,
    /// Whether the plan is known to keep the cluster, or to put a server in this one's place.
    pub plan_keeps_cluster: bool,
}

impl K3sServerRemoval<'_> {
    /// Whether other servers keep the cluster. In doubt they don't: its data can't be opened without the credentials.
    async fn cluster_lives_on(&self, decision: &LeaveDecision) -> bool {
        if !matches!(decision, LeaveDecision::RemoveFromMemberListAndStop | LeaveDecision::StopAlreadyRemovedMember) {
            return false;
        }
        // Both decisions follow from a member list that has other members.
        if self.member_address_translation.is_some() {
            return true;
        }
        let cluster = &self.server.cluster;
        if !self.plan_keeps_cluster {
            return false;
        }
        let mut running = query_versions_and_tokens(self.connections, cluster).await;
        running.retain(|name, other| *name != self.server.server && other.running_k3s_version.is_some());
        let session = self.connections.cluster_session(cluster.id());
        !running.is_empty() && !session.member_changes.are_all_removals_announced(&running.into_keys().collect())
    }
}

impl DistributionRemovalSteps for K3sServerRemoval<'_> {
    fn leaving_member(&self) -> LeavingMember<'_> {
        let cluster = &self.server.cluster;
        let server = &self.server.server;
        LeavingMember {
            distribution: Distribution::K3s,
            connections: self.connections,
            cluster: self.embedded_etcd_as_cluster_model,
            configured_cluster_name: &cluster.name,
            topology: self.topology,
            server,
            member_id: None,
            key_in_process: k3s_server_key_in_process(cluster.id(), server),
            unit_name: "k3s.service".to_owned(),
            runs_etcd_member: self.member_address_translation.is_some(),
        }
    }

    /// Returns an etcd client with a certificate borrowed from any server.
    async fn etcd_client<'s>(&'s self, _: Option<&Host>) -> Option<EtcdClient<'s>> {
        let translation = self.member_address_translation?;
        let tls =
            etcd_client::borrow_client_certificate(self.connections, &self.server.cluster, &self.server.server).await?;
        Some(
            EtcdClient::new(self.connections, self.embedded_etcd_as_cluster_model, self.topology, Some(tls))
                .with_address_translation(translation),
        )
    }

    async fn observe_other_server(&self, host: &Host) -> Result<MemberPresenceOnOtherServer, RunError> {
        let observed = observe::observe(host, &self.server.cluster).await?;
        // With an external datastore, a server counts once it has been ready.
        let ready = self.member_address_translation.is_some() || observed.k3s_state.has_bootstrapped_marker;
        let has_data = observed.k3s_state.datastore_state != DatastoreState::Empty
            || observed.k3s_state.unmounted_mount_point.is_some();
        let has_member =
            (observed.k3s_state.is_running && ready) || (has_data && !observed.was_stopped_by_delete_with_data);
        Ok(MemberPresenceOnOtherServer {
            has_terraform_owned_member: has_member && !observed.was_left_running_by_delete,
            has_stopped_member: observed.was_stopped_by_delete_with_data,
        })
    }

    /// Refuses the removal if the data disk is not mounted, or if a disk is mounted inside data that must be renamed.
    /// Other mounts below k3s' directories are fine: its pods have volumes there while it runs.
    async fn check_removable_from_server(&self, host: &Host, must_rename: bool) -> Result<(), RemovalStepError> {
        // The member of a broken server has to leave all the same.
        let observed = observe::observe(host, &self.server.cluster).await.ok();
        if let Some(mount_point) = observed.and_then(|observed| observed.k3s_state.unmounted_mount_point) {
            return Err(RemovalStepError::DataDiskUnmounted(mount_point));
        }
        let script = Script::new("looking for mounts in the data")
            .set("db", format!("{DEFAULT_DATA_DIR}/server/db"))
            .include(MOUNT_FUNCTIONS)
            .line("has_disk_in \"$db/etcd\" || :");
        let disk = match must_rename {
            true => host.run_checked(&script).await.ok(),
            false => None,
        };
        let disk = disk.as_ref().and_then(mounts::mount_point_inside_data);
        disk.map_or(Ok(()), |mount_point| Err(RemovalStepError::MountPointInsideData(mount_point)))
    }

    async fn disconnect_peers_from_silent_member(&self, survey: &Survey) {
        if survey.member_list.own_entry().is_some_and(|entry| !entry.is_healthy) {
            self.close_stale_connections(Some(survey), None).await;
        }
    }

    async fn before_member_list_removal(&self, host: &Host) {
        if let Err(error) = host.run_checked(&script_to_remove_join_permit(&self.server.cluster.name)).await {
            // The member of a broken server has to leave all the same.
            tracing::debug!(%error, "k3s may keep its joining permit");
        }
    }

    async fn close_stale_connections(&self, survey: Option<&Survey>, _: Option<&EtcdClient<'_>>) {
        let names = survey.map(|survey| survey.servers_by_member_id.clone()).unwrap_or_default();
        etcd_client::close_stale_connections(
            self.connections,
            &self.server.cluster,
            self.member_address_translation,
            &names,
        )
        .await;
    }

    async fn remove_from_server(&self, host: &Host, decision: &LeaveDecision) -> Result<RemovalOutcome, RunError> {
        let mode = self.server.on_destroy.as_deref().unwrap_or("keep_data");
        let lives_on = self.cluster_lives_on(decision).await;
        let script = Script::new("taking k3s off the server")
            .set("cluster", &self.server.cluster.name)
            .set("stamp", file_name_timestamp())
            .set("mode", mode)
            .set("lives_on", if lives_on { "yes" } else { "no" })
            .include(REMOVE_K3S_FUNCTIONS);
        let script = match decision {
            LeaveDecision::StopAndKeepData => script.line("rest_k3s \"$cluster\" \"$mode\""),
            LeaveDecision::LeaveRunningForClusterDelete => script.line("leave_running \"$cluster\" \"$mode\""),
            // The cluster lives on, perhaps only on servers that its state does not have. It must not look as if it was
            // never bootstrapped.
            LeaveDecision::RemoveFromMemberListAndStop => script
                .set("id", self.server.cluster.id())
                .line("remove_k3s \"$cluster\" \"$stamp\" \"$mode\" \"$lives_on\"")
                .line("if [ -d \"$etc\" ]; then write_text \"$etc/founded\" \"$id\"; fi"),
            _ => script.line("remove_k3s \"$cluster\" \"$stamp\" \"$mode\" \"$lives_on\""),
        };
        let output = host.run_checked(&script).await?;
        warn_of_undeleted_data(self.connections, &self.server.server, &output);
        if output.value("runs").is_some() {
            return Ok(RemovalOutcome::LeftRunning);
        }
        Ok(RemovalOutcome::from_output(&output))
    }

    /// Deletes the node from Kubernetes, since nothing else does. If that fails, the server still leaves.
    async fn after_member_has_left(&self, decision: &LeaveDecision) {
        if matches!(decision, LeaveDecision::StopAndKeepData | LeaveDecision::LeaveRunningForClusterDelete)
            || !self.server.runs_agent()
        {
            return;
        }
        let cluster = &self.server.cluster;
        let others: Vec<&String> = cluster.servers.keys().filter(|name| **name != self.server.server).collect();
        delete_node_object(self.connections, cluster, &others, self.server.node_name(), KubernetesNodeObject::Node)
            .await
            .ok();
    }
}
