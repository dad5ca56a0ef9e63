//! The operations that are specific to standalone etcd, as opposed to k3s.

mod backend;

use std::sync::Arc;

use tokio::time::Instant;

pub use backend::Backend;

use super::{
    DesiredMemberOnServer, EtcdOrK3sMemberLogic, FAST_POLL_INTERVAL, MemberReconciler, RETRY_INTERVAL,
    ReconcileMemberError, ReconciledMember, RestartOrJoin,
};
use crate::membership::cluster_token::ClusterTokenBuf;
use crate::membership::member::{
    AdoptionStage, DataDirState, MemberRefusal, MemberRunMemory, MemberServiceState, ObservedCluster, ObservedMember,
    Operation, StartMode, Step, may_start_during_other_members_change, next_step,
};
use crate::membership::quorum;
use crate::reconcile::backend_traits::outdates_survey;
use crate::reconcile::call_limits::{DeadlineAndCancellation, PEER_HEALTH_WAIT_TIMEOUT};
use crate::reconcile::cluster_session::ClusterSession;

/// Creates or updates an etcd member until it matches its desired state.
///
/// # Errors
///
/// [`ReconcileMemberError`]. Another attempt continues where this one stopped.
pub async fn reconcile_member<B: Backend>(
    backend: &B,
    session: &Arc<ClusterSession>,
    desired: &DesiredMemberOnServer,
    limits: &DeadlineAndCancellation,
) -> Result<ReconciledMember<B>, ReconcileMemberError<B::Error>> {
    super::reconcile_member(EtcdMemberLogic, backend, session, desired, limits).await
}

struct EtcdMemberLogic;

impl<B: Backend> EtcdOrK3sMemberLogic<B> for EtcdMemberLogic {
    type Operation = Operation;
    const PEERS_MAY_NEED_RESTART_TO_RECONNECT: bool = false;
    const SAVES_TERRAFORM_STATE_IF_INTERRUPTED: bool = true;
    const MAY_EXIT_WHILE_STARTING: bool = false;

    fn classify_as_restart_or_join(operation: &Operation) -> Option<RestartOrJoin> {
        match operation {
            Operation::AdoptFromForeignService | Operation::BeginDowngrade => Some(RestartOrJoin::Restart),
            Operation::AddLearner => Some(RestartOrJoin::Join),
            _ => None,
        }
    }

    fn stops_member(operation: &Operation) -> bool {
        matches!(
            operation,
            Operation::AdoptFromForeignService
                | Operation::RevertAdoption
                | Operation::StopForExpiredCa
                | Operation::StopForLostAddress
        )
    }

    async fn observe_and_decide_next_step(
        &mut self,
        run: &mut MemberReconciler<'_, B>,
    ) -> Result<Step, ReconcileMemberError<B::Error>> {
        let observed = run.fetch_binary_and_get_observed_member().await?;
        run.run_memory.others_await_restart = run.others_await_restart();
        run.run_memory.restart_must_precede_joins = observed.adoption_stage.is_some();
        run.run_memory.servers_refusing_connections.clear();
        run.run_memory.upgrade_snapshot_is_done |= run.session.once_per_run.has_snapshot_before_upgrade();
        run.run_memory.gets_new_bucket_files |= observed.bucket_setup.is_some();
        run.query_versions_if_minor_changes().await?;

        let step = next_step(&observed, &run.run_memory, &run.desired.member);
        if step == Step::ObserveCluster
            && run.may_yield_before_its_turn(&observed)
            && run.backend.leads_by_own_status().await
            && run.others_await_restart()
        {
            return Ok(Step::LetOthersRestartFirst);
        }
        run.record_peers_refusing_joining_server(&step).await;
        if step.relies_on_member_list() {
            run.read_tokens_of_voters().await?;
        }
        if !run.run_memory.servers_refusing_connections.is_empty()
            || (step.relies_on_member_list() && run.run_memory.other_token_of_voters.is_some())
            || (step == Step::ObserveCluster && run.try_survey_without_cluster_lock(&observed).await?)
        {
            return Ok(next_step(&observed, &run.run_memory, &run.desired.member));
        }
        Ok(step)
    }

    async fn perform_operation(
        &mut self,
        run: &mut MemberReconciler<'_, B>,
        operation: Operation,
    ) -> Result<(), ReconcileMemberError<B::Error>> {
        let backend = run.backend;
        match operation {
            Operation::RenewExpiredCertificates => {
                run.server_observation = backend.renew_certificates(&run.server_observation).await?
            }
            Operation::QueryDataOwnership => {
                run.lock_cluster_and_survey_members().await?;
                run.run_memory.data_ownership_evidence =
                    Some(backend.query_data_ownership(&run.server_observation, run.member_survey.as_ref()).await?);
            }
            Operation::WriteClusterToken => run.write_cluster_token().await?,
            Operation::StopForExpiredCa => run.stop("stopping, since the CA that it trusts has expired").await?,
            Operation::StopForLostAddress => run.stop("stopping, since its machine has lost its address").await?,
            Operation::AdoptFromForeignService => run.adopt().await?,
            Operation::RevertAdoption => run.revert_adoption().await?,
            Operation::BeginDowngrade | Operation::CancelDowngrade => {
                run.consume_member_survey();
                backend.begin_or_cancel_downgrade(operation == Operation::BeginDowngrade).await?;
                run.run_memory.began_or_canceled_downgrade = true;
            }
            Operation::TakeSnapshotBeforeUpgrade => run.take_snapshot_before_upgrade().await?,
            Operation::TestBucket => {
                backend.test_bucket(&run.server_observation).await?;
                run.run_memory.has_tested_bucket = true;
            }
            Operation::ReadRevocationsOfPeers => run.read_revocations_of_peers().await?,
            Operation::RevokeRestoredLeases => run.revoke_restored_leases().await?,
            Operation::SetStableNamePeerUrl => run.switch_to_stable_name_peer_url().await?,
            Operation::RedialPeersAtNewAddresses => run.redial_peers_and_check_quorum().await?,
            Operation::AddLearner => {
                if let Some(survey) = run.consume_member_survey() {
                    backend.add_learner(&survey).await?;
                }
            }
            Operation::AddPeerUrl => {
                if let Some(survey) =
                    run.consume_member_survey().filter(|survey| backend.member_list(survey).own_id.is_some())
                {
                    backend.add_peer_url(&survey).await?;
                    run.run_memory.added_second_peer_url = true;
                }
            }
            Operation::RemoveOldPeerUrls => {
                if let Some(survey) = run.consume_member_survey() {
                    run.verify_peer_connections::<EtcdMemberLogic>().await?;
                    backend.remove_old_peer_urls(&survey).await?;
                }
            }
            Operation::CountStartedInitialMembers => run.count_started_initial_members().await?,
        }
        Ok(())
    }
}

impl<B: Backend> MemberReconciler<'_, B> {
    /// Whether a restart is all that the member needs its first turn for. A leader then saves the lock and two surveys
    /// by waiting for the others at once.
    fn may_yield_before_its_turn(&self, observed: &ObservedMember) -> bool {
        let desired = &self.desired.member;
        let changes_routes = desired.peer_addresses_changed || desired.listed_peer_url_may_differ;
        self.pending_restart_guard.is_some()
            && !self.has_had_turn
            && !changes_routes
            && observed.adoption_stage.is_none()
    }

    /// Returns the observed state for the next decision. If the member needs a restart, this first fetches its binary,
    /// so that the download happens before the member takes its turn.
    async fn fetch_binary_and_get_observed_member(&mut self) -> Result<ObservedMember, ReconcileMemberError<B::Error>> {
        let mut observed = self.backend.to_observed_member(&self.server_observation);
        let needs_restart = observed.restart_needed && observed.service_state == MemberServiceState::Running;
        if needs_restart || observed.adoption_stage == Some(AdoptionStage::ForeignServiceRunning) {
            self.announce_pending_restart();
            if let Some(observation) = self.backend.fetch_binary_if_missing(&self.server_observation).await? {
                self.server_observation = observation;
                observed = self.backend.to_observed_member(&self.server_observation);
            }
        } else if observed.last_run_minor_version.is_none() {
            self.run_memory.minor_version_before_change = None;
            return Ok(observed);
        }

        // A member that is adopted keeps its minor version.
        if observed.adoption_stage.is_some() {
            self.run_memory.log_is_unreadable_by_desired_version = Some(false);
        } else if self.run_memory.log_is_unreadable_by_desired_version.is_none() {
            let desired_minor = self.desired.member.minor_version;
            let current_minor = self.backend.current_minor_version(&self.server_observation).await?;
            // A member that has just been started may have no process yet.
            let current_minor = current_minor.or(self.run_memory.minor_version_before_change);
            self.run_memory.minor_version_before_change =
                current_minor.filter(|current_minor| current_minor.abs_diff(desired_minor) == 1);
            self.run_memory.log_is_unreadable_by_desired_version =
                Some(self.backend.log_is_unreadable_by_desired_version(&self.server_observation).await?);
        }
        Ok(observed)
    }

    async fn read_tokens_of_voters(&mut self) -> Result<(), ReconcileMemberError<B::Error>> {
        let Some(survey) = self.member_survey.as_ref().filter(|_| !self.run_memory.has_read_tokens_of_voters) else {
            return Ok(());
        };
        let mut servers = self.backend.member_list(survey).healthy_servers();
        servers.remove(&self.desired.server);
        let tokens = self.backend.read_cluster_tokens(&servers).await?;
        let is_other = |token: &Option<ClusterTokenBuf>| {
            token.as_ref().is_some_and(|token| *token != self.desired.member.cluster_token)
        };
        self.run_memory.other_token_of_voters =
            tokens.first().filter(|_| tokens.iter().all(is_other)).cloned().flatten();
        self.run_memory.has_read_tokens_of_voters = true;
        Ok(())
    }

    /// Tests the peer ports if `step` adds a learner or waits for a join, and records the servers that refuse the
    /// connection. Only a real connection shows whether a member has to listen on more addresses: behind a NAT, the
    /// private address is enough.
    async fn record_peers_refusing_joining_server(&mut self, step: &Step) {
        let Some(survey) = &self.member_survey else { return };
        self.run_memory.servers_refusing_connections = match step {
            Step::PerformOperation(Operation::AddLearner) => self.backend.peers_refusing_connection(survey).await,
            Step::Refuse(MemberRefusal::NewMembersMustJoinBeforeRestart { .. })
                if self.backend.peer_port_refuses_joining_servers(survey).await =>
            {
                vec![self.desired.server.clone()]
            }
            _ => Vec::new(),
        };
    }

    /// Queries the members' versions if this member changes its minor version. For a running member the query waits
    /// until the cluster was surveyed under the lock. For a stopped member it happens at once, since that member may
    /// start without its turn.
    async fn query_versions_if_minor_changes(&mut self) -> Result<(), ReconcileMemberError<B::Error>> {
        let is_due = self.run_memory.observed_cluster.is_some()
            || self.backend.to_observed_member(&self.server_observation).service_state != MemberServiceState::Running;
        self.run_memory.reported_versions = match self.run_memory.minor_version_before_change {
            Some(current_minor) if is_due => {
                let downgrade_from = (current_minor > self.desired.member.minor_version).then_some(current_minor);
                Some(self.backend.query_member_versions(downgrade_from).await?)
            }
            _ => None,
        };
        Ok(())
    }

    /// Makes the member reconnect to its peers at their new addresses, and fails if the cluster had a quorum and does
    /// not regain it. Closing the old connections breaks the quorum if the new paths don't work, which can happen when
    /// the preflight is switched off.
    async fn redial_peers_and_check_quorum(&mut self) -> Result<(), ReconcileMemberError<B::Error>> {
        let backend = self.backend;
        let observations = &self.session.cluster_observations;
        if !observations.had_quorum_before_peer_address_change() && backend.survey_members(None).await?.is_some() {
            observations.record_quorum_before_peer_address_change();
        }
        backend.redial_peers_at_new_addresses().await?;
        self.run_memory.redialed_peers_at_new_addresses = true;

        let deadline = Instant::now() + PEER_HEALTH_WAIT_TIMEOUT.min(self.limits.time_remaining());
        while observations.had_quorum_before_peer_address_change() && backend.survey_members(None).await?.is_none() {
            if Instant::now() >= deadline {
                return Err(ReconcileMemberError::Refused(MemberRefusal::QuorumLostAtNewAddresses, None));
            }
            self.sleep(RETRY_INTERVAL).await?;
        }
        Ok(())
    }

    /// Stops a member that is then started with its data. It needs no restart anymore, so no leader may wait for one.
    async fn stop(&mut self, event: &str) -> Result<(), ReconcileMemberError<B::Error>> {
        self.log(event);
        self.backend.stop().await?;
        self.pending_restart_guard = None;
        self.server_observation = self.backend.observe_server().await?;
        self.run_memory.observed_cluster = None;
        Ok(())
    }

    /// A failure stops the upgrade of the other members too.
    async fn take_snapshot_before_upgrade(&mut self) -> Result<(), ReconcileMemberError<B::Error>> {
        self.check_no_other_restart_failed()?;
        self.log("taking a snapshot before the upgrade");
        self.consume_member_survey();
        let outcome = self.backend.take_snapshot_before_upgrade().await;
        if let (Err(_), Some(guard)) = (&outcome, &self.pending_restart_guard) {
            guard.record_own_restart_failed();
        }
        self.run_memory.upgrade_snapshot_is_done = true;
        if outcome? {
            self.session.once_per_run.record_snapshot_before_upgrade();
        }
        Ok(())
    }

    /// Fetches the binary first, so that no download comes between the answers and the start.
    async fn read_revocations_of_peers(&mut self) -> Result<(), ReconcileMemberError<B::Error>> {
        if let Some(observation) = self.backend.fetch_binary_if_missing(&self.server_observation).await? {
            self.server_observation = observation;
        }
        self.server_observation = self.backend.read_revocations_of_peers(&self.server_observation).await?;
        self.run_memory.has_read_revocations_of_peers = true;
        Ok(())
    }

    /// After a failure that may pass, as in an election, the loop waits for the member's health again.
    async fn revoke_restored_leases(&mut self) -> Result<(), ReconcileMemberError<B::Error>> {
        let started_at = Instant::now();
        match self.backend.revoke_restored_leases().await? {
            Ok(()) => self.run_memory.has_revoked_restored_leases = true,
            Err(reason) if self.limits.deadline.has_passed() => {
                return Err(self.backend.no_response_error(started_at.elapsed(), reason).await.into());
            }
            Err(_) => {
                self.run_memory.reported_role = None;
                self.sleep(FAST_POLL_INTERVAL).await?;
            }
        }
        Ok(())
    }

    async fn adopt(&mut self) -> Result<(), ReconcileMemberError<B::Error>> {
        self.mark_restarted_unless_other_failed()?;
        self.log("restarting under the provider's service");
        self.settling.record_start(StartMode::Restart);
        let survey = self.consume_member_survey();
        self.server_observation =
            self.backend.adopt_from_foreign_service(&self.server_observation, survey.as_ref()).await?;
        self.run_memory.reported_role = None;
        self.run_memory.started_for_adoption_with_old_url = true;
        Ok(())
    }

    /// Returns the member to its foreign service. Fails after that if this run has tried the adoption.
    async fn revert_adoption(&mut self) -> Result<(), ReconcileMemberError<B::Error>> {
        let adoption_error = self.backend.revert_adoption(&self.server_observation).await?;
        if self.run_memory.started_for_adoption_with_old_url {
            return Err(adoption_error.into());
        }
        self.server_observation = self.backend.observe_server().await?;
        self.run_memory.observed_cluster = None;
        Ok(())
    }

    async fn count_started_initial_members(&mut self) -> Result<(), ReconcileMemberError<B::Error>> {
        let started_count = self.backend.count_started_initial_members().await;
        self.run_memory.initial_members_started = Some(started_count);
        // A member that came back may be in a cluster that has few of its initial members left.
        if started_count < quorum(self.desired.member.initial_member_count)
            && let Ok(status) = self.backend.query_status(self.run_memory.accepted_data_from_other_machine).await?
        {
            self.record_status_and_check_identity(status).await;
        }
        Ok(())
    }

    async fn write_cluster_token(&mut self) -> Result<(), ReconcileMemberError<B::Error>> {
        let backend = self.backend;
        let has_quorum = matches!(self.run_memory.observed_cluster, Some(ObservedCluster::HasLeader(_)));
        // It changes no list, and others that are to make the quorum may wait for their turn.
        self.release_turn_and_cluster_lock().await;

        let prior_state = backend.to_observed_member(&self.server_observation);
        if let Some(observation) = backend.fetch_binary_if_missing(&self.server_observation).await? {
            self.server_observation = observation;
        }
        backend.chown_data_and_write_cluster_token(&self.server_observation, has_quorum).await?;
        self.server_observation = backend.observe_server().await?;
        if backend.to_observed_member(&self.server_observation).cluster_token.is_none() {
            return Err(backend.persistent_drift_error(&self.server_observation).into());
        }

        self.run_memory.accepted_data_from_other_machine = prior_state.data_dir_state == DataDirState::MemberData
            && prior_state.service_state != MemberServiceState::Running
            && !prior_state.token_file_is_damaged;
        self.run_memory.cluster_is_known_to_exist |= has_quorum;
        Ok(())
    }

    /// Surveys the cluster without taking the turn, if the next step does not need the turn. Returns `true` if that
    /// survey is sufficient and was recorded.
    async fn try_survey_without_cluster_lock(
        &mut self,
        observed: &ObservedMember,
    ) -> Result<bool, ReconcileMemberError<B::Error>> {
        let may_start = |memory: &MemberRunMemory, cluster| {
            may_start_during_other_members_change(observed, memory, &self.desired.member, cluster)
        };
        if self.cluster_change_turn.is_some() || !may_start(&self.run_memory, ObservedCluster::NoQuorum) {
            return Ok(false);
        }
        let own_server = Some(self.desired.server.as_str());
        let mut survey = self.backend.survey_members(own_server).await?;
        if let Some(first_survey) = &survey
            && !std::mem::replace(&mut self.has_read_peer_databases, true)
        {
            let read = self.backend.read_peer_databases(first_survey, &self.limits.deadline);
            if outdates_survey(read, self.limits).await.map_err(ReconcileMemberError::TimedOutWaitingForTurn)? {
                if self.limits.is_interrupted() {
                    return Err(self.interrupted_error());
                }
                survey = self.backend.survey_members(own_server).await?;
            }
        }
        if !may_start(&self.run_memory, self.observed_cluster_from_survey(survey.as_ref())) {
            return Ok(false);
        }
        self.record_member_survey(survey.as_ref());
        Ok(true)
    }

    /// Completes an adoption by changing the member's peer URL to the one with its host name. If the other members
    /// don't connect to it by that name, the previous URL is restored.
    async fn switch_to_stable_name_peer_url(&mut self) -> Result<(), ReconcileMemberError<B::Error>> {
        self.lock_cluster_and_survey_members().await?;
        if self.backend.to_observed_member(&self.server_observation).adoption_stage
            == Some(AdoptionStage::ServiceHandoverBegun)
        {
            return Ok(());
        }
        self.run_memory.started_for_adoption_with_old_url = false;
        let Some(survey) = self.consume_member_survey() else {
            return Err(ReconcileMemberError::Refused(MemberRefusal::NoQuorumForRestart, None));
        };
        if self.backend.member_list(&survey).own_id.is_none() {
            return Err(ReconcileMemberError::Refused(MemberRefusal::RunningButNotInMemberList, None));
        }

        if self.backend.set_stable_name_peer_url_if_reachable(&survey).await?
            && let Err(error) = self.verify_peer_connections::<EtcdMemberLogic>().await
        {
            self.backend.restore_peer_urls(&survey).await;
            return Err(error);
        }

        self.backend.mark_adoption_complete().await?;
        self.server_observation = self.backend.observe_server().await?;
        // Its connections are verified once more at the end, with the certificate that stays.
        self.run_memory.must_verify_peer_connections = true;
        self.run_memory.reported_role = None;
        Ok(())
    }
}
