//! The steps that only k3s has. [`crate::core::reconcile::member::k3s`] decides which steps run, and when.

use std::collections::BTreeMap;

use async_trait::async_trait;

use super::K3sServerBackend;
use crate::backend::k3s::observe;
use crate::backend::k3s::server::apply_context::PlannedRestart;
use crate::backend::k3s::server::errors::K3sApplyError;
use crate::backend::k3s::server::install::{self, K3sInstallation};
use crate::backend::k3s::server::model::parse_shared_options;
use crate::core::membership::k3s::shared_options::SharedOptions;
use crate::core::membership::k3s::step::UnlistedReason;
use crate::core::membership::k3s::versions::check_upgrade;
use crate::core::membership::k3s::{self, OtherServerState};
use crate::core::reconcile::member::k3s::ObservedFleet;
use crate::core::reconcile::member::{self, Backend as _};
use crate::etcd::api::Member;
use crate::fleet::members::survey::{QUERY_TIMEOUT, Survey};
use crate::fleet::servers::parallel::run_on_each_server;

#[async_trait]
impl member::k3s::K3sFleet for K3sServerBackend<'_, '_> {
    async fn observe_all_servers(&self) -> ObservedFleet {
        let cluster = &self.apply.server.cluster;
        let observed = run_on_each_server(
            self.apply.connections,
            &cluster.servers,
            QUERY_TIMEOUT * 3,
            false,
            |_, host| async move { observe::observe(&host, cluster).await },
        )
        .await;
        let reached = observed
            .iter()
            .filter_map(|(name, observed)| Some((name, observed.as_ref().ok()?)));
        let with_data = reached.filter(|(_, observed)| {
            observed.contents.data == k3s::DatastoreState::EtcdData
                && observed.contents.cluster_id.as_deref() == Some(cluster.id())
        });
        let options = with_data.map(|(name, observed)| {
            (
                name.clone(),
                parse_shared_options(observed.options_yaml.as_deref().unwrap_or_default()),
            )
        });
        let options: BTreeMap<_, _> = options.collect();
        self.lock_last_survey().certificate_source_server = options.keys().next().cloned();
        ObservedFleet {
            servers: observe::to_decision_input(&observed),
            shared_options: options,
        }
    }

    async fn observe_other_servers(&self) -> Vec<OtherServerState> {
        let server = self.apply.server;
        let mut looked = run_on_each_server(
            self.apply.connections,
            &server.cluster.servers,
            QUERY_TIMEOUT * 3,
            false,
            |_, host| async move { install::observe_installation(&host, server, "").await },
        )
        .await;
        looked.remove(self.server_name());
        let how = |observed: K3sInstallation| match (observed.is_running(), observed.expired_certificates.is_empty()) {
            (false, _) => OtherServerState::Stopped,
            (true, false) => OtherServerState::CertificatesExpired,
            (true, true) => OtherServerState::Running,
        };
        looked
            .into_values()
            .flatten()
            .filter(|observed| !observed.was_never_installed())
            .map(how)
            .collect()
    }

    async fn take_bootstrap_permit(&self, holder: &str) -> Result<bool, K3sApplyError> {
        self.apply.take_bootstrap_permit(holder).await
    }
}

#[async_trait]
impl member::k3s::Backend for K3sServerBackend<'_, '_> {
    fn etcd_member_count(&self) -> usize {
        self.apply.translation.map_or(0, |all| all.member_addresses().len())
    }

    fn desired_shared_options(&self) -> SharedOptions {
        parse_shared_options(self.apply.configuration)
    }

    fn changes_shared_options(&self, observed: &K3sInstallation) -> bool {
        observed
            .configuration
            .as_deref()
            .is_some_and(|before| parse_shared_options(before) != self.desired_shared_options())
    }

    async fn fetch_binary_and_token(&self, observed: &K3sInstallation) -> Result<K3sInstallation, K3sApplyError> {
        let cluster = &self.apply.server.cluster.name;
        self.apply.check_start_requirements(self.host, observed).await?;
        let is_asked = self.apply.planned_restart == PlannedRestart::ByRestartTriggers
            || (self.apply.planned_restart == PlannedRestart::ShownInPlan && observed.needs_restart_to_renew_certs());
        if observed.is_running()
            && (is_asked
                || observed
                    .binary_checksum_differs(self.apply.expected_binary_and_checksum.map(|(_, checksum)| checksum)))
        {
            self.host
                .run_checked(&install::mark_restart_pending_script(cluster))
                .await?;
        }
        let to = &self.install_binary_and_await_others(observed).await?.version;
        if let Some(from) = self.apply.prior_version {
            check_upgrade(from, to, self.apply.server.has_embedded_etcd()).map_err(|refusal| {
                K3sApplyError::VersionChangeRefused {
                    server: self.server_name().to_owned(),
                    from_version: from.to_owned(),
                    to_version: to.clone(),
                    refusal,
                }
            })?;
        }
        self.apply.update_rotated_token(self.host).await?;
        if observed.is_running() && observed.has_outdated_guard(cluster) {
            self.host.run_checked(&install::update_guard_script(cluster)).await?;
        }
        self.observe().await
    }

    async fn check_skew_and_reset_password(&self, observed: &K3sInstallation) -> Result<(), K3sApplyError> {
        self.apply
            .check_skew_and_reset_password(observed, &self.ensure_binary_installed().await?.version)
            .await
    }

    fn unlisted_reason(&self, survey: &Survey) -> UnlistedReason {
        // k3s appends eight characters of its own to the name of a member.
        let named = |one: &Member| {
            one.name
                .rsplit_once('-')
                .is_some_and(|(name, _)| name == self.apply.server.node_name())
        };
        match survey.member_list.own_id {
            None if survey.members.iter().any(named) => UnlistedReason::ListedAtOtherAddress,
            None if survey
                .healthy_statuses
                .keys()
                .any(|id| !survey.member_list.contains_id(*id)) =>
            {
                UnlistedReason::SplitBrain
            }
            _ => UnlistedReason::Removed,
        }
    }

    fn is_member_list_unconfirmed(&self) -> bool {
        self.lock_last_survey().member_list_is_unconfirmed
    }

    async fn wait_until_ready(&self) -> Result<(), K3sApplyError> {
        self.apply.wait_until_ready(self.host).await
    }

    async fn record_start(&self) -> Result<(), K3sApplyError> {
        self.apply.record_start(self.host).await
    }
}
