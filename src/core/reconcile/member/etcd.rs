//! The operations that are specific to standalone etcd, as opposed to k3s.

use std::sync::Arc;

use async_trait::async_trait;
use tokio::time::Instant;

use super::{
    DesiredState, DisruptiveEffect, MemberKind, MemberReconciler, RETRY_INTERVAL, ReconcileMemberError,
    ReconciledMember,
};
use crate::membership::member::{
    AdoptionStage, ClusterVersions, DataDirState, MemberRefusal, MemberServiceState, ObservedCluster, ObservedMember,
    Operation, OwnershipEvidence, RunMemory, Step, may_start_without_turn, next_step,
};
use crate::membership::quorum;
use crate::reconcile::limits::{CallLimits, HEALTH_TIMEOUT};
use crate::reconcile::session::Session;

/// Performs the operations that are specific to standalone etcd. Implementations do the I/O and make no decisions.
#[async_trait]
pub trait Backend: super::Backend {
    /// Puts the etcd binary that a restart needs on the server, if it is missing. Returns the new observation of the
    /// server, or `None` if there was nothing to do.
    async fn fetch_binary(
        &self,
        observation: &Self::ServerObservation,
    ) -> Result<Option<Self::ServerObservation>, Self::Error>;
    /// Whether the member's log holds entries that the desired etcd version can't read.
    async fn has_unreadable_log_entries(&self, observation: &Self::ServerObservation) -> Result<bool, Self::Error>;
    /// Returns the minor version of etcd that the member runs, or ran last. Implementations must find it even if the
    /// member does not respond.
    async fn current_minor_version(&self, observation: &Self::ServerObservation) -> Result<Option<u64>, Self::Error>;
    /// Queries the versions of all members. For a downgrade, `from` is the minor version that this member is downgraded
    /// from.
    async fn query_versions(&self, from: Option<u64>) -> Result<ClusterVersions, Self::Error>;
    /// Enables the cluster's downgrade to the desired version if `begins` is true, and otherwise cancels the downgrade
    /// in progress.
    async fn set_downgrade(&self, begins: bool) -> Result<(), Self::Error>;
    /// Queries other machines about the member whose data is on this server.
    async fn query_data_ownership(
        &self,
        observation: &Self::ServerObservation,
        survey: Option<&Self::Survey>,
    ) -> Result<OwnershipEvidence, Self::Error>;
    /// Makes the member's system user the owner of the data, and writes the cluster's token. `has_quorum` is true if a
    /// quorum has confirmed the IDs in the data.
    async fn write_cluster_token(
        &self,
        observation: &Self::ServerObservation,
        has_quorum: bool,
    ) -> Result<(), Self::Error>;
    async fn renew_certificates(
        &self,
        observation: &Self::ServerObservation,
    ) -> Result<Self::ServerObservation, Self::Error>;
    /// Stops the member, and leaves its data and files in place.
    async fn stop(&self) -> Result<(), Self::Error>;
    /// Makes the member reconnect to its peers at their current addresses.
    async fn redial_moved_peers(&self) -> Result<(), Self::Error>;
    /// Stops the service that ran the member before its adoption, and starts the provider's service with the same data.
    async fn adopt_from_foreign_service(
        &self,
        observation: &Self::ServerObservation,
        survey: Option<&Self::Survey>,
    ) -> Result<Self::ServerObservation, Self::Error>;
    /// Returns the member to the service that ran it before the adoption. `Ok` holds the error that reports the failed
    /// adoption to the user. Fails if the member's peer URL may have changed already.
    async fn revert_adoption(&self, observation: &Self::ServerObservation) -> Result<Self::Error, Self::Error>;
    /// Changes the member's peer URL to the one with its host name, if the other members can connect to it by that
    /// name. Returns whether the URL changed.
    async fn set_stable_peer_url(&self, survey: &Self::Survey) -> Result<bool, Self::Error>;
    /// Restores the peer URLs that the member had in `survey`.
    async fn restore_peer_urls(&self, survey: &Self::Survey);
    /// Records on the server that the member's adoption is complete.
    async fn finish_adoption(&self) -> Result<(), Self::Error>;
    /// The servers of the healthy members that refuse a connection from this server to their peer port.
    async fn peers_refusing_connection(&self, survey: &Self::Survey) -> Vec<String>;
    /// Whether this member refuses connections to its peer port from a server that has no healthy member.
    async fn refuses_joining_servers(&self, survey: &Self::Survey) -> bool;
    /// Adds the member as a learner, and waits until the others can resolve its name.
    async fn add_learner(&self, survey: &Self::Survey) -> Result<(), Self::Error>;
    /// Adds the desired peer URL to the member's entry in the member list, and keeps the existing URLs.
    async fn add_peer_url(&self, survey: &Self::Survey) -> Result<(), Self::Error>;
    /// Makes the desired peer URL the only one in the member's entry in the member list.
    async fn remove_old_peer_urls(&self, survey: &Self::Survey) -> Result<(), Self::Error>;
}

/// Creates or updates an etcd member until it matches its desired state.
///
/// # Errors
///
/// [`ReconcileMemberError`]. Another attempt continues where this one stopped.
pub async fn reconcile_member<B: Backend>(
    backend: &B,
    session: &Arc<Session>,
    desired: &DesiredState,
    limits: &CallLimits,
) -> Result<ReconciledMember<B>, ReconcileMemberError<B::Error>> {
    super::reconcile_member(EtcdMemberKind, backend, session, desired, limits).await
}

struct EtcdMemberKind;

#[async_trait]
impl<B: Backend> MemberKind<B> for EtcdMemberKind {
    type Operation = Operation;
    const PEERS_RECONNECT_ON_RESTART: bool = false;
    const SAVES_STATE_IF_INTERRUPTED: bool = true;
    const MAY_EXIT_WHILE_STARTING: bool = false;

    fn disruptive_effect(operation: &Operation) -> Option<DisruptiveEffect> {
        match operation {
            Operation::AdoptFromForeignService | Operation::BeginDowngrade => Some(DisruptiveEffect::Restart),
            Operation::AddLearner => Some(DisruptiveEffect::Join),
            _ => None,
        }
    }

    async fn decide(&mut self, run: &mut MemberReconciler<'_, B>) -> Result<Step, ReconcileMemberError<B::Error>> {
        let observed = run.prepare_decision_input().await?;
        run.run_memory.others_await_restart = run.others_await_restart();
        run.run_memory.restart_must_precede_joins = observed.adoption.is_some();
        run.run_memory.servers_refusing_connections.clear();
        run.refresh_member_versions().await?;
        let step = next_step(&observed, &run.run_memory, &run.desired.member);
        run.probe_peer_ports_for_join(&step).await;
        if !run.run_memory.servers_refusing_connections.is_empty()
            || (step == Step::ObserveCluster && run.try_survey_without_turn(&observed).await?)
        {
            return Ok(next_step(&observed, &run.run_memory, &run.desired.member));
        }
        Ok(step)
    }

    async fn perform(
        &mut self,
        run: &mut MemberReconciler<'_, B>,
        operation: Operation,
    ) -> Result<(), ReconcileMemberError<B::Error>> {
        let backend = run.backend;
        match operation {
            Operation::RenewCertificates => run.observation = backend.renew_certificates(&run.observation).await?,
            Operation::QueryDataOwnership => {
                run.take_turn_and_survey().await?;
                run.run_memory.ownership_evidence = Some(
                    backend
                        .query_data_ownership(&run.observation, run.survey.as_ref())
                        .await?,
                );
            }
            Operation::WriteClusterToken => run.write_cluster_token().await?,
            Operation::StopForExpiredCa => {
                backend.stop().await?;
                run.observation = backend.observe().await?;
                run.run_memory.cluster = None;
            }
            Operation::AdoptFromForeignService => {
                run.begin_restart()?;
                let survey = run.take_survey();
                run.observation = backend
                    .adopt_from_foreign_service(&run.observation, survey.as_ref())
                    .await?;
                (run.run_memory.reported_role, run.run_memory.adoption_handover_done) = (None, true);
            }
            Operation::RevertAdoption => {
                let went_back = backend.revert_adoption(&run.observation).await?;
                if run.run_memory.adoption_handover_done {
                    return Err(went_back.into());
                }
                run.observation = backend.observe().await?;
                run.run_memory.cluster = None;
            }
            Operation::BeginDowngrade | Operation::CancelDowngrade => {
                run.take_survey();
                backend.set_downgrade(operation == Operation::BeginDowngrade).await?;
                run.run_memory.began_or_canceled_downgrade = true;
            }
            Operation::SetStablePeerUrl => run.set_stable_peer_url().await?,
            Operation::RedialMovedPeers => run.redial_moved_peers().await?,
            Operation::AddLearner => {
                if let Some(survey) = run.take_survey() {
                    backend.add_learner(&survey).await?;
                }
            }
            Operation::AddPeerUrl => {
                if let Some(survey) = run
                    .take_survey()
                    .filter(|survey| backend.member_list(survey).own_id.is_some())
                {
                    backend.add_peer_url(&survey).await?;
                    run.run_memory.added_peer_url = true;
                }
            }
            Operation::RemoveOldPeerUrls => {
                if let Some(survey) = run.take_survey() {
                    run.verify_peer_connections(false).await?;
                    backend.remove_old_peer_urls(&survey).await?;
                }
            }
            Operation::CountStartedInitialMembers => {
                let started = backend.count_started_initial_members().await;
                run.run_memory.initial_members_started = Some(started);
                // A member that came back may be in a cluster that has few of its initial members left.
                if started < quorum(run.desired.member.initial_member_count)
                    && let Ok(status) = backend.query_status(run.run_memory.accepted_moved_data).await?
                {
                    run.record_status(status).await;
                }
            }
        }
        Ok(())
    }
}

impl<B: Backend> MemberReconciler<'_, B> {
    /// Returns the observed state for the next decision. If the member needs a restart, this first fetches its binary,
    /// so that the download happens before the member takes its turn.
    async fn prepare_decision_input(&mut self) -> Result<ObservedMember, ReconcileMemberError<B::Error>> {
        let mut observed = self.backend.decision_input(&self.observation);
        let restarts = observed.restart_needed && observed.service == MemberServiceState::Running;
        if restarts || observed.adoption == Some(AdoptionStage::ForeignServiceRunning) {
            self.announce_restart();
            if let Some(observation) = self.backend.fetch_binary(&self.observation).await? {
                self.observation = observation;
                observed = self.backend.decision_input(&self.observation);
            }
        } else if observed.last_minor_version.is_none() {
            self.run_memory.previous_minor_version = None;
            return Ok(observed);
        }
        // A member that is adopted keeps its minor version.
        if observed.adoption.is_some() {
            self.run_memory.has_unreadable_log_entries = Some(false);
        } else if self.run_memory.has_unreadable_log_entries.is_none() {
            let (desired, present) = (
                self.desired.member.minor_version,
                self.backend.current_minor_version(&self.observation).await?,
            );
            // A member that has just been started may have no process yet.
            let present = present.or(self.run_memory.previous_minor_version);
            self.run_memory.previous_minor_version = present.filter(|present| present.abs_diff(desired) == 1);
            self.run_memory.has_unreadable_log_entries =
                Some(self.backend.has_unreadable_log_entries(&self.observation).await?);
        }
        Ok(observed)
    }

    /// Tests the peer ports if `step` adds a learner or waits for a join, and records the servers that refuse the
    /// connection. Only a real connection shows whether a member has to listen on more addresses: behind a NAT, the
    /// private address is enough.
    async fn probe_peer_ports_for_join(&mut self, step: &Step) {
        let Some(survey) = &self.survey else { return };
        self.run_memory.servers_refusing_connections = match step {
            Step::Perform(Operation::AddLearner) => self.backend.peers_refusing_connection(survey).await,
            Step::Refuse(MemberRefusal::OthersMustJoinFirst { .. })
                if self.backend.refuses_joining_servers(survey).await =>
            {
                vec![self.desired.server.clone()]
            }
            _ => Vec::new(),
        };
    }

    /// Queries the members' versions if this member changes its minor version. For a running member the query waits
    /// until the cluster was surveyed under the lock. For a stopped member it happens at once, since that member may
    /// start without its turn.
    async fn refresh_member_versions(&mut self) -> Result<(), ReconcileMemberError<B::Error>> {
        let is_due = self.run_memory.cluster.is_some()
            || self.backend.decision_input(&self.observation).service != MemberServiceState::Running;
        self.run_memory.reported_versions = match self.run_memory.previous_minor_version.filter(|_| is_due) {
            Some(from) => Some(
                self.backend
                    .query_versions((from > self.desired.member.minor_version).then_some(from))
                    .await?,
            ),
            None => None,
        };
        Ok(())
    }

    /// Makes the member reconnect to its peers at their new addresses, and fails if the cluster had a quorum and does
    /// not regain it. Closing the old connections breaks the quorum if the new paths don't work, which can happen when
    /// the preflight is switched off.
    async fn redial_moved_peers(&mut self) -> Result<(), ReconcileMemberError<B::Error>> {
        let (backend, observation) = (self.backend, &self.session.observations);
        if !observation.had_quorum_before_rerouting() && backend.survey(None).await?.is_some() {
            observation.record_quorum_before_rerouting();
        }
        backend.redial_moved_peers().await?;
        self.run_memory.redialed_moved_peers = true;
        let until = Instant::now() + HEALTH_TIMEOUT.min(self.limits.time_remaining());
        while observation.had_quorum_before_rerouting() && backend.survey(None).await?.is_none() {
            if Instant::now() >= until {
                return Err(ReconcileMemberError::Refused(
                    MemberRefusal::QuorumLostAtNewAddresses,
                    None,
                ));
            }
            self.limits
                .pause(RETRY_INTERVAL)
                .await
                .map_err(|_| self.interrupted_error())?;
        }
        Ok(())
    }

    async fn write_cluster_token(&mut self) -> Result<(), ReconcileMemberError<B::Error>> {
        let (backend, has_quorum) = (
            self.backend,
            matches!(self.run_memory.cluster, Some(ObservedCluster::HasLeader(_))),
        );
        // It changes no list, and others that are to make the quorum may wait for their turn.
        self.end_turn().await;
        let before = backend.decision_input(&self.observation);
        if let Some(observation) = backend.fetch_binary(&self.observation).await? {
            self.observation = observation;
        }
        backend.write_cluster_token(&self.observation, has_quorum).await?;
        self.observation = backend.observe().await?;
        if backend.decision_input(&self.observation).cluster_token.is_none() {
            return Err(backend.persistent_drift_error(&self.observation).into());
        }
        self.run_memory.accepted_moved_data = before.data == DataDirState::MemberData
            && before.service != MemberServiceState::Running
            && !before.token_file_is_damaged;
        self.run_memory.cluster_is_known_to_exist |= has_quorum;
        Ok(())
    }

    /// Surveys the cluster without taking the turn, if the next step does not need the turn. Returns `true` if that
    /// survey is sufficient and was recorded.
    async fn try_survey_without_turn(
        &mut self,
        observed: &ObservedMember,
    ) -> Result<bool, ReconcileMemberError<B::Error>> {
        let goes_on =
            |memory: &RunMemory, cluster| may_start_without_turn(observed, memory, &self.desired.member, cluster);
        if self.turn.is_some() || !goes_on(&self.run_memory, ObservedCluster::NoQuorum) {
            return Ok(false);
        }
        let survey = self.backend.survey(Some(self.desired.server.as_str())).await?;
        if !goes_on(&self.run_memory, self.observed_cluster_from_survey(survey.as_ref())) {
            return Ok(false);
        }
        self.record_survey(survey.as_ref());
        Ok(true)
    }

    /// Completes an adoption by changing the member's peer URL to the one with its host name. If the other members
    /// don't connect to it by that name, the previous URL is restored.
    async fn set_stable_peer_url(&mut self) -> Result<(), ReconcileMemberError<B::Error>> {
        self.take_turn_and_survey().await?;
        if self.backend.decision_input(&self.observation).adoption == Some(AdoptionStage::HandoverBegun) {
            return Ok(());
        }
        self.run_memory.adoption_handover_done = false;
        let Some(survey) = self.take_survey() else {
            return Err(ReconcileMemberError::Refused(MemberRefusal::NoQuorum, None));
        };
        if self.backend.member_list(&survey).own_id.is_none() {
            return Err(ReconcileMemberError::Refused(MemberRefusal::RunningButNotListed, None));
        }
        if self.backend.set_stable_peer_url(&survey).await?
            && let Err(error) = self.verify_peer_connections(false).await
        {
            self.backend.restore_peer_urls(&survey).await;
            return Err(error);
        }
        self.backend.finish_adoption().await?;
        self.observation = self.backend.observe().await?;
        // Its connections are verified once more at the end, with the certificate that stays.
        self.run_memory.needs_verification = true;
        self.run_memory.reported_role = None;
        Ok(())
    }
}
