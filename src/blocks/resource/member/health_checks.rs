//! The warnings of a member's refresh: no quorum, alarms, a process that keeps exiting.

use std::collections::BTreeMap;
use std::time::Duration;

use time::OffsetDateTime;
use tokio::time::Instant;

use super::DecodedMember;
use super::warnings;
use crate::backend::etcd::member::data::copies;
use crate::backend::etcd::member::observation::ObservedMemberServer;
use crate::backend::etcd::member::observe::{self, ObserveOptions};
use crate::config::distribution_wording::Distribution;
use crate::config::model::service_attribute::ServiceState;
use crate::core::membership::data::damage::DataDamage;
use crate::etcd::api::{MemberApi, Status};
use crate::fleet::members::etcd_client::EtcdClient;
use crate::fleet::members::health_checks::ClusterHealthChecks;
use crate::fleet::members::observe_service;
use crate::fleet::members::preconnect::FirstRefreshResponses;
use crate::fleet::members::start_progress;
use crate::fleet::members::survey::QUERY_TIMEOUT;
use crate::fleet::servers::connections::Connections;
use crate::host::Host;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};

/// How long a refresh waits for an etcd process that has just started to respond, or to exit.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(5);

/// The outcome of waiting for an etcd process that did not respond at first.
pub(super) enum StartupOutcome {
    Responded(Box<FirstRefreshResponses>),
    /// The etcd process has exited, and systemd starts another one.
    Exited,
    Unresponsive,
}

pub(super) struct MemberHealthChecks<'a> {
    pub connections: &'a Connections,
    pub decoded_member: &'a DecodedMember,
    pub etcd_client: &'a EtcdClient<'a>,
}

impl MemberHealthChecks<'_> {
    /// A warning if certificates of the member have expired.
    pub(super) fn expired_certificates_warning(
        &self,
        expired: &BTreeMap<&'static str, OffsetDateTime>,
    ) -> Option<Diagnostic> {
        self.cluster_health_checks().expired_certificates_warning(&self.decoded_member.member.server, expired)
    }

    /// The warnings for a member whose service is not running: that the cluster has no quorum, if so.
    pub(super) async fn stopped_member_warnings(&self) -> Diagnostics {
        self.cluster_health_checks().check_quorum().await.into_iter().collect()
    }

    pub(super) async fn warnings_from_member_status(&self, api: &MemberApi, status: &Status) -> Diagnostics {
        self.cluster_health_checks().warnings_from_member_status(&self.decoded_member.member.server, api, status).await
    }

    /// Examines a running member that does not respond. Returns the warnings, and the service state to record if the
    /// other members have a quorum.
    pub(super) async fn diagnose_unresponsive(&self, host: &Host) -> (Option<ServiceState>, Diagnostics) {
        let checks = self.cluster_health_checks();
        let member_states = checks.observe_member_states().await;
        let has_quorum = member_states.has_quorum();
        if has_quorum == Some(false) {
            return (None, checks.no_quorum_warning(&member_states).await.into_iter().collect());
        }
        let server = &self.decoded_member.member.server;
        let start = start_progress::observe_on_server(
            host,
            &self.decoded_member.member.cluster.name,
            &self.decoded_member.layout.unit_name(),
        )
        .await;
        let is_voter = member_states.has_voter_on(server);
        let warning = match start.and_then(|start| start.received) {
            Some(received_bytes) => warnings::member_receiving_database(server, is_voter, received_bytes),
            None => warnings::member_unresponsive(
                server,
                is_voter,
                has_quorum.is_some(),
                observe_service::read_last_start_log(host, &self.decoded_member.layout.unit_name()).await.excerpt,
            ),
        };
        // A member may not respond for lack of a quorum, and then nothing is wrong with it.
        (has_quorum.map(|_| ServiceState::RunningButUnresponsive), warning.into())
    }

    /// Detects whether a running member that does not respond has another member's data, by the member ID in its
    /// write-ahead log.
    pub(super) async fn detect_copied_data_from_wal(&self, host: &Host) -> Option<DataDamage> {
        let DecodedMember { member, topology, layout, .. } = self.decoded_member;
        let options = ObserveOptions { read_member_id_from_wal: true, ..ObserveOptions::default() };
        let observed = observe::observe(host, member, layout, options).await.ok()?;
        // A survey would wait for this member again. If the others have a quorum, the plan shows it as unresponsive
        // anyway.
        copies::detect_copied_member_data(member, topology, &observed, None)
    }

    /// Queries the member for its status and member list. `None` if it does not respond. Connecting and querying may
    /// each take the whole `timeout`.
    pub(super) async fn query_status_and_member_list(&self, timeout: Duration) -> Option<Box<FirstRefreshResponses>> {
        let api = self.etcd_client.member_api(&self.decoded_member.member.server, timeout).await.ok()?;
        let session = self.connections.cluster_session(self.decoded_member.member.cluster.token());
        FirstRefreshResponses::query(&session, api, timeout).await.map(Box::new)
    }

    /// Waits until an etcd process that has just started responds or exits. A process that exits during this wait is in
    /// a crash loop.
    pub(super) async fn wait_for_response_or_exit(
        &self,
        host: &Host,
        observed: &ObservedMemberServer,
    ) -> StartupOutcome {
        let deadline = Instant::now() + STARTUP_TIMEOUT;
        loop {
            if let Some(response) = self.query_status_and_member_list(QUERY_TIMEOUT).await {
                return StartupOutcome::Responded(response);
            }
            if let Ok(process) = observe::observe_process(host, &self.decoded_member.layout, QUERY_TIMEOUT).await
                && process != observed.service.process
            {
                return StartupOutcome::Exited;
            }
            if !observed.service.started_recently
                || Instant::now() >= deadline
                || self.connections.sleep_unless_stopped(Duration::from_millis(300)).await.is_err()
            {
                return StartupOutcome::Unresponsive;
            }
        }
    }

    pub(super) fn cluster_health_checks(&self) -> ClusterHealthChecks<'_> {
        let cluster = &self.decoded_member.member.cluster;
        ClusterHealthChecks {
            connections: self.connections,
            cluster,
            configured_cluster_name: &cluster.name,
            etcd_client: self.etcd_client,
            member_unit_name: self.decoded_member.layout.unit_name(),
            distribution: Distribution::Etcd,
        }
    }

    /// A warning if the member's process keeps exiting, and the member does not respond with a leader.
    pub(super) async fn detect_crash_loop(&self, host: &Host, observed: &ObservedMemberServer) -> Option<Diagnostic> {
        let server = &self.decoded_member.member.server;
        if !observed.service.is_crash_looping || self.responds_with_leader(server).await {
            return None;
        }
        Some(self.crash_loop_warning(host).await)
    }

    /// The warning for a member whose process has exited, or keeps exiting.
    pub(super) async fn crash_loop_warning(&self, host: &Host) -> Diagnostic {
        self.cluster_health_checks().crash_loop_warning(host, &self.decoded_member.member.server).await
    }

    /// The warning that the member's data is damaged or belongs to another member, with advice on how to replace it.
    pub(super) async fn damaged_data_warning(&self, damage: &DataDamage) -> Diagnostic {
        let server = &self.decoded_member.member.server;
        let repair_advice = self.cluster_health_checks().data_repair_advice(server, damage).await;
        warnings::member_data_invalid(server, repair_advice)
    }

    async fn responds_with_leader(&self, server: &str) -> bool {
        let response = self.etcd_client.query_status(server, QUERY_TIMEOUT).await;
        response.is_ok_and(|(_, status)| status.has_leader())
    }
}
