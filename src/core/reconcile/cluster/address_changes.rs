//! The checks of a running cluster whose servers keep their names and get other addresses.

use std::collections::BTreeSet;

use super::{Backend, ClusterKind, ClusterReconciler, ObservationsByServer, ReconcileClusterError};
use crate::membership::machine_replacement::VoterCountsAtNewAddresses;
use crate::membership::peer_address_change::{report_unreachable_new_addresses, servers_that_must_listen_first};

impl<B: Backend> ClusterReconciler<'_, B> {
    /// Fails if the change points servers at empty machines while their old machines still hold members that the quorum
    /// needs.
    pub(super) async fn check_no_quorum_is_abandoned(
        &self,
        staying: &ObservationsByServer,
    ) -> Result<(), ReconcileClusterError> {
        let Some(before) = self
            .change
            .prior_state
            .as_ref()
            .filter(|before| !before.is_recovering_from_quorum_loss)
        else {
            return Ok(());
        };
        let voters = || staying.iter().filter(|(name, _)| before.servers.contains(*name));
        let with_data = |has_data: bool| {
            let found =
                voters().filter(move |(_, observation)| matches!(observation, Ok(observation) if observation.cluster_files.member_data_dir.is_some() == has_data));
            found.map(|(name, _)| name.clone())
        };
        let relocation = VoterCountsAtNewAddresses {
            total: voters().count(),
            with_data_at_new_address: with_data(true).count(),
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
            observation.mark_as_other_cluster_unless_token_is(&self.change.token);
            (observation.cluster_files.member_data_dir.is_some()
                && observation.machine.installed_member_name.as_ref() == Some(&name))
            .then_some(name)
        });
        let intact: BTreeSet<String> = intact.collect();
        match relocation.abandons_quorum_on_old_machines(intact.len()) {
            true => Err(ReconcileClusterError::WouldAbandonQuorumOnOldMachines(intact)),
            false => Ok(()),
        }
    }

    /// Fails if the change replaces a working network path between two servers with one that does not work. `empty`
    /// names the servers that have no member yet.
    pub(super) async fn check_new_peer_addresses_work(
        &self,
        observations: &B::RawServerObservations,
        empty: &BTreeSet<String>,
    ) -> Result<(), ReconcileClusterError> {
        if !self.change.changes_peer_addresses
            || self
                .change
                .prior_state
                .as_ref()
                .is_none_or(|before| before.is_recovering_from_quorum_loss)
        {
            return Ok(());
        }
        if let Ok(Some(_)) = self.backend.survey_members(None).await {
            self.session
                .cluster_observations
                .record_quorum_before_peer_address_change();
        }
        let paths = self.backend.test_new_peer_addresses(observations, empty).await;
        let verdict = report_unreachable_new_addresses(&paths);
        let late = servers_that_must_listen_first(&paths);
        if verdict.has_errors() {
            return Err(ReconcileClusterError::NewPeerAddressUnreachable(verdict));
        }
        // The rules of all k3s servers change at once, and no listener does.
        match late.is_empty() || self.change.kind != ClusterKind::Etcd {
            true => Ok(()),
            false => Err(ReconcileClusterError::NotListeningOnNewAddress(late)),
        }
    }
}
