//! What the state remembers of a cluster's bootstrap. The markers on the servers disappear with their machines, so the
//! state has to outlive them: a cluster that had a quorum is never bootstrapped again.
//!
//! The create of a cluster ends before its members start. So `BootstrapPermitsIssued` does not mean that there never
//! was a quorum. That phase is kept only while enough servers prove it.

use std::collections::{BTreeMap, BTreeSet};

use super::BootstrapDecision;
use crate::membership::bootstrap;
use crate::membership::cluster_token::ClusterToken;
use crate::membership::{k3s, quorum};

/// How far a cluster's bootstrap has come. The state stores it in the attribute `founding`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BootstrapPhase {
    /// The bootstrap permits were issued. Members may have used them since.
    BootstrapPermitsIssued,
    /// There never was a quorum, and new permits are needed.
    NeedsNewBootstrapPermits,
    /// The cluster had a quorum, or nothing can show that it never had one.
    Bootstrapped,
}

/// What a refresh concludes about a cluster's bootstrap, from the state and the servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RefreshedBootstrapState {
    pub phase: BootstrapPhase,
    /// Whether the cluster was bootstrapped; `None` if that depends on unreachable servers.
    pub is_bootstrapped: Option<bool>,
    /// Whether the cluster was bootstrapped, all servers were reached, and none has data.
    pub all_data_is_lost: bool,
}

impl BootstrapPhase {
    /// Updates the bootstrap phase of an etcd cluster from its observed servers.
    #[must_use]
    pub fn refresh_from_etcd_servers(
        self,
        token: &ClusterToken,
        initial_members: &BTreeSet<String>,
        servers: &BTreeMap<String, bootstrap::ObservedServer>,
    ) -> RefreshedBootstrapState {
        let quorum_was_possible =
            self == Self::BootstrapPermitsIssued && may_have_had_quorum(token, initial_members, servers.iter());
        let bootstrapped =
            if quorum_was_possible { Some(true) } else { bootstrap::is_bootstrapped(token, initial_members, servers) };
        let decision = bootstrap::decide_resumed_bootstrap(
            token,
            initial_members,
            servers,
            &BTreeMap::new(),
            bootstrap::PeerPorts::Unchanged,
        );
        let has_no_data = |observation: &bootstrap::ObservedServer| {
            observation.contents_if_observable().is_some_and(|files| files.member_data_dir.is_none())
        };
        self.apply_refresh_findings(
            bootstrapped,
            matches!(decision, BootstrapDecision::IssueBootstrapPermits(_)),
            servers.values().all(has_no_data),
        )
    }

    /// Updates the bootstrap phase of a k3s cluster from its observed servers. Any one server may have bootstrapped it.
    #[must_use]
    pub fn refresh_from_k3s_servers(
        self,
        id: &str,
        servers: &BTreeMap<String, k3s::ObservedServer>,
    ) -> RefreshedBootstrapState {
        let reachable = || servers.values().filter_map(k3s::ObservedServer::state);
        let all_are_reachable = reachable().count() == servers.len();
        let permit_is_lost = k3s::bootstrap_permit_is_lost(servers);

        // The next update gives a new machine the ID. So this can't wait until all servers are reached.
        let has_new_machine = reachable().any(|state| state.cluster_id.as_deref() != Some(id));
        let permit_may_be_used =
            permit_is_lost || (!all_are_reachable && !reachable().any(|state| state.has_bootstrap_permit));
        let bootstrapped = if self == Self::BootstrapPermitsIssued && permit_may_be_used && has_new_machine {
            Some(true)
        } else {
            k3s::is_bootstrapped(servers)
        };

        let no_data = all_are_reachable
            && reachable().all(|state| {
                state.datastore_state == k3s::DatastoreState::Empty && state.unmounted_mount_point.is_none()
            });
        self.apply_refresh_findings(bootstrapped, permit_is_lost, no_data)
    }

    fn apply_refresh_findings(
        self,
        bootstrapped: Option<bool>,
        needs_permits: bool,
        no_data: bool,
    ) -> RefreshedBootstrapState {
        let phase = match (self, bootstrapped) {
            (Self::Bootstrapped, _) | (_, Some(true)) => Self::Bootstrapped,
            _ if needs_permits => Self::NeedsNewBootstrapPermits,
            (phase, None) => phase,
            (_, Some(false)) => Self::BootstrapPermitsIssued,
        };
        let is_bootstrapped = phase == Self::Bootstrapped;
        RefreshedBootstrapState {
            phase,
            is_bootstrapped: if is_bootstrapped { Some(true) } else { bootstrapped },
            all_data_is_lost: is_bootstrapped && no_data,
        }
    }
}

/// Whether a quorum of the initial members, which all got a permit, has data or has lost both token and permit. A
/// machine that was reinstalled may have had data.
pub(crate) fn may_have_had_quorum<'a>(
    token: &ClusterToken,
    initial_members: &BTreeSet<String>,
    servers: impl Iterator<Item = (&'a String, &'a bootstrap::ObservedServer)>,
) -> bool {
    let may_have_voted = servers.filter(|(name, observation)| match observation {
        bootstrap::ObservedServer::Reachable(files) if initial_members.contains(*name) => {
            // An empty token is a damaged file, which a new machine does not have.
            let has_token = files.cluster_token.as_deref() == Some(token) || files.token_file_is_damaged;
            files.member_data_dir.is_some() || !(has_token || files.has_bootstrap_permit)
        }
        _ => false,
    });
    may_have_voted.count() >= quorum(initial_members.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::cluster_token::ClusterTokenBuf;
    use bootstrap::{ClusterFilesOnServer, ObservedServer};

    fn reachable_server(token: bool, has_bootstrap_permit: bool, data: bool) -> ObservedServer {
        ObservedServer::Reachable(ClusterFilesOnServer {
            cluster_token: token.then(|| ClusterTokenBuf::from("t")),
            has_bootstrap_permit,
            member_data_dir: data.then(|| "/var/lib/etcd/main".to_owned()),
            ..ClusterFilesOnServer::default()
        })
    }

    fn phase_and_data_loss_after_refresh(
        phase: BootstrapPhase,
        observation: [&ObservedServer; 3],
    ) -> (BootstrapPhase, bool) {
        let servers: BTreeMap<String, ObservedServer> =
            ["a", "b", "c"].map(str::to_owned).into_iter().zip(observation.map(ObservedServer::clone)).collect();
        let refreshed =
            phase.refresh_from_etcd_servers(ClusterToken::new("t"), &servers.keys().cloned().collect(), &servers);
        (refreshed.phase, refreshed.all_data_is_lost)
    }

    #[test]
    fn a_cluster_that_had_a_quorum_stays_bootstrapped() {
        let member = &reachable_server(true, false, true);
        let blank = &reachable_server(false, false, false);
        let gone = &ObservedServer::Unreachable("gone".to_owned());
        assert_eq!(
            phase_and_data_loss_after_refresh(BootstrapPhase::BootstrapPermitsIssued, [member, member, gone]),
            (BootstrapPhase::Bootstrapped, false)
        );
        assert_eq!(
            phase_and_data_loss_after_refresh(BootstrapPhase::Bootstrapped, [blank, blank, gone]),
            (BootstrapPhase::Bootstrapped, false)
        );
        assert_eq!(
            phase_and_data_loss_after_refresh(BootstrapPhase::Bootstrapped, [blank; 3]),
            (BootstrapPhase::Bootstrapped, true)
        );
    }

    #[test]
    fn new_machines_do_not_show_that_there_was_no_quorum() {
        let blank = &reachable_server(false, false, false);
        let waiting = &reachable_server(true, true, false);
        assert_eq!(
            phase_and_data_loss_after_refresh(BootstrapPhase::BootstrapPermitsIssued, [blank; 3]),
            (BootstrapPhase::Bootstrapped, true)
        );
        assert_eq!(
            phase_and_data_loss_after_refresh(BootstrapPhase::BootstrapPermitsIssued, [blank, blank, waiting]),
            (BootstrapPhase::Bootstrapped, true)
        );
        assert_eq!(
            phase_and_data_loss_after_refresh(BootstrapPhase::BootstrapPermitsIssued, [blank, waiting, waiting]),
            (BootstrapPhase::NeedsNewBootstrapPermits, false)
        );
        assert_eq!(
            phase_and_data_loss_after_refresh(BootstrapPhase::NeedsNewBootstrapPermits, [blank; 3]),
            (BootstrapPhase::NeedsNewBootstrapPermits, false)
        );
        let without_permit = &reachable_server(true, false, false);
        assert_eq!(
            phase_and_data_loss_after_refresh(BootstrapPhase::BootstrapPermitsIssued, [without_permit; 3]),
            (BootstrapPhase::NeedsNewBootstrapPermits, false)
        );
    }

    #[test]
    fn one_new_machine_may_have_been_a_whole_k3s_cluster() {
        let server = |id: Option<&str>, has_bootstrap_permit| {
            k3s::ObservedServer::Reachable(k3s::K3sStateOnServer {
                cluster_id: id.map(str::to_owned),
                has_bootstrap_permit,
                ..k3s::K3sStateOnServer::default()
            })
        };
        let refresh = |one, other| {
            let servers = BTreeMap::from([("a".to_owned(), one), ("b".to_owned(), other)]);
            BootstrapPhase::BootstrapPermitsIssued.refresh_from_k3s_servers("t", &servers).phase
        };
        assert_eq!(refresh(server(None, false), server(Some("t"), false)), BootstrapPhase::Bootstrapped);
        assert_eq!(refresh(server(None, false), server(Some("t"), true)), BootstrapPhase::BootstrapPermitsIssued);
        assert_eq!(
            refresh(server(Some("t"), false), server(Some("t"), false)),
            BootstrapPhase::NeedsNewBootstrapPermits
        );
    }
}
