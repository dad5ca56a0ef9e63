//! The part of a member's refresh that queries etcd.

use std::collections::BTreeMap;

use time::OffsetDateTime;

use crate::ambient::clock;
use crate::backend::etcd::member::DecodedMember;
use crate::backend::etcd::member::data::copies::detect_copied_member_data;
use crate::backend::etcd::member::observation::ObservedMemberServer;
use crate::backend::etcd::member::permissions::paths_with_fault;
use crate::blocks::resource::member::distant_leader_warning::leader_far_from_majority_warning;
use crate::blocks::resource::member::health_checks::{MemberHealthChecks, StartupOutcome};
use crate::blocks::resource::member::warnings;
use crate::blocks::resource::member::{ETCD_QUERY_TIMEOUT, drift};
use crate::config::model::service_attribute::ServiceState;
use crate::config::schema::member::{MEMBER, MemberModel};
use crate::core::membership::data::damage::{DataDamage, detect_copied_data};
use crate::core::membership::member::file_access::AccessFault;
use crate::core::membership::member::{DataDirState, MemberServiceState};
use crate::core::membership::member_list::MemberList;
use crate::core::membership::settling::{AFFECTED_MINOR, CurrentMembers, RaftRole, SettlingState};
use crate::etcd::api::{Member, Status};
use crate::etcd::certificates;
use crate::etcd::version::Version;
use crate::fleet::members::preconnect::{FirstRefreshResponses, PreconnectedQueryOutcome};
use crate::fleet::members::raft_log::warnings::count_too_high;
use crate::fleet::members::raft_log::wrong_members;
use crate::host::Host;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::Value;

pub(super) struct HealthRefresh<'a> {
    pub checks: MemberHealthChecks<'a>,
    pub host: &'a Host,
    pub observed: &'a ObservedMemberServer,
    pub awaits_adoption: bool,
}

impl HealthRefresh<'_> {
    /// Writes the member's health into `state`, and returns the warnings about it.
    pub(super) async fn run(&self, state: &mut Value, first_query: PreconnectedQueryOutcome) -> Diagnostics {
        let expired = expired_certificates(self.observed);
        if let Some(warning) = self.checks.detect_crash_loop(self.host, self.observed).await {
            ServiceState::Restarting.set_as_service_attribute_of(state);
            return warning.into();
        }
        let mut warnings: Diagnostics = self.checks.expired_certificates_warning(&expired).into_iter().collect();
        if self.observed.service.state != MemberServiceState::Running {
            warnings.extend(self.examine_stopped(state).await);
            warnings.append(self.checks.stopped_member_warnings().await);
            return warnings;
        }
        match self.await_response(first_query).await {
            StartupOutcome::Exited => {
                ServiceState::Restarting.set_as_service_attribute_of(state);
                warnings.push(self.checks.crash_loop_warning(self.host).await);
            }
            // The member may still be part of a quorum: a client that verifies its expired certificate can't find out.
            StartupOutcome::Unresponsive if !expired.is_empty() => {}
            // The same holds for a member that can't read its key.
            StartupOutcome::Unresponsive
                if !paths_with_fault(self.checks.decoded_member, self.observed, AccessFault::Unreadable).is_empty() => {
            }
            StartupOutcome::Unresponsive => {
                let checks = self.checks.cluster_health_checks();
                let (findings, stall) =
                    tokio::join!(self.examine_unresponsive(state), Box::pin(checks.probe_writes_unless_done()));
                warnings.append(findings);
                warnings.extend(stall);
            }
            StartupOutcome::Responded(response) => {
                warnings.append(self.record_status(state, &response).await);
                warnings.append(self.record_membership(state, *response).await);
            }
        }
        warnings
    }

    async fn await_response(&self, first_query: PreconnectedQueryOutcome) -> StartupOutcome {
        let response = match first_query {
            PreconnectedQueryOutcome::Responded(response) => Some(response),
            PreconnectedQueryOutcome::NoResponse => None,
            PreconnectedQueryOutcome::NoConnection => {
                self.checks.query_status_and_member_list(ETCD_QUERY_TIMEOUT).await
            }
        };
        match response {
            Some(response) => StartupOutcome::Responded(response),
            None => self.checks.wait_for_response_or_exit(self.host, self.observed).await,
        }
    }

    /// Records whether a stopped member was removed from its cluster, or has copied data.
    async fn examine_stopped(&self, state: &mut Value) -> Option<Diagnostic> {
        let DecodedMember { member, topology, .. } = self.checks.decoded_member;
        if self.observed.data.state != DataDirState::MemberData || self.awaits_adoption {
            return None;
        }
        let survey = self
            .checks
            .cluster_health_checks()
            .survey_allowing_for_election(&member.server, member.adopted_member_id())
            .await;
        // A member that was removed from the cluster exits by itself, and can't come back with its data.
        let was_removed = |list: &MemberList| {
            list.own_id.is_none() || self.observed.data.member_id.is_some_and(|id| !list.contains_id(id))
        };
        if survey.as_ref().is_some_and(|survey| was_removed(&survey.member_list)) {
            drift::record_removed_from_cluster(state);
        }
        let damage = detect_copied_member_data(member, topology, self.observed, survey.as_ref())?;
        Some(self.record_damage(state, &damage).await)
    }

    async fn examine_unresponsive(&self, state: &mut Value) -> Diagnostics {
        let (service, mut warnings) = self.checks.diagnose_unresponsive(self.host).await;
        if let Some(service) = service {
            service.set_as_service_attribute_of(state);
        }
        if !self.awaits_adoption
            && let Some(damage) = self.checks.detect_copied_data_from_wal(self.host).await
        {
            warnings.push(self.record_damage(state, &damage).await);
        }
        warnings
    }

    async fn record_damage(&self, state: &mut Value, damage: &DataDamage) -> Diagnostic {
        drift::record_copied_data(state, damage);
        self.checks.damaged_data_warning(damage).await
    }

    /// Writes the status of a responding member into `state`, and returns the warnings that follow from it.
    async fn record_status(&self, state: &mut Value, response: &FirstRefreshResponses) -> Diagnostics {
        let member = &self.checks.decoded_member.member;
        let status = &response.status;
        state.set(MEMBER.running_version(), status.version.as_str());
        state.set(MEMBER.cluster_id(), format!("{:x}", status.cluster_id));
        if status.is_learner {
            // An interrupted apply left the member a learner. The next apply promotes it.
            ServiceState::RunningAsLearner.set_as_service_attribute_of(state);
        }

        let cluster_checks = self.checks.cluster_health_checks();
        let mut warnings = Diagnostics::new();
        if self.observed.service.has_no_incoming_peer_connections && status.has_leader() && !self.awaits_adoption {
            warnings.extend(cluster_checks.closed_peer_port_warning(&member.server, &response.members).await);
        }
        warnings.append(self.checks.warnings_from_member_status(&response.api, status).await);
        if let Some(warning) = nearly_full_warning(member, status)
            && cluster_checks.is_first_report_in_run("nearly full")
        {
            warnings.push(warning);
        }
        if let Some(target_minor) = status.downgrade_target_minor
            && cluster_checks.is_first_report_in_run("downgrade unfinished")
        {
            let cluster = &member.cluster.name;
            warnings.push(warnings::downgrade_unfinished(cluster, target_minor));
        }
        warnings
    }

    /// Compares a responding member with the member list, and returns the warnings about its cluster.
    async fn record_membership(&self, state: &mut Value, response: FirstRefreshResponses) -> Diagnostics {
        let DecodedMember { member, topology, .. } = self.checks.decoded_member;
        let status = response.status;
        let members = if drift::is_adoption_pending(state) { Vec::new() } else { response.members };
        let names = self.checks.etcd_client.servers_by_member_id(&members);
        if let Some(damage) = detect_copied_data(&member.server, status.member_id, &names) {
            return self.record_damage(state, &damage).await.into();
        }
        state.set(MEMBER.member_id(), format!("{:x}", status.member_id));
        if let Some(entry) = members.iter().find(|entry| entry.id == status.member_id)
            && let Ok(desired_url) = member.desired_peer_url(topology)
        {
            drift::record_peer_url_mismatch(state, &entry.peer_urls, &desired_url);
        }

        let checks = self.checks.cluster_health_checks();
        let mut warnings = Diagnostics::new();
        warnings.extend(self.record_settling_state(state, &status, &members).await);
        warnings.extend(checks.split_brain_warning(&response.api, &members).await);
        warnings.extend(checks.stalled_writes_warning(response.write_probe, &status, &members).await);
        warnings.extend(checks.members_not_in_config_warning(&members));
        let session = checks.connections.cluster_session(member.cluster.token());
        // Across a broken route, the advised move would strand a member.
        if let Some(warning) = leader_far_from_majority_warning(&session, member, &status, &names)
            && !checks.has_cuts().await
        {
            warnings.push(warning);
        }
        warnings
    }

    /// Plans an update for a member of etcd 3.6 that is unsettled. Returns a warning if no update can settle it.
    async fn record_settling_state(
        &self,
        state: &mut Value,
        status: &Status,
        members: &[Member],
    ) -> Option<Diagnostic> {
        let minor = Version::parse(&status.version).ok()?.major_minor().1;
        if minor != AFFECTED_MINOR || !status.has_leader() || members.is_empty() {
            return None;
        }
        let member = &self.checks.decoded_member.member;
        let session = self.checks.connections.cluster_session(member.cluster.token());
        let current = CurrentMembers {
            roles: members.iter().map(|entry| (entry.id, RaftRole::new(entry.is_learner))).collect(),
            cluster_id: status.cluster_id,
            any_was_removed: session.cluster_observations.was_any_member_removed(),
        };
        let etcd_client = self.checks.etcd_client;
        match self.observed.data.raft_snapshots.as_ref()?.settling_state(minor, &current) {
            SettlingState::Settled => None,
            SettlingState::Unsettled { .. } => {
                drift::record_unsettled(state);
                None
            }
            SettlingState::CountTooHigh(count) => count_too_high(etcd_client, &member.server, count),
            SettlingState::Wrong => Box::pin(wrong_members::warning(etcd_client, [member.server.clone()].into())).await,
        }
    }
}

/// A warning if the database has over four fifths of its quota. An alarm has its own warning.
fn nearly_full_warning(member: &MemberModel, status: &Status) -> Option<Diagnostic> {
    let quota_bytes = member.quota_bytes();
    let size_bytes = status.db_size?;
    (size_bytes > quota_bytes / 5 * 4 && status.errors.is_empty()).then(|| {
        warnings::database_nearly_full(
            &member.cluster.name,
            &member.server,
            size_bytes,
            status.db_size_in_use.unwrap_or(size_bytes),
            quota_bytes,
        )
    })
}

/// The purpose and expiry time of each expired certificate of a member.
fn expired_certificates(observed: &ObservedMemberServer) -> BTreeMap<&'static str, OffsetDateTime> {
    let purposes = [
        ("peer", "incoming peer connections"),
        ("peer-client", "outgoing peer connections"),
        ("server", "clients"),
        ("operator", "etcd's user root"),
    ];
    let pems =
        purposes.map(|(file, purpose)| (purpose, observed.certificate_pems_by_name.get(file).map(String::as_str)));
    certificates::expiry_of_expired_by_purpose(pems, clock::now())
}
