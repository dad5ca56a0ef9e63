//! The warnings about a cluster in every plan: no quorum, stalled writes, alarms, a process that keeps exiting. The same for etcd as a service of its
//! own and for the etcd in k3s.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use time::OffsetDateTime;

use super::closed;
use super::comparison;
use super::down::{MemberStates, lines, who_is_down};
use super::etcd_client::EtcdClient;
use super::observe_service;
use super::survey::{Survey, survey_as};
use super::warnings::Finding;
use super::write_probe::{Failure, Probing, probe};
use crate::config::distribution::Distribution;
use crate::config::model::cluster::ClusterModel;
use crate::config::model::k3s::DATA;
use crate::config::warnings::Warning;
use crate::core::membership::consistency::progress_suggests_divergence;
use crate::core::membership::damage::DataDamage;
use crate::core::membership::health::WriteStall;
use crate::core::membership::remedy::Remedy;
use crate::core::topology::Address;
use crate::etcd::api::{Api, Member, Status};
use crate::fleet::servers::connections::Connections;
use crate::host::Host;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};

const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

pub struct ClusterHealthChecks<'a> {
    pub connections: &'a Connections,
    /// The cluster, as the etcd client sees it.
    pub cluster: &'a ClusterModel,
    /// Its name, as its user wrote it.
    pub name: &'a str,
    pub etcd_client: &'a EtcdClient<'a>,
    /// The service that runs the member on each server.
    pub unit: String,
    pub distribution: Distribution,
}

impl ClusterHealthChecks<'_> {
    pub async fn observe_member_states(&self) -> MemberStates {
        who_is_down(Some(self.etcd_client), self.connections, self.cluster, &self.unit).await
    }

    /// Surveys the cluster for a member that does not run, and may have been the leader a moment ago.
    pub async fn survey_after_election(&self, server: &str, id: Option<u64>) -> Option<Survey> {
        let survey = || survey_as(self.etcd_client, server, id, self.etcd_client.topology());
        match survey().await {
            None if self.observe_member_states().await.has_quorum() == Some(true) => survey().await,
            found => found,
        }
    }

    /// A warning if the cluster has no quorum.
    pub async fn quorum(&self) -> Option<Diagnostic> {
        self.lack(&self.observe_member_states().await).await
    }

    /// A warning if the cluster is known to have no quorum. Once for a cluster and run.
    pub async fn lack(&self, standing: &MemberStates) -> Option<Diagnostic> {
        if standing.has_quorum() != Some(false) || !self.claim_message("quorum") {
            return None;
        }
        self.connections
            .session(self.cluster.token())
            .observations
            .record_no_quorum();
        let (voters, well) = standing.voters();
        let runs = |server: &str| {
            standing
                .down
                .iter()
                .all(|one| one.server != server || one.state.is_running())
        };
        let closed = closed::find(self.etcd_client, |from, to| runs(from) && runs(to)).await;
        let down = lines(&standing.down) + &closed::paragraphs(&closed) + &self.dialled_names();
        let (distribution, name) = (self.distribution, self.name);
        Some(
            Warning::NoQuorum {
                distribution,
                name,
                voters,
                well,
                unreached: standing.unreached_voters(),
                down,
                way_out: standing.way_to_quorum(distribution, name, None),
            }
            .into(),
        )
    }

    /// Of a member to which no peer has a connection: a warning if its peer port is closed to them.
    pub async fn closed_peer_port_warning(&self, server: &str, members: &[Member]) -> Option<Diagnostic> {
        let listed: BTreeSet<String> = self.etcd_client.servers_by_member_id(members).into_values().collect();
        let closed = closed::find(self.etcd_client, |from, to| to == server && listed.contains(from)).await;
        (!closed.is_empty()).then(|| Finding::PeerPortClosed { server, closed }.into())
    }

    /// A paragraph for each server that the others reach by a DNS name.
    fn dialled_names(&self) -> String {
        let named = self.cluster.servers.values().filter_map(|server| match server.public_address.as_ref()?.parse() {
            Ok(Address::Name(name)) => Some(format!(
                "\n\nThe other servers reach {} by the name {name}. If that name resolves to a wrong address, they cannot connect to that member. Check on \
                 those servers that all A records of that name are right: `getent ahostsv4 {name}`.",
                server.name
            )),
            _ => None,
        });
        named.collect()
    }

    /// Of a member that answers: whether it knows no leader, or an alarm.
    pub async fn warnings_for_status(&self, server: &str, api: &Api, status: &Status) -> Diagnostics {
        if !status.has_leader() {
            let standing = self.observe_member_states().await;
            // The second look leaves out a member that was only met during an election.
            if standing.has_quorum() != Some(false) && standing.down.iter().any(|one| one.server == server) {
                return Diagnostic::from(Warning::MemberCutOff { server }).into();
            }
            return self.lack(&standing).await.into_iter().collect();
        }
        let mut found: Diagnostics = self.diverging_data_warning(server, status).await.into_iter().collect();
        if !status.errors.is_empty() {
            found.extend(self.alarms(api).await);
        }
        found
    }

    /// A warning if reads pass and writes do not. `status` and `members` are the answers of the member that `probing` goes through.
    pub async fn stalled_writes_warning(
        &self,
        probing: Option<Probing>,
        status: &Status,
        members: &[Member],
    ) -> Option<Diagnostic> {
        let mut failure = probing.filter(|_| status.has_leader())?.failure().await?;
        let leader_server = self.etcd_client.servers_by_member_id(members).remove(&status.leader);
        if !matches!(failure, Failure::Stalled) && !status.is_leader() {
            // A follower that is behind can't tell.
            let api = self.etcd_client.to(leader_server.as_ref()?, QUERY_TIMEOUT).await.ok()?;
            failure = probe(&api, QUERY_TIMEOUT).await.err()?;
        }
        if !matches!(failure, Failure::Stalled) {
            return None;
        }
        let standing = self.observe_member_states().await;
        let (voters, _) = standing.voters();
        let (_, healthy_followers) = standing.without(leader_server.as_deref().unwrap_or_default());
        let stall = WriteStall {
            leader_server,
            stop_command: self.distribution.stop(self.name),
            voters,
            healthy_followers,
        };
        Some(Finding::WritesStalled { name: self.name, stall }.into())
    }

    /// A warning if this member and one that was refreshed before have different revisions for the same log. Once for a cluster and run.
    async fn diverging_data_warning(&self, server: &str, status: &Status) -> Option<Diagnostic> {
        let session = self.connections.session(self.cluster.token());
        let positions = session
            .observations
            .record_member_progress(server, comparison::position(status));
        if !progress_suggests_divergence(&positions) {
            return None;
        }
        let servers: Vec<String> = self.cluster.servers.keys().cloned().collect();
        let divergence = comparison::confirm(self.etcd_client, &servers, self.name, self.distribution).await?;
        let (name, divergence) = (self.name, divergence.to_string());
        self.claim_message("different data")
            .then(|| Finding::MembersDiffer { name, divergence }.into())
    }

    /// A warning if voters or learners are in no `servers`. Once for a cluster and run.
    pub fn unknown_members_warning(&self, members: &[Member]) -> Option<Diagnostic> {
        let servers = self
            .connections
            .session(self.cluster.token())
            .observations
            .cluster_servers()?;
        let known = self.etcd_client.servers_by_member_id(members);
        let domain = self.etcd_client.topology().domain().as_ref();
        let mut unstarted = members.iter().filter(|one| !one.is_learner && !one.has_started());
        if let Some(voter) = unstarted
            .find(|one| !known.contains_key(&one.id) && super::survey::server_name_from_peer_url(one, domain).is_none())
        {
            let (name, id) = (self.name, voter.id);
            return self
                .claim_message("unstarted voter")
                .then(|| Finding::MemberUnstartedVoter { name, id }.into());
        }
        let is_stranger = |one: &&Member| {
            // k3s appends characters of its own to the name of a member.
            let names = [
                Some(one.name.as_str()),
                one.name
                    .rsplit_once('-')
                    .map(|(name, _)| name)
                    .filter(|_| matches!(self.distribution, Distribution::K3s)),
                // A learner has no name before its first start.
                one.peer_urls
                    .first()
                    .filter(|_| !one.has_started())
                    .and_then(|url| url.split_once("://")?.1.split('.').next()),
            ];
            (one.has_started() || one.is_learner)
                && !known.contains_key(&one.id)
                && !names.into_iter().flatten().any(|name| servers.contains(name))
        };
        let voters: Vec<&str> = members
            .iter()
            .filter(|one| !one.is_learner && is_stranger(one))
            .map(|one| one.name.as_str())
            .collect();
        if let (Some(learner), [], Distribution::Etcd) =
            (members.iter().find(is_stranger), voters.as_slice(), self.distribution)
        {
            return self.claim_message("unknown learner").then(|| {
                Finding::UnknownLearner {
                    name: self.name,
                    learner,
                }
                .into()
            });
        }
        (!voters.is_empty() && self.claim_message("unknown voters")).then(|| {
            Finding::UnknownVoters {
                name: self.name,
                voters,
            }
            .into()
        })
    }

    /// A warning if this member and another one each have a quorum of their own, as after `--force-new-cluster`. Once for a cluster and run.
    /// Only the servers that `members` lacks are asked, so a healthy cluster costs nothing.
    pub async fn split_brain_warning(&self, api: &Api, members: &[Member]) -> Option<Diagnostic> {
        if members.is_empty() {
            return None;
        }
        let listed: BTreeSet<String> = self.etcd_client.servers_by_member_id(members).into_values().collect();
        let unlisted = self.cluster.servers.keys().filter(|name| !listed.contains(*name));
        let asked = unlisted.map(|name| async move {
            let answer = self.etcd_client.query_status(name, QUERY_TIMEOUT).await.ok();
            let (other, status) = answer.filter(|(_, status)| status.has_leader())?;
            other.confirm_quorum(QUERY_TIMEOUT).await.ok()?;
            // Asked again: the other one may have joined a moment ago.
            api.confirm_quorum(QUERY_TIMEOUT).await.ok()?;
            let members = api.members(QUERY_TIMEOUT).await.ok()?;
            members
                .iter()
                .all(|one| one.id != status.leader)
                .then_some(name.as_str())
        });
        let apart: Vec<&str> = join_all(asked).await.into_iter().flatten().collect();
        if apart.is_empty() || !self.claim_message("split") {
            return None;
        }
        let (distribution, name) = (self.distribution, self.name);
        Some(
            Warning::Split {
                distribution,
                name,
                listed,
                apart,
            }
            .into(),
        )
    }

    /// A warning for the alarms that are raised. Once for a cluster and run.
    async fn alarms(&self, api: &Api) -> Option<Diagnostic> {
        let (alarms, members) = tokio::join!(api.alarms(QUERY_TIMEOUT), api.members(QUERY_TIMEOUT));
        let alarms = alarms.ok().filter(|alarms| !alarms.is_empty())?;
        if !self.claim_message("alarms") {
            return None;
        }
        let names: BTreeMap<u64, String> = self.etcd_client.servers_by_member_id(&members.unwrap_or_default());
        let raised = alarms.iter().map(|(id, alarm)| (*id, alarm.to_string())).collect();
        let (distribution, name) = (self.distribution, self.name);
        Some(
            Warning::Alarm {
                distribution,
                name,
                raised,
                names,
            }
            .into(),
        )
    }

    /// A warning if certificates of the member on this server have ended. Once for a cluster and run.
    pub fn expired_certificates_warning(
        &self,
        server: &str,
        ended: &BTreeMap<&'static str, OffsetDateTime>,
    ) -> Option<Diagnostic> {
        if ended.is_empty() || !self.claim_message("expired") {
            return None;
        }
        let (distribution, name) = (self.distribution, self.name);
        Some(
            Warning::CertificatesExpired {
                distribution,
                name,
                server,
                ended,
            }
            .into(),
        )
    }

    /// Of a server whose process ends again and again.
    pub async fn crash_loop_warning(&self, host: &Host, server: &str) -> Diagnostic {
        let found = observe_service::log(host, &self.unit).await;
        let advice = match found.damage {
            Some(damage) => Some(self.replacing(server, &damage).await),
            None => None,
        };
        let (distribution, log) = (self.distribution, found.lines);
        Warning::ProcessEnds {
            distribution,
            server,
            log,
            advice,
        }
        .into()
    }

    /// How to repair the data of the member on this server, and whether that is safe now.
    pub async fn replacing(&self, server: &str, damage: &DataDamage) -> String {
        let remedy = Remedy::ReplaceMember {
            resource_type: self.distribution.block(),
            server: server.to_owned(),
        };
        let advice =
            self.observe_member_states()
                .await
                .advice((self.distribution, self.name), (server, damage), remedy);
        match (self.distribution, damage) {
            (Distribution::K3s, DataDamage::CopyRunsElsewhere { .. }) => {
                format!("{advice} The data directory is {DATA}/server/db/etcd.")
            }
            (Distribution::K3s, DataDamage::OlderThanAcknowledged) => format!(
                "{advice} But if you have just restored a snapshot on {server}, don't replace it: stop k3s on all servers, and restore again."
            ),
            _ => advice,
        }
    }

    fn claim_message(&self, what: &'static str) -> bool {
        self.connections
            .session(self.cluster.token())
            .once_per_run
            .should_report(what)
    }
}
