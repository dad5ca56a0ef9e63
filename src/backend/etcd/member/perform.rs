//! Performs the steps of bringing a member up. [`crate::core::reconcile::member`] says which and when.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use tokio::sync::OnceCell;

use super::apply_context::MemberApply;
use super::close_stale_connections::close_stale_connections;
use super::errors::MemberApplyError;
use super::install::Plan;
use super::observation::ObservedMemberServer;
use super::observe::{self, ObserveOptions};
use super::outcome::Up;
use super::own_data::Accepted;
use super::verify::{Lacks, Missing, Verified};
use super::{binary, copied};
use crate::config::distribution::Distribution;
use crate::core::membership::consistency::DataDivergence;
use crate::core::membership::damage::DataDamage;
use crate::core::membership::identity::{ClusterId, MemberId};
use crate::core::membership::member::{
    AdoptionStage, ClusterVersions, ListedPeerUrls, MemberRefusal, ObservedMember, OwnershipEvidence, ReportedRole,
    StartMode,
};
use crate::core::membership::member_list::MemberList;
use crate::core::membership::object_id::TerraformObjectId;
use crate::core::reconcile::limits::CallLimits;
use crate::core::reconcile::member::{self, Backend, DesiredState, PeerConnectivity, ReconcileMemberError};
use crate::core::reconcile::ports::{EtcdAdmin, Fleet, RemoveMember};
use crate::etcd::api::Status;
use crate::etcd::lock::Lock;
use crate::etcd::release::Arch;
use crate::fleet::members::data_comparison;
use crate::fleet::members::etcd_client::{EtcdClient, EtcdClientError};
use crate::fleet::members::observe_service;
use crate::fleet::members::removal_outcome::try_to_transfer_leadership;
use crate::fleet::members::survey::{Survey, survey_for_member};
use crate::fleet::members::turn::{TurnError, take_cluster_lock};
use crate::host::Host;

/// The server's observed state, compared with the desired state.
pub(super) struct ObservationWithPlan {
    observed: ObservedMemberServer,
    plan: Plan,
}

struct Reached<'a, 'b> {
    member: &'a MemberApply<'b>,
    host: &'a Host,
    /// Warnings about moved peers that the member did not connect to.
    left: Mutex<Vec<String>>,
    accepted: Mutex<Option<Accepted>>,
    clock_checked: OnceCell<()>,
}

impl MemberApply<'_> {
    /// Brings the member up.
    ///
    /// # Errors
    /// [`MemberApplyError`]; whatever it is, the next try goes on from there.
    pub(crate) async fn run(&mut self) -> Result<Up, MemberApplyError> {
        let host = self.connect().await?;
        self.deadline += Box::pin(self.upload_ahead(&host)).await?;
        let host = host.with_deadline(self.deadline);
        self.borrow_certificate(&host).await?;
        self.reconcile(&host).await
    }

    async fn connect(&self) -> Result<Host, MemberApplyError> {
        let model = self.member.cluster.server(&self.member.server)?;
        tracing::debug!(server = self.member.server, "bringing the member up");
        Ok(self.connections.connect(model, self.remaining(), false).await?)
    }

    /// Hands over to the loop, which observes, decides, and calls the operations of [`Reached`] until the member is up.
    async fn reconcile(&self, host: &Host) -> Result<Up, MemberApplyError> {
        let backend = Reached {
            member: self,
            host,
            left: Mutex::default(),
            accepted: Mutex::default(),
            clock_checked: OnceCell::new(),
        };
        let desired = DesiredState {
            server: self.member.server.clone(),
            member: self.desired(),
        };
        let (session, limits) = (self.session(), self.connections.call_limits(self.deadline)?);
        let outcome = {
            // In a box: with all that is awaited in it, it is too large to lie in the caller's.
            let mut run = Box::pin(member::etcd::reconcile_member(&backend, &session, &desired, &limits));
            tokio::select! {
                outcome = &mut run => outcome,
                () = self.connect_early() => run.await,
            }
        };
        match outcome {
            Ok(up) => {
                let left = backend.left.into_inner().unwrap_or_else(PoisonError::into_inner);
                let accepted = *backend.accepted.lock().unwrap_or_else(PoisonError::into_inner);
                Ok(self.up(up, left, accepted))
            }
            Err(obstacle) => Err(self.explain(obstacle).await),
        }
    }

    async fn explain(&self, obstacle: ReconcileMemberError<MemberApplyError>) -> MemberApplyError {
        let server = self.member.server.clone();
        match obstacle {
            ReconcileMemberError::Refused(refusal, damage) => self.refusal(refusal, damage).await,
            ReconcileMemberError::EarlierRestartFailed(failed) => MemberApplyError::Halted { server, failed },
            ReconcileMemberError::TurnTimedOut(_) => MemberApplyError::Turn {
                server,
                source: TurnError::timed_out(&self.session()),
            },
            ReconcileMemberError::Interrupted { is_running } => MemberApplyError::Stopped { runs: is_running },
            ReconcileMemberError::StepFailed(error) => error,
        }
    }

    /// The authority's key may be missing, as after an import or during a rotation. Then the member's own
    /// certificate is used to connect to the others.
    async fn borrow_certificate(&self, host: &Host) -> Result<(), MemberApplyError> {
        let Some(authorities) = &self.member.cluster.certificate_authorities else {
            return Ok(());
        };
        if self.keys.issue_provider_certificate(authorities).is_ok() {
            return Ok(());
        }
        let look = ObserveOptions {
            key: true,
            ..ObserveOptions::default()
        };
        let seen = observe::observe(host, self.member, self.layout, look).await?;
        let (connections, cluster) = (self.connections, &self.member.cluster);
        if let Some(etcd_client) = EtcdClient::with_borrowed_certificate(connections, cluster, self.topology, seen.lent)
        {
            self.etcd_client.get_or_init(|| etcd_client);
        }
        Ok(())
    }

    fn compared(&self, observed: ObservedMemberServer) -> Result<ObservationWithPlan, MemberApplyError> {
        let plan = self.plan(&observed)?;
        Ok(ObservationWithPlan { observed, plan })
    }

    /// The values for the state. Before the member answers, its IDs are those that its founding gives it.
    fn up(&self, up: member::ReconciledMember<Reached<'_, '_>>, left: Vec<String>, accepted: Option<Accepted>) -> Up {
        let responded_with_quorum = up.status.is_some();
        let (member_id, cluster_id) = match (&up.status, accepted) {
            (Some(status), _) => (Some(MemberId(status.member_id)), Some(ClusterId(status.cluster_id))),
            (None, Some(Accepted { ids, .. })) => (Some(MemberId(ids.member_id)), Some(ClusterId(ids.cluster_id))),
            (None, None) => self.bootstrap_ids(),
        };
        let ObservationWithPlan { observed, plan } = up.observation;
        Up {
            member_id,
            cluster_id,
            responded_with_quorum,
            status: up.status,
            configuration: plan.configuration,
            binary_sum: observed.binary_sum,
            arch: Arch::from_uname(&observed.machine),
            expiry: plan.certificates.expiry,
            certificates: plan.certificates.leaves,
            verified: up.verification.unwrap_or_default(),
            left,
            accepted,
            reconnect: observed.reconnect,
            lacks_etcdctl: observed.lacks_etcdctl,
            snapshots_unmounted: observed.scheduled.unmounted,
        }
    }
}

#[async_trait]
impl EtcdAdmin for Reached<'_, '_> {
    type Survey = Survey;
    type Lock = Lock;
    type Error = MemberApplyError;

    async fn survey(&self, own: Option<&str>) -> Result<Option<Survey>, MemberApplyError> {
        let etcd_client = self.member.etcd_client()?;
        let (own, id) = (own.unwrap_or_default(), self.member.member.id());
        let survey = survey_for_member(etcd_client, own, id, self.member.topology).await;
        match survey.is_none() && etcd_client.is_member_list_in_doubt() {
            true => Err(MemberApplyError::InDoubt {
                server: self.member.member.server.clone(),
            }),
            false => Ok(survey),
        }
    }

    fn member_list(&self, survey: &Survey) -> MemberList {
        survey.member_list.clone()
    }

    async fn acquire_cluster_lock(&self, survey: &Survey, limits: &CallLimits) -> Result<Lock, MemberApplyError> {
        let refused = |source: TurnError| MemberApplyError::Turn {
            server: self.member.member.server.clone(),
            source,
        };
        take_cluster_lock(survey, limits.deadline, Distribution::Etcd)
            .await
            .map_err(refused)
    }

    async fn compare_voter_data(&self, survey: &Survey) -> Option<DataDivergence> {
        data_comparison::compare_surveyed_voters(survey, Distribution::Etcd).await
    }

    async fn move_leader(&self, survey: &Survey) {
        try_to_transfer_leadership(self.member.etcd_client().ok(), survey).await;
    }
}

#[async_trait]
impl RemoveMember for Reached<'_, '_> {
    async fn remove(&self, survey: &Survey, id: u64) -> Result<(), MemberApplyError> {
        self.member.remove(survey, id).await
    }
}

#[async_trait]
impl Fleet for Reached<'_, '_> {
    async fn close_stale_connections(&self, _: Option<&Survey>) {
        self.member.end_stale_connections().await;
    }

    async fn disconnect_member(&self, survey: &Survey) {
        let MemberApply {
            connections,
            member,
            topology,
            layout,
            ..
        } = self.member;
        close_stale_connections(connections, member, topology, layout, survey).await;
    }

    async fn missing_members_stay_down(&self, refusal: &MemberRefusal, coming: &BTreeSet<String>) -> bool {
        self.member.others_stay_down(refusal, coming).await
    }

    async fn count_started_initial_members(&self) -> usize {
        self.member.count_started_initial_members().await
    }
}

#[async_trait]
impl Backend for Reached<'_, '_> {
    type ServerObservation = ObservationWithPlan;
    type Status = Status;
    type NotReadyReason = EtcdClientError;
    type Verification = Verified;
    type MissingConnections = Lacks;

    async fn observe(&self) -> Result<ObservationWithPlan, MemberApplyError> {
        let seen = self.member.observe(self.host).await?;
        let check = || Box::pin(self.member.check_clock(self.host));
        self.clock_checked.get_or_try_init(check).await?;
        self.member.compared(seen)
    }

    fn decision_input(&self, ObservationWithPlan { observed, plan }: &ObservationWithPlan) -> ObservedMember {
        let token_file_is_damaged = observed.has_damaged(self.member.member.cluster.token());
        ObservedMember {
            bootstrap_permit_token: observed.permit.clone(),
            permit_matches_peer_urls: match &observed.permit_peers {
                // The machine was set back to a time before the founding.
                _ if self.member.had_quorum => false,
                _ if observed
                    .restore
                    .as_ref()
                    .is_some_and(|order| order.starts_as_only_member) =>
                {
                    true
                }
                Some(peers) => *peers == self.member.topology.initial_cluster_with_names(),
                // An earlier version of the provider issued it.
                None => self.member.member.servers_are_initial_members(),
            },
            cluster_token: observed.token.clone().filter(|_| !token_file_is_damaged),
            token_file_is_damaged,
            ids_in_data: observed.ids,
            unmounted_mount_point: observed.unmounted.clone(),
            nested_mount_point: observed.disk_inside.clone(),
            was_never_installed: observed.is_nothing(),
            data: observed.data,
            data_is_from_snapshot: observed.restored.as_deref() == Some(self.member.member.cluster.token()),
            service: observed.service,
            files_are_up_to_date: plan.installed,
            restart_needed: !plan.restarts.is_empty(),
            certificate_has_expired: plan.has_expired(),
            ca_has_expired: plan.certificates.replaces_expired_ca,
            port_in_use: observed.port_taken.clone(),
            last_minor_version: observed.last_minor(),
            adoption: match self.member.adoption(observed) {
                // It may never answer with the options of the last attempt.
                Some(AdoptionStage::UpdatingPeerUrl) if plan.has_other_configuration() => {
                    Some(AdoptionStage::ForeignServiceRunning)
                }
                stage => stage,
            },
            other_data_dir: observed.elsewhere.clone(),
            files_have_old_peer_url: observed
                .advertised()
                .is_some_and(|url| self.member.own_peer_url().is_ok_and(|wanted| wanted != url)),
        }
    }

    fn owning_object(&self, sight: &ObservationWithPlan) -> Option<TerraformObjectId> {
        sight.observed.object.clone()
    }

    async fn claim_ownership(&self, now: Option<&TerraformObjectId>) -> Result<bool, MemberApplyError> {
        let folder = self.member.layout.etc_dir().as_str();
        Ok(self.member.claim.take_ownership(self.host, folder, now).await?)
    }

    async fn record_owner_in_cluster(&self, status: Option<&Status>) {
        self.member.record_owner_in_cluster(status).await;
    }

    async fn restore_owner(&self, before: Option<&TerraformObjectId>) {
        let folder = self.member.layout.etc_dir().as_str();
        self.member
            .claim
            .restore_previous_owner(self.host, folder, before)
            .await;
    }

    fn persistent_drift_error(&self, sight: &ObservationWithPlan) -> MemberApplyError {
        let differing = sight
            .plan
            .files
            .iter()
            .filter(|file| !file.is_up_to_date(&sight.observed));
        MemberApplyError::StillDiffers {
            server: self.member.member.server.clone(),
            files: differing.map(|file| file.path.clone()).collect(),
        }
    }

    fn was_interrupted_while_running(&self, error: &MemberApplyError) -> bool {
        matches!(error, MemberApplyError::Stopped { runs: true })
    }

    fn listed_peer_urls(&self, survey: &Survey) -> ListedPeerUrls {
        self.member.listed_url(survey)
    }

    fn member_id_in_data(&self, sight: &ObservationWithPlan) -> Option<u64> {
        sight.observed.data_id
    }

    fn detect_copied_data(&self, sight: &ObservationWithPlan, survey: Option<&Survey>) -> Option<DataDamage> {
        copied::detect_copy_on_server(self.member.member, self.member.topology, &sight.observed, survey)
    }

    async fn install_and_start(
        &self,
        sight: &ObservationWithPlan,
        start: StartMode,
        survey: Option<&Survey>,
    ) -> Result<ObservationWithPlan, MemberApplyError> {
        let (host, ObservationWithPlan { observed, plan }) = (self.host, sight);
        if start == StartMode::Bootstrap {
            self.member.bootstrap_signal.notify_one();
        }
        let observed = match start {
            StartMode::RestartForRaftSnapshot => self.member.restart_for_snapshot(host, observed).await?,
            _ => self.member.install(host, plan, observed, start, survey).await?,
        };
        self.member.compared(observed)
    }

    async fn is_any_member_list_stale(&self, survey: &Survey) -> bool {
        self.member.is_any_list_old(survey).await
    }

    async fn move_data_aside(&self) -> Result<(), MemberApplyError> {
        *self.accepted.lock().unwrap_or_else(PoisonError::into_inner) = None;
        Ok(self.member.set_aside(self.host).await?)
    }

    async fn promote_to_voter(&self, survey: &Survey, id: u64) -> Result<(), MemberApplyError> {
        self.member.promote(survey, id).await
    }

    async fn query_status(&self, caught_up: bool) -> Result<Result<Status, EtcdClientError>, MemberApplyError> {
        Ok(self.member.well(self.member.etcd_client()?, caught_up).await)
    }

    fn reported_role(&self, status: &Status) -> ReportedRole {
        match status.is_learner {
            true => ReportedRole::Learner,
            false => ReportedRole::Voter,
        }
    }

    async fn detect_wrong_identity(&self, status: &Status) -> Option<DataDamage> {
        self.member.detect_wrong_identity(status).await
    }

    async fn is_running(&self) -> Result<bool, MemberApplyError> {
        self.member.runs(self.host).await
    }

    async fn exited_with_stale_log(&self) -> bool {
        observe_service::read_start_log(self.host, &self.member.layout.unit_name())
            .await
            .damage
            == Some(DataDamage::OlderThanAcknowledged)
    }

    async fn is_quorum_blocked(&self, mending: &BTreeSet<String>) -> bool {
        !self.member.blocking_quorum(mending).await.is_empty()
    }

    async fn exited_error(&self) -> MemberApplyError {
        MemberApplyError::Failed {
            server: self.member.member.server.clone(),
            log: self.member.log(self.host).await,
        }
    }

    async fn no_response_error(&self, waited: Duration, last: EtcdClientError) -> MemberApplyError {
        self.member.no_health(self.host, waited, last).await
    }

    async fn check_peer_connections(
        &self,
        scope: Option<&BTreeSet<String>>,
        last: Option<Lacks>,
    ) -> Result<PeerConnectivity<Verified, Lacks>, MemberApplyError> {
        self.member.pairs(self.host, scope, last).await
    }

    async fn not_connected_error(&self, waited: Duration, last: Lacks) -> MemberApplyError {
        match last.what {
            Missing::Pairs(lines) => MemberApplyError::Pairs(lines),
            Missing::NoMemberList(last) => self.member.no_health(self.host, waited, last).await,
        }
    }
}

#[async_trait]
impl member::etcd::Backend for Reached<'_, '_> {
    async fn fetch_binary(&self, sight: &ObservationWithPlan) -> Result<Option<ObservationWithPlan>, MemberApplyError> {
        let MemberApply {
            member,
            version,
            program,
            ..
        } = self.member;
        if !program.is_to_be_brought(version, &sight.observed) {
            return Ok(None);
        }
        let within = self.member.remaining();
        binary::provide(self.host, member, version, &sight.observed, program, within).await?;
        self.observe().await.map(Some)
    }

    async fn has_unreadable_log_entries(&self, sight: &ObservationWithPlan) -> Result<bool, MemberApplyError> {
        let has_traces = Box::pin(self.member.has_v2_traces(self.host, &sight.observed, false)).await?;
        Ok(has_traces || self.member.has_old_entries(self.host, &sight.observed).await?)
    }

    async fn current_minor_version(&self, sight: &ObservationWithPlan) -> Result<Option<u64>, MemberApplyError> {
        let version = self.member.present_version(self.host, &sight.observed).await?;
        Ok(version.map(|version| version.major_minor().1))
    }

    async fn query_versions(&self, from: Option<u64>) -> Result<ClusterVersions, MemberApplyError> {
        Ok(self
            .member
            .examined(self.host)
            .versions(self.member.topology, from)
            .await?)
    }

    async fn set_downgrade(&self, begins: bool) -> Result<(), MemberApplyError> {
        self.member.set_downgrade(begins).await
    }

    async fn query_data_ownership(
        &self,
        sight: &ObservationWithPlan,
        survey: Option<&Survey>,
    ) -> Result<OwnershipEvidence, MemberApplyError> {
        self.member.inquire(&sight.observed, survey).await
    }

    async fn write_cluster_token(&self, sight: &ObservationWithPlan, has_quorum: bool) -> Result<(), MemberApplyError> {
        let accepted = self.member.write_token(self.host, &sight.observed, has_quorum).await?;
        *self.accepted.lock().unwrap_or_else(PoisonError::into_inner) = accepted;
        Ok(())
    }

    async fn renew_certificates(&self, sight: &ObservationWithPlan) -> Result<ObservationWithPlan, MemberApplyError> {
        self.member.compared(self.member.renew(self.host, &sight.plan).await?)
    }

    async fn stop(&self) -> Result<(), MemberApplyError> {
        Ok(self.member.stop(self.host).await?)
    }

    async fn redial_moved_peers(&self) -> Result<(), MemberApplyError> {
        let left = self.member.redial(self.host).await?;
        *self.left.lock().unwrap_or_else(PoisonError::into_inner) = left;
        Ok(())
    }

    async fn adopt_from_foreign_service(
        &self,
        sight: &ObservationWithPlan,
        survey: Option<&Survey>,
    ) -> Result<ObservationWithPlan, MemberApplyError> {
        let seen = self.member.adopt(self.host, survey, &sight.observed).await?;
        self.member.compared(seen)
    }

    async fn set_stable_peer_url(&self, survey: &Survey) -> Result<bool, MemberApplyError> {
        self.member.rename(self.host, survey).await
    }

    async fn revert_adoption(&self, sight: &ObservationWithPlan) -> Result<MemberApplyError, MemberApplyError> {
        self.member.go_back(self.host, &sight.observed).await
    }

    async fn restore_peer_urls(&self, survey: &Survey) {
        self.member.undo_rename(survey).await;
    }

    async fn finish_adoption(&self) -> Result<(), MemberApplyError> {
        self.member.end_adoption(self.host).await
    }

    async fn peers_refusing_connection(&self, survey: &Survey) -> Vec<String> {
        self.member.closed_peers(survey).await
    }

    async fn refuses_joining_servers(&self, survey: &Survey) -> bool {
        self.member.is_closed_to_others(survey).await
    }

    async fn add_learner(&self, survey: &Survey) -> Result<(), MemberApplyError> {
        self.member.add_learner(survey).await
    }

    async fn add_peer_url(&self, survey: &Survey) -> Result<(), MemberApplyError> {
        self.member.add_url(survey).await
    }

    async fn remove_old_peer_urls(&self, survey: &Survey) -> Result<(), MemberApplyError> {
        self.member.settle_url(survey).await
    }
}
