//! The steps that only k3s has. [`crate::core::reconcile::member::k3s`] decides which steps run, and when.

use std::collections::{BTreeMap, BTreeSet};

use super::K3sServerBackend;
use crate::backend::k3s::observe;
use crate::backend::k3s::server::apply_context::PlannedRestart;
use crate::backend::k3s::server::binary::version_of_replacement;
use crate::backend::k3s::server::config_files::parse_cluster_wide_options;
use crate::backend::k3s::server::errors::K3sApplyError;
use crate::backend::k3s::server::install::{self, ObservedK3sInstallation};
use crate::config::k3s::warnings;
use crate::config::model::k3s::KUBERNETES_API_PORT;
use crate::core::membership::k3s::cluster_wide_options::ClusterWideOptions;
use crate::core::membership::k3s::join_ports::{ClosedPorts, PortDial};
use crate::core::membership::k3s::step::NotInMemberListReason;
use crate::core::membership::k3s::versions::check_upgrade;
use crate::core::membership::k3s::{self, OtherServerState};
use crate::core::reconcile::member::k3s::ObservedK3sServers;
use crate::core::reconcile::member::{self, Backend as _};
use crate::etcd::api::Member;
use crate::fleet::members::survey::{QUERY_TIMEOUT, Survey};
use crate::fleet::servers::parallel::run_on_each_server;

impl member::k3s::K3sClusterServers for K3sServerBackend<'_, '_> {
    async fn observe_all_servers(&self) -> ObservedK3sServers {
        let cluster = &self.context.server.cluster;
        let observed =
            run_on_each_server(self.context.connections, &cluster.servers, QUERY_TIMEOUT * 3, |_, host| async move {
                observe::observe(&host, cluster).await
            })
            .await;
        let reached = observed.iter().filter_map(|(name, observed)| Some((name, observed.as_ref().ok()?)));
        let with_data = reached.filter(|(_, observed)| {
            observed.k3s_state.datastore_state == k3s::DatastoreState::EtcdData
                && observed.k3s_state.cluster_id.as_deref() == Some(cluster.id())
        });
        let options = with_data.map(|(name, observed)| {
            (name.clone(), parse_cluster_wide_options(observed.k3s_options_yaml.as_deref().unwrap_or_default()))
        });
        let options: BTreeMap<_, _> = options.collect();
        self.lock_last_survey().server_to_borrow_certificate_from = options.keys().next().cloned();
        ObservedK3sServers { servers: observe::to_decision_input(&observed), cluster_wide_options_by_server: options }
    }

    async fn observe_other_servers(&self) -> Vec<OtherServerState> {
        let to_state =
            |observed: ObservedK3sInstallation| match (observed.is_running(), observed.expired_certificates.is_empty())
            {
                (false, _) => OtherServerState::Stopped,
                (true, false) => OtherServerState::CertificatesExpired,
                (true, true) => OtherServerState::Running,
            };
        self.context.observe_other_installations().await.into_iter().map(to_state).collect()
    }

    async fn dial_ports(&self, servers: &BTreeSet<String>) -> Vec<PortDial> {
        let dials = self.context.dial_ports(self.host, servers).await;
        let closed: BTreeSet<String> = dials
            .iter()
            .filter(|dial| dial.port == KUBERNETES_API_PORT && dial.failure.is_some())
            .map(|dial| dial.to.clone())
            .collect();
        *self.closed_api_servers.lock().await = closed;
        dials
    }

    fn report_closed_ports(&self, closed: &ClosedPorts) {
        self.context.connections.warn_after_change(warnings::k3s_ports_closed(self.server_name(), closed));
    }

    async fn has_expired_peer_certificate(&self, server: &str) -> bool {
        let Ok(host) = self.context.connect_to_server(server).await else { return false };
        let observed = install::observe_installation(&host, self.context.server, "").await;
        observed.is_ok_and(|observed| observed.expired_certificates.contains_key(install::PEER_CERTIFICATE))
    }

    async fn remove_bootstrap_permit_from(&self, holder: &str) -> Result<bool, K3sApplyError> {
        self.context.remove_bootstrap_permit_from(holder).await
    }
}

impl member::k3s::Backend for K3sServerBackend<'_, '_> {
    fn etcd_member_count(&self) -> usize {
        self.context.member_address_translation.map_or(0, |translation| translation.member_addresses().len())
    }

    fn desired_cluster_wide_options(&self) -> ClusterWideOptions {
        parse_cluster_wide_options(self.context.rendered_k3s_config)
    }

    fn changes_cluster_wide_options(&self, observed: &ObservedK3sInstallation) -> bool {
        observed
            .config_file_contents
            .as_deref()
            .is_some_and(|installed| parse_cluster_wide_options(installed) != self.desired_cluster_wide_options())
    }

    async fn install_binary_and_token_then_observe(
        &self,
        observed: &ObservedK3sInstallation,
    ) -> Result<ObservedK3sInstallation, K3sApplyError> {
        let cluster = &self.context.server.cluster.name;
        self.context.repair_in_place(self.host, observed).await?;
        self.context.check_start_requirements(self.host, observed).await?;
        self.check_version_change().await.inspect_err(|_| self.binary_fetch_guard.finish(observed.is_running()))?;
        // A refused binary must leave no restart pending. Only an install that overwrites a file needs the mark first.
        if self.context.server.install.as_ref().is_some_and(|install| install.host_path.is_some()) {
            self.ensure_binary_installed()
                .await
                .inspect_err(|_| self.binary_fetch_guard.finish(observed.is_running()))?;
        }
        let is_restart_planned = self.context.planned_restart == PlannedRestart::ByRestartTriggers
            || (self.context.planned_restart == PlannedRestart::ShownInPlan && observed.needs_restart_to_renew_certs());
        if observed.is_running()
            && (is_restart_planned
                || observed.binary_checksum_differs(
                    self.context.expected_binary_path_and_checksum.map(|(_, checksum)| checksum),
                ))
        {
            self.host.run_checked(&install::mark_restart_pending_script(cluster)).await?;
        }
        self.install_binary_and_await_other_servers(observed).await?;
        self.context.write_rotated_token(self.host).await?;
        if observed.is_running() && observed.has_outdated_guard_script(cluster) {
            self.host.run_checked(&install::script_to_update_start_guard(cluster)).await?;
        }
        self.observe_server().await
    }

    async fn check_version_and_reset_node_password(
        &self,
        observed: &ObservedK3sInstallation,
    ) -> Result<(), K3sApplyError> {
        self.context
            .check_version_and_reset_node_password(observed, &self.ensure_binary_installed().await?.version)
            .await
    }

    fn not_in_member_list_reason(&self, survey: &Survey) -> NotInMemberListReason {
        // k3s appends eight characters of its own to the name of a member.
        let has_own_name = |member: &Member| {
            member.name.rsplit_once('-').is_some_and(|(name, _)| name == self.context.server.node_name())
        };
        match survey.member_list.own_id {
            None if survey.members.iter().any(has_own_name) => NotInMemberListReason::ListedAtOtherAddress,
            None if survey.healthy_statuses_by_member_id.keys().any(|id| !survey.member_list.contains_id(*id)) => {
                NotInMemberListReason::SplitBrain
            }
            _ => NotInMemberListReason::Removed,
        }
    }

    fn is_member_list_unconfirmed(&self) -> bool {
        self.lock_last_survey().member_list_lacks_majority
    }

    async fn wait_until_ready_and_mark_bootstrapped(&self) -> Result<(), K3sApplyError> {
        self.context.wait_until_ready_and_mark_bootstrapped(self.host).await
    }

    async fn record_started_with_current_files(&self) -> Result<(), K3sApplyError> {
        self.context.check_running_and_clear_pending_restart(self.host).await
    }
}

impl K3sServerBackend<'_, '_> {
    /// Refuses a version that can't follow the last one, before anything that k3s uses is changed.
    async fn check_version_change(&self) -> Result<(), K3sApplyError> {
        let server = self.context.server;
        let Some(from) = self.context.prior_version else {
            return Ok(());
        };
        let to = if let Some(version) = &server.version {
            version.clone()
        } else if let Some(version) = version_of_replacement(self.host, server, self.context.time_remaining()).await? {
            version
        } else {
            self.ensure_binary_installed().await?.version.clone()
        };
        check_upgrade(from, &to, server.has_embedded_etcd()).map_err(|refusal| K3sApplyError::VersionChangeRefused {
            server: server.server.clone(),
            from_version: from.to_owned(),
            to_version: to,
            refusal,
        })
    }
}
