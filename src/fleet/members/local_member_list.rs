//! Queries each member for its own member list, while no leader can confirm one.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::etcd_client::EtcdClient;
use super::survey::QUERY_TIMEOUT;
use crate::core::membership::recovery::voters_without_leader::MembersOwnVoterReport;
use crate::etcd::api::{Member, MemberApi, Status};
use crate::etcd::config::READ_CONFIG_FUNCTIONS;
use crate::host::{Script, ShellFragment, server_text_sanitizing};

const LIST_VIA_PEER_PORT_SCRIPT: ShellFragment =
    ShellFragment::commands(include_str!("own_list.sh"), &[READ_CONFIG_FUNCTIONS]);

pub(crate) struct LocalMemberList {
    pub membership_report: MembersOwnVoterReport,
    /// The peer port of each voter in the member's list, by server.
    pub voter_peer_ports: BTreeMap<String, u16>,
}

/// Queries the member on `server` for its own member list. `responses` has the members that serve clients; any
/// other is queried at its peer port. `None` if it gives no list.
pub(crate) async fn query_local_member_list(
    etcd_client: &EtcdClient<'_>,
    server: &str,
    responses: &[(String, MemberApi, Status)],
) -> Option<LocalMemberList> {
    let without_list =
        |membership_report| Some(LocalMemberList { membership_report, voter_peer_ports: BTreeMap::new() });
    let members = match responses.iter().find(|(name, ..)| name == server) {
        Some((.., status)) if status.is_learner => return without_list(MembersOwnVoterReport::IsLearner),
        Some((_, api, _)) => api.members(QUERY_TIMEOUT).await.ok()?,
        None => query_members_at_peer_port(etcd_client, server).await?,
    };
    // Client URLs come through the log. Until then, the list is the member's `initial-cluster`, which shows no learner.
    if members.iter().all(|member| member.client_urls.is_empty()) {
        return without_list(MembersOwnVoterReport::NoLogEntryApplied);
    }
    let names = etcd_client.servers_by_member_id(&members);
    let mut voter_peer_ports = BTreeMap::new();
    for member in &members {
        let name = names.get(&member.id).or(member.has_started().then_some(&member.name));
        let name = name.cloned().unwrap_or_else(|| format!("{:x}", member.id));
        if !member.is_learner {
            let port = member.peer_urls.iter().find_map(|url| url.rsplit_once(':')?.1.parse().ok());
            voter_peer_ports.insert(name, port.unwrap_or_default());
        } else if name == server {
            return without_list(MembersOwnVoterReport::IsLearner);
        }
    }
    let membership_report = MembersOwnVoterReport::Voters(voter_peer_ports.keys().cloned().collect());
    (!voter_peer_ports.is_empty()).then_some(LocalMemberList { membership_report, voter_peer_ports })
}

/// Fetches a member's list from its peer port. A member that has had no leader since its start serves no clients, but
/// it responds to its peers.
pub(super) async fn query_members_at_peer_port(etcd_client: &EtcdClient<'_>, server: &str) -> Option<Vec<Member>> {
    #[derive(Default, Deserialize)]
    #[serde(default, rename_all = "camelCase")]
    struct MemberJson {
        id: u64,
        name: String,
        #[serde(rename = "peerURLs")]
        peer_urls: Vec<String>,
        #[serde(rename = "clientURLs")]
        client_urls: Vec<String>,
        is_learner: bool,
    }
    let script = Script::new("asking the member for its own member list").with_fixed_timeout(QUERY_TIMEOUT * 2);
    let script = script.set("cluster", &etcd_client.cluster.name).include(LIST_VIA_PEER_PORT_SCRIPT);
    let output = etcd_client.connect_to_server(server, QUERY_TIMEOUT).await.ok()?.run_checked(&script).await.ok()?;
    let listed: Vec<MemberJson> = serde_json::from_str(output.multiline_value("members")?).ok()?;
    let members = listed.into_iter().map(|member| Member {
        id: member.id,
        name: server_text_sanitizing::sanitize_name(&member.name),
        peer_urls: member.peer_urls,
        client_urls: member.client_urls,
        is_learner: member.is_learner,
    });
    Some(members.collect())
}
