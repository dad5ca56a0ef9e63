//! Runs the member loop, and converts its result.

use parking_lot::Mutex;
use tokio::sync::OnceCell;

use super::{MemberBackend, ObservationWithInstallPlan};
use crate::backend::etcd::member::apply_context::{MachineCertificates, MemberApplyContext};
use crate::backend::etcd::member::data::ownership::DataAcceptedWithoutToken;
use crate::backend::etcd::member::errors::MemberApplyError;
use crate::backend::etcd::member::observation::ObservedMemberServer;
use crate::backend::etcd::member::observe::{self, ObserveOptions};
use crate::backend::etcd::member::outcome::MemberApplyOutcome;
use crate::backend::etcd::member::{DecodedMember, removal};
use crate::core::membership::bootstrap::initial_etcd_ids::{ClusterId, MemberId};
use crate::core::membership::data::damage::DataDamage;
use crate::core::membership::member::MemberRefusal;
use crate::core::reconcile::member::{self, DesiredMemberOnServer, ReconcileMemberError};
use crate::etcd::certificates::ExpiringSerials;
use crate::etcd::release::Arch;
use crate::fleet::members::borrow_certificate::client_of_server;
use crate::fleet::members::cluster_turn::ClusterTurnError;
use crate::host::Host;

impl MemberApplyContext<'_> {
    /// Creates or updates the member, until it runs as desired. These are all steps before and after the loop. A step that
    /// depends on an observation belongs in the loop, as an operation that `core` decides.
    ///
    /// # Errors
    ///
    /// [`MemberApplyError`]. After any error, the next apply continues from the state that was reached.
    pub(crate) async fn run(&mut self) -> Result<MemberApplyOutcome, MemberApplyError> {
        let host = self.connect().await?.with_deadline(self.deadline.clone());
        if self.plan.repairs_permissions {
            Box::pin(self.repair_permissions(&host)).await?;
        }
        let upload_time = Box::pin(self.upload_binaries(&host)).await?;
        self.deadline.exclude(upload_time);
        let host = host.with_deadline(self.deadline.clone());
        self.borrow_certificate_if_no_ca_key(&host).await?;

        let mut outcome = self.reconcile(&host).await?;

        if outcome.has_untested_bucket {
            outcome.bucket_test_failure = Box::pin(self.test_installed_bucket(&host)).await;
        }
        if self.plan.needs_first_snapshot && outcome.snapshot_drive_fault.is_none() {
            self.start_first_snapshot(&host).await?;
        }
        if let Some(old_machine) = &self.plan.possible_old_machine {
            Box::pin(self.revoke_old_machine(old_machine, &outcome)).await;
        }
        outcome.has_stale_corrupt_alarm = Box::pin(self.disarm_stale_alarms(&outcome)).await;
        Ok(outcome)
    }

    /// Revokes what the member's old machine had, if the member has moved to a new one.
    async fn revoke_old_machine(&self, old_machine: &MachineCertificates, outcome: &MemberApplyOutcome) {
        let DecodedMember { member, layout, .. } = self.decoded;
        let installed =
            ExpiringSerials::of_certificates(outcome.certificate_pems_by_name.values().map(String::as_str)).serials();
        if installed.is_disjoint(&old_machine.installed)
            && let Some(revocation) = removal::revoke(
                self.connections,
                member,
                layout,
                old_machine.to_revoke.clone().without(&installed),
                true,
            )
            .await
            && let Some(warning) = revocation.warning(&format!("the old machine of server {}", member.server))
        {
            self.connections.warn_after_change(warning);
        }
    }

    async fn connect(&self) -> Result<Host, MemberApplyError> {
        let member = &self.decoded.member;
        let model = member.cluster.server(&member.server)?;
        tracing::debug!(server = member.server, "bringing the member up");
        Ok(self.connections.connect(model, self.time_remaining()).await?)
    }

    /// Runs the member loop, which observes, decides, and calls the operations of [`MemberBackend`] until the member
    /// runs as desired.
    async fn reconcile(&self, host: &Host) -> Result<MemberApplyOutcome, MemberApplyError> {
        let backend = MemberBackend {
            context: self,
            host,
            peer_redial_warnings: Mutex::default(),
            data_accepted_without_token: Mutex::default(),
            earlier_cluster_snapshot_url: Mutex::default(),
            clock_skew_was_checked: OnceCell::new(),
            was_restarted_while_healthy: OnceCell::new(),
        };
        let desired =
            DesiredMemberOnServer { server: self.decoded.member.server.clone(), member: self.desired_member() };
        let session = self.cluster_session();
        let limits = self.connections.deadline_and_cancellation(self.deadline.clone())?;
        let outcome = {
            // Boxed: with all that it awaits, this future is too large to be part of the caller's.
            let mut run = Box::pin(member::etcd::reconcile_member(&backend, &session, &desired, &limits));
            tokio::select! {
                outcome = &mut run => outcome,
                () = self.preconnect_to_initial_members() => run.await,
            }
        };
        match outcome {
            Ok(reconciled) => Ok(self.build_outcome(reconciled, &backend)),
            Err(error) => Err(self.to_apply_error(error).await),
        }
    }

    async fn to_apply_error(&self, error: ReconcileMemberError<MemberApplyError>) -> MemberApplyError {
        let server = self.decoded.member.server.clone();
        match error {
            ReconcileMemberError::Refused(refusal, damage) => self.error_for_refusal(refusal, damage).await,
            ReconcileMemberError::OtherMembersRestartFailed(failed_server) => {
                MemberApplyError::OtherMembersRestartFailed { server, failed_server }
            }
            ReconcileMemberError::TimedOutWaitingForTurn(_) => MemberApplyError::ClusterTurnNotAcquired {
                server,
                source: ClusterTurnError::timed_out(&self.cluster_session()),
            },
            ReconcileMemberError::Interrupted { member_is_running: is_running } => {
                MemberApplyError::Interrupted { member_was_started: is_running }
            }
            ReconcileMemberError::StepFailed(error) => error,
        }
    }

    /// Builds the error for a refusal. If the cause is that other members are down, only the first refused member of
    /// the cluster lists them.
    async fn error_for_refusal(&self, refusal: MemberRefusal, damage: Option<DataDamage>) -> MemberApplyError {
        let server = self.decoded.member.server.clone();
        if let Some(damage) = damage {
            let repair_advice = self.diagnosis().damage_repair_advice(&damage).await;
            return MemberApplyError::DataCopiedBetweenServers { server, repair_advice };
        }
        if !refusal.is_transient() {
            let members_down = Vec::new();
            return MemberApplyError::Refused { server, refusal, members_down };
        }
        let all_data_is_lost = refusal == MemberRefusal::NoClusterToJoin
            && self.other_server_restoring_snapshot().is_none()
            && self.diagnosis().is_data_lost_on_all_servers().await;
        let refusal = if all_data_is_lost { MemberRefusal::AllDataLost } else { refusal };
        if let Some(first_refused_server) =
            self.cluster_session().once_per_run.record_refusal_and_get_earlier_member(&server)
        {
            let refusal_code: &'static str = refusal.into();
            return MemberApplyError::RefusalAlreadyReported { server, first_refused_server, refusal_code };
        }
        let members_down = match all_data_is_lost {
            true => Vec::new(),
            false => self.diagnosis().observe_member_states().await.down_members,
        };
        MemberApplyError::Refused { server, refusal, members_down }
    }

    /// Sets up the etcd client with the certificate on the member's server if the CA's key is missing, as after an
    /// import or during a rotation.
    async fn borrow_certificate_if_no_ca_key(&self, host: &Host) -> Result<(), MemberApplyError> {
        let DecodedMember { member, topology, layout, .. } = self.decoded;
        let Some(cas) = &member.cluster.certificate_authorities else {
            return Ok(());
        };
        if self.ca_keys.issue_provider_client_certificate(cas).is_ok() {
            return Ok(());
        }
        let options = ObserveOptions { borrow_client_certificate: true, ..ObserveOptions::default() };
        let observed = observe::observe(host, member, layout, options).await?;
        let connections = self.connections;
        let cluster = &member.cluster;
        if let Some(etcd_client) =
            client_of_server(connections, cluster, topology, observed.borrowed_client_certificate).await
        {
            self.etcd_client.get_or_init(|| etcd_client);
        }
        Ok(())
    }

    pub(super) fn with_install_plan(
        &self,
        observed: ObservedMemberServer,
    ) -> Result<ObservationWithInstallPlan, MemberApplyError> {
        let install_plan = self.plan_install(&observed)?;
        Ok(ObservationWithInstallPlan { observed, install_plan })
    }

    /// Collects the values for the member's state. If the member has not responded yet, its IDs are those that the
    /// bootstrap assigns.
    fn build_outcome(
        &self,
        reconciled: member::ReconciledMember<MemberBackend<'_, '_>>,
        backend: &MemberBackend<'_, '_>,
    ) -> MemberApplyOutcome {
        let data_accepted_without_token = *backend.data_accepted_without_token.lock();
        let responded_with_quorum = reconciled.status.is_some();
        let (member_id, cluster_id) = match (&reconciled.status, data_accepted_without_token) {
            (Some(status), _) => (Some(MemberId(status.member_id)), Some(ClusterId(status.cluster_id))),
            (None, Some(DataAcceptedWithoutToken { ids, .. })) => {
                (Some(MemberId(ids.member_id)), Some(ClusterId(ids.cluster_id)))
            }
            (None, None) => self.decoded.member.bootstrap_ids(&self.decoded.topology),
        };
        let ObservationWithInstallPlan { observed, install_plan } = reconciled.server_observation;
        MemberApplyOutcome {
            member_id,
            cluster_id,
            responded_with_quorum,
            status: reconciled.status,
            rendered_etcd_config: install_plan.rendered_etcd_config,
            binary_checksum: observed.binary.checksum,
            arch: Arch::from_uname(&observed.uname_machine),
            certificate_expiry: install_plan.certificates.expiry_by_certificate_kind,
            certificate_pems_by_name: install_plan.certificates.leaf_pems_by_file_name,
            peer_verification: reconciled.peer_connection_verification.unwrap_or_default(),
            peer_redial_warnings: backend.peer_redial_warnings.lock().clone(),
            data_accepted_without_token,
            reconnect_service_state: observed.reconnect_service_state,
            has_kubeadm: observed.has_kubeadm,
            lacks_etcdctl: observed.binary.lacks_etcdctl,
            snapshot_drive_fault: observed.scheduled_snapshots.drive_fault,
            earlier_cluster_snapshot_url: backend.earlier_cluster_snapshot_url.lock().clone(),
            has_untested_bucket: reconciled.has_untested_bucket,
            bucket_test_failure: None,
            has_stale_corrupt_alarm: false,
        }
    }
}
