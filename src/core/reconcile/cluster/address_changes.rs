//! The checks of a running cluster whose servers keep their names and get other addresses.

use std::collections::BTreeSet;

use super::{Backend, ClusterKind, ClusterReconciler, ObservationsByServer, ReconcileClusterError};
use crate::membership::machine_replacement::VotersAfterRelocation;
use crate::membership::rerouting::{report_failed_paths, servers_that_must_listen_first};

impl<B: Backend> ClusterReconciler<'_, B> {
    /// Fails if the change points servers at empty machines while their old machines still hold members that the quorum
    /// needs.
    pub(super) async fn refuse_abandoning_quorum(
        &self,
        staying: &ObservationsByServer,
    ) -> Result<(), ReconcileClusterError> {
        let Some(before) = self.change.prior_state.as_ref().filter(|before| !before.is_recovering) else {
            return Ok(());
        };
        let voters = || staying.iter().filter(|(name, _)| before.servers.contains(*name));
        let with_data = |has_data: bool| {
            let found =
                voters().filter(move |(_, observation)| matches!(observation, Ok(observation) if observation.contents.member_data_dir.is_some() == has_data));
            found.map(|(name, _)| name.clone())
        };
        let relocation = VotersAfterRelocation {
            total: voters().count(),
            with_data: with_data(true).count(),
            unreachable: voters().filter(|(_, observation)| observation.is_err()).count(),
        };
        let emptied: BTreeSet<String> = with_data(false)
            .filter(|name| self.change.servers_with_new_ssh_address.contains(name))
            .collect();
        if emptied.is_empty() || relocation.keeps_quorum() || self.change.kind == ClusterKind::K3sWithoutEtcd {
            return Ok(());
        }
        let old = self.backend.observe_old_machines(&emptied).await.into_iter();
        let intact = old.filter_map(|(name, observation)| {
            let mut observation = observation.ok()?;
            observation.flag_foreign_token(&self.change.token);
            (observation.contents.member_data_dir.is_some() && observation.machine.member_name.as_ref() == Some(&name))
                .then_some(name)
        });
        let intact: BTreeSet<String> = intact.collect();
        match relocation.abandons_quorum_on_old_machines(intact.len()) {
            true => Err(ReconcileClusterError::QuorumOnOldMachines(intact)),
            false => Ok(()),
        }
    }

    /// Fails if the change replaces a working network path between two servers with one that does not work. `empty`
    /// names the servers that have no member yet.
    pub(super) async fn refuse_broken_new_paths(
        &self,
        observations: &B::Observations,
        empty: &BTreeSet<String>,
    ) -> Result<(), ReconcileClusterError> {
        if !self.change.changes_peer_addresses
            || self
                .change
                .prior_state
                .as_ref()
                .is_none_or(|before| before.is_recovering)
        {
            return Ok(());
        }
        if let Ok(Some(_)) = self.backend.survey(None).await {
            self.session.observations.record_quorum_before_rerouting();
        }
        let paths = self.backend.probe_new_paths(observations, empty).await;
        let (verdict, late) = (report_failed_paths(&paths), servers_that_must_listen_first(&paths));
        if verdict.has_errors() {
            return Err(ReconcileClusterError::NewPathClosed(verdict));
        }
        // The rules of all k3s servers change at once, and no listener does.
        match late.is_empty() || self.change.kind != ClusterKind::Etcd {
            true => Ok(()),
            false => Err(ReconcileClusterError::NotListeningOnNewAddress(late)),
        }
    }
}
