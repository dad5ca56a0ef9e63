//! Performs the steps of reconciling a member on simulated servers, for the production loop in
//! [`crate::reconcile::member`].

mod cluster_operations;
mod etcd;
mod k3s;
mod server_operations;

use std::collections::BTreeSet;
use std::time::Duration;

use parking_lot::Mutex;

use super::call_outcome::{CallError, CallOutcome};
use super::cluster_history::{MemberEntries, MemberEntry, MemberId, initial_member_id, peer_port_bit};
use super::etcd::{InvariantViolation, MemberSurvey, Simulation};
use super::machine::{Machine, MemberData, MemberSettings, PeerPorts, ProcessState, ServerId, ServerSet};
use super::member_removal::HeldClusterLock;
use super::provider_process::{ProviderProcess, parse_server_names, server_id_or_sentinel, server_name};
use super::shared_simulation::SharedSimulation;
use crate::membership::data::damage::{DataDamage, detect_copied_data, detect_copied_data_by_member_list};
use crate::membership::member::start::{ObservedStart, ProcessWork};
use crate::membership::member::{
    AdoptionStage, DataDirState, DesiredMember, ListedPeerUrls, MemberRefusal, MemberServiceState, ObservedMember,
    ReportedRole, StartMode,
};
use crate::membership::member_list::MemberList;
use crate::membership::settling::SettlingState;
use crate::membership::terraform::object_id::TerraformObjectId;
use crate::reconcile::backend_traits::{ClusterServerScripts, EtcdAdmin, RaftLog, RemoveMember};
use crate::reconcile::call_limits::DeadlineAndCancellation;
use crate::reconcile::deadline::{Deadline, TimeLimit};
use crate::reconcile::member::{self, Backend, DesiredMemberOnServer, PeerConnectivity, ReconcileMemberError};
use crate::reconcile::pauses::PauseWatch;
use crate::reconcile::simulation::numbered_token;

const CALL_TIMEOUT: Duration = Duration::from_secs(300);

/// The planned creation or update of a simulated member.
pub(super) struct MemberPlan {
    pub server: ServerId,
    pub cluster_servers: ServerSet,
    pub peer_ports: PeerPorts,
    pub initial_members: ServerSet,
    pub settings: MemberSettings,
    /// Whether Terraform's state already has the member, so that this is an update.
    pub exists_in_state: bool,
    /// The identity of the Terraform object that owns the member.
    pub terraform_object_id: TerraformObjectId,
    /// Whether the member's peer connections are to be verified.
    pub must_verify_peer_connections: bool,
    /// Whether the member list may have a different peer URL for this member than the desired one.
    pub listed_peer_url_may_differ: bool,
    /// Whether the address of another server has changed since the member's last apply.
    pub peer_addresses_changed: bool,
    /// Whether the last refresh found another member's data on the server.
    pub may_have_copied_data: bool,
    pub prior_and_planned_cluster_size: crate::membership::member::join_and_restart_order::PriorAndPlannedClusterSize,
}

/// The simulated backend that performs the steps of one [`MemberPlan`].
pub(super) struct SimulatedMemberBackend<'a> {
    pub simulation: &'a SharedSimulation,
    pub process: &'a ProviderProcess,
    pub plan: &'a MemberPlan,
    pub cluster_token: u32,
    pub is_k3s: bool,
    pub limits: DeadlineAndCancellation,
    pub last_member_survey: Mutex<Option<MemberSurvey>>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct MemberStatus {
    id: MemberId,
    reported_role: ReportedRole,
}

impl MemberPlan {
    pub(super) async fn apply(
        &self,
        simulation: &SharedSimulation,
        process: &ProviderProcess,
        cluster_token: u32,
    ) -> CallOutcome {
        process.session.member_changes.announce_create_or_update(&server_name(self.server));
        let backend = SimulatedMemberBackend {
            simulation,
            process,
            plan: self,
            is_k3s: simulation.lock().is_k3s,
            cluster_token,
            limits: DeadlineAndCancellation {
                deadline: Deadline::start(TimeLimit::Default(CALL_TIMEOUT), &process.session.progress),
                ..process.deadline_and_cancellation_after(CALL_TIMEOUT)
            },
            last_member_survey: Mutex::new(None),
        };
        let settling_state = simulation.lock().refreshed_settling_state(self.server);
        let was_found_unsettled = matches!(settling_state, Some(SettlingState::Unsettled { .. }));
        let desired = DesiredMemberOnServer {
            server: server_name(self.server),
            member: DesiredMember {
                expected_cluster_and_member_id: simulation
                    .lock()
                    .state_ids_of_members_without_token
                    .get(&self.server)
                    .copied(),
                was_found_unsettled,
                ..self.desired_member(cluster_token)
            },
        };

        let previous_object = (!self.exists_in_state)
            .then(|| process.replace_newest_terraform_object(self.server, Some(self.terraform_object_id.clone())));
        let result = if backend.is_k3s {
            member::k3s::reconcile_member(&backend, &process.session, &desired, &backend.limits).await
        } else {
            member::etcd::reconcile_member(&backend, &process.session, &desired, &backend.limits).await
        };
        if let (Some(previous_object), Err(_)) = (previous_object, &result) {
            process.replace_newest_terraform_object(self.server, previous_object);
        }

        match result {
            Ok(_) => CallOutcome::Done,
            Err(ReconcileMemberError::Refused(refusal, _)) => CallOutcome::Failed(CallError::MemberRefused(refusal)),
            Err(ReconcileMemberError::OtherMembersRestartFailed(_)) => {
                CallOutcome::Failed(CallError::OtherMembersRestartFailed)
            }
            Err(ReconcileMemberError::TimedOutWaitingForTurn(_)) => {
                simulation.lock().count_event("no turn in time");
                CallOutcome::Failed(CallError::TimedOut)
            }
            Err(ReconcileMemberError::Interrupted { member_is_running }) => {
                CallOutcome::Interrupted { member_is_running: member_is_running && !backend.is_k3s }
            }
            Err(ReconcileMemberError::StepFailed(CallError::Interrupted)) => {
                CallOutcome::Interrupted { member_is_running: false }
            }
            Err(ReconcileMemberError::StepFailed(error)) => CallOutcome::Failed(error),
        }
    }

    fn desired_member(&self, token: u32) -> DesiredMember {
        DesiredMember {
            cluster_token: numbered_token(token),
            initial_member_count: self.initial_members.intersection(&self.cluster_servers).count(),
            is_initial_member: self.initial_members.contains(&self.server),
            verify_peer_connections: self.must_verify_peer_connections,
            minor_version: self.settings.minor_version,
            allows_downgrade: true,
            has_scheduled_snapshots: true,
            has_revocation_list: true,
            snapshot_count: None,
            heals_wrong_voters: self.settings.minor_version >= 7,
            was_found_unsettled: false,
            peer_addresses_changed: self.peer_addresses_changed,
            listed_peer_url_may_differ: self.listed_peer_url_may_differ,
            expected_cluster_and_member_id: None,
            prior_and_planned_cluster_size: self.prior_and_planned_cluster_size,
            other_server_restoring_snapshot: None,
        }
    }
}

impl Backend for SimulatedMemberBackend<'_> {
    type ServerObservation = Machine;
    type MemberStatus = MemberStatus;
    type NotReadyReason = ();
    type PeerConnectionVerification = ();
    type MissingConnections = ();

    async fn observe_server(&self) -> Result<Machine, CallError> {
        self.run_script(|simulation| Ok(simulation.machines[self.plan.server].clone())).await
    }

    fn to_observed_member(&self, machine: &Machine) -> ObservedMember {
        ObservedMember {
            cluster_token_in_bootstrap_permit: machine.cluster_token_in_bootstrap_permit.map(numbered_token),
            bootstrap_permit_matches_peer_urls: machine.has_rollback_bootstrap_permit
                || machine.bootstrap_permit_peers == self.plan.peer_ports,
            cluster_token: machine.token.map(numbered_token),
            token_file_is_damaged: machine.has_damaged_token(),
            ids_in_data_dir: self.data_if_wal_ids_would_be_read(machine).map(|data| data.cluster_and_member_id()),
            unmounted_mount_point: machine.unmounted_data_mount_point(),
            mount_point_inside_data_dir: None,
            was_never_installed: machine.has_no_member(),
            data_dir_state: match machine.data {
                Some(_) if machine.wal_deleted => DataDirState::RunningWithDeletedWal,
                Some(_) if machine.k3s_marked_member_as_removed => DataDirState::RemovedMemberData,
                Some(_) => DataDirState::MemberData,
                None => DataDirState::Empty,
            },
            data_is_from_snapshot: (machine.bootstraps_from_snapshot || machine.has_rollback_bootstrap_permit)
                && machine.data.is_some(),
            service_state: match machine.process_state {
                _ if machine.has_foreign_service => MemberServiceState::Stopped,
                ProcessState::Running(_) => MemberServiceState::Running,
                ProcessState::CrashedAwaitingRestart if self.is_k3s => MemberServiceState::Running,
                ProcessState::FailedWithoutRestart => MemberServiceState::Failed,
                ProcessState::Stopped | ProcessState::CrashedAwaitingRestart => MemberServiceState::Stopped,
            },
            files_are_up_to_date: self.is_installed_as_planned(machine),
            restart_needed: machine.installed_settings.is_some_and(|settings| settings != self.plan.settings)
                || machine.restart_pending
                || (self.is_k3s && !self.is_installed_as_planned(machine)),
            certificate_has_expired: false,
            ca_has_expired: false,
            listens_on_lost_address: machine.listens_on_lost_address,
            bucket_setup: None,
            has_restored_leases: machine.lists_restored_leases,
            port_in_use: (machine.is_peer_port_taken && !machine.is_running()).then(|| (2380, "nginx".to_owned())),
            last_run_minor_version: machine.last_run_minor_version(),
            adoption_stage: adoption_stage(machine),
            previous_data_dir_with_data: None,
            files_have_old_peer_url: machine
                .installed_settings
                .is_some_and(|settings| settings.peer_port != self.plan.settings.peer_port),
        }
    }

    fn owning_terraform_object(&self, machine: &Machine) -> Option<TerraformObjectId> {
        machine.owning_terraform_object.clone()
    }

    async fn record_owner_on_server(&self, current_owner: Option<&TerraformObjectId>) -> Result<bool, CallError> {
        if current_owner == Some(&self.plan.terraform_object_id) {
            return Ok(false);
        }
        self.run_script(|simulation| {
            simulation.machines[self.plan.server]
                .set_owning_terraform_object(Some(self.plan.terraform_object_id.clone()));
            Ok(true)
        })
        .await
    }

    async fn record_owner_in_etcd(&self, _: Option<&MemberStatus>) {
        self.simulation.simulate_latency().await;
        let mut simulation = self.simulation.lock();
        if let Some(data) = simulation.machines[self.plan.server].data
            && simulation.commit_member_list_change(data.cluster_index, |_| {})
        {
            let objects = &mut simulation.cluster_histories[data.cluster_index].member_owners_recorded_in_etcd;
            objects.insert((data.member_id, self.plan.server), self.plan.terraform_object_id.clone());
        } else {
            simulation.owners_not_recorded_in_etcd.push(self.plan.terraform_object_id.clone());
        }
    }

    async fn restore_previous_owner_on_server(&self, previous_owner: Option<&TerraformObjectId>) {
        if self.plan.exists_in_state {
            return;
        }
        let script = self.run_script(|simulation| {
            simulation.machines[self.plan.server].set_owning_terraform_object(previous_owner.cloned());
            Ok(())
        });
        // A server that is down keeps what it has.
        let _ = script.await;
    }

    fn persistent_drift_error(&self, _: &Self::ServerObservation) -> CallError {
        CallError::TimedOut
    }

    fn is_interrupt_with_member_running(&self, _: &CallError) -> bool {
        false
    }

    fn listed_peer_urls(&self, survey: &MemberSurvey) -> ListedPeerUrls {
        let desired_port = self.plan.settings.peer_port;
        match survey.own_id.and_then(|id| survey.member_list.get(&id)) {
            Some(entry) if entry.peer_port_bit_mask == peer_port_bit(desired_port) => ListedPeerUrls::OnlyDesired,
            Some(entry) if entry.has_peer_port(desired_port) => ListedPeerUrls::DesiredAndOld,
            Some(_) => ListedPeerUrls::OnlyOld,
            None => ListedPeerUrls::OnlyDesired,
        }
    }

    fn member_id_in_data(&self, observation: &Machine) -> Option<u64> {
        self.data_if_wal_ids_would_be_read(observation).map(|data| data.member_id.into())
    }

    /// Simulates the detection of copied data in `backend/etcd/member/data/copies.rs`.
    fn detect_copied_data(&self, observation: &Machine, survey: Option<&MemberSurvey>) -> Option<DataDamage> {
        let server = server_name(self.plan.server);
        let own_data = self.data_if_wal_ids_would_be_read(observation);
        let Some(survey) = survey else {
            let simulation = self.simulation.lock();
            let data = own_data.filter(|data| {
                !self.is_k3s && simulation.cluster_histories[data.cluster_index].token == self.cluster_token
            })?;
            let initial_members = self.plan.cluster_servers.iter();
            let initial_members =
                initial_members.map(|server| (initial_member_id(*server).into(), server_name(*server)));
            return detect_copied_data(&server, data.member_id.into(), &initial_members.collect());
        };

        let copies = survey
            .servers_running_on_copied_data
            .iter()
            .map(|(server, id)| (server_name(*server), (*id).into()))
            .collect();
        let id = own_data.map(|data| data.member_id.into());
        let listed_id = survey.own_id.map(Into::into);
        detect_copied_data_by_member_list(
            &server,
            observation.is_running(),
            id,
            listed_id,
            &survey.server_names_by_id(),
            &copies,
        )
    }

    async fn install_and_start(
        &self,
        observation: &Machine,
        mode: StartMode,
        survey: Option<&MemberSurvey>,
        watch: Option<&PauseWatch>,
    ) -> Result<Option<Machine>, CallError> {
        let server = self.plan.server;
        self.run_script(|simulation| {
            if watch.is_some_and(PauseWatch::has_paused) {
                simulation.count_event("restart put off by a pause");
                return Ok(None);
            }
            simulation.log_event(|| format!("s{server}: {mode:?}"));
            if !matches!(mode, StartMode::KeepRunning | StartMode::Bootstrap | StartMode::Join)
                && let Err(violation) =
                    simulation.check_start_invariants(server, self.last_member_survey.lock().as_ref())
            {
                simulation.record_violation(violation);
            }
            if mode.stops_process() {
                simulation.check_no_pause_since(survey);
                let holds_lock = survey.is_some_and(|survey| self.holds_cluster_lock(simulation, survey));
                if let Err(violation) = simulation.check_restart_invariants(server, survey, self.process.id, holds_lock)
                {
                    simulation.record_violation(violation);
                }
            }
            let resumes = matches!(mode, StartMode::ResumeWithData | StartMode::ResumeWithOldFiles);
            if resumes && self.process.session.try_take_turn_to_change_cluster().is_none() {
                simulation.count_event("started out of turn");
            }
            if self.is_k3s {
                self.start_k3s(simulation, mode)?
            } else {
                self.write_files_and_start(simulation, observation, mode, survey.map(|survey| &survey.member_list))?
            }
            Ok(Some(simulation.machines[server].clone()))
        })
        .await
    }

    async fn any_peer_has_stale_member_list(&self, survey: &MemberSurvey) -> bool {
        self.simulation.simulate_latency().await;
        self.simulation.lock().any_peer_has_stale_member_list(survey)
    }

    async fn stop_and_move_data_aside(&self) -> Result<(), CallError> {
        let server = self.plan.server;
        self.run_script(|simulation| {
            if let Err(violation) = simulation.check_data_removal_invariants(server) {
                simulation.record_violation(violation);
            }
            simulation.count_event("set aside");
            let machine = &mut simulation.machines[server];
            machine.set_process_state(ProcessState::Stopped);
            machine.data = None;
            machine.k3s_marked_member_as_removed = false;
            if self.is_k3s {
                machine.cluster_token_in_bootstrap_permit = None;
                machine.member_list_in_join_permit = None;
            }
            Ok(())
        })
        .await
    }

    async fn promote_to_voter(&self, survey: &MemberSurvey, id: u64) -> Result<(), CallError> {
        let cluster_index = survey.cluster_index;
        let id = to_simulated_id(id);
        self.retry_until_member_list_confirms(|simulation| {
            let holds_lock = self.holds_cluster_lock(simulation, survey);
            simulation.check_join_invariants(cluster_index, survey, holds_lock)?;
            Ok(simulation.promote(cluster_index, id))
        })
        .await
    }

    async fn query_status(&self, must_catch_up: bool) -> Result<Result<MemberStatus, ()>, CallError> {
        self.simulation.simulate_latency().await;
        let simulation = self.simulation.lock();
        let machine = &simulation.machines[self.plan.server];
        let can_read = machine
            .data_if_running()
            .is_some_and(|data| simulation.reaches_leader(data.cluster_index, self.plan.server));
        let status = self.status_if_member_has_leader(&simulation);
        let status =
            status.filter(|report| !must_catch_up || report.reported_role == ReportedRole::Learner || can_read);
        Ok(status.filter(|_| machine.starting_for().is_none()).ok_or(()))
    }

    fn reported_role(&self, status: &MemberStatus) -> ReportedRole {
        status.reported_role
    }

    async fn detect_other_servers_member_id(&self, status: &MemberStatus) -> Option<DataDamage> {
        self.simulation.simulate_latency().await;
        let survey = self.simulation.lock().survey_members(&self.plan.cluster_servers, self.plan.server)?;
        detect_copied_data(&server_name(self.plan.server), status.id.into(), &survey.server_names_by_id())
    }

    /// Whether the member's process is running. An unreachable server counts as running, since it may come back.
    async fn is_running(&self) -> Result<bool, CallError> {
        self.simulation.simulate_latency().await;
        let simulation = self.simulation.lock();
        let machine = &simulation.machines[self.plan.server];
        Ok(!machine.is_up
            || machine.is_running()
            || (self.is_k3s && machine.process_state == ProcessState::CrashedAwaitingRestart))
    }

    async fn exited_for_missing_log_entries(&self) -> bool {
        let machine = &self.simulation.lock().machines[self.plan.server];
        machine.is_up
            && machine.log_lacks_acknowledged_entries()
            && machine.process_state == ProcessState::FailedWithoutRestart
    }

    async fn process_exited_error(&self) -> CallError {
        CallError::ExitedWhileStarting
    }

    async fn no_response_error(&self, _: Duration, _: ()) -> CallError {
        CallError::TimedOut
    }

    /// Checks that this member is connected with each listed member that responded to the last survey.
    async fn check_peer_connections(
        &self,
        scope: Option<&BTreeSet<String>>,
        _: Option<()>,
    ) -> Result<PeerConnectivity<(), ()>, CallError> {
        self.simulation.simulate_latency().await;
        let mut simulation = self.simulation.lock();
        let own_server = self.plan.server;
        let scope = scope.map(parse_server_names);
        let in_scope =
            |server: &ServerId| *server == own_server || scope.as_ref().is_none_or(|scope| scope.contains(server));
        if !self.plan.exists_in_state && !self.is_k3s {
            simulation.tokens_with_observed_quorum.insert(self.cluster_token);
            for server in self.plan.cluster_servers.iter().filter(|server| in_scope(server)) {
                let machine = &mut simulation.machines[*server];
                machine.has_bootstrapped_marker |= machine.is_up && machine.token == Some(self.cluster_token);
            }
        }

        let machine = &simulation.machines[own_server];
        let all_connected = machine.data_if_running().is_some_and(|data| {
            let entries =
                simulation.cluster_histories[data.cluster_index].member_list_at_log_length(data.log_length).values();
            let servers = entries.map(|entry| entry.server).filter(|server| self.plan.cluster_servers.contains(server));
            let mut peers = servers.filter(in_scope).filter(|server| simulation.machines[*server].is_up);
            peers.all(|server| {
                simulation.listens_where_peers_dial(server) && simulation.are_connected(own_server, server)
            })
        });
        Ok(if all_connected { PeerConnectivity::Connected(()) } else { PeerConnectivity::ConnectionsMissing(()) })
    }

    async fn peers_not_connected_error(&self, _: Duration, _: ()) -> CallError {
        CallError::PeersNotConnected
    }
}

fn adoption_stage(machine: &Machine) -> Option<AdoptionStage> {
    if machine.is_reverting_adoption {
        Some(AdoptionStage::RevertingToForeignService)
    } else if machine.has_foreign_service && machine.is_running() {
        Some(AdoptionStage::ForeignServiceRunning)
    } else if !machine.has_adoption_marker {
        machine.has_foreign_service.then_some(AdoptionStage::ForeignServiceStopped)
    } else if machine.is_running() {
        Some(AdoptionStage::UpdatingPeerUrl)
    } else {
        Some(AdoptionStage::ServiceHandoverBegun)
    }
}

fn to_simulated_id(id: u64) -> MemberId {
    MemberId::try_from(id).unwrap_or(MemberId::MAX)
}
