//! The decisions before the first write.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    Backend, ChangeKind, ClusterKind, ClusterReconciler, ObservationsByServer, ObservedClusterServers,
    PlannedServerWrites, ReconcileClusterError, ReconcileClusterOutcome,
};
use crate::membership::bootstrap::{
    BootstrapDecision, BootstrapRefusal, ObservedServer, decide_bootstrap, decide_resumed_bootstrap,
};
use crate::membership::bootstrap_phase::may_have_had_quorum;
use crate::membership::k3s;
use crate::membership::preflight::evaluate_checks;
use crate::membership::server_location::{
    ServerWithObservedMachine, WrongMachineError, find_wrong_machine_errors, server_on_same_machine,
};
use crate::membership::server_removal::{
    MemberLeftoversOnServer, MemberListPresence, ServerRemovalDecision, ServerToRemove, decide_server_removal,
};

type ServersWithObservedMachines = BTreeMap<String, ServerWithObservedMachine>;

impl<B: Backend> ClusterReconciler<'_, B> {
    /// Runs all checks that come before the first write, and returns what to write. `bootstrapped` is whether the
    /// cluster was bootstrapped, or `None` if its servers don't show it.
    pub(super) async fn run_checks_and_plan_writes(
        &self,
        (desired, bootstrapped): (ChangeKind, Option<bool>),
        observations: &B::RawServerObservations,
        mut bootstrap_snapshot: Option<B::Snapshot>,
        done: &mut ReconcileClusterOutcome<B::Snapshot>,
    ) -> Result<PlannedServerWrites<B::Snapshot>, ReconcileClusterError> {
        let fleet = self.parse_and_mark_other_cluster_servers(observations);
        let places = self.servers_with_observed_machines(&fleet.desired_servers);
        self.check_addresses_lead_to_own_machines(desired, &places, &fleet.desired_servers, observations)
            .await?;
        let issues_bootstrap_permits = match self.change.kind {
            ClusterKind::Etcd => self.decide_if_etcd_gets_bootstrap_permits(desired, &fleet, done)?,
            ClusterKind::K3s { .. } | ClusterKind::K3sWithoutEtcd => {
                self.decide_if_k3s_gets_bootstrap_permit(desired, &fleet, done)?
            }
        };
        if issues_bootstrap_permits {
            if desired == ChangeKind::RetryBootstrap {
                bootstrap_snapshot = self
                    .backend
                    .read_snapshot()
                    .await
                    .map_err(ReconcileClusterError::SnapshotUnusable)?;
            }
            if bootstrap_snapshot.is_none() {
                done.moved_aside_data_dirs = moved_aside_data_dirs(&fleet.desired_servers);
            }
        } else {
            bootstrap_snapshot = None;
        }
        // If in doubt, treat the cluster as bootstrapped.
        let cluster_may_have_voters = bootstrapped != Some(false) || done.is_bootstrapped;
        let server_removals = self
            .decide_server_removals(cluster_may_have_voters, &places, &fleet)
            .await?;
        self.check_no_quorum_is_abandoned(&fleet.desired_servers).await?;
        let empty = self.new_servers_without_member(&fleet.desired_servers);
        self.check_new_peer_addresses_work(observations, &empty).await?;
        self.run_preflight(&empty, observations, done).await?;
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
    fn servers_with_observed_machines(&self, staying: &ObservationsByServer) -> ServersWithObservedMachines {
        let mut places = self.change.desired_servers.clone();
        for (name, server) in &mut places {
            let observation = staying.get(name).and_then(|observation| observation.as_ref().ok());
            server.responding_machine = observation.map(|observation| observation.machine.clone());
        }
        places
    }

    /// Fails if the address of a server leads to the machine of another server, since every view with that address
    /// would be wrong.
    async fn check_addresses_lead_to_own_machines(
        &self,
        desired: ChangeKind,
        places: &ServersWithObservedMachines,
        staying: &ObservationsByServer,
        observations: &B::RawServerObservations,
    ) -> Result<(), ReconcileClusterError> {
        let mut wrong = find_wrong_machine_errors(places);
        if desired != ChangeKind::UpdatePeerAddresses {
            // The bootstrap decision checks servers of other clusters.
            for wrong in wrong.values_mut() {
                wrong.retain(|one| !matches!(one, WrongMachineError::BelongsToOtherCluster(_)));
            }
            wrong.retain(|_, wrong| !wrong.is_empty());
        }
        if wrong.is_empty() && self.change.prior_state.is_some() {
            wrong = self
                .backend
                .find_addresses_of_wrong_members(observations, staying)
                .await;
        }
        match wrong.is_empty() {
            true => Ok(()),
            false => Err(ReconcileClusterError::AddressesLeadToWrongMachines(wrong)),
        }
    }

    /// Decides whether the servers get permits to bootstrap an etcd cluster, and returns `true` if they do.
    fn decide_if_etcd_gets_bootstrap_permits(
        &self,
        desired: ChangeKind,
        fleet: &ObservedClusterServers,
        done: &mut ReconcileClusterOutcome<B::Snapshot>,
    ) -> Result<bool, ReconcileClusterError> {
        let servers = to_bootstrap_decision_input(&fleet.desired_servers);
        let decision = match (desired, &self.change.prior_state) {
            (ChangeKind::UpdatePeerAddresses, _) => BootstrapDecision::BootstrapAlreadyBegun,
            (ChangeKind::RetryBootstrap, Some(before)) => {
                let mut removed = to_bootstrap_decision_input(&fleet.removed_servers);
                removed.retain(|name, _| before.initial_members.contains(name));
                let initial_members = &before.initial_members;
                let moved = !self.change.servers_with_new_peer_port.is_empty();
                let token = &self.change.token;
                let had_quorum = !before.needs_new_bootstrap_permits
                    && may_have_had_quorum(token, initial_members, servers.iter().chain(&removed));
                let decision = match had_quorum {
                    true => BootstrapDecision::BootstrapAlreadyBegun,
                    false => decide_resumed_bootstrap(token, initial_members, &servers, &removed, moved),
                };
                done.is_bootstrapped = had_quorum
                    || (decision == BootstrapDecision::BootstrapAlreadyBegun
                        && (moved || !servers.keys().eq(initial_members)));
                done.initial_members = Some(before.initial_members.clone());
                decision
            }
            _ => decide_bootstrap(&self.change.token, &servers),
        };
        match decision {
            BootstrapDecision::IssueBootstrapPermits(_) => {
                done.initial_members = Some(servers.into_keys().collect());
                Ok(true)
            }
            BootstrapDecision::BootstrapAlreadyBegun => Ok(false),
            BootstrapDecision::Refused(reasons) => Err(ReconcileClusterError::BootstrapRefused(reasons)),
        }
    }

    /// Decides whether one server gets the permit to bootstrap a k3s cluster, and returns `true` if one does.
    fn decide_if_k3s_gets_bootstrap_permit(
        &self,
        desired: ChangeKind,
        fleet: &ObservedClusterServers,
        done: &mut ReconcileClusterOutcome<B::Snapshot>,
    ) -> Result<bool, ReconcileClusterError> {
        let id = &self.change.token;
        let has_etcd = self.change.kind != ClusterKind::K3sWithoutEtcd;
        done.is_bootstrapped |= !has_etcd || k3s::any_server_has_data(&fleet.k3s_servers);
        let founder = match k3s::refusals_by_server(id, &fleet.k3s_servers, desired == ChangeKind::Bootstrap) {
            _ if has_etcd && desired != ChangeKind::UpdatePeerAddresses => {
                k3s::choose_bootstrap_server(id, &fleet.k3s_servers).map(Some)
            }
            misfits if misfits.is_empty() => Ok(None),
            misfits => Err(misfits),
        };
        let reason = |(name, why)| (name, vec![BootstrapRefusal::K3s(why)]);
        let founder =
            founder.map_err(|all| ReconcileClusterError::BootstrapRefused(all.into_iter().map(reason).collect()))?;
        done.initial_members = founder.map(|name| BTreeSet::from([name]));
        Ok(done.initial_members.is_some())
    }

    /// Decides what to do with each server that is removed from the cluster, and fails if any removal is refused.
    /// `votes` is true if the members of these servers may be voters.
    async fn decide_server_removals(
        &self,
        votes: bool,
        places: &ServersWithObservedMachines,
        fleet: &ObservedClusterServers,
    ) -> Result<BTreeMap<String, ServerRemovalDecision>, ReconcileClusterError> {
        let Some(before) = self
            .change
            .prior_state
            .as_ref()
            .filter(|_| !fleet.removed_servers.is_empty())
        else {
            return Ok(BTreeMap::new());
        };
        let by_list =
            votes && !before.is_recovering_from_quorum_loss && self.change.kind != ClusterKind::K3sWithoutEtcd;
        let survey = match by_list {
            true => self.backend.survey_members(None).await.ok().flatten(),
            false => None,
        };
        let list = survey.map(|survey| self.backend.member_list(&survey));
        let removals = fleet.removed_servers.iter().map(|(name, observation)| {
            let there = observation.as_ref().ok().map(|observation| MemberLeftoversOnServer {
                member_is_running: observation.member_is_running,
                member_data_dir: observation.cluster_files.member_data_dir.clone(),
                other_name_of_same_machine: server_on_same_machine(&observation.machine, places).map(str::to_owned),
            });
            let member_list_status = match &list {
                None => MemberListPresence::UnknownWithoutQuorum,
                Some(list) => list
                    .member_id_on_server(name)
                    .map_or(MemberListPresence::NotListed, MemberListPresence::ListedWithId),
            };
            let decision = match (by_list, there) {
                (true, there) => decide_server_removal(&ServerToRemove {
                    leftovers_if_reachable: there,
                    member_list_status,
                }),
                (false, None) => ServerRemovalDecision::SkipUnreachable,
                // A single k3s server may be a whole cluster.
                (false, there) if self.change.kind != ClusterKind::Etcd => decide_server_removal(&ServerToRemove {
                    leftovers_if_reachable: there,
                    member_list_status,
                }),
                (
                    false,
                    Some(MemberLeftoversOnServer {
                        other_name_of_same_machine: Some(name),
                        ..
                    }),
                ) => ServerRemovalDecision::MachineStaysUnderOtherName(name),
                (false, Some(_)) if votes => ServerRemovalDecision::CleanUpUnlessMemberAppears,
                (false, Some(_)) => ServerRemovalDecision::StopAndMoveDataAside,
            };
            (name.clone(), decision)
        });
        let removals: BTreeMap<String, ServerRemovalDecision> = removals.collect();
        let refused = removals.iter().filter_map(|(name, decision)| match decision {
            ServerRemovalDecision::Refuse(refusal) => Some((name.clone(), refusal.clone())),
            _ => None,
        });
        let refused: BTreeMap<_, _> = refused.collect();
        match refused.is_empty() {
            true => Ok(removals),
            false => Err(ReconcileClusterError::ServerRemovalRefused(refused)),
        }
    }

    /// Returns the new or moved servers that have neither data nor a running member.
    fn new_servers_without_member(&self, staying: &ObservationsByServer) -> BTreeSet<String> {
        let is_clean = |name: &&String| {
            let observation = staying.get(*name).and_then(|observation| observation.as_ref().ok());
            observation.is_some_and(|observation| {
                observation.cluster_files.member_data_dir.is_none() && !observation.member_is_running
            })
        };
        self.change
            .new_or_moved_servers
            .iter()
            .filter(is_clean)
            .cloned()
            .collect()
    }

    /// Runs the preflight checks for the `empty` servers and for new peer ports, and fails if they find a blocking
    /// problem.
    async fn run_preflight(
        &self,
        empty: &BTreeSet<String>,
        observations: &B::RawServerObservations,
        done: &mut ReconcileClusterOutcome<B::Snapshot>,
    ) -> Result<(), ReconcileClusterError> {
        if empty.is_empty() && self.change.servers_with_new_peer_port.is_empty() {
            return Ok(());
        }
        done.preflight_measurements = self.backend.collect_preflight_measurements(observations, empty).await;
        done.preflight_report = evaluate_checks(&done.preflight_measurements);
        match done.preflight_report.has_errors() {
            false => Ok(()),
            true => Err(ReconcileClusterError::PreflightFailed),
        }
    }
}

/// Converts the observations of the servers into the form that the bootstrap decision takes.
fn to_bootstrap_decision_input(servers: &ObservationsByServer) -> BTreeMap<String, ObservedServer> {
    let observation = servers.iter().map(|(name, observation)| {
        let observation = match observation {
            Ok(observation) => ObservedServer::Reachable(observation.cluster_files.clone()),
            Err(why) => ObservedServer::Unreachable(why.clone()),
        };
        (name.clone(), observation)
    });
    observation.collect()
}

/// Returns, for each server that has any, the paths to which data of a previous cluster was moved aside.
fn moved_aside_data_dirs(servers: &ObservationsByServer) -> BTreeMap<String, Vec<String>> {
    let aside = servers.iter().filter_map(|(name, observation)| {
        let aside = &observation.as_ref().ok()?.moved_aside_data_dirs;
        (!aside.is_empty()).then(|| (name.clone(), aside.clone()))
    });
    aside.collect()
}
