//! Determines which members of a cluster are down and why, and whether the others have a quorum.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::Instant;

use super::etcd_client::{EtcdClient, EtcdClientError};
use super::{local_member_list, observe_service};
use crate::config::distribution_wording::Distribution;
use crate::config::model::cluster::ClusterModel;
use crate::config::model::server::ServerModel;
use crate::core::membership::data_damage::{DataDamage, detect_copied_data};
use crate::core::membership::member_state::{MemberState, StartFailure};
use crate::core::membership::remedy::Remedy;
use crate::core::membership::voters_without_leader::{self, MembersOwnVoterReport};
use crate::core::membership::{ObservedVoterCounts, quorum};
use crate::etcd::api::{Alarm, MemberApi, Status};
use crate::fleet::servers::clock_skew::SevereClockSkew;
use crate::fleet::servers::connections::{ConnectMode, ConnectionError, Connections};
use crate::host::manual_commands;

const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_ELECTION_WAIT: Duration = Duration::from_secs(15);

/// A member that does not take part in its cluster: it is unreachable, is stopped, can't start, or has no leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DownMember {
    pub server: String,
    pub state: MemberState,
    /// Whether the member's etcd responds, but knows no leader.
    pub responds_without_leader: bool,
    /// What was observed of the member, as text for messages.
    description: String,
    /// The member's data directory, if its server reported it.
    data_dir: Option<String>,
}

impl DownMember {
    fn new(server: &str, state: MemberState, observed: impl ToString) -> Self {
        Self {
            server: server.to_owned(),
            state,
            responds_without_leader: false,
            description: observed.to_string(),
            data_dir: None,
        }
    }

    fn unreachable(server: &str, error: impl fmt::Display) -> Self {
        let observed = format!("the server could not be reached ({error})");
        Self::new(server, MemberState::Unreachable, observed)
    }

    fn leaderless(server: &str) -> Self {
        Self {
            responds_without_leader: true,
            ..Self::new(
                server,
                MemberState::RunningWithoutLeader,
                "its etcd is running, but has no leader",
            )
        }
    }

    /// Whether waiting longer for this member is of no use. A running member may still recover, and this run will start
    /// the members on the given servers.
    pub fn will_stay_down(&self, coming: &BTreeSet<String>) -> bool {
        match &self.state {
            MemberState::Unreachable | MemberState::BelongsToOtherCluster(_) => true,
            MemberState::CannotStart(
                StartFailure::DataDamaged(DataDamage::CorruptFiles | DataDamage::CopiedFromOtherServer { .. })
                | StartFailure::ClockSkew,
            ) => true,
            MemberState::CannotStart(_) | MemberState::Stopped | MemberState::NoData => !coming.contains(&self.server),
            MemberState::RunningWithLeader | MemberState::RunningWithoutLeader => false,
        }
    }
}

impl fmt::Display for DownMember {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.server, self.description)
    }
}

/// Formats the down members as indented lines of a message. Empty if none is down.
pub(crate) fn format_as_lines(all: &[DownMember]) -> String {
    all.iter().map(|one| format!("\n  {one}")).collect()
}

/// A paragraph that lists the down members, for the end of a refusal. Empty if none is down.
pub(crate) fn unhealthy_members_paragraph(all: &[DownMember]) -> String {
    match all {
        [] => String::new(),
        _ => format!("\nThese members are not healthy:{}", format_as_lines(all)),
    }
}

/// The observed states of a cluster's members: which are down, which vote, and whether there is a leader.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberStates {
    /// The members that don't take part in the cluster.
    pub down_members: Vec<DownMember>,
    /// The server of each voter; `None` for a voter that is not in the configuration.
    server_of_each_voter: Vec<Option<String>>,
    /// Whether any responding member knows a leader.
    has_leader: bool,
    /// The server of the member for which the CORRUPT alarm is raised.
    server_with_corrupt_alarm: Option<String>,
}

impl MemberStates {
    /// Combines the down members with the member list. `listed` has the server of each member, and whether it votes.
    /// Without a list, every server counts as having a voter.
    fn new(
        servers: Vec<String>,
        listed: Option<Vec<(Option<String>, bool)>>,
        mut down_members: Vec<DownMember>,
    ) -> Self {
        let Some(listed) = listed else {
            let server_of_each_voter = servers.into_iter().map(Some).collect();
            return Self {
                down_members,
                server_of_each_voter,
                ..Self::default()
            };
        };
        // A server may be in the map and have no member. A member without a name may be any of them.
        let any = listed.iter().any(|(name, _)| name.is_none());
        down_members.retain(|one| any || listed.iter().any(|(name, _)| name.as_ref() == Some(&one.server)));
        let voters = listed.into_iter().filter(|(_, votes)| *votes).map(|(name, _)| name);
        let voters = voters.collect();
        Self {
            down_members,
            server_of_each_voter: voters,
            ..Self::default()
        }
    }

    /// Whether the cluster has a quorum. `None` if too few members were reached to know.
    pub fn has_quorum(&self) -> Option<bool> {
        let (total, healthy) = self.total_and_healthy_voter_counts();
        let leaderless = self.down_members.iter().any(|one| one.responds_without_leader);
        let voters = ObservedVoterCounts {
            total,
            healthy,
            unreachable: self.unreachable_voter_count(),
            has_leader: (self.has_leader || leaderless).then_some(self.has_leader),
        };
        voters.have_quorum()
    }

    pub fn unreachable_voter_count(&self) -> usize {
        let unreachable = self
            .down_members
            .iter()
            .filter(|one| one.state == MemberState::Unreachable);
        unreachable
            .filter(|one| {
                self.server_of_each_voter
                    .iter()
                    .any(|name| name.as_ref() == Some(&one.server))
            })
            .count()
    }

    /// Whether there is no leader, but enough voters respond to elect one.
    fn may_soon_elect_leader(&self) -> bool {
        let answering = self
            .down_members
            .iter()
            .filter(|one| one.responds_without_leader && self.server_of_each_voter.contains(&Some(one.server.clone())));
        !self.has_leader && answering.count() >= quorum(self.server_of_each_voter.len())
    }

    /// The member states of a cluster in which no member knows a leader. The voters are inferred from the members' own
    /// lists.
    fn leaderless(
        servers: BTreeSet<String>,
        reported: &BTreeMap<String, MembersOwnVoterReport>,
        mut down_members: Vec<DownMember>,
    ) -> Self {
        let has_data = |name: &&String| {
            down_members
                .iter()
                .all(|one| one.server != **name || one.state.has_data_to_vote_with())
        };
        let voters = voters_without_leader::voter_set_most_favorable_to_quorum(
            servers.clone(),
            &servers.iter().filter(has_data).cloned().collect(),
            reported,
        );
        down_members.retain(|one| voters.contains(&one.server) || one.state != MemberState::NoData);
        let outsiders = voters.difference(&servers);
        down_members.extend(outsiders.map(|name| {
            DownMember::new(
                name,
                MemberState::Unreachable,
                "it votes, and the state does not have its server",
            )
        }));
        Self {
            down_members,
            server_of_each_voter: voters.into_iter().map(Some).collect(),
            ..Self::default()
        }
    }

    /// The number of voters, and the number of those that are healthy.
    pub fn total_and_healthy_voter_counts(&self) -> (usize, usize) {
        self.total_and_healthy_voters_without("")
    }

    /// The number of voters and of healthy voters, not counting the member on this server.
    pub fn total_and_healthy_voters_without(&self, server: &str) -> (usize, usize) {
        let others = self
            .server_of_each_voter
            .iter()
            .filter(|name| name.as_deref() != Some(server));
        let healthy = |name: &&Option<String>| {
            name.as_ref()
                .is_some_and(|name| self.down_members.iter().all(|one| one.server != *name))
        };
        (others.clone().count(), others.filter(healthy).count())
    }

    /// The remedy that restores a quorum. `damaged` is a member whose damage the caller has observed.
    fn remedy_to_regain_quorum(&self, cluster: &str, damaged: Option<(&str, &DataDamage)>) -> Remedy {
        let standing = |name: &String| {
            let down = self.down_members.iter().find(|one| one.server == *name);
            match damaged.filter(|(server, _)| server == name) {
                Some((_, damage)) => MemberState::CannotStart(StartFailure::DataDamaged(damage.clone())),
                None => down.map_or(MemberState::RunningWithLeader, |one| one.state.clone()),
            }
        };
        let voters = self.server_of_each_voter.iter().flatten();
        let voters: BTreeMap<String, MemberState> = voters.map(|name| (name.clone(), standing(name))).collect();
        let mut damaged_first = self
            .down_members
            .iter()
            .filter(|one| one.state.start_failed_on_corrupt_files())
            .chain(&self.down_members);
        let dir = damaged_first.find_map(|one| one.data_dir.clone());
        let dir = dir.unwrap_or_else(|| format!("/var/lib/etcd/{cluster}"));
        Remedy::choose_to_regain_quorum(cluster, &dir, &voters)
    }

    /// Advice on how to restore a quorum, as text for a message. `damaged` is a member whose damage the caller has
    /// observed.
    pub fn advice_to_regain_quorum(
        &self,
        kind: Distribution,
        cluster: &str,
        damaged: Option<(&str, &DataDamage)>,
    ) -> String {
        let has_unreached = self
            .down_members
            .iter()
            .any(|one| one.state == MemberState::Unreachable);
        match self.remedy_to_regain_quorum(cluster, damaged) {
            remedy if remedy.creates_new_cluster() && kind == Distribution::K3s => {
                kind.lost_servers_advice().to_owned()
            }
            remedy if !remedy.creates_new_cluster() && has_unreached => {
                format!("{remedy} {}", kind.lost_servers_advice())
            }
            remedy => remedy.to_string(),
        }
    }

    /// Advice on how to repair the data of the member on `server`, and on whether that is safe at present. `remedy` is
    /// how that member would get the data of the others.
    pub fn data_repair_advice(
        &self,
        (kind, cluster): (Distribution, &str),
        (server, damage): (&str, &DataDamage),
        remedy: Remedy,
    ) -> String {
        let remedy = match &self.server_with_corrupt_alarm {
            Some(suspect)
                if *damage == DataDamage::InconsistentWithPeers && suspect != server && kind == Distribution::Etcd =>
            {
                Remedy::StopCorruptMember {
                    cluster: cluster.to_owned(),
                    corrupt_server: suspect.clone(),
                    stop_command: manual_commands::stop_on_any_init_system(&format!("etcd-{cluster}")),
                    intact_server: server.to_owned(),
                }
            }
            _ => remedy,
        };
        let first = self.advice_to_regain_quorum(kind, cluster, Some((server, damage)));
        damage.repair_advice(&remedy, self.total_and_healthy_voters_without(server), &first)
    }
}

/// The result of probing one member: it responds, it only runs, or it is down.
enum MemberProbeResult {
    Responds(String, Box<(MemberApi, Status)>),
    /// The member's service runs, and there was no client to query it with.
    ServiceRunsButNotQueried,
    Down(DownMember),
}

/// Queries a member's status and, if it does not respond, observes its server to find out why.
async fn probe_member(
    etcd_client: Option<&EtcdClient<'_>>,
    connections: &Connections,
    (cluster, unit): (&ClusterModel, &str),
    (name, server): (&str, &ServerModel),
) -> MemberProbeResult {
    let of_clock = |clock_skew: SevereClockSkew| {
        MemberProbeResult::Down(DownMember::new(
            name,
            MemberState::CannotStart(StartFailure::ClockSkew),
            clock_skew,
        ))
    };
    let responded = match etcd_client {
        Some(etcd_client) => Some(etcd_client.query_status(name, QUERY_TIMEOUT).await),
        None => None,
    };
    let status_error = match responded {
        Some(Ok(response)) => return MemberProbeResult::Responds(name.to_owned(), Box::new(response)),
        Some(Err(EtcdClientError::SshConnectionFailed(error @ ConnectionError::SshConnectFailed(_)))) => {
            return MemberProbeResult::Down(DownMember::unreachable(name, error));
        }
        Some(Err(EtcdClientError::ClockSkew(clock_skew))) => return of_clock(clock_skew),
        Some(Err(error)) => Some(error),
        None => None,
    };
    let host = match connections.connect(server, QUERY_TIMEOUT, ConnectMode::FailFast).await {
        Ok(host) => host,
        Err(error) => return MemberProbeResult::Down(DownMember::unreachable(name, error)),
    };
    // A member that rejects its peers' certificates may never begin to serve.
    if status_error.is_some()
        && cluster.tls_enabled()
        && let Some(clock_skew) = SevereClockSkew::detect(&host, name).await
    {
        return of_clock(clock_skew);
    }
    let observed = match observe_service::observe_member_service(&host, cluster, unit).await {
        Ok(observed) => observed,
        Err(error) => return MemberProbeResult::Down(DownMember::unreachable(name, error)),
    };
    let standing = observed.member_observation.member_state(&[cluster.token()]);
    let service = &observed.service_state;
    let words = match (&standing, status_error) {
        (MemberState::RunningWithLeader | MemberState::RunningWithoutLeader, None) => {
            return MemberProbeResult::ServiceRunsButNotQueried;
        }
        (MemberState::RunningWithLeader | MemberState::RunningWithoutLeader, Some(error)) => {
            format!("its etcd does not answer ({error})")
        }
        (MemberState::CannotStart(cause), _) if service == "activating" => {
            format!("its process keeps exiting. {cause}")
        }
        (MemberState::CannotStart(cause), _) => format!("its service is {service}. {cause}"),
        (MemberState::NoData, _) => format!("its service is {service}, and the server has no member data"),
        (MemberState::BelongsToOtherCluster(token), _) => {
            format!("the server belongs to a different cluster, with the token {token:?}")
        }
        (MemberState::Stopped | MemberState::Unreachable, _) => format!("its service is {service}"),
    };
    MemberProbeResult::Down(DownMember {
        data_dir: observed.data_dir,
        ..DownMember::new(name, standing, words)
    })
}

/// Probes the members on all servers at once. Without an etcd client, only their services are observed. Waits for an
/// election, such as after the leader has just stopped.
pub(crate) async fn observe_member_states(
    etcd_client: Option<&EtcdClient<'_>>,
    connections: &Connections,
    cluster: &ClusterModel,
    unit: &str,
) -> MemberStates {
    let election = Duration::from_millis(cluster.election_timeout.unwrap_or(5000).into());
    let until = Instant::now() + (election * 5).min(MAX_ELECTION_WAIT);
    loop {
        let member_states = Box::pin(observe_member_states_once(etcd_client, connections, cluster, unit)).await;
        if !member_states.may_soon_elect_leader()
            || Instant::now() >= until
            || connections
                .sleep_unless_stopped(Duration::from_millis(300))
                .await
                .is_err()
        {
            return member_states;
        }
    }
}

async fn observe_member_states_once(
    etcd_client: Option<&EtcdClient<'_>>,
    connections: &Connections,
    cluster: &ClusterModel,
    unit: &str,
) -> MemberStates {
    let servers = cluster.servers.iter();
    let queried = servers.map(|(name, server)| probe_member(etcd_client, connections, (cluster, unit), (name, server)));
    let mut responses = Vec::new();
    let mut down = Vec::new();
    for part in join_all(queried).await {
        match part {
            MemberProbeResult::Responds(name, response) => responses.push((name, response.0, response.1)),
            MemberProbeResult::Down(one) => down.push(one),
            MemberProbeResult::ServiceRunsButNotQueried => {}
        }
    }
    let (responses, leaderless): (Vec<_>, Vec<_>) = responses.into_iter().partition(|(.., status)| status.has_leader());
    down.extend(leaderless.iter().map(|(name, ..)| DownMember::leaderless(name)));
    down.sort_by(|one, other| one.server.cmp(&other.server));
    let Some((etcd_client, (_, api, _))) = etcd_client.zip(responses.first()) else {
        let running = down.iter().filter(|one| one.state.is_running());
        let responses = &leaderless;
        let queried = running.map(|one| async move {
            Some((
                one.server.clone(),
                local_member_list::query_local_member_list(etcd_client?, &one.server, responses)
                    .await?
                    .membership_report,
            ))
        });
        let reported = join_all(queried).await.into_iter().flatten().collect();
        return MemberStates::leaderless(cluster.servers.keys().cloned().collect(), &reported, down);
    };
    // A learner gives no list.
    let voter = responses.iter().find(|(.., status)| !status.is_learner);
    let members = voter.map_or(api, |(_, api, _)| api).members(QUERY_TIMEOUT).await.ok();
    let names = etcd_client.servers_by_member_id(members.as_deref().unwrap_or_default());
    let alarms = match responses.iter().find(|(_, _, status)| !status.errors.is_empty()) {
        Some((_, api, _)) => api.alarms(QUERY_TIMEOUT).await.unwrap_or_default(),
        None => BTreeSet::new(),
    };
    let corrupt = alarms.iter().find(|(_, alarm)| *alarm == Alarm::Corrupt);
    let server_with_corrupt_alarm = corrupt.and_then(|(id, _)| names.get(id).cloned());
    down.extend(responses.iter().filter_map(|(server, _, status)| {
        let DataDamage::CopiedFromOtherServer { source_server } = detect_copied_data(server, status.member_id, &names)?
        else {
            return None;
        };
        let observed = format!("its etcd has a copy of the data of {source_server}, and runs as that member");
        let cause = StartFailure::DataDamaged(DataDamage::CopiedFromOtherServer { source_server });
        Some(DownMember::new(server, MemberState::CannotStart(cause), observed))
    }));
    down.sort_by(|one, other| one.server.cmp(&other.server));
    let listed = members.map(|members| {
        let listed = members.iter().map(|one| (names.get(&one.id).cloned(), !one.is_learner));
        listed.collect()
    });
    MemberStates {
        has_leader: true,
        server_with_corrupt_alarm,
        ..MemberStates::new(cluster.servers.keys().cloned().collect(), listed, down)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stopped_member(server: &str) -> DownMember {
        DownMember::new(server, MemberState::Stopped, "its service is inactive")
    }

    #[test]
    fn a_server_without_a_member_is_not_counted() {
        let servers = || ["a", "b", "c", "d", "e"].map(str::to_owned).to_vec();
        let voter = |name: &str| (Some(name.to_owned()), true);
        let listed = vec![voter("a"), voter("b"), voter("c"), (Some("d".to_owned()), false)];
        let all = vec![stopped_member("c"), stopped_member("d"), stopped_member("e")];
        let standing = MemberStates::new(servers(), Some(listed.clone()), all.clone());
        assert_eq!(
            standing.down_members,
            [stopped_member("c"), stopped_member("d")],
            "e has no member"
        );
        assert_eq!(standing.total_and_healthy_voter_counts(), (3, 2));
        assert_eq!(
            [
                standing.total_and_healthy_voters_without("c"),
                standing.total_and_healthy_voters_without("a")
            ],
            [(2, 2), (2, 1)]
        );

        // A member that can't be told from others may be the one on any server.
        let unnamed = [listed, vec![(None, true)]].concat();
        let standing = MemberStates::new(servers(), Some(unnamed), all.clone());
        assert_eq!(
            (standing.down_members.len(), standing.total_and_healthy_voter_counts()),
            (3, (4, 2))
        );
        assert_eq!(
            MemberStates::new(servers(), None, all).total_and_healthy_voter_counts(),
            (5, 2),
            "without a list"
        );
    }

    #[test]
    fn an_unreachable_server_does_not_prove_quorum_loss() {
        let unreachable = |server| DownMember::unreachable(server, "no answer");
        let standing = |has_leader, down: &[DownMember]| {
            let servers = ["a", "b", "c"].map(str::to_owned).to_vec();
            let all = MemberStates::new(servers, None, down.to_vec());
            MemberStates { has_leader, ..all }.has_quorum()
        };
        assert_eq!(
            standing(true, &[stopped_member("a"), unreachable("b")]),
            Some(true),
            "c has a leader"
        );
        assert_eq!(
            standing(false, &[stopped_member("a"), unreachable("b"), unreachable("c")]),
            None
        );
        let leaderless = DownMember::leaderless("c");
        assert_eq!(
            standing(false, &[unreachable("a"), unreachable("b"), leaderless]),
            Some(false)
        );
        assert_eq!(
            standing(false, &[stopped_member("a"), stopped_member("b"), unreachable("c")]),
            Some(false)
        );
    }
}
