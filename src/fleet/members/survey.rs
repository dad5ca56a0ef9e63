//! A survey queries all members at once, to learn the cluster's leader, member list and health.
//!
#![doc = include_str!("survey.md")]

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt as _};

use super::etcd_client::EtcdClient;
use super::voter_majority::{VoterResponse, find_majority_response, is_voter_with_leader};
use crate::core::membership::data::damage::{DataDamage, detect_copied_data, detect_copied_data_by_member_list};
use crate::core::membership::member_list::{MemberList, MemberListEntry};
use crate::core::topology::Topology;
use crate::etcd::api::{Member, MemberApi, Status};
use crate::etcd::lock::VoterServers;
use crate::etcd::metrics::active_peers_by_member;
use crate::etcd::urls;
use crate::etcd::version::Version;

/// How long a member or its server may take to respond.
pub const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a change waits for the connection to a member's server.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);

/// A cluster with a leader and a confirmed member list, as surveyed for one member, the "own" one.
pub struct Survey {
    /// The API of a responding voter; if possible not of the member that the survey is for.
    pub responding_voter_api: MemberApi,
    pub members: Vec<Member>,
    /// The names of the servers by the IDs of their members.
    pub servers_by_member_id: BTreeMap<u64, String>,
    /// The member list with each member's server and health, in the form that the decisions in `core` take.
    pub member_list: MemberList,
    pub leader_id: u64,
    /// The servers whose members respond, with or without a leader.
    pub responding_servers: Vec<String>,
    /// The leader's API, if the leader responds.
    pub leader_api: Option<MemberApi>,
    /// The statuses of the members that respond and follow the leader, by member ID.
    pub healthy_statuses_by_member_id: BTreeMap<u64, Status>,
    /// The server, API and status of each member that responds and follows the leader.
    pub healthy_members: Vec<(String, MemberApi, Status)>,
    /// The APIs of the responding voters. That of the member that the survey is for comes last.
    pub responding_voter_apis: Vec<MemberApi>,
    /// Whether `responding_voter_apis` includes the member that the survey is for.
    voter_apis_include_own_member: bool,
    /// The servers that respond as the member of another server, with the member IDs that they report. They don't count
    /// as members.
    pub copied_member_ids_by_server: BTreeMap<String, u64>,
    /// The voters' reachable servers, which hold the cluster's lock during an alarm.
    pub voter_servers_for_fallback_lock: VoterServers,
}

impl Survey {
    pub fn leader_db_size(&self) -> Option<u64> {
        self.healthy_statuses_by_member_id.get(&self.leader_id)?.db_size
    }

    /// The APIs of the responding voters, except the member that the survey is for.
    pub fn other_voter_apis(&self) -> &[MemberApi] {
        &self.responding_voter_apis
            [..self.responding_voter_apis.len() - usize::from(self.voter_apis_include_own_member)]
    }

    /// The size of the largest database among the healthy members, in bytes. `None` if none of them reports a size.
    pub fn largest_database_size(&self) -> Option<u64> {
        self.healthy_statuses_by_member_id.values().filter_map(|status| status.db_size).max()
    }

    /// Detects damage to the data of the member that the survey is for, from the member ID in that data, `data_id`.
    /// `runs` is whether its process runs. `None` if none is found.
    pub fn detect_own_data_damage(&self, server: &str, runs: bool, data_id: Option<u64>) -> Option<DataDamage> {
        detect_copied_data_by_member_list(
            server,
            runs,
            data_id,
            self.member_list.own_id,
            &self.servers_by_member_id,
            &self.copied_member_ids_by_server,
        )
    }
}

/// The server name in a member's peer URL, if the URL's host is a stable name in the cluster's domain.
pub(super) fn server_name_from_peer_url(member: &Member, domain: &str) -> Option<String> {
    let suffix = format!(".{domain}");
    member.peer_urls.iter().find_map(|url| Some(urls::dns_name(url)?.strip_suffix(&suffix)?.to_owned()))
}

fn member_list_entries(
    members: &[Member],
    names: &BTreeMap<u64, String>,
    healthy: &BTreeMap<u64, Status>,
    connected: &BTreeSet<u64>,
    etcd_client: &EtcdClient<'_>,
) -> Vec<MemberListEntry> {
    let minor = |status: &Status| Some(Version::parse(&status.version).ok()?.major_minor().1);
    let entry = |member: &Member| {
        let name = names.get(&member.id).cloned();
        let by_url = server_name_from_peer_url(member, etcd_client.topology().domain().as_ref());
        MemberListEntry {
            id: member.id,
            server_is_in_terraform_state: name.is_some(),
            // This includes a server that the state does not know: it was added by an apply that failed for this
            // member.
            server: name.or_else(|| by_url.clone()),
            has_peer_url_without_stable_name: by_url.is_none() && etcd_client.members_dial_peers_by_name(),
            is_voter: !member.is_learner,
            has_started: member.has_started(),
            is_healthy: healthy.contains_key(&member.id) || connected.contains(&member.id),
            minor_version: healthy.get(&member.id).and_then(minor),
        }
    };
    members.iter().map(entry).collect()
}

/// The IDs of members that can't be queried, because the state lacks their servers, but to which all healthy members
/// are connected. A state may be older than those members: that of a deposed object, or of a member whose updates
/// failed.
async fn connected_member_ids_not_in_state(
    etcd_client: &EtcdClient<'_>,
    members: &[Member],
    names: &BTreeMap<u64, String>,
    healthy: &BTreeMap<u64, Status>,
) -> BTreeSet<u64> {
    let mut unknown: BTreeSet<u64> = members.iter().map(|member| member.id).collect();
    unknown.retain(|id| !names.contains_key(id));
    if unknown.is_empty() {
        return unknown;
    }
    let healthy_servers: Vec<String> = healthy.keys().filter_map(|id| names.get(id).cloned()).collect();
    let active = active_peers_by_member(&etcd_client.metrics_by_server(&healthy_servers, QUERY_TIMEOUT).await);
    unknown.retain(|id| !active.is_empty() && active.values().all(|peers| peers.contains(id)));
    unknown
}

/// Queries all members of the cluster. `None` if no voter with a leader responds, or no member list has a majority. The
/// survey is for the member on `server`, or for no member if that is empty.
pub async fn survey_cluster_for_member(
    etcd_client: &EtcdClient<'_>,
    server: &str,
    id: Option<u64>,
    topology: &Topology,
) -> Option<Survey> {
    let servers: Vec<String> = topology.servers().keys().map(ToString::to_string).collect();
    let mut responses = etcd_client.query_statuses(&servers, QUERY_TIMEOUT).await;
    let responding_servers = responses.iter().map(|(server, ..)| server.clone()).collect();
    responses.retain(|(_, _, status)| status.has_leader());
    // A member's own list may be old; one that a quorum confirms is not.
    let mut voters: Vec<_> = responses.iter().filter(|(_, _, status)| is_voter_with_leader(status)).cloned().collect();
    // The newest leader is named by those that have heard of it.
    voters.sort_by_key(|(name, _, status)| (*name == server, Reverse(status.raft_term)));
    let (index, members) = query_majority_member_list(etcd_client, &voters).await?;
    let (_, api, status) = &voters[index];
    let servers_by_member_id = etcd_client.servers_by_member_id(&members);
    let leader_id = status.leader_id;

    let is_copy = |(name, _, status): &(String, MemberApi, Status)| {
        detect_copied_data(name, status.member_id, &servers_by_member_id).is_some()
    };
    let (copies, genuine): (Vec<_>, Vec<_>) = responses.into_iter().partition(is_copy);
    let genuine_voters: Vec<_> = voters.iter().filter(|voter| !is_copy(voter)).collect();
    let leader_api = genuine.iter().find(|(.., status)| status.is_leader()).map(|(_, api, _)| api.clone());
    // Those that name another leader don't reach this one, or have not heard of it yet.
    let following: Vec<_> = genuine.into_iter().filter(|(_, _, status)| status.leader_id == leader_id).collect();
    let healthy = following.iter().map(|(_, _, status)| (status.member_id, status.clone()));
    let healthy: BTreeMap<u64, Status> = healthy.collect();
    let connected = connected_member_ids_not_in_state(etcd_client, &members, &servers_by_member_id, &healthy).await;
    let own_id = servers_by_member_id
        .iter()
        .find(|(_, name)| **name == server)
        .map(|(id, _)| *id)
        // A member that was not adopted yet, and is down, is known by its ID alone.
        .or_else(|| members.iter().map(|member| member.id).find(|listed_id| Some(*listed_id) == id));
    let voter_servers = connect_to_voters(etcd_client, topology, &members, &servers_by_member_id).await;

    let member_list = MemberList {
        entries: member_list_entries(&members, &servers_by_member_id, &healthy, &connected, etcd_client),
        own_id,
        leader_id: Some(leader_id),
        ..MemberList::default()
    };
    Some(Survey {
        responding_voter_api: api.clone(),
        voter_servers_for_fallback_lock: voter_servers,
        members,
        servers_by_member_id,
        member_list,
        leader_id,
        responding_servers,
        leader_api,
        healthy_statuses_by_member_id: healthy,
        healthy_members: following,
        responding_voter_apis: genuine_voters.iter().map(|(_, api, _)| api.clone()).collect(),
        voter_apis_include_own_member: genuine_voters.iter().any(|(name, ..)| name == server),
        copied_member_ids_by_server: copies.into_iter().map(|(name, _, status)| (name, status.member_id)).collect(),
    })
}

async fn connect_to_voters(
    etcd_client: &EtcdClient<'_>,
    topology: &Topology,
    members: &[Member],
    servers_by_member_id: &BTreeMap<u64, String>,
) -> VoterServers {
    let voters = members.iter().filter(|member| !member.is_learner);
    let names = voters.clone().filter_map(|member| servers_by_member_id.get(&member.id));
    let hosts = join_all(names.map(|name| etcd_client.connect_to_server(name, QUERY_TIMEOUT))).await;
    VoterServers {
        reachable_hosts: hosts.into_iter().filter_map(Result::ok).collect(),
        voter_count: voters.count(),
        cluster_name: topology.cluster_name().to_string(),
    }
}

/// The member list that a quorum confirms, with the index of a voter that reports it. A compromised member can report
/// anything, and keep others from responding. So all voters are queried, and a majority of them has to report this
/// list. If they disagree, the list may have just changed, and they are queried again.
async fn query_majority_member_list(
    etcd_client: &EtcdClient<'_>,
    voters: &[(String, MemberApi, Status)],
) -> Option<(usize, Vec<Member>)> {
    etcd_client.set_member_list_lacks_majority(false);
    for attempt in 0..MAX_MEMBER_LIST_QUERY_ATTEMPTS {
        if attempt > 0 {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        let queries = voters.iter().enumerate().map(|(index, (name, api, status))| async move {
            api.confirm_quorum(QUERY_TIMEOUT).await.ok()?;
            let leader_id = match attempt {
                0 => status.leader_id,
                _ => api.status(QUERY_TIMEOUT).await.ok()?.leader_id,
            };
            let members = api.members(QUERY_TIMEOUT).await.ok()?;
            let runs_on_another_members_data =
                detect_copied_data(name, status.member_id, &etcd_client.servers_by_member_id(&members)).is_some();
            Some((index, VoterResponse { leader_id, members, runs_on_another_members_data }))
        });
        let mut queries: FuturesUnordered<_> = queries.collect();
        let mut responses: BTreeMap<usize, VoterResponse> = BTreeMap::new();
        while let Some(response) = queries.next().await {
            responses.extend(response);
            if let Some(index) = find_majority_response(&responses, voters.len()) {
                return responses.remove(&index).map(|response| (index, response.members));
            }
        }
        if responses.values().all(|response| response.runs_on_another_members_data) {
            return None;
        }
    }
    etcd_client.set_member_list_lacks_majority(true);
    None
}

/// The pause before the voters are queried again for their member lists.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// How many times the voters are queried while no member list has a majority.
const MAX_MEMBER_LIST_QUERY_ATTEMPTS: usize = 3;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_url_names_its_server() {
        let index = |url: &str| Member {
            id: 1,
            name: String::new(),
            peer_urls: vec![url.to_owned()],
            client_urls: Vec::new(),
            is_learner: false,
        };
        let own = index("https://b1.main.etcd.internal:2380");
        assert_eq!(server_name_from_peer_url(&own, "main.etcd.internal").as_deref(), Some("b1"));
        assert_eq!(server_name_from_peer_url(&own, "other.etcd.internal"), None);
        assert_eq!(server_name_from_peer_url(&index("https://10.0.0.1:2380"), "main.etcd.internal"), None);
    }
}
