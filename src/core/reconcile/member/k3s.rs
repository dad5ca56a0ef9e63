//! The operations of k3s.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;

use super::{AGAIN, DesiredState, Effect, Kind, ReconcileMemberError, Run, Up};
use crate::core::membership::k3s::shared_options::{SharedOptions, check_join_options};
use crate::core::membership::k3s::step::{K3sServerFacts, Operation, StartProgress, Step, UnlistedReason, next_step};
use crate::core::membership::k3s::{ObservedServer, OtherServerState};
use crate::core::membership::member::{DataDirState, MemberRefusal, MemberServiceState, StartMode};
use crate::core::reconcile::limits::Limits;
use crate::core::reconcile::ports::Admin;
use crate::core::reconcile::session::Session;

/// All servers of a cluster, by their names.
pub struct ObservedFleet {
    /// Their data and permits.
    pub servers: BTreeMap<String, ObservedServer>,
    /// The options that all must share, as each has them.
    pub options: BTreeMap<String, SharedOptions>,
}

/// The scripts on other servers that only k3s needs.
#[async_trait]
pub trait Fleet: Admin {
    async fn observe_all(&self) -> ObservedFleet;
    /// The other servers that were reached and have k3s.
    async fn others(&self) -> Vec<OtherServerState>;
    /// Removes the founding permit from a server. Returns whether it was still there.
    async fn take_permit(&self, holder: &str) -> Result<bool, Self::Error>;
}

/// Performs the operations. It decides nothing.
#[async_trait]
pub trait Backend: super::Backend + Fleet {
    /// The number of servers with etcd in them. 0 with a `datastore`.
    fn members(&self) -> usize;
    /// The desired values of the options that all servers must share.
    fn options(&self) -> SharedOptions;
    /// Whether the server has other values of these options than the desired ones.
    fn changes_shared_options(&self, _seen: &Self::ServerObservation) -> bool {
        false
    }
    /// Brings the program and the token, which takes time and needs no turn. Then observes the server.
    async fn prepare(&self, seen: &Self::ServerObservation) -> Result<Self::ServerObservation, Self::Error>;
    /// Fails if the version is too far from that of a running server. Deletes the node password of a previous machine with this name.
    async fn fit_in(&self, seen: &Self::ServerObservation) -> Result<(), Self::Error>;
    /// The reason why the member list lacks this server, if it does.
    fn unlisted(&self, survey: &Self::Survey) -> UnlistedReason;
    /// Whether the last survey found a quorum, and no member list that most members confirm.
    fn is_in_doubt(&self) -> bool;
    /// Waits until k3s says that it is ready, and marks the server as one of a founded cluster.
    async fn until_ready(&self) -> Result<(), Self::Error>;
    /// Notes on the server that k3s was started with its present files. Fails if k3s has ended.
    async fn note_started(&self) -> Result<(), Self::Error>;
}

/// Brings a k3s server up.
///
/// # Errors
/// [`ReconcileMemberError`]; another try continues from there.
pub async fn reconcile_member<B: Backend>(
    backend: &B,
    session: &Arc<Session>,
    desired: &DesiredState,
    limits: &Limits,
) -> Result<Up<B>, ReconcileMemberError<B::Error>> {
    let facts = K3sServerFacts {
        server: desired.server.clone(),
        etcd_server_count: backend.members(),
        ..K3sServerFacts::default()
    };
    super::reconcile_member(K3s { facts, prepared: false }, backend, session, desired, limits).await
}

struct K3s {
    facts: K3sServerFacts,
    prepared: bool,
}

#[async_trait]
impl<B: Backend> Kind<B> for K3s {
    type Operation = Operation;
    // A server whose address changed keeps its stale connections until its restart.
    const RESTARTS_RECONNECT: bool = true;
    const HAS_STATE_IF_STOPPED: bool = false;
    const MAY_END_WHILE_STARTING: bool = true;

    fn effect(operation: &Operation) -> Option<Effect> {
        match operation {
            // Expired certificates are renewed whatever the data is.
            Operation::InstallAndStart(StartMode::Restart, StartProgress::Started) => Some(Effect::Restart),
            Operation::InstallAndStart(StartMode::Join, _) => Some(Effect::Join),
            _ => None,
        }
    }

    async fn decide(&mut self, run: &mut Run<'_, B>) -> Result<Step, ReconcileMemberError<B::Error>> {
        let (backend, facts) = (run.backend, &mut self.facts);
        if !std::mem::replace(&mut self.prepared, true) {
            run.observation = backend.prepare(&run.observation).await?;
        }
        let observed = backend.observed(&run.observation);
        if facts.progress == StartProgress::NotStarted {
            match observed.restart_needed
                && observed.service == MemberServiceState::Running
                && observed.data == DataDirState::MemberData
            {
                true => run.announce_restart(),
                // The leader must not wait for it: to join, it may have to wait for the leader's restart.
                false => run.restarting = None,
            }
        }
        run.memory.others_await_restart = run.others_wait();
        run.memory.restart_must_precede_joins = backend.changes_shared_options(&run.observation);
        facts.unlisted_reason = run
            .survey
            .as_ref()
            .map(|survey| backend.unlisted(survey))
            .unwrap_or_default();
        facts.has_other_learner = run
            .survey
            .as_ref()
            .is_some_and(|survey| backend.list(survey).other_entries().any(|one| !one.is_voter));
        facts.member_list_is_unconfirmed = backend.is_in_doubt();
        Ok(next_step(&observed, &run.memory, &run.desired.member, facts))
    }

    async fn perform(
        &mut self,
        run: &mut Run<'_, B>,
        operation: Operation,
    ) -> Result<(), ReconcileMemberError<B::Error>> {
        let (backend, facts) = (run.backend, &mut self.facts);
        match operation {
            Operation::TakeClusterTurn => {
                run.take_turn().await?;
                run.observation = backend.observe().await?;
                backend.fit_in(&run.observation).await?;
                let survey = backend.survey(Some(facts.server.as_str())).await?;
                run.saw(survey.as_ref());
                run.survey = survey;
                (
                    facts.observed_servers,
                    facts.other_server_states,
                    facts.join_options_check,
                    facts.surveyed_under_lock,
                ) = (None, None, None, false);
            }
            Operation::ObserveAllServers => {
                let mut fleet = backend.observe_all().await;
                let answers = |name: &String| run.scope.as_ref().is_some_and(|scope| scope.contains(name));
                fleet.options.retain(|name, _| *name != facts.server && answers(name));
                facts.join_options_check = Some(check_join_options(
                    &backend.options(),
                    &fleet.options,
                    run.session.restarts.any_waits(),
                ));
                facts.observed_servers = Some(fleet.servers);
            }
            Operation::CheckOthersAreRunning => facts.other_server_states = Some(backend.others().await),
            Operation::TakeClusterLock => {
                let before = backend.observed(&run.observation);
                run.take_turn_and_survey().await?;
                run.observation = backend.observe().await?;
                facts.surveyed_under_lock = true;
                // Another run was at work, or k3s has joined by itself.
                if backend.observed(&run.observation).data != before.data {
                    run.memory.cluster = None;
                }
            }
            Operation::Bootstrap(holder) => {
                run.memory.cluster = None;
                if backend.take_permit(&holder).await? {
                    run.install(StartMode::Bootstrap).await?;
                    facts.progress = StartProgress::Started;
                }
            }
            Operation::InstallAndStart(start, then) => {
                run.install(start).await?;
                (facts.progress, facts.other_server_states) = (then, None);
            }
            Operation::AwaitReady => {
                backend.until_ready().await?;
                facts.progress = StartProgress::Ready;
            }
            Operation::RecordStart => {
                backend.note_started().await?;
                facts.progress = StartProgress::LeftRunning;
            }
            Operation::YieldTurn(why) => {
                run.note_held_up();
                run.end_turn().await;
                if run.limits.remaining() <= AGAIN * 2 {
                    return Err(ReconcileMemberError::Refused(MemberRefusal::K3s(why), None));
                }
                facts.yield_count = facts.yield_count.saturating_add(1);
                run.limits.pause(AGAIN).await.map_err(|_| run.stopped())?;
            }
        }
        Ok(())
    }
}
