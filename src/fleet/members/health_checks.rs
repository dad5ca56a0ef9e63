//! The health checks of a cluster in every plan, for etcd and k3s alike. They warn of no quorum, stalled writes,
//! alarms, and a process that keeps exiting.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use time::OffsetDateTime;

use super::closed_peer_ports;
use super::cuts;
use super::data_comparison;
use super::etcd_client::EtcdClient;
use super::member_states::{MemberStates, format_as_lines, observe_member_states};
use super::observe_service;
use super::raft_log::wrong_members;
use super::survey::{QUERY_TIMEOUT, Survey, survey_cluster_for_member};
use super::warnings;
use super::write_probe::{BackgroundWriteProbe, WRITE_PROBE_TASK, WriteProbeError, probe_write};
use crate::config::distribution_wording::Distribution;
use crate::config::model::cluster::ClusterModel;
use crate::config::model::k3s::DEFAULT_DATA_DIR;
use crate::config::warnings as shared_warnings;
use crate::core::membership::data::consistency::revisions_suggest_data_divergence;
use crate::core::membership::data::damage::DataDamage;
use crate::core::membership::health::WriteStall;
use crate::core::membership::peers::cuts::Rescue;
use crate::core::membership::remedy::Remedy;
use crate::core::topology::IpOrDnsName;
use crate::etcd::api::{Member, MemberApi, Status};
use crate::etcd::urls;
use crate::fleet::servers::connections::Connections;
use crate::host::Host;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};

pub struct ClusterHealthChecks<'a> {
    pub connections: &'a Connections,
    /// The cluster's model, in the form that the etcd client uses.
    pub cluster: &'a ClusterModel,
    /// The cluster's name as the user wrote it, for messages.
    pub configured_cluster_name: &'a str,
    pub etcd_client: &'a EtcdClient<'a>,
    /// The service that runs the member on each server.
    pub member_unit_name: String,
    pub distribution: Distribution,
}

impl ClusterHealthChecks<'_> {
    pub async fn observe_member_states(&self) -> MemberStates {
        observe_member_states(Some(self.etcd_client), self.connections, self.cluster, &self.member_unit_name).await
    }

    /// Queries all members on behalf of the stopped member on `server`. That member may just have been the leader, so
    /// this retries once if the others have a quorum.
    pub async fn survey_allowing_for_election(&self, server: &str, id: Option<u64>) -> Option<Survey> {
        let survey = || survey_cluster_for_member(self.etcd_client, server, id, self.etcd_client.topology());
        match survey().await {
            None if self.observe_member_states().await.has_quorum() == Some(true) => survey().await,
            outcome => outcome,
        }
    }

    /// Observes the members, and returns a warning if the cluster has no quorum.
    pub async fn check_quorum(&self) -> Option<Diagnostic> {
        self.no_quorum_warning(&self.observe_member_states().await).await
    }

    /// A warning if these member states prove that the cluster has no quorum. Given once for each cluster and run.
    pub async fn no_quorum_warning(&self, member_states: &MemberStates) -> Option<Diagnostic> {
        if member_states.has_quorum() != Some(false) || !self.is_first_report_in_run("quorum") {
            return None;
        }
        let session = self.connections.cluster_session(self.cluster.token());
        session.cluster_observations.record_no_quorum();
        // Terraform would print this after the recovery has succeeded.
        if session.shared_plan_info.plans_recovery() {
            return None;
        }
        let (voters, healthy_voters) = member_states.total_and_healthy_voter_counts();
        let runs = |server: &str| {
            member_states.down_members.iter().all(|member| member.server != server || member.state.is_running())
        };
        let closed = closed_peer_ports::find_closed_ports(self.etcd_client, |from, to| runs(from) && runs(to)).await;
        let down_members_text = format_as_lines(&member_states.down_members)
            + &closed_peer_ports::describe_closed_ports_with_advice(&closed)
            + &self.advice_for_peers_with_dns_names();
        let distribution = self.distribution;
        let cluster_name = self.configured_cluster_name;
        let repair_of_voters = match distribution {
            Distribution::Etcd => Box::pin(wrong_members::advice_without_quorum(self.etcd_client)).await,
            Distribution::K3s => None,
        };
        Some(shared_warnings::no_quorum(
            distribution,
            cluster_name,
            voters,
            healthy_voters,
            member_states.unreachable_voter_count(),
            down_members_text,
            repair_of_voters.unwrap_or_else(|| member_states.advice_to_regain_quorum(distribution, cluster_name, None)),
        ))
    }

    /// For a member to which no peer has a connection, a warning if the peers can't reach its peer port.
    pub async fn closed_peer_port_warning(&self, server: &str, members: &[Member]) -> Option<Diagnostic> {
        let listed: BTreeSet<String> = self.etcd_client.servers_by_member_id(members).into_values().collect();
        let closed_ports =
            closed_peer_ports::find_closed_ports(self.etcd_client, |from, to| to == server && listed.contains(from))
                .await;
        (!closed_ports.is_empty()).then(|| warnings::peer_port_closed(server, closed_ports))
    }

    /// A paragraph of advice for each server that the others reach by a DNS name.
    fn advice_for_peers_with_dns_names(&self) -> String {
        let paragraphs = self.cluster.servers.values().filter_map(|server| match server.public_address.as_ref()?.parse() {
            Ok(IpOrDnsName::Name(name)) => Some(format!(
                "\n\nThe other servers reach {} by the name {name}. If that name resolves to a wrong address, they cannot connect to that member. Check on \
                 those servers that all A records of that name are right: `getent ahostsv4 {name}`.",
                server.name
            )),
            _ => None,
        });
        paragraphs.collect()
    }

    /// The warnings that follow from a responding member's status: no leader, differing data, or alarms.
    pub async fn warnings_from_member_status(&self, server: &str, api: &MemberApi, status: &Status) -> Diagnostics {
        if !status.has_leader() {
            let member_states = self.observe_member_states().await;
            // The second observation leaves out a member that lacked a leader only during an election.
            if member_states.has_quorum() != Some(false)
                && member_states.down_members.iter().any(|member| member.server == server)
            {
                return match self.find_rescue(server).await {
                    Some(rescue) => warnings::route_broken(rescue).into(),
                    None => shared_warnings::member_cut_off(server).into(),
                };
            }
            return self.no_quorum_warning(&member_states).await.into_iter().collect();
        }
        let mut warnings: Diagnostics = self.diverging_data_warning(server, status).await.into_iter().collect();
        if !status.errors.is_empty() {
            warnings.extend(self.alarms_warning(api).await);
        }
        warnings
    }

    async fn survey(&self) -> Option<Survey> {
        survey_cluster_for_member(self.etcd_client, "", None, self.etcd_client.topology()).await
    }

    async fn survey_with_cuts(&self) -> Option<Survey> {
        let mut survey = self.survey().await?;
        cuts::observe(self.etcd_client, &mut survey).await;
        Some(survey)
    }

    /// Whether two running voters are known not to reach each other.
    pub async fn has_cuts(&self) -> bool {
        self.survey_with_cuts().await.is_some_and(|survey| !survey.member_list.cuts.is_empty())
    }

    /// The move of the leadership that would give the member on this server a leader again.
    async fn find_rescue(&self, server: &str) -> Option<Rescue> {
        let survey = self.survey_with_cuts().await?;
        let list = &survey.member_list;
        let leader = survey.servers_by_member_id.get(&survey.leader_id)?;
        let cluster = matches!(self.distribution, Distribution::Etcd).then_some(self.configured_cluster_name);
        let rescue = Rescue::find(&list.cuts, leader, list.healthy_voters(), cluster)?;
        list.cuts.separates(leader, server).then(|| Rescue { stranded: server.to_owned(), ..rescue })
    }

    /// Sends a write probe through the member on `server`. `None` if it succeeds, or the member is not reached.
    async fn write_probe_error(&self, server: &str) -> Option<WriteProbeError> {
        let api = self.etcd_client.member_api(server, QUERY_TIMEOUT).await.ok()?;
        probe_write(&api, QUERY_TIMEOUT).await.err()
    }

    /// A warning if reads succeed and writes stall. `status` and `members` come from the member that the write probe
    /// goes through.
    pub async fn stalled_writes_warning(
        &self,
        probe: Option<BackgroundWriteProbe>,
        status: &Status,
        members: &[Member],
    ) -> Option<Diagnostic> {
        let probe = probe?;
        if !status.has_leader() {
            // The other members may have a leader, and their refreshes send no probe.
            return self.probe_writes_through_leader().await;
        }
        let leader_server = self.etcd_client.servers_by_member_id(members).remove(&status.leader_id);
        let mut failure = probe.wait_for_error().await?;
        if !matches!(failure, WriteProbeError::WritesStalled) && !status.is_leader() {
            // A follower that is behind can't tell.
            failure = self.write_probe_error(leader_server.as_ref()?).await?;
        }
        self.warning_for_probe_error(leader_server, failure).await
    }

    /// Sends the run's write probe in place of a member that gave no status. The other refreshes may be over by now.
    pub async fn probe_writes_unless_done(&self) -> Option<Diagnostic> {
        if !self.is_first_report_in_run(WRITE_PROBE_TASK) {
            return None;
        }
        self.probe_writes_through_leader().await
    }

    async fn probe_writes_through_leader(&self) -> Option<Diagnostic> {
        let mut survey = self.survey().await?;
        let leader_server = survey.servers_by_member_id.remove(&survey.leader_id)?;
        let failure = self.write_probe_error(&leader_server).await?;
        self.warning_for_probe_error(Some(leader_server), failure).await
    }

    async fn warning_for_probe_error(
        &self,
        leader_server: Option<String>,
        failure: WriteProbeError,
    ) -> Option<Diagnostic> {
        if !matches!(failure, WriteProbeError::WritesStalled) {
            return None;
        }
        let member_states = self.observe_member_states().await;
        let (voters, _) = member_states.total_and_healthy_voter_counts();
        let (_, healthy_followers) =
            member_states.total_and_healthy_voters_without(leader_server.as_deref().unwrap_or_default());
        let stall = WriteStall {
            leader_server,
            stop_leader_command: self.distribution.stop_member_command(self.configured_cluster_name),
            voters,
            healthy_followers,
        };
        Some(warnings::writes_stalled(self.configured_cluster_name, stall))
    }

    /// A warning if this member and one that was refreshed earlier have different revisions for the same log. Given
    /// once for each cluster and run.
    async fn diverging_data_warning(&self, server: &str, status: &Status) -> Option<Diagnostic> {
        let session = self.connections.cluster_session(self.cluster.token());
        let positions = session
            .cluster_observations
            .record_progress_and_return_all(server, data_comparison::progress_from_status(status));
        if !revisions_suggest_data_divergence(&positions) {
            return None;
        }
        let servers: Vec<String> = self.cluster.servers.keys().cloned().collect();
        let divergence = data_comparison::query_and_compare_revisions(
            self.etcd_client,
            &servers,
            self.configured_cluster_name,
            self.distribution,
        )
        .await?;
        let cluster_name = self.configured_cluster_name;

        self.is_first_report_in_run("different data")
            .then(|| warnings::members_differ(cluster_name, divergence.to_string()))
    }

    /// A warning if the member list has voters or learners that belong to none of the cluster's `servers`. Given once
    /// for each cluster and run.
    pub fn members_not_in_config_warning(&self, members: &[Member]) -> Option<Diagnostic> {
        let servers = self
            .connections
            .cluster_session(self.cluster.token())
            .cluster_observations
            .servers_in_cluster_state_and_plan()?;
        let known_servers = self.etcd_client.servers_by_member_id(members);
        let domain = self.etcd_client.topology().domain().as_ref();
        let mut unstarted = members.iter().filter(|member| !member.is_learner && !member.has_started());
        if let Some(voter) = unstarted.find(|member| {
            !known_servers.contains_key(&member.id)
                && super::survey::server_name_from_peer_url(member, domain).is_none()
        }) {
            let cluster_name = self.configured_cluster_name;
            let member_id = voter.id;
            return self
                .is_first_report_in_run("unstarted voter")
                .then(|| warnings::member_unstarted_voter(cluster_name, member_id));
        }
        let is_unknown_member = |member: &&Member| {
            let host = member.peer_urls.first().and_then(|url| urls::dns_name(url));
            // k3s appends characters of its own to the name of a member.
            let names = [
                Some(member.name.as_str()),
                member
                    .name
                    .rsplit_once('-')
                    .map(|(name, _)| name)
                    .filter(|_| matches!(self.distribution, Distribution::K3s)),
                // A learner has no name before its first start.
                host.as_deref().filter(|_| !member.has_started()).and_then(|host| host.split('.').next()),
            ];
            (member.has_started() || member.is_learner)
                && !known_servers.contains_key(&member.id)
                && !names.into_iter().flatten().any(|name| servers.contains(name))
        };
        let voters: Vec<&Member> =
            members.iter().filter(|member| !member.is_learner && is_unknown_member(member)).collect();
        if voters.is_empty()
            && self.distribution == Distribution::Etcd
            && let Some(learner) = members.iter().find(is_unknown_member)
        {
            return self
                .is_first_report_in_run("unknown learner")
                .then(|| warnings::unknown_learner(self.configured_cluster_name, learner));
        }
        (!voters.is_empty() && self.is_first_report_in_run("unknown voters"))
            .then(|| warnings::unknown_voters(self.configured_cluster_name, voters, self.distribution))
    }

    /// A warning if this member and another one each have a quorum of their own, as after `--force-new-cluster`. Given
    /// once for each cluster and run. Only the servers that `members` lacks are queried, so a healthy cluster costs
    /// nothing.
    pub async fn split_brain_warning(&self, api: &MemberApi, members: &[Member]) -> Option<Diagnostic> {
        if members.is_empty() {
            return None;
        }
        let first_partition_members: BTreeSet<String> =
            self.etcd_client.servers_by_member_id(members).into_values().collect();
        let unlisted = self.cluster.servers.keys().filter(|name| !first_partition_members.contains(*name));
        let queries = unlisted.map(|name| async move {
            let response = self.etcd_client.query_status(name, QUERY_TIMEOUT).await.ok();
            let (other, status) = response.filter(|(_, status)| status.has_leader())?;
            other.confirm_quorum(QUERY_TIMEOUT).await.ok()?;
            // Queried again: the other member may have joined a moment ago.
            api.confirm_quorum(QUERY_TIMEOUT).await.ok()?;
            let members = api.members(QUERY_TIMEOUT).await.ok()?;
            members.iter().all(|member| member.id != status.leader_id).then_some(name.as_str())
        });
        let second_partition_members: Vec<&str> = join_all(queries).await.into_iter().flatten().collect();
        if second_partition_members.is_empty() || !self.is_first_report_in_run("split") {
            return None;
        }
        let distribution = self.distribution;
        let cluster_name = self.configured_cluster_name;
        Some(shared_warnings::cluster_split(
            distribution,
            cluster_name,
            first_partition_members,
            second_partition_members,
        ))
    }

    /// A warning that lists the raised alarms, if there are any. Given once for each cluster and run.
    async fn alarms_warning(&self, api: &MemberApi) -> Option<Diagnostic> {
        let (alarms, members) = tokio::join!(api.alarms(QUERY_TIMEOUT), api.members(QUERY_TIMEOUT));
        let alarms = alarms.ok().filter(|alarms| !alarms.is_empty())?;
        if !self.is_first_report_in_run("alarms") {
            return None;
        }
        let member_names: BTreeMap<u64, String> = self.etcd_client.servers_by_member_id(&members.unwrap_or_default());
        let raised = alarms.iter().map(|(id, alarm)| (*id, alarm.to_string())).collect();
        let distribution = self.distribution;
        let cluster_name = self.configured_cluster_name;
        Some(shared_warnings::alarm(distribution, cluster_name, raised, member_names))
    }

    /// A warning if certificates of the member on this server have expired. Given once for each cluster and run.
    pub fn expired_certificates_warning(
        &self,
        server: &str,
        expiry_by_purpose: &BTreeMap<&'static str, OffsetDateTime>,
    ) -> Option<Diagnostic> {
        if expiry_by_purpose.is_empty() || !self.is_first_report_in_run("expired") {
            return None;
        }
        let distribution = self.distribution;
        let cluster_name = self.configured_cluster_name;
        Some(shared_warnings::certificates_expired(distribution, cluster_name, server, expiry_by_purpose))
    }

    /// The warning for a server whose process keeps exiting, with its last log lines, and advice if they show damaged
    /// data.
    pub async fn crash_loop_warning(&self, host: &Host, server: &str) -> Diagnostic {
        let start_log = observe_service::read_last_start_log(host, &self.member_unit_name).await;
        let advice = match start_log.data_damage {
            Some(damage) => Some(self.data_repair_advice(server, &damage).await),
            None => None,
        };
        let distribution = self.distribution;
        let log = start_log.excerpt;
        shared_warnings::member_crash_loop(distribution, server, log, advice)
    }

    /// Advice on how to repair the data of the member on this server, and on whether that is safe at present.
    pub async fn data_repair_advice(&self, server: &str, damage: &DataDamage) -> String {
        let remedy = Remedy::ReplaceMember {
            resource_type: self.distribution.member_resource_type(),
            server: server.to_owned(),
        };
        let advice = self.observe_member_states().await.data_repair_advice(
            self.distribution,
            self.configured_cluster_name,
            server,
            damage,
            remedy,
        );
        match (self.distribution, damage) {
            (Distribution::K3s, DataDamage::CopyRunsOnOtherServer { .. }) => {
                format!("{advice} The data directory is {DEFAULT_DATA_DIR}/server/db/etcd.")
            }
            (Distribution::K3s, DataDamage::LogLacksAcknowledgedEntries) => format!(
                "{advice} But if you have just restored a snapshot on {server}, don't replace it: stop k3s on all servers, and restore again."
            ),
            _ => advice,
        }
    }

    pub fn is_first_report_in_run(&self, topic: &'static str) -> bool {
        self.connections.cluster_session(self.cluster.token()).once_per_run.mark_reported_if_first_in_run(topic)
    }
}
