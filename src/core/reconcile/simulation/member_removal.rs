//! Performs the steps of removing a member on simulated servers, for the production loop in
//! [`crate::reconcile::member_removal`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use super::call_outcome::{CallError, CallOutcome};
use super::etcd::{InvariantViolation, MemberSurvey, Simulation};
use super::machine::{Machine, ServerId, ServerSet};
use super::provider_process::{ProviderProcess, parse_server_names, server_id_or_sentinel, server_name};
use super::shared_simulation::SharedSimulation;
use crate::membership::leaving::{DeleteReason, LeaveDecision, LeavingRefusal, PlannedClusterOutcome};
use crate::membership::member_list::{MemberList, MemberListEntry};
use crate::membership::terraform::object_id::{TerraformObjectId, is_superseded_by_newer_object};
use crate::reconcile::backend_traits::{
    ClusterServerScripts, EtcdAdmin, RaftLog, RemoveMember, ServersWithoutNeededMember,
};
use crate::reconcile::call_limits::DeadlineAndCancellation;
use crate::reconcile::cluster_change_turn::ClusterLock;
use crate::reconcile::member_list_change_retry::{MemberListChangeUnconfirmed, retry_until_member_list_confirms};
use crate::reconcile::member_removal::{Backend, RemovalRequest, RemoveMemberError, remove_member};

pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(300);

/// One in this many responses of etcd is lost.
const LOST_RESPONSE_ODDS: usize = 8;

pub(super) struct RemovalBackend<'a> {
    pub simulation: &'a SharedSimulation,
    pub process: &'a ProviderProcess,
    pub server: ServerId,
    /// The servers of the cluster, according to the member's state.
    pub cluster_servers: &'a ServerSet,
    /// The identity of the Terraform object that is being deleted.
    pub terraform_object_id: &'a TerraformObjectId,
    pub limits: DeadlineAndCancellation,
}

impl RemovalBackend<'_> {
    /// Runs the production loop that removes the member from its cluster and from its server, and returns the outcome
    /// of the delete.
    pub(super) async fn run(
        &self,
        delete_reason: DeleteReason,
        planned_cluster_outcome: PlannedClusterOutcome,
    ) -> CallOutcome {
        let request = RemovalRequest {
            server: server_name(self.server),
            cluster_servers: self.cluster_servers.iter().copied().map(server_name).collect(),
            delete_reason,
            planned_cluster_outcome,
        };
        match remove_member(self, &self.process.session, &request, &self.limits).await {
            Ok(()) => self.finish(),
            Err(RemoveMemberError::Refused(refusal)) => CallOutcome::Failed(CallError::MemberRemovalRefused(refusal)),
            Err(RemoveMemberError::TimedOutWaitingForTurn(_)) => CallOutcome::Failed(CallError::TimedOut),
            Err(RemoveMemberError::Interrupted) => CallOutcome::Interrupted { member_is_running: false },
            Err(RemoveMemberError::OwnedByNewerTerraformObject) => CallOutcome::Done,
            Err(RemoveMemberError::StepFailed(error)) => CallOutcome::Failed(error),
        }
    }

    /// Checks that the object does not leave the state, which alone has the numbers, before its certificates are revoked.
    fn finish(&self) -> CallOutcome {
        let mut simulation = self.simulation.lock();
        if simulation.objects_with_unrevoked_certificates.contains(self.terraform_object_id) {
            if self.limits.is_interrupted() {
                return CallOutcome::Interrupted { member_is_running: false };
            }
            simulation.record_violation(format!("s{} has left, and its certificates work", self.server));
        }
        CallOutcome::Done
    }
}

impl ProviderProcess {
    pub(super) fn deadline_and_cancellation_after(&self, timeout: Duration) -> DeadlineAndCancellation {
        DeadlineAndCancellation { deadline: (Instant::now() + timeout).into(), stop_token: self.stop_token.clone() }
    }
}

impl MemberSurvey {
    /// Returns the name of each listed member's server, by member ID.
    pub(super) fn server_names_by_id(&self) -> BTreeMap<u64, String> {
        let names = self.member_list.iter().map(|(id, entry)| (u64::from(*id), server_name(entry.server)));
        names.collect()
    }

    /// Converts the survey into the member list that the decisions take. Members on servers outside `servers`, the
    /// servers in Terraform's state, are marked as unknown.
    pub(super) fn to_member_list(&self, servers: &ServerSet) -> MemberList {
        let entry = |(id, member): (&u32, &super::cluster_history::MemberEntry)| MemberListEntry {
            id: u64::from(*id),
            server: Some(server_name(member.server)),
            server_is_in_terraform_state: servers.contains(&member.server),
            has_peer_url_without_stable_name: false,
            is_voter: member.is_voter,
            has_started: member.has_started,
            is_healthy: self.healthy_members.contains_key(id) || self.unqueried_connected_members.contains(id),
            minor_version: self.healthy_members.get(id).copied(),
        };
        MemberList {
            entries: self.member_list.iter().map(entry).collect(),
            own_id: self.own_id.map(u64::from),
            leader_id: self.leader.map(u64::from),
            cuts: self
                .cut_pair
                .into_iter()
                .flat_map(|(from, to)| [(from, to), (to, from)])
                .map(|(from, to)| (server_name(from), server_name(to)))
                .collect(),
        }
    }
}

pub(super) struct HeldClusterLock {
    simulation: SharedSimulation,
    cluster_index: usize,
    process_id: u32,
    pause_count_when_taken: u64,
}

impl ClusterLock for HeldClusterLock {
    fn may_have_expired(&self) -> bool {
        let simulation = self.simulation.lock();
        // The real lock learns only with its next renewal that it has expired in a pause.
        !simulation.process_holds_cluster_lock(self.cluster_index, self.process_id)
            && simulation.pause_count() == self.pause_count_when_taken
    }

    async fn release(self) {
        self.simulation.simulate_latency().await;
        self.simulation.lock().release_cluster_lock(self.cluster_index, self.process_id);
    }
}

impl SharedSimulation {
    /// Repeats a change of the member list until it is confirmed. `change` makes the request, and returns whether the
    /// simulated etcd applied it. Some responses are lost at random.
    pub(super) async fn retry_until_member_list_confirms<M: Future<Output = ()>>(
        &self,
        limits: &DeadlineAndCancellation,
        change: impl Fn(&mut Simulation) -> Result<bool, InvariantViolation>,
        close_stale: impl Fn() -> M,
    ) -> Result<(), CallError> {
        let was_applied = AtomicBool::new(false);
        let request = || async {
            self.simulate_latency().await;
            let mut simulation = self.lock();
            let is_applied = change(&mut simulation).map_err(|violation| simulation.record_violation(violation))?;
            was_applied.fetch_or(is_applied, Ordering::Relaxed);
            if !is_applied || simulation.rng.one_in(LOST_RESPONSE_ODDS) {
                return Err(());
            }
            Ok(())
        };
        let is_listed = |_| async {
            if self.lock().rng.one_in(LOST_RESPONSE_ODDS) {
                return Err(());
            }
            Ok(was_applied.load(Ordering::Relaxed))
        };
        retry_until_member_list_confirms(limits, request, is_listed, close_stale).await.map_err(|error| match error {
            MemberListChangeUnconfirmed::Interrupted => CallError::Interrupted,
            MemberListChangeUnconfirmed::TimedOut(_) => CallError::TimedOut,
        })
    }

    /// Acquires the lock of the surveyed cluster, and retries until the deadline while it is not available.
    pub(super) async fn acquire_cluster_lock(
        &self,
        process: &ProviderProcess,
        survey: &MemberSurvey,
        limits: &DeadlineAndCancellation,
    ) -> Result<HeldClusterLock, CallError> {
        loop {
            self.simulate_latency().await;
            if self.lock().try_take_cluster_lock(survey.cluster_index, process.id) {
                return Ok(HeldClusterLock {
                    simulation: self.clone(),
                    cluster_index: survey.cluster_index,
                    process_id: process.id,
                    pause_count_when_taken: self.lock().pause_count(),
                });
            }
            if limits.deadline.has_passed() {
                return Err(CallError::TimedOut);
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }
}

impl EtcdAdmin for RemovalBackend<'_> {
    type MemberSurvey = MemberSurvey;
    type Lock = HeldClusterLock;
    type Error = CallError;

    /// Surveys the members with a client certificate that is borrowed from a server. Returns `None` if no reachable
    /// server has one.
    async fn survey_members(&self, own_server: Option<&str>) -> Result<Option<MemberSurvey>, CallError> {
        self.simulation.simulate_latency().await;
        let simulation = self.simulation.lock();
        let mut machines = self.cluster_servers.iter().map(|server| &simulation.machines[*server]);
        if !machines.any(|machine| machine.is_up && machine.installed_settings.is_some()) {
            return Ok(None);
        }
        Ok(simulation.survey_members(self.cluster_servers, server_id_or_sentinel(own_server)))
    }

    fn member_list(&self, survey: &MemberSurvey) -> MemberList {
        survey.to_member_list(self.cluster_servers)
    }

    async fn acquire_cluster_lock(
        &self,
        survey: &MemberSurvey,
        limits: &DeadlineAndCancellation,
    ) -> Result<HeldClusterLock, CallError> {
        self.simulation.acquire_cluster_lock(self.process, survey, limits).await
    }

    async fn raft_log(&self) -> Option<impl RaftLog> {
        self.simulation.raft_log(self.cluster_servers)
    }

    fn settles_members(&self) -> bool {
        self.simulation.lock().has_late_initial_member
    }

    async fn find_voter_data_divergence(
        &self,
        survey: &MemberSurvey,
        _: &crate::reconcile::deadline::Deadline,
    ) -> Option<crate::membership::data::consistency::DataDivergence> {
        self.simulation.lock().find_voter_data_divergence(survey)
    }

    async fn move_leader_away_from_own_member(&self, survey: &MemberSurvey) {
        let own_id_if_leader = survey.own_id.filter(|_| survey.own_id == survey.leader);
        self.simulation.move_leader_away_from(survey, own_id_if_leader).await;
    }
}

impl RemoveMember for RemovalBackend<'_> {
    async fn remove_from_member_list(&self, survey: &MemberSurvey, id: u64) -> Result<(), CallError> {
        let id = u32::try_from(id).unwrap_or(u32::MAX);
        self.simulation.lock().check_no_pause_since(Some(survey));
        self.simulation.lock().cancel_k3s_join(self.server);
        let remove = |simulation: &mut Simulation| {
            simulation.log_event(|| format!("s{} has {id} removed from {:?}", self.server, survey.member_list.keys()));
            let holds_lock = simulation.has_turn(survey, self.process.id);
            if let Err(violation) = simulation.check_removal_invariants(survey.cluster_index, id, survey, holds_lock) {
                simulation.record_violation(violation);
            }
            let owner =
                simulation.member_owners_in_terraform_state.get(&(survey.cluster_index, id, self.server)).cloned();
            let owner = owner.filter(|owner| !simulation.owners_not_recorded_in_etcd.contains(owner));
            if survey.own_id == Some(id)
                && is_superseded_by_newer_object(Some(self.terraform_object_id), owner.as_ref())
            {
                simulation.record_violation(format!(
                    "the member of s{} is removed for an object that it does not belong to",
                    self.server
                ));
            }
            let is_removed = simulation.remove_member(survey.cluster_index, id);
            if is_removed && survey.own_id == Some(id) {
                simulation.objects_with_unrevoked_certificates.push(self.terraform_object_id.clone());
            }
            Ok(is_removed)
        };
        self.simulation.retry_until_member_list_confirms(&self.limits, remove, || async {}).await
    }
}

impl ClusterServerScripts for RemovalBackend<'_> {
    async fn close_stale_connections(&self, _: Option<&MemberSurvey>) {}

    async fn find_servers_without_needed_member(&self, names: &BTreeSet<String>) -> ServersWithoutNeededMember {
        self.simulation.simulate_latency().await;
        let simulation = self.simulation.lock();
        let has_no_needed_member = |machine: &Machine| {
            machine.is_up
                && (machine.left_running_by_delete
                    || (!machine.is_running() && (machine.data.is_none() || machine.was_stopped_by_delete_with_data)))
        };
        let servers =
            parse_server_names(names).into_iter().filter(|server| has_no_needed_member(&simulation.machines[*server]));
        let servers: ServerSet = servers.collect();
        ServersWithoutNeededMember {
            any_member_is_stopped_with_data: servers
                .iter()
                .any(|server| simulation.machines[*server].was_stopped_by_delete_with_data),
            servers: servers.into_iter().map(server_name).collect(),
        }
    }
}

impl Backend for RemovalBackend<'_> {
    type ServerRemovalOutcome = ();

    async fn connect_to_server_if_reachable(&self) -> Result<(), CallError> {
        self.simulation.simulate_latency().await;
        Ok(())
    }

    fn report_waiting_on_refusal(&self, refusal: &LeavingRefusal) {
        let mut simulation = self.simulation.lock();
        simulation.log_event(|| format!("s{} waits: {refusal:?}", self.server));
        if matches!(refusal, LeavingRefusal::NewMembersNotJoinedYet { .. }) {
            simulation.count_event("waited for a successor");
        }
    }

    /// Whether another Terraform object owns the member, according to this process or to the cluster. The caller has
    /// already checked the member's own server, if it is up.
    async fn is_owned_by_newer_terraform_object(&self, survey: Option<&MemberSurvey>) -> Result<bool, CallError> {
        self.simulation.simulate_latency().await;
        if let Some(newest) = self.process.newest_terraform_object(self.server) {
            return Ok(newest != *self.terraform_object_id);
        }
        let mut simulation = self.simulation.lock();
        let Some((cluster_index, id)) = survey.and_then(|survey| Some((survey.cluster_index, survey.own_id?))) else {
            return Ok(false);
        };
        let recorded_owner =
            simulation.cluster_histories[cluster_index].member_owners_recorded_in_etcd.get(&(id, self.server));
        let is_superseded = !simulation.machines[self.server].is_up
            && is_superseded_by_newer_object(Some(self.terraform_object_id), recorded_owner);
        if is_superseded {
            simulation.count_event("left to the object that the cluster knows");
            simulation.servers_spared_for_newer_owner.insert(self.server);
        }
        Ok(is_superseded)
    }

    async fn check_removable_from_server(&self, _: bool) -> Result<(), CallError> {
        Ok(())
    }

    async fn revoke_certificates(&self, (): &()) {
        if !self.limits.is_interrupted() {
            let mut simulation = self.simulation.lock();
            simulation.objects_with_unrevoked_certificates.retain(|object| object != self.terraform_object_id);
            simulation.count_event("certificates revoked");
        }
    }

    fn leave_files_on_failed_disk(&self, error: CallError) -> Result<(), CallError> {
        let mut simulation = self.simulation.lock();
        if !simulation.machines[self.server].has_failed_disk {
            return Err(error);
        }
        if simulation.servers_in_active_member_list().contains(&self.server) {
            simulation.record_violation(format!("s{} is given up, and is in the member list", self.server));
        }
        simulation.count_event("left on a failed disk");
        Ok(())
    }

    async fn remove_from_server(&self, decision: &LeaveDecision) -> Result<(), CallError> {
        self.simulation.simulate_latency().await;
        let mut simulation = self.simulation.lock();
        simulation.log_event(|| format!("s{} off its server: {decision:?}", self.server));
        if simulation.machines[self.server].has_failed_disk {
            return Err(CallError::Unreachable);
        }
        if matches!(decision, LeaveDecision::StopAndKeepData | LeaveDecision::LeaveRunningForClusterDelete) {
            // No member stays that could accept them.
            simulation.objects_with_unrevoked_certificates.retain(|object| object != self.terraform_object_id);
        }
        if *decision == LeaveDecision::LeaveRunningForClusterDelete && simulation.machines[self.server].is_running() {
            simulation.count_event("left running");
            simulation.machines[self.server].set_owning_terraform_object(None);
            simulation.machines[self.server].left_running_by_delete = true;
            // Its object is gone, so the delete of a deposed one takes the member from no other object.
            simulation.member_owners_in_terraform_state.retain(|_, owner| owner != self.terraform_object_id);
        } else if matches!(decision, LeaveDecision::StopAndKeepData | LeaveDecision::LeaveRunningForClusterDelete) {
            let all_servers: BTreeSet<String> = self.cluster_servers.iter().copied().map(server_name).collect();
            let all_leave = self.process.session.member_changes.are_all_removals_announced(&all_servers);
            simulation.count_event(if all_leave { "stopped together" } else { "left to rest" });
            // No turn is taken for it: the member that has the turn may have surveyed earlier.
            simulation.injected_fault_count += 1;
            stop_and_keep_data(&mut simulation, self.server);
        } else {
            uninstall_member(&mut simulation, self.server);
            let machine = &mut simulation.machines[self.server];
            machine.has_bootstrapped_marker |= machine.is_up && *decision == LeaveDecision::RemoveFromMemberListAndStop;
        }
        Ok(())
    }
}

/// Stops the member on a server that is up, and leaves its data in place.
fn stop_and_keep_data(simulation: &mut Simulation, server: ServerId) {
    let machine = &mut simulation.machines[server];
    if machine.is_up {
        machine.stop_and_keep_data();
    }
    simulation.members_have_events_to_process = true;
}

/// Removes a member's files and data from its server, and checks that the member has left the member list. An
/// unreachable server is left unchanged, for which the real provider warns.
fn uninstall_member(simulation: &mut Simulation, server: ServerId) {
    if simulation.servers_in_active_member_list().contains(&server) {
        simulation.record_violation(format!("s{server} has left, and is in the member list"));
    }
    if simulation.machines[server].is_up {
        if let Err(violation) = simulation.check_data_removal_invariants(server) {
            simulation.record_violation(violation);
        }
        simulation.machines[server].uninstall_member();
    }
}
