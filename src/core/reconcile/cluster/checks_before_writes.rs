//! The decisions before the first write.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    Backend, ChangeKind, ClusterKind, ClusterReconciler, ObservationsByServer, ObservedClusterServers,
    PlannedServerWrites, ReconcileClusterError, ReconcileClusterOutcome,
};
use crate::membership::bootstrap::phase::may_have_had_quorum;
use crate::membership::bootstrap::{
    BootstrapDecision, BootstrapRefusal, ObservedServer, PeerPorts, decide_bootstrap, decide_resumed_bootstrap,
};
use crate::membership::k3s;
use crate::membership::preflight::evaluate_checks;
use crate::membership::servers::location::{
    ServerWithObservedMachine, WrongMachineError, find_wrong_machine_errors, server_on_same_machine,
};
use crate::membership::servers::removal::{
    MemberLeftoversOnServer, MemberListPresence, ServerRemovalDecision, ServerToRemove, decide_server_removal,
};

type ServersWithObservedMachines = BTreeMap<String, ServerWithObservedMachine>;

impl<B: Backend> ClusterReconciler<'_, B> {
    /// Runs all checks that come before the first write, and returns what to write. `bootstrapped` is whether the
    /// cluster was bootstrapped, or `None` if its servers don't show it.
    pub(super) async fn run_checks_and_plan_writes(
        &self,
        kind: ChangeKind,
        bootstrapped: Option<bool>,
        observations: &B::RawServerObservations,
        mut bootstrap_snapshot: Option<B::Snapshot>,
        outcome: &mut ReconcileClusterOutcome<B::Snapshot>,
    ) -> Result<PlannedServerWrites<B::Snapshot>, ReconcileClusterError> {
        let observed = self.parse_and_mark_other_cluster_servers(observations);
        let locations = self.servers_with_observed_machines(&observed.desired_servers);
        self.check_addresses_lead_to_own_machines(kind, &locations, &observed.desired_servers, observations).await?;

        let issues_bootstrap_permits = match self.change.kind {
            ClusterKind::Etcd => self.decide_if_etcd_gets_bootstrap_permits(kind, &observed, outcome)?,
            ClusterKind::K3s { .. } | ClusterKind::K3sWithoutEtcd => {
                self.decide_if_k3s_gets_bootstrap_permit(kind, &observed, outcome)?
            }
        };
        if issues_bootstrap_permits {
            if kind == ChangeKind::RetryBootstrap {
                bootstrap_snapshot = self
                    .backend
                    .read_snapshot()
                    .await
                    .map_err(|error| ReconcileClusterError::SnapshotUnusable(error.to_string()))?;
            }
            if bootstrap_snapshot.is_none() {
                outcome.moved_aside_data_dirs = moved_aside_data_dirs(&observed.desired_servers);
            }
        } else {
            bootstrap_snapshot = None;
        }

        // If in doubt, treat the cluster as bootstrapped.
        let cluster_may_have_voters = bootstrapped != Some(false) || outcome.is_bootstrapped;
        let server_removals = self.decide_server_removals(cluster_may_have_voters, &locations, &observed).await?;
        self.check_no_quorum_is_abandoned(&observed.desired_servers).await?;
        let empty_servers = self.new_servers_without_member(&observed.desired_servers);
        self.check_new_peer_addresses_work(observations, &empty_servers).await?;
        self.run_preflight(&empty_servers, observations, outcome).await?;

        self.remove_members_of_replaced_machines()
            .await
            .map_err(ReconcileClusterError::ReplacedMachineMembersNotRemoved)?;
        if !self.backend.run_backend_checks_before_writes().await {
            return Err(ReconcileClusterError::PreflightFailed);
        }
        Ok(PlannedServerWrites {
            issues_bootstrap_permits,
            bootstrap_snapshot,
            cluster_may_have_voters,
            server_removals,
        })
    }

    /// Returns the desired servers, each with the identity of the machine that responded at its address.
    fn servers_with_observed_machines(&self, desired_servers: &ObservationsByServer) -> ServersWithObservedMachines {
        let mut locations = self.change.desired_servers.clone();
        for (name, server) in &mut locations {
            let observation = desired_servers.get(name).and_then(|observation| observation.as_ref().ok());
            server.responding_machine = observation.map(|observation| observation.machine.clone());
        }
        locations
    }

    /// Fails if the address of a server leads to the machine of another server, since every view with that address
    /// would be wrong.
    async fn check_addresses_lead_to_own_machines(
        &self,
        kind: ChangeKind,
        locations: &ServersWithObservedMachines,
        desired_servers: &ObservationsByServer,
        observations: &B::RawServerObservations,
    ) -> Result<(), ReconcileClusterError> {
        let mut errors_by_server = find_wrong_machine_errors(locations);
        if kind != ChangeKind::UpdatePeerAddresses {
            // The bootstrap decision checks servers of other clusters.
            for errors in errors_by_server.values_mut() {
                errors.retain(|error| !matches!(error, WrongMachineError::BelongsToOtherCluster(_)));
            }
            errors_by_server.retain(|_, errors| !errors.is_empty());
        }
        if errors_by_server.is_empty() && self.change.prior_state.is_some() {
            errors_by_server = self.backend.find_addresses_of_wrong_members(observations, desired_servers).await;
        }
        if errors_by_server.is_empty() {
            Ok(())
        } else {
            Err(ReconcileClusterError::AddressesLeadToWrongMachines(errors_by_server))
        }
    }

    /// Decides whether the servers get permits to bootstrap an etcd cluster, and returns `true` if they do.
    fn decide_if_etcd_gets_bootstrap_permits(
        &self,
        kind: ChangeKind,
        observed: &ObservedClusterServers,
        outcome: &mut ReconcileClusterOutcome<B::Snapshot>,
    ) -> Result<bool, ReconcileClusterError> {
        let servers = to_bootstrap_decision_input(&observed.desired_servers);
        let decision = match (kind, &self.change.prior_state) {
            (ChangeKind::UpdatePeerAddresses, _) => BootstrapDecision::BootstrapAlreadyBegun,
            (ChangeKind::RetryBootstrap, Some(prior)) => {
                let mut removed = to_bootstrap_decision_input(&observed.removed_servers);
                removed.retain(|name, _| prior.initial_members.contains(name));
                let initial_members = &prior.initial_members;
                let peer_ports = if self.change.servers_with_new_peer_port.is_empty() {
                    PeerPorts::Unchanged
                } else {
                    PeerPorts::Changed
                };
                let token = &self.change.token;
                let had_quorum = !prior.needs_new_bootstrap_permits
                    && may_have_had_quorum(token, initial_members, servers.iter().chain(&removed));
                let decision = if had_quorum {
                    BootstrapDecision::BootstrapAlreadyBegun
                } else {
                    decide_resumed_bootstrap(token, initial_members, &servers, &removed, peer_ports)
                };
                let peers_changed = peer_ports == PeerPorts::Changed || !servers.keys().eq(initial_members);
                outcome.is_bootstrapped =
                    had_quorum || (decision == BootstrapDecision::BootstrapAlreadyBegun && peers_changed);
                outcome.initial_members = Some(prior.initial_members.clone());
                decision
            }
            _ => decide_bootstrap(&self.change.token, &servers),
        };
        match decision {
            BootstrapDecision::IssueBootstrapPermits(_) => {
                outcome.initial_members = Some(servers.into_keys().collect());
                Ok(true)
            }
            BootstrapDecision::BootstrapAlreadyBegun => Ok(false),
            BootstrapDecision::Refused(reasons) => Err(ReconcileClusterError::BootstrapRefused(reasons)),
        }
    }

    /// Decides whether one server gets the permit to bootstrap a k3s cluster, and returns `true` if one does.
    fn decide_if_k3s_gets_bootstrap_permit(
        &self,
        kind: ChangeKind,
        observed: &ObservedClusterServers,
        outcome: &mut ReconcileClusterOutcome<B::Snapshot>,
    ) -> Result<bool, ReconcileClusterError> {
        let id = &self.change.token;
        let has_etcd = self.change.kind != ClusterKind::K3sWithoutEtcd;
        outcome.is_bootstrapped |= !has_etcd || k3s::any_server_has_data(&observed.k3s_servers);
        let bootstrap_server = if has_etcd && kind != ChangeKind::UpdatePeerAddresses {
            k3s::choose_bootstrap_server(id, &observed.k3s_servers).map(Some)
        } else {
            let refusals = k3s::refusals_by_server(id, &observed.k3s_servers, kind == ChangeKind::Bootstrap);
            if refusals.is_empty() { Ok(None) } else { Err(refusals) }
        };
        let to_bootstrap_refusal = |(name, refusal)| (name, vec![BootstrapRefusal::K3s(refusal)]);
        let bootstrap_server = bootstrap_server.map_err(|by_server| {
            ReconcileClusterError::BootstrapRefused(by_server.into_iter().map(to_bootstrap_refusal).collect())
        })?;
        outcome.initial_members = bootstrap_server.map(|name| BTreeSet::from([name]));
        Ok(outcome.initial_members.is_some())
    }

    /// Decides what to do with each server that is removed from the cluster, and fails if any removal is refused.
    /// `may_have_voters` is true if the members of these servers may be voters.
    async fn decide_server_removals(
        &self,
        may_have_voters: bool,
        locations: &ServersWithObservedMachines,
        observed: &ObservedClusterServers,
    ) -> Result<BTreeMap<String, ServerRemovalDecision>, ReconcileClusterError> {
        let prior = match &self.change.prior_state {
            Some(prior) if !observed.removed_servers.is_empty() => prior,
            _ => return Ok(BTreeMap::new()),
        };
        let uses_member_list =
            may_have_voters && !prior.is_recovering_from_quorum_loss && self.change.kind != ClusterKind::K3sWithoutEtcd;
        let survey = if uses_member_list { self.backend.survey_members(None).await.ok().flatten() } else { None };
        let list = survey.map(|survey| self.backend.member_list(&survey));

        let mut removals = BTreeMap::new();
        let mut refusals = BTreeMap::new();
        for (name, observation) in &observed.removed_servers {
            // A recovery removes only lost servers. One that is back keeps its data, which has the lost writes.
            let observation = observation.as_ref().ok().filter(|_| !prior.is_recovering_from_quorum_loss);
            let leftovers = observation.map(|observation| MemberLeftoversOnServer {
                member_is_running: observation.member_is_running,
                member_data_dir: observation.cluster_files.member_data_dir.clone(),
                other_name_of_same_machine: server_on_same_machine(&observation.machine, locations).map(str::to_owned),
            });
            let member_list_status = match &list {
                None => MemberListPresence::UnknownWithoutQuorum,
                Some(list) => list
                    .member_id_on_server(name)
                    .map_or(MemberListPresence::NotListed, MemberListPresence::ListedWithId),
            };
            // A single k3s server may be a whole cluster.
            let decision = if uses_member_list || (leftovers.is_some() && self.change.kind != ClusterKind::Etcd) {
                decide_server_removal(&ServerToRemove { leftovers_if_reachable: leftovers, member_list_status })
            } else {
                decide_removal_without_member_list(leftovers, may_have_voters)
            };
            if let ServerRemovalDecision::Refuse(refusal) = &decision {
                refusals.insert(name.clone(), refusal.clone());
            }
            removals.insert(name.clone(), decision);
        }

        if refusals.is_empty() { Ok(removals) } else { Err(ReconcileClusterError::ServerRemovalRefused(refusals)) }
    }

    /// Returns the new or moved servers that have neither data nor a running member.
    fn new_servers_without_member(&self, desired_servers: &ObservationsByServer) -> BTreeSet<String> {
        let is_clean = |name: &&String| {
            let observation = desired_servers.get(*name).and_then(|observation| observation.as_ref().ok());
            observation.is_some_and(|observation| {
                observation.cluster_files.member_data_dir.is_none() && !observation.member_is_running
            })
        };
        self.change.new_or_moved_servers.iter().filter(is_clean).cloned().collect()
    }

    /// Runs the preflight checks for the `empty_servers` and for new peer ports, and fails if they find a blocking
    /// problem.
    async fn run_preflight(
        &self,
        empty_servers: &BTreeSet<String>,
        observations: &B::RawServerObservations,
        outcome: &mut ReconcileClusterOutcome<B::Snapshot>,
    ) -> Result<(), ReconcileClusterError> {
        if empty_servers.is_empty() && self.change.servers_with_new_peer_port.is_empty() {
            return Ok(());
        }
        outcome.preflight_measurements = self.backend.collect_preflight_measurements(observations, empty_servers).await;
        outcome.preflight_report = evaluate_checks(&outcome.preflight_measurements);
        if outcome.preflight_report.has_errors() { Err(ReconcileClusterError::PreflightFailed) } else { Ok(()) }
    }
}

/// Decides on a removed server if no member list counts, as in a recovery. An unreachable server has no `leftovers`.
fn decide_removal_without_member_list(
    leftovers: Option<MemberLeftoversOnServer>,
    may_have_voters: bool,
) -> ServerRemovalDecision {
    let Some(leftovers) = leftovers else {
        return ServerRemovalDecision::SkipUnreachable;
    };
    match leftovers.other_name_of_same_machine {
        Some(name) => ServerRemovalDecision::MachineStaysUnderOtherName(name),
        None if may_have_voters => ServerRemovalDecision::CleanUpUnlessMemberAppears,
        None => ServerRemovalDecision::StopAndMoveDataAside,
    }
}

/// Converts the observations of the servers into the form that the bootstrap decision takes.
fn to_bootstrap_decision_input(servers: &ObservationsByServer) -> BTreeMap<String, ObservedServer> {
    let inputs = servers.iter().map(|(name, observation)| {
        let observation = match observation {
            Ok(observation) => ObservedServer::Reachable(observation.cluster_files.clone()),
            Err(reason) => ObservedServer::Unreachable(reason.clone()),
        };
        (name.clone(), observation)
    });
    inputs.collect()
}

/// Returns, for each server that has any, the paths to which data of a previous cluster was moved aside.
fn moved_aside_data_dirs(servers: &ObservationsByServer) -> BTreeMap<String, Vec<String>> {
    let dirs_by_server = servers.iter().filter_map(|(name, observation)| {
        let dirs = &observation.as_ref().ok()?.moved_aside_data_dirs;
        (!dirs.is_empty()).then(|| (name.clone(), dirs.clone()))
    });
    dirs_by_server.collect()
}
