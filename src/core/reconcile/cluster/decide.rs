//! The decisions before the first write.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    Backend, ClusterOutcome, ClusterReconciler, Decided, DesiredState, Each, Kind, ObservedFleet, ReconcileClusterError,
};
use crate::core::membership::bootstrap::{
    BootstrapDecision, BootstrapRefusal, ObservedServer, decide_bootstrap, decide_resumed_bootstrap,
};
use crate::core::membership::bootstrap_phase::may_have_had_quorum;
use crate::core::membership::k3s;
use crate::core::membership::preflight::evaluate_checks;
use crate::core::membership::server_location::{
    LocatedServer, LocationError, find_location_errors, server_on_same_machine,
};
use crate::core::membership::server_removal::{
    MemberListing, ServerContents, ServerRemovalDecision, ServerToRemove, decide_server_removal,
};

type Places = BTreeMap<String, LocatedServer>;

impl<B: Backend> ClusterReconciler<'_, B> {
    /// `founded`: whether the cluster was founded, if its servers say so.
    pub(super) async fn decide(
        &self,
        (desired, founded): (DesiredState, Option<bool>),
        look: &B::Observations,
        mut snapshot: Option<B::Snapshot>,
        done: &mut ClusterOutcome<B::Snapshot>,
    ) -> Result<Decided<B::Snapshot>, ReconcileClusterError> {
        let fleet = self.fleet(look);
        let places = self.places(&fleet.staying);
        self.identify(desired, &places, &fleet.staying, look).await?;
        let permits = match self.change.kind {
            Kind::Etcd => self.decide_etcd_bootstrap(desired, &fleet, done)?,
            Kind::K3s { .. } | Kind::K3sWithoutEtcd => self.decide_k3s_bootstrap(desired, &fleet, done)?,
        };
        if permits {
            if desired == DesiredState::RetryBootstrap {
                snapshot = self
                    .backend
                    .read_snapshot()
                    .await
                    .map_err(ReconcileClusterError::Snapshot)?;
            }
            if snapshot.is_none() {
                done.aside = aside(&fleet.staying);
            }
        } else {
            snapshot = None;
        }
        // If in doubt, treat the cluster as founded.
        let votes = founded != Some(false) || done.is_bootstrapped;
        let server_removals = self.decide_server_removals(votes, &places, &fleet).await?;
        self.keep_old_machines(&fleet.staying).await?;
        let empty = self.empty(&fleet.staying);
        self.try_new_paths(look, &empty).await?;
        self.try_out(&empty, look, done).await?;
        self.retire().await.map_err(ReconcileClusterError::NotRetired)?;
        if !self.backend.last_checks().await {
            return Err(ReconcileClusterError::Preflight);
        }
        Ok(Decided {
            permits,
            snapshot,
            votes,
            server_removals,
        })
    }

    /// The servers of the map with the machines that answered.
    fn places(&self, staying: &Each) -> Places {
        let mut places = self.change.servers.clone();
        for (name, server) in &mut places {
            let seen = staying.get(name).and_then(|seen| seen.as_ref().ok());
            server.machine = seen.map(|seen| seen.machine.clone());
        }
        places
    }

    /// Refuses servers that are at the machines of others: every view with such an address would be wrong.
    async fn identify(
        &self,
        desired: DesiredState,
        places: &Places,
        staying: &Each,
        look: &B::Observations,
    ) -> Result<(), ReconcileClusterError> {
        let mut wrong = find_location_errors(places);
        if desired != DesiredState::Views {
            // The decision on founding judges servers of other clusters.
            for wrong in wrong.values_mut() {
                wrong.retain(|one| !matches!(one, LocationError::OtherCluster(_)));
            }
            wrong.retain(|_, wrong| !wrong.is_empty());
        }
        if wrong.is_empty() && self.change.before.is_some() {
            wrong = self.backend.find_misdirected_addresses(look, staying).await;
        }
        match wrong.is_empty() {
            true => Ok(()),
            false => Err(ReconcileClusterError::Misplaced(wrong)),
        }
    }

    /// Whether the servers get the right to found the cluster.
    fn decide_etcd_bootstrap(
        &self,
        desired: DesiredState,
        fleet: &ObservedFleet,
        done: &mut ClusterOutcome<B::Snapshot>,
    ) -> Result<bool, ReconcileClusterError> {
        let servers = bootstrap_decision_input(&fleet.staying);
        let decision = match (desired, &self.change.before) {
            (DesiredState::Views, _) => BootstrapDecision::AlreadyStarted,
            (DesiredState::RetryBootstrap, Some(before)) => {
                let mut removed = bootstrap_decision_input(&fleet.leaving);
                removed.retain(|name, _| before.initial_members.contains(name));
                let (founders, moved) = (&before.initial_members, !self.change.moved.is_empty());
                let token = &self.change.token;
                let had_quorum =
                    !before.stranded && may_have_had_quorum(token, founders, servers.iter().chain(&removed));
                let decision = match had_quorum {
                    true => BootstrapDecision::AlreadyStarted,
                    false => decide_resumed_bootstrap(token, founders, &servers, &removed, moved),
                };
                done.is_bootstrapped = had_quorum
                    || (decision == BootstrapDecision::AlreadyStarted && (moved || !servers.keys().eq(founders)));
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

    /// Whether one server gets the right to found a k3s cluster.
    fn decide_k3s_bootstrap(
        &self,
        desired: DesiredState,
        fleet: &ObservedFleet,
        done: &mut ClusterOutcome<B::Snapshot>,
    ) -> Result<bool, ReconcileClusterError> {
        let (id, has_etcd) = (&self.change.token, self.change.kind != Kind::K3sWithoutEtcd);
        done.is_bootstrapped |= !has_etcd || k3s::any_server_has_data(&fleet.k3s);
        let founder = match k3s::refusals_by_server(id, &fleet.k3s, desired == DesiredState::Bootstrap) {
            _ if has_etcd && desired != DesiredState::Views => k3s::choose_bootstrap_server(id, &fleet.k3s).map(Some),
            misfits if misfits.is_empty() => Ok(None),
            misfits => Err(misfits),
        };
        let reason = |(name, why)| (name, vec![BootstrapRefusal::K3s(why)]);
        let founder =
            founder.map_err(|all| ReconcileClusterError::BootstrapRefused(all.into_iter().map(reason).collect()))?;
        done.initial_members = founder.map(|name| BTreeSet::from([name]));
        Ok(done.initial_members.is_some())
    }

    /// Decides about the servers that leave. `votes`: whether their members may have a vote.
    async fn decide_server_removals(
        &self,
        votes: bool,
        places: &Places,
        fleet: &ObservedFleet,
    ) -> Result<BTreeMap<String, ServerRemovalDecision>, ReconcileClusterError> {
        let Some(before) = self.change.before.as_ref().filter(|_| !fleet.leaving.is_empty()) else {
            return Ok(BTreeMap::new());
        };
        let by_list = votes && !before.recovers && self.change.kind != Kind::K3sWithoutEtcd;
        let survey = match by_list {
            true => self.backend.survey(None).await.ok().flatten(),
            false => None,
        };
        let list = survey.map(|survey| self.backend.list(&survey));
        let vacating = fleet.leaving.iter().map(|(name, seen)| {
            let contents = seen.as_ref().ok().map(|seen| ServerContents {
                member_is_running: seen.runs,
                member_data_dir: seen.holding.member_data_dir.clone(),
                stays_under_name: server_on_same_machine(&seen.machine, places).map(str::to_owned),
            });
            let list_status = match &list {
                None => MemberListing::Unknown,
                Some(list) => list
                    .member_id_on_server(name)
                    .map_or(MemberListing::NotListed, MemberListing::ListedWithId),
            };
            let decision = match (by_list, contents) {
                (true, contents) => decide_server_removal(&ServerToRemove { contents, list_status }),
                (false, None) => ServerRemovalDecision::SkipUnreachable,
                // A single k3s server may be a whole cluster.
                (false, contents) if self.change.kind != Kind::Etcd => {
                    decide_server_removal(&ServerToRemove { contents, list_status })
                }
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
        let vacating: BTreeMap<String, ServerRemovalDecision> = vacating.collect();
        let refused = vacating.iter().filter_map(|(name, decision)| match decision {
            ServerRemovalDecision::Refuse(refusal) => Some((name.clone(), refusal.clone())),
            _ => None,
        });
        let refused: BTreeMap<_, _> = refused.collect();
        match refused.is_empty() {
            true => Ok(vacating),
            false => Err(ReconcileClusterError::ServerRemovalRefused(refused)),
        }
    }

    /// The fresh servers that have nothing of a member yet.
    fn empty(&self, staying: &Each) -> BTreeSet<String> {
        let is_clean = |name: &&String| {
            let seen = staying.get(*name).and_then(|seen| seen.as_ref().ok());
            seen.is_some_and(|seen| seen.holding.member_data_dir.is_none() && !seen.runs)
        };
        self.change.fresh.iter().filter(is_clean).cloned().collect()
    }

    /// The preflight of the `empty` servers, and of new ports.
    async fn try_out(
        &self,
        empty: &BTreeSet<String>,
        look: &B::Observations,
        done: &mut ClusterOutcome<B::Snapshot>,
    ) -> Result<(), ReconcileClusterError> {
        if empty.is_empty() && self.change.moved.is_empty() {
            return Ok(());
        }
        done.findings = self.backend.preflight(look, empty).await;
        done.verdict = evaluate_checks(&done.findings);
        match done.verdict.has_errors() {
            false => Ok(()),
            true => Err(ReconcileClusterError::Preflight),
        }
    }
}

/// The servers in the form that the decision on founding takes.
fn bootstrap_decision_input(servers: &Each) -> BTreeMap<String, ObservedServer> {
    let seen = servers.iter().map(|(name, seen)| {
        let seen = match seen {
            Ok(seen) => ObservedServer::Reachable(seen.holding.clone()),
            Err(why) => ObservedServer::Unreachable(why.clone()),
        };
        (name.clone(), seen)
    });
    seen.collect()
}

/// Where data of a previous cluster was set aside.
fn aside(servers: &Each) -> BTreeMap<String, Vec<String>> {
    let aside = servers.iter().filter_map(|(name, seen)| {
        let aside = &seen.as_ref().ok()?.aside;
        (!aside.is_empty()).then(|| (name.clone(), aside.clone()))
    });
    aside.collect()
}
