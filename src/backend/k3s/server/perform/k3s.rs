//! The steps that only k3s has. [`crate::core::reconcile::member::k3s`] says which and when.

use std::collections::BTreeMap;

use async_trait::async_trait;

use super::Reached;
use crate::backend::k3s::observe;
use crate::backend::k3s::server::apply_context::Restart;
use crate::backend::k3s::server::errors::K3sApplyError;
use crate::backend::k3s::server::install::{self, Installed};
use crate::backend::k3s::server::model::shared;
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
impl member::k3s::K3sFleet for Reached<'_, '_> {
    async fn observe_all_servers(&self) -> ObservedFleet {
        let cluster = &self.up.server.cluster;
        let observed = run_on_each_server(
            self.up.connections,
            &cluster.servers,
            QUERY_TIMEOUT * 3,
            false,
            |_, host| async move { observe::observe(&host, cluster).await },
        )
        .await;
        let reached = observed
            .iter()
            .filter_map(|(name, seen)| Some((name, seen.as_ref().ok()?)));
        let with_data = reached.filter(|(_, seen)| {
            seen.holding.data == k3s::DatastoreState::EtcdData
                && seen.holding.cluster_id.as_deref() == Some(cluster.id())
        });
        let shared_options =
            with_data.map(|(name, seen)| (name.clone(), shared(seen.options.as_deref().unwrap_or_default())));
        let shared_options: BTreeMap<_, _> = shared_options.collect();
        self.last().lender = shared_options.keys().next().cloned();
        ObservedFleet {
            servers: observe::to_decision_input(&observed),
            shared_options,
        }
    }

    async fn observe_other_servers(&self) -> Vec<OtherServerState> {
        let server = self.up.server;
        let mut looked = run_on_each_server(
            self.up.connections,
            &server.cluster.servers,
            QUERY_TIMEOUT * 3,
            false,
            |_, host| async move { install::observe_installation(&host, server, "").await },
        )
        .await;
        looked.remove(self.name());
        let how = |seen: Installed| match (seen.runs(), seen.ended.is_empty()) {
            (false, _) => OtherServerState::Stopped,
            (true, false) => OtherServerState::CertificatesExpired,
            (true, true) => OtherServerState::Running,
        };
        looked
            .into_values()
            .flatten()
            .filter(|seen| !seen.is_nothing())
            .map(how)
            .collect()
    }

    async fn take_bootstrap_permit(&self, holder: &str) -> Result<bool, K3sApplyError> {
        self.up.take_permit(holder).await
    }
}

#[async_trait]
impl member::k3s::Backend for Reached<'_, '_> {
    fn etcd_member_count(&self) -> usize {
        self.up.translation.map_or(0, |all| all.member_addresses().len())
    }

    fn desired_shared_options(&self) -> SharedOptions {
        shared(self.up.configuration)
    }

    fn changes_shared_options(&self, seen: &Installed) -> bool {
        seen.configuration
            .as_deref()
            .is_some_and(|before| shared(before) != self.desired_shared_options())
    }

    async fn fetch_binary_and_token(&self, seen: &Installed) -> Result<Installed, K3sApplyError> {
        let cluster = &self.up.server.cluster.name;
        self.up.check_needs(self.host, seen).await?;
        let is_asked =
            self.up.restart == Restart::Triggered || (self.up.restart == Restart::Pending && seen.is_to_renew());
        if seen.runs() && (is_asked || seen.has_another_program(self.up.left.map(|(_, sum)| sum))) {
            self.host.run_checked(&install::to_be_restarted(cluster)).await?;
        }
        let to = &self.program_with_others(seen).await?.version;
        if let Some(from) = self.up.previous {
            check_upgrade(from, to, self.up.server.has_etcd()).map_err(|refusal| K3sApplyError::Version {
                server: self.name().to_owned(),
                from: from.to_owned(),
                to: to.clone(),
                refusal,
            })?;
        }
        self.up.fit_token(self.host).await?;
        if seen.runs() && seen.has_old_guard(cluster) {
            self.host.run_checked(&install::guard(cluster)).await?;
        }
        self.observe().await
    }

    async fn check_skew_and_reset_password(&self, seen: &Installed) -> Result<(), K3sApplyError> {
        self.up.fit_in(seen, &self.program().await?.version).await
    }

    fn unlisted_reason(&self, survey: &Survey) -> UnlistedReason {
        // k3s appends eight characters of its own to the name of a member.
        let named = |one: &Member| {
            one.name
                .rsplit_once('-')
                .is_some_and(|(name, _)| name == self.up.server.node())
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
        self.last().in_doubt
    }

    async fn wait_until_ready(&self) -> Result<(), K3sApplyError> {
        self.up.until_ready(self.host).await
    }

    async fn record_start(&self) -> Result<(), K3sApplyError> {
        self.up.note_started(self.host).await
    }
}
