//! The operations that are specific to k3s.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;

use super::{
    DesiredState, DisruptiveEffect, MemberKind, MemberReconciler, RETRY_INTERVAL, ReconcileMemberError,
    ReconciledMember,
};
use crate::membership::k3s::shared_options::{SharedOptions, check_join_options};
use crate::membership::k3s::step::{K3sServerFacts, Operation, StartProgress, Step, UnlistedReason, next_step};
use crate::membership::k3s::{ObservedServer, OtherServerState};
use crate::membership::member::{DataDirState, MemberRefusal, MemberServiceState, StartMode};
use crate::reconcile::limits::CallLimits;
use crate::reconcile::ports::EtcdAdmin;
use crate::reconcile::session::Session;

/// The observed state of all servers of a k3s cluster, by server name.
pub struct ObservedFleet {
    /// The data and permits on each server.
    pub servers: BTreeMap<String, ObservedServer>,
    /// Each server's values of the options that must be the same on all servers.
    pub shared_options: BTreeMap<String, SharedOptions>,
}

/// The operations on the cluster's other servers that only k3s needs.
#[async_trait]
pub trait K3sFleet: EtcdAdmin {
    async fn observe_all_servers(&self) -> ObservedFleet;
    /// Returns the state of each other server that is reachable and has k3s installed.
    async fn observe_other_servers(&self) -> Vec<OtherServerState>;
    /// Removes the bootstrap permit from the server `holder`. Returns whether the permit was still there.
    async fn take_bootstrap_permit(&self, holder: &str) -> Result<bool, Self::Error>;
}

/// Performs the operations that are specific to k3s. Implementations do the I/O and make no decisions.
#[async_trait]
pub trait Backend: super::Backend + K3sFleet {
    /// Returns the number of k3s servers that run embedded etcd, which is 0 with an external `datastore`.
    fn etcd_member_count(&self) -> usize;
    /// The desired values of the options that all servers must share.
    fn desired_shared_options(&self) -> SharedOptions;
    /// Whether the server's current values of the options that all servers must share differ from the desired ones.
    fn changes_shared_options(&self, _seen: &Self::ServerObservation) -> bool {
        false
    }
    /// Puts the k3s binary and the token on the server, and then observes the server. This is slow, and does not need
    /// the turn.
    async fn fetch_binary_and_token(
        &self,
        observation: &Self::ServerObservation,
    ) -> Result<Self::ServerObservation, Self::Error>;
    /// Fails if the desired k3s version is too far from that of a running server. Also deletes the node password of a
    /// previous machine with this server's name.
    async fn check_skew_and_reset_password(&self, observation: &Self::ServerObservation) -> Result<(), Self::Error>;
    /// The reason why the member list lacks this server, if it does.
    fn unlisted_reason(&self, survey: &Self::Survey) -> UnlistedReason;
    /// Whether the last survey found a quorum, but no member list that a majority of the members confirms.
    fn is_member_list_unconfirmed(&self) -> bool;
    /// Waits until k3s reports that it is ready, and marks the server as part of a bootstrapped cluster.
    async fn wait_until_ready(&self) -> Result<(), Self::Error>;
    /// Records on the server that k3s was started with its current files. Fails if k3s has exited.
    async fn record_start(&self) -> Result<(), Self::Error>;
}

/// Creates or updates a k3s server until it matches its desired state.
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
    let decision_facts = K3sServerFacts {
        server: desired.server.clone(),
        etcd_server_count: backend.etcd_member_count(),
        ..K3sServerFacts::default()
    };
    super::reconcile_member(
        K3sMemberKind {
            decision_facts,
            has_fetched_binary: false,
        },
        backend,
        session,
        desired,
        limits,
    )
    .await
}

struct K3sMemberKind {
    decision_facts: K3sServerFacts,
    has_fetched_binary: bool,
}

#[async_trait]
impl<B: Backend> MemberKind<B> for K3sMemberKind {
    type Operation = Operation;
    // A server whose address changed keeps its stale connections until its restart.
    const PEERS_RECONNECT_ON_RESTART: bool = true;
    const SAVES_STATE_IF_INTERRUPTED: bool = false;
    const MAY_EXIT_WHILE_STARTING: bool = true;

    fn disruptive_effect(operation: &Operation) -> Option<DisruptiveEffect> {
        match operation {
            // Expired certificates are renewed whatever the data is.
            Operation::InstallAndStart(StartMode::Restart, StartProgress::Started) => Some(DisruptiveEffect::Restart),
            Operation::InstallAndStart(StartMode::Join, _) => Some(DisruptiveEffect::Join),
            _ => None,
        }
    }

    async fn decide(&mut self, run: &mut MemberReconciler<'_, B>) -> Result<Step, ReconcileMemberError<B::Error>> {
        let (backend, facts) = (run.backend, &mut self.decision_facts);
        if !std::mem::replace(&mut self.has_fetched_binary, true) {
            run.observation = backend.fetch_binary_and_token(&run.observation).await?;
        }
        let observed = backend.decision_input(&run.observation);
        if facts.progress == StartProgress::NotStarted {
            match observed.restart_needed
                && observed.service == MemberServiceState::Running
                && observed.data == DataDirState::MemberData
            {
                true => run.announce_restart(),
                // The leader must not wait for it: to join, it may have to wait for the leader's restart.
                false => run.pending_restart = None,
            }
        }
        run.run_memory.others_await_restart = run.others_await_restart();
        run.run_memory.restart_must_precede_joins = backend.changes_shared_options(&run.observation);
        facts.unlisted_reason = run
            .survey
            .as_ref()
            .map(|survey| backend.unlisted_reason(survey))
            .unwrap_or_default();
        facts.has_other_learner = run
            .survey
            .as_ref()
            .is_some_and(|survey| backend.member_list(survey).other_entries().any(|one| !one.is_voter));
        facts.member_list_is_unconfirmed = backend.is_member_list_unconfirmed();
        Ok(next_step(&observed, &run.run_memory, &run.desired.member, facts))
    }

    async fn perform(
        &mut self,
        run: &mut MemberReconciler<'_, B>,
        operation: Operation,
    ) -> Result<(), ReconcileMemberError<B::Error>> {
        let (backend, facts) = (run.backend, &mut self.decision_facts);
        match operation {
            Operation::TakeClusterTurn => {
                run.take_turn().await?;
                run.observation = backend.observe().await?;
                backend.check_skew_and_reset_password(&run.observation).await?;
                let survey = backend.survey(Some(facts.server.as_str())).await?;
                run.record_survey(survey.as_ref());
                run.survey = survey;
                (
                    facts.observed_servers,
                    facts.other_server_states,
                    facts.join_options_check,
                    facts.surveyed_under_lock,
                ) = (None, None, None, false);
            }
            Operation::ObserveAllServers => {
                let mut fleet = backend.observe_all_servers().await;
                let answers = |name: &String| run.servers_to_verify.as_ref().is_some_and(|scope| scope.contains(name));
                fleet
                    .shared_options
                    .retain(|name, _| *name != facts.server && answers(name));
                facts.join_options_check = Some(check_join_options(
                    &backend.desired_shared_options(),
                    &fleet.shared_options,
                    run.session.restarts.is_any_pending(),
                ));
                facts.observed_servers = Some(fleet.servers);
            }
            Operation::CheckOthersAreRunning => facts.other_server_states = Some(backend.observe_other_servers().await),
            Operation::TakeClusterLock => {
                let before = backend.decision_input(&run.observation);
                run.take_turn_and_survey().await?;
                run.observation = backend.observe().await?;
                facts.surveyed_under_lock = true;
                // Another run was at work, or k3s has joined by itself.
                if backend.decision_input(&run.observation).data != before.data {
                    run.run_memory.cluster = None;
                }
            }
            Operation::Bootstrap(holder) => {
                run.run_memory.cluster = None;
                if backend.take_bootstrap_permit(&holder).await? {
                    run.install_and_start(StartMode::Bootstrap).await?;
                    facts.progress = StartProgress::Started;
                }
            }
            Operation::InstallAndStart(start, then) => {
                run.install_and_start(start).await?;
                (facts.progress, facts.other_server_states) = (then, None);
            }
            Operation::AwaitReady => {
                backend.wait_until_ready().await?;
                facts.progress = StartProgress::Ready;
            }
            Operation::RecordStart => {
                backend.record_start().await?;
                facts.progress = StartProgress::LeftRunning;
            }
            Operation::YieldTurn(why) => {
                run.mark_join_blocked();
                run.end_turn().await;
                if run.limits.time_remaining() <= RETRY_INTERVAL * 2 {
                    return Err(ReconcileMemberError::Refused(MemberRefusal::K3s(why), None));
                }
                facts.yield_count = facts.yield_count.saturating_add(1);
                run.limits
                    .pause(RETRY_INTERVAL)
                    .await
                    .map_err(|_| run.interrupted_error())?;
            }
        }
        Ok(())
    }
}
