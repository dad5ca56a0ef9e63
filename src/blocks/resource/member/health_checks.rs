//! The warnings of a member's refresh: no quorum, alarms, a process that keeps exiting.

use std::collections::BTreeMap;
use std::time::Duration;

use time::OffsetDateTime;
use tokio::time::Instant;

use super::DecodedMember;
use super::warnings::Warning;
use crate::backend::etcd::member::observation::ObservedMemberServer;
use crate::backend::etcd::member::observe::{self, ObserveOptions};
use crate::backend::etcd::member::{copied_data, transfer};
use crate::config::distribution::Distribution;
use crate::config::model::service_state::ServiceState;
use crate::core::membership::damage::DataDamage;
use crate::etcd::api::{MemberApi, Status};
use crate::fleet::members::etcd_client::EtcdClient;
use crate::fleet::members::health_checks::ClusterHealthChecks;
use crate::fleet::members::observe_service;
use crate::fleet::members::preconnect::InitialResponses;
use crate::fleet::servers::connections::Connections;
use crate::host::Host;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};

const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a process that was started a moment ago may take to answer, or to end.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(5);

/// The outcome of waiting for a process that did not answer at first.
pub(super) enum StartupOutcome {
    Responded(Box<InitialResponses>),
    /// It has ended, and systemd starts another one.
    Exited,
    Unresponsive,
}

pub(super) struct MemberHealthChecks<'a> {
    pub connections: &'a Connections,
    pub decoded: &'a DecodedMember,
    pub etcd_client: &'a EtcdClient<'a>,
}

impl MemberHealthChecks<'_> {
    /// A warning if certificates of the member have ended.
    pub(super) fn expired_certificates_warning(
        &self,
        ended: &BTreeMap<&'static str, OffsetDateTime>,
    ) -> Option<Diagnostic> {
        self.cluster_health_checks()
            .expired_certificates_warning(&self.decoded.member.server, ended)
    }

    /// Of a member whose service does not run.
    pub(super) async fn stopped_member_warnings(&self) -> Diagnostics {
        self.cluster_health_checks().check_quorum().await.into_iter().collect()
    }

    pub(super) async fn warnings_for_status(&self, api: &MemberApi, status: &Status) -> Diagnostics {
        self.cluster_health_checks()
            .warnings_for_status(&self.decoded.member.server, api, status)
            .await
    }

    /// Examines a running member that does not answer. Returns its service's state, unless a lost quorum is the cause.
    pub(super) async fn diagnose_unresponsive(&self, host: &Host) -> (Option<ServiceState>, Diagnostics) {
        let of_cluster = self.cluster_health_checks();
        let standing = of_cluster.observe_member_states().await;
        let has_quorum = standing.has_quorum();
        if has_quorum == Some(false) {
            return (
                None,
                of_cluster.no_quorum_warning(&standing).await.into_iter().collect(),
            );
        }
        let server = &self.decoded.member.server;
        let warning = Diagnostic::from(
            match transfer::received_database_bytes(host, &self.decoded.member.cluster.name).await {
                Some(received_bytes) => Warning::MemberReceivingDatabase { server, received_bytes },
                None => Warning::MemberUnresponsive {
                    server,
                    others_have_quorum: has_quorum.is_some(),
                    log_tail: observe_service::read_start_log(host, &self.decoded.layout.unit_name())
                        .await
                        .excerpt,
                },
            },
        );
        // A member may be silent for lack of a quorum, and then nothing is wrong with it.
        (has_quorum.map(|_| ServiceState::Unresponsive), warning.into())
    }

    /// Whether a running member that does not answer has another member's data. Only its log can tell.
    pub(super) async fn detect_damage_from_log(&self, host: &Host) -> Option<DataDamage> {
        let DecodedMember {
            member,
            topology,
            layout,
            ..
        } = self.decoded;
        let look = ObserveOptions {
            read_member_id_from_wal: true,
            ..ObserveOptions::default()
        };
        let seen = observe::observe(host, member, layout, look).await.ok()?;
        // A survey would wait for this member again. If the others have a quorum, the plan shows it as silent anyway.
        copied_data::detect_copy_on_server(member, topology, &seen, None)
    }

    /// Connecting and asking may each take `within`.
    pub(super) async fn query_member(&self, within: Duration) -> Option<Box<InitialResponses>> {
        let api = self
            .etcd_client
            .member_api(&self.decoded.member.server, within)
            .await
            .ok()?;
        let session = self.connections.session(self.decoded.member.cluster.token());
        InitialResponses::query(&session, api, within).await.map(Box::new)
    }

    /// Waits for the answer of a process that was started a moment ago. One that ends meanwhile is met in the middle of ending again and again.
    pub(super) async fn wait_for_response_or_exit(&self, host: &Host, seen: &ObservedMemberServer) -> StartupOutcome {
        let until = Instant::now() + STARTUP_TIMEOUT;
        loop {
            if let Some(answer) = self.query_member(QUERY_TIMEOUT).await {
                return StartupOutcome::Responded(answer);
            }
            if let Ok(process) = observe::observe_process(host, &self.decoded.layout, QUERY_TIMEOUT).await
                && process != seen.process
            {
                return StartupOutcome::Exited;
            }
            if !seen.started_recently
                || Instant::now() >= until
                || self
                    .connections
                    .sleep_unless_stopped(Duration::from_millis(300))
                    .await
                    .is_err()
            {
                return StartupOutcome::Unresponsive;
            }
        }
    }

    pub(super) fn cluster_health_checks(&self) -> ClusterHealthChecks<'_> {
        let cluster = &self.decoded.member.cluster;
        ClusterHealthChecks {
            connections: self.connections,
            cluster,
            configured_name: &cluster.name,
            etcd_client: self.etcd_client,
            unit_name: self.decoded.layout.unit_name(),
            distribution: Distribution::Etcd,
        }
    }

    /// A warning if the member's process ends again and again.
    pub(super) async fn detect_crash_loop(&self, host: &Host, seen: &ObservedMemberServer) -> Option<Diagnostic> {
        let server = &self.decoded.member.server;
        if !seen.is_crash_looping || self.responds_with_leader(server).await {
            return None;
        }
        Some(self.crash_loop_warning(host).await)
    }

    /// Of a member whose process has ended, or ends again and again.
    pub(super) async fn crash_loop_warning(&self, host: &Host) -> Diagnostic {
        self.cluster_health_checks()
            .crash_loop_warning(host, &self.decoded.member.server)
            .await
    }

    /// A warning if the member's data is wrong, with what to do.
    pub(super) async fn damaged_data_warning(&self, damage: &DataDamage) -> Diagnostic {
        let server = &self.decoded.member.server;
        let advice = self.cluster_health_checks().data_repair_advice(server, damage).await;
        Warning::MemberHasWrongData { server, advice }.into()
    }

    async fn responds_with_leader(&self, server: &str) -> bool {
        let answer = self.etcd_client.query_status(server, QUERY_TIMEOUT).await;
        answer.is_ok_and(|(_, status)| status.has_leader())
    }
}
