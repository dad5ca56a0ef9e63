//! The steps that k3s does not have. [`crate::core::reconcile::member::etcd`] decides which steps run, and when.

use std::collections::BTreeSet;

use super::{MemberBackend, ObservationWithInstallPlan};
use crate::backend::etcd::member::errors::MemberApplyError;
use crate::backend::etcd::member::service::stop::stop;
use crate::backend::etcd::member::versions::change::{V2Search, begin_or_cancel_downgrade};
use crate::backend::etcd::member::{DecodedMember, binary};
use crate::core::membership::cluster_token::ClusterTokenBuf;
use crate::core::membership::member::{ClusterVersions, DataOwnershipEvidence, MemberServiceState};
use crate::core::reconcile::member::{self, Backend};
use crate::fleet::members::etcd_client::EtcdClientError;
use crate::fleet::members::free_disk_space::room_for_new_member;
use crate::fleet::members::observe_service::observe_member_service;
use crate::fleet::members::survey::{CONNECT_TIMEOUT, Survey};
use crate::fleet::servers::parallel::run_on_each_server;

impl member::etcd::Backend for MemberBackend<'_, '_> {
    async fn fetch_binary_if_missing(
        &self,
        observation: &ObservationWithInstallPlan,
    ) -> Result<Option<ObservationWithInstallPlan>, MemberApplyError> {
        let DecodedMember { member, version, .. } = self.context.decoded;
        let expected_binary = &self.context.expected_binary;
        if !expected_binary.needs_install(version, &observation.observed) {
            return Ok(None);
        }
        let time_limit = self.context.time_remaining();
        binary::install_binaries(self.host, member, version, &observation.observed, expected_binary, time_limit)
            .await?;
        self.observe_server().await.map(Some)
    }

    async fn log_is_unreadable_by_desired_version(
        &self,
        observation: &ObservationWithInstallPlan,
    ) -> Result<bool, MemberApplyError> {
        let has_traces = Box::pin(
            self.context
                .version_inspector(self.host)
                .needs_raft_snapshot_for_v2_traces(&observation.observed, V2Search::LogAndSnapshot),
        )
        .await?;
        Ok(has_traces || self.context.has_pre_3_6_raft_log_entries(self.host, &observation.observed).await?)
    }

    async fn current_minor_version(
        &self,
        observation: &ObservationWithInstallPlan,
    ) -> Result<Option<u64>, MemberApplyError> {
        let version =
            self.context.version_inspector(self.host).running_or_last_run_version(&observation.observed).await?;
        Ok(version.map(|version| version.major_minor().1))
    }

    async fn query_member_versions(&self, from: Option<u64>) -> Result<ClusterVersions, MemberApplyError> {
        Ok(self.context.version_inspector(self.host).query_member_versions(from).await?)
    }

    async fn begin_or_cancel_downgrade(&self, begins: bool) -> Result<(), MemberApplyError> {
        begin_or_cancel_downgrade(self.context.etcd_client()?, self.context.decoded, begins).await
    }

    async fn take_snapshot_before_upgrade(&self) -> Result<bool, MemberApplyError> {
        self.context.take_snapshot_before_upgrade(self.host).await
    }

    async fn test_bucket(&self, observation: &ObservationWithInstallPlan) -> Result<(), MemberApplyError> {
        let earlier_snapshot = Box::pin(self.context.test_new_bucket(self.host, &observation.observed)).await?;
        let is_bootstrap = observation.observed.service.state != MemberServiceState::Running;
        *self.earlier_cluster_snapshot_url.lock() = earlier_snapshot.filter(|_| is_bootstrap);
        Ok(())
    }

    async fn read_cluster_tokens(
        &self,
        names: &BTreeSet<String>,
    ) -> Result<Vec<Option<ClusterTokenBuf>>, MemberApplyError> {
        let DecodedMember { member, layout, .. } = self.context.decoded;
        let mut servers = member.cluster.servers.clone();
        servers.retain(|name, _| names.contains(name));
        let unit = &layout.unit_name();
        let read = |_, host| async move { observe_member_service(&host, &member.cluster, unit).await };
        let results = Box::pin(run_on_each_server(self.context.connections, &servers, CONNECT_TIMEOUT, read)).await;
        let (read, failed): (Vec<_>, Vec<_>) = results.into_values().partition(Result::is_ok);
        let results = if read.is_empty() { failed } else { read };
        results.into_iter().map(|observed| Ok(observed?.member_observation.cluster_token)).collect()
    }

    async fn read_revocations_of_peers(
        &self,
        observation: &ObservationWithInstallPlan,
    ) -> Result<ObservationWithInstallPlan, MemberApplyError> {
        Box::pin(self.context.learn_revocations_of_peers()).await;
        self.context.with_install_plan(observation.observed.clone())
    }

    async fn revoke_restored_leases(&self) -> Result<Result<(), EtcdClientError>, MemberApplyError> {
        Box::pin(self.context.revoke_restored_leases(self.host)).await
    }

    async fn query_data_ownership(
        &self,
        observation: &ObservationWithInstallPlan,
        survey: Option<&Survey>,
    ) -> Result<DataOwnershipEvidence, MemberApplyError> {
        self.context.query_data_ownership(&observation.observed, survey).await
    }

    async fn chown_data_and_write_cluster_token(
        &self,
        observation: &ObservationWithInstallPlan,
        has_quorum: bool,
    ) -> Result<(), MemberApplyError> {
        let accepted =
            self.context.chown_data_and_write_cluster_token(self.host, &observation.observed, has_quorum).await?;
        *self.data_accepted_without_token.lock() = accepted;
        Ok(())
    }

    async fn renew_certificates(
        &self,
        observation: &ObservationWithInstallPlan,
    ) -> Result<ObservationWithInstallPlan, MemberApplyError> {
        self.context
            .with_install_plan(self.context.renew_expired_certificates(self.host, &observation.install_plan).await?)
    }

    async fn stop(&self) -> Result<(), MemberApplyError> {
        Ok(stop(self.host, &self.context.decoded.layout).await?)
    }

    async fn redial_peers_at_new_addresses(&self) -> Result<(), MemberApplyError> {
        let redial_warnings = self.context.peer_dialer().redial(self.host, &self.context.address_changes).await?;
        *self.peer_redial_warnings.lock() = redial_warnings;
        Ok(())
    }

    async fn adopt_from_foreign_service(
        &self,
        observation: &ObservationWithInstallPlan,
        survey: Option<&Survey>,
    ) -> Result<ObservationWithInstallPlan, MemberApplyError> {
        let observed = self.adoption().hand_over(survey, &observation.observed).await?;
        self.context.with_install_plan(observed)
    }

    async fn set_stable_name_peer_url_if_reachable(&self, survey: &Survey) -> Result<bool, MemberApplyError> {
        self.adoption().switch_peer_url(survey).await
    }

    async fn revert_adoption(
        &self,
        observation: &ObservationWithInstallPlan,
    ) -> Result<MemberApplyError, MemberApplyError> {
        self.adoption().revert(&observation.observed).await
    }

    async fn restore_peer_urls(&self, survey: &Survey) {
        self.adoption().restore_previous_peer_urls(survey).await;
    }

    async fn mark_adoption_complete(&self) -> Result<(), MemberApplyError> {
        self.adoption().mark_complete().await
    }

    async fn peers_refusing_connection(&self, survey: &Survey) -> Vec<String> {
        self.context.peer_dialer().peers_refusing_connection(survey).await
    }

    async fn peer_port_refuses_joining_servers(&self, survey: &Survey) -> bool {
        self.context.peer_dialer().peer_port_refuses_joining_servers(survey).await
    }

    async fn leads_by_own_status(&self) -> bool {
        let Ok(etcd_client) = self.context.etcd_client() else {
            return false;
        };
        self.context.query_status_requiring_leader(etcd_client).await.is_ok_and(|status| status.is_leader())
    }

    async fn add_learner(&self, survey: &Survey) -> Result<(), MemberApplyError> {
        let free_bytes = room_for_new_member(self.host, self.context.decoded.layout.data_dir().as_str(), false).await;
        self.context.member_list_editor()?.add_learner(survey, free_bytes).await
    }

    async fn add_peer_url(&self, survey: &Survey) -> Result<(), MemberApplyError> {
        self.context.member_list_editor()?.add_peer_url(survey).await
    }

    async fn remove_old_peer_urls(&self, survey: &Survey) -> Result<(), MemberApplyError> {
        self.context.member_list_editor()?.remove_old_peer_urls(survey).await
    }
}
