//! The decisions before the first write.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    Backend, ChangeKind, ClusterKind, ClusterOutcome, ClusterReconciler, ObservationsByServer, ObservedFleet,
    ReconcileClusterError, WritePlan,
};
use crate::membership::bootstrap::{
    BootstrapDecision, BootstrapRefusal, ObservedServer, decide_bootstrap, decide_resumed_bootstrap,
};
use crate::membership::bootstrap_phase::may_have_had_quorum;
use crate::membership::k3s;
use crate::membership::preflight::evaluate_checks;
use crate::membership::server_location::{LocatedServer, LocationError, find_location_errors, server_on_same_machine};
use crate::membership::server_removal::{
    MemberListing, ServerContents, ServerRemovalDecision, ServerToRemove, decide_server_removal,
};

type ServerLocations = BTreeMap<String, LocatedServer>;

impl<B: Backend> ClusterReconciler<'_, B> {
    /// Runs all checks that come before the first write, and returns what to write. `bootstrapped` is whether the
    /// cluster was bootstrapped, or `None` if its servers don't show it.
    pub(super) async fn decide(
        &self,
        (desired, bootstrapped): (ChangeKind, Option<bool>),
        observations: &B::Observations,
        mut snapshot: Option<B::Snapshot>,
        done: &mut ClusterOutcome<B::Snapshot>,
    ) -> Result<WritePlan<B::Snapshot>, ReconcileClusterError> {
        let fleet = self.observed_fleet(observations);
        let places = self.server_locations(&fleet.desired_servers);
        self.check_server_locations(desired, &places, &fleet.desired_servers, observations)
            .await?;
        let issues_permits = match self.change.kind {
            ClusterKind::Etcd => self.decide_etcd_bootstrap(desired, &fleet, done)?,
            ClusterKind::K3s { .. } | ClusterKind::K3sWithoutEtcd => {
                self.decide_k3s_bootstrap(desired, &fleet, done)?
            }
        };
        if issues_permits {
            if desired == ChangeKind::RetryBootstrap {
                snapshot = self
                    .backend
                    .read_snapshot()
                    .await
                    .map_err(ReconcileClusterError::SnapshotUnusable)?;
            }
            if snapshot.is_none() {
                done.moved_aside_data_dirs = moved_aside_data_dirs(&fleet.desired_servers);
            }
        } else {
            snapshot = None;
        }
        // If in doubt, treat the cluster as bootstrapped.
        let may_have_voters = bootstrapped != Some(false) || done.is_bootstrapped;
        let server_removals = self.decide_server_removals(may_have_voters, &places, &fleet).await?;
        self.refuse_abandoning_quorum(&fleet.desired_servers).await?;
        let empty = self.new_servers_without_member(&fleet.desired_servers);
        self.refuse_broken_new_paths(observations, &empty).await?;
        self.run_preflight(&empty, observations, done).await?;
        self.remove_old_members()
            .await
            .map_err(ReconcileClusterError::OldMembersNotRemoved)?;
        if !self.backend.run_final_checks().await {
            return Err(ReconcileClusterError::PreflightFailed);
        }
        Ok(WritePlan {
            issues_permits,
            snapshot,
            may_have_voters,
            server_removals,
        })
    }

    /// Returns the desired servers, each with the identity of the machine that responded at its address.
    fn server_locations(&self, staying: &ObservationsByServer) -> ServerLocations {
        let mut places = self.change.servers.clone();
        for (name, server) in &mut places {
            let observation = staying.get(name).and_then(|observation| observation.as_ref().ok());
            server.machine = observation.map(|observation| observation.machine.clone());
        }
        places
    }

    /// Fails if the address of a server leads to the machine of another server, since every view with that address
    /// would be wrong.
    async fn check_server_locations(
        &self,
        desired: ChangeKind,
        places: &ServerLocations,
        staying: &ObservationsByServer,
        observations: &B::Observations,
    ) -> Result<(), ReconcileClusterError> {
        let mut wrong = find_location_errors(places);
        if desired != ChangeKind::UpdateViews {
            // The bootstrap decision checks servers of other clusters.
            for wrong in wrong.values_mut() {
                wrong.retain(|one| !matches!(one, LocationError::OtherCluster(_)));
            }
            wrong.retain(|_, wrong| !wrong.is_empty());
        }
        if wrong.is_empty() && self.change.prior_state.is_some() {
            wrong = self.backend.find_misdirected_addresses(observations, staying).await;
        }
        match wrong.is_empty() {
            true => Ok(()),
            false => Err(ReconcileClusterError::WrongServerLocations(wrong)),
        }
    }

    /// Decides whether the servers get permits to bootstrap an etcd cluster, and returns `true` if they do.
    fn decide_etcd_bootstrap(
        &self,
        desired: ChangeKind,
        fleet: &ObservedFleet,
        done: &mut ClusterOutcome<B::Snapshot>,
    ) -> Result<bool, ReconcileClusterError> {
        let servers = bootstrap_decision_input(&fleet.desired_servers);
        let decision = match (desired, &self.change.prior_state) {
            (ChangeKind::UpdateViews, _) => BootstrapDecision::AlreadyStarted,
            (ChangeKind::RetryBootstrap, Some(before)) => {
                let mut removed = bootstrap_decision_input(&fleet.removed_servers);
                removed.retain(|name, _| before.initial_members.contains(name));
                let (initial_members, moved) = (
                    &before.initial_members,
                    !self.change.servers_with_new_peer_port.is_empty(),
                );
                let token = &self.change.token;
                let had_quorum = !before.needs_new_permits
                    && may_have_had_quorum(token, initial_members, servers.iter().chain(&removed));
                let decision = match had_quorum {
                    true => BootstrapDecision::AlreadyStarted,
                    false => decide_resumed_bootstrap(token, initial_members, &servers, &removed, moved),
                };
                done.is_bootstrapped = had_quorum
                    || (decision == BootstrapDecision::AlreadyStarted
                        && (moved || !servers.keys().eq(initial_members)));
                done.initial_members = Some(before.initial_members.clone());
                decision
            }
            _ => decide_bootstrap(&self.change.token, &servers),
        };
        match decision {
            BootstrapDecision::IssuePermits(_) => {
                done.initial_members = Some(servers.into_keys().collect());
                Ok(true)
            }
            BootstrapDecision::AlreadyStarted => Ok(false),
            BootstrapDecision::Refused(reasons) => Err(ReconcileClusterError::BootstrapRefused(reasons)),
        }
    }

    /// Decides whether one server gets the permit to bootstrap a k3s cluster, and returns `true` if one does.
    fn decide_k3s_bootstrap(
        &self,
        desired: ChangeKind,
        fleet: &ObservedFleet,
        done: &mut ClusterOutcome<B::Snapshot>,
    ) -> Result<bool, ReconcileClusterError> {
        let (id, has_etcd) = (&self.change.token, self.change.kind != ClusterKind::K3sWithoutEtcd);
        done.is_bootstrapped |= !has_etcd || k3s::any_server_has_data(&fleet.k3s_servers);
        let founder = match k3s::refusals_by_server(id, &fleet.k3s_servers, desired == ChangeKind::Bootstrap) {
            _ if has_etcd && desired != ChangeKind::UpdateViews => {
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
        places: &ServerLocations,
        fleet: &ObservedFleet,
    ) -> Result<BTreeMap<String, ServerRemovalDecision>, ReconcileClusterError> {
        let Some(before) = self
            .change
            .prior_state
            .as_ref()
            .filter(|_| !fleet.removed_servers.is_empty())
        else {
            return Ok(BTreeMap::new());
        };
        let by_list = votes && !before.is_recovering && self.change.kind != ClusterKind::K3sWithoutEtcd;
        let survey = match by_list {
            true => self.backend.survey(None).await.ok().flatten(),
            false => None,
        };
        let list = survey.map(|survey| self.backend.member_list(&survey));
        let removals = fleet.removed_servers.iter().map(|(name, observation)| {
            let there = observation.as_ref().ok().map(|observation| ServerContents {
                member_is_running: observation.member_is_running,
                member_data_dir: observation.contents.member_data_dir.clone(),
                stays_under_name: server_on_same_machine(&observation.machine, places).map(str::to_owned),
            });
            let list_status = match &list {
                None => MemberListing::Unknown,
                Some(list) => list
                    .member_id_on_server(name)
                    .map_or(MemberListing::NotListed, MemberListing::ListedWithId),
            };
            let decision = match (by_list, there) {
                (true, there) => decide_server_removal(&ServerToRemove {
                    contents: there,
                    list_status,
                }),
                (false, None) => ServerRemovalDecision::SkipUnreachable,
                // A single k3s server may be a whole cluster.
                (false, there) if self.change.kind != ClusterKind::Etcd => decide_server_removal(&ServerToRemove {
                    contents: there,
                    list_status,
                }),
                (
                    false,
                    Some(ServerContents {
                        stays_under_name: Some(name),
                        ..
                    }),
                ) => ServerRemovalDecision::StaysUnderOtherName(name),
                (false, Some(_)) if votes => ServerRemovalDecision::CleanUpIfEmpty,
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
                observation.contents.member_data_dir.is_none() && !observation.member_is_running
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
        observations: &B::Observations,
        done: &mut ClusterOutcome<B::Snapshot>,
    ) -> Result<(), ReconcileClusterError> {
        if empty.is_empty() && self.change.servers_with_new_peer_port.is_empty() {
            return Ok(());
        }
        done.preflight_measurements = self.backend.preflight(observations, empty).await;
        done.preflight_report = evaluate_checks(&done.preflight_measurements);
        match done.preflight_report.has_errors() {
            false => Ok(()),
            true => Err(ReconcileClusterError::PreflightFailed),
        }
    }
}

/// Converts the observations of the servers into the form that the bootstrap decision takes.
fn bootstrap_decision_input(servers: &ObservationsByServer) -> BTreeMap<String, ObservedServer> {
    let observation = servers.iter().map(|(name, observation)| {
        let observation = match observation {
            Ok(observation) => ObservedServer::Reachable(observation.contents.clone()),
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
