//! Detects a Terraform state that is older than its cluster, as after a backup of the state was restored.
//!
//! A killed apply also leaves the servers ahead of the state, and has to converge. So only facts count that no such
//! apply leaves.

use std::collections::{BTreeMap, BTreeSet};

use crate::membership::cluster_token::ClusterTokenBuf;
use crate::membership::member_list::MemberList;

/// The token and the trusted CAs of a server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerTokenAndCas {
    pub token: Option<ClusterTokenBuf>,
    /// The CAs that the server trusts for peers, and those for clients. A set is empty if its file is missing or
    /// unreadable, or all CAs in it have expired.
    pub trusted_peer_and_client_cas: [BTreeSet<String>; 2],
}

/// The cluster tokens and CAs that the state and the configuration have.
#[derive(Clone, Debug, Default)]
pub struct TokensAndCasInStateOrConfig {
    pub tokens: BTreeSet<ClusterTokenBuf>,
    pub cas: BTreeSet<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OutdatedStateEvidence {
    /// These servers share a cluster token that neither the state nor the configuration has.
    ServersWithUnknownToken(Vec<String>),
    /// These servers trust only CAs that neither the state nor the configuration has.
    ServersWithOnlyUnknownCas(Vec<String>),
}

/// Finds evidence on the reachable `servers` that the state is older than the cluster. If one server agrees with the
/// state, the differences of the others count as drift instead.
pub fn find_outdated_state_evidence(
    expected: &TokensAndCasInStateOrConfig,
    servers: &BTreeMap<String, ServerTokenAndCas>,
) -> Option<OutdatedStateEvidence> {
    let servers_where = |predicate: &dyn Fn(&ServerTokenAndCas) -> bool| -> Vec<String> {
        let matches = servers.iter().filter(|(_, server)| predicate(server));
        matches.map(|(name, _)| name.clone()).collect()
    };
    let tokens: BTreeSet<&ClusterTokenBuf> = servers.values().filter_map(|server| server.token.as_ref()).collect();
    if tokens.len() == 1 && tokens.iter().all(|token| !expected.tokens.contains(*token)) {
        return Some(OutdatedStateEvidence::ServersWithUnknownToken(servers_where(&|server| server.token.is_some())));
    }

    // The peer CAs, and then the client CAs.
    (0..2).find_map(|kind| {
        let servers_with_cas = servers_where(&|server| !server.trusted_peer_and_client_cas[kind].is_empty());
        let is_unknown =
            servers.values().all(|server| server.trusted_peer_and_client_cas[kind].is_disjoint(&expected.cas));
        (is_unknown && !servers_with_cas.is_empty() && !expected.cas.is_empty())
            .then_some(OutdatedStateEvidence::ServersWithOnlyUnknownCas(servers_with_cas))
    })
}

/// Whether the hosts files keep the entry of a server that is in neither the state nor the configuration. The entry
/// stays if the member list has a started voter on that server, or if there is no list to show that it has none.
pub fn keeps_unknown_servers_hosts_entry(server: &str, list: Option<&MemberList>) -> bool {
    list.is_none_or(|list| {
        list.entries.iter().any(|entry| entry.is_voter && entry.has_started && entry.server.as_deref() == Some(server))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The kind of evidence that these servers give. Each is written as a letter for its token and one for each CA, or
    /// `-` for none.
    fn evidence_kind_from_spec(servers: &str) -> Option<&'static str> {
        let set = |letters: &str| letters.chars().filter(|one| *one != '-').map(String::from).collect::<BTreeSet<_>>();
        let shown = |text: &str| ServerTokenAndCas {
            token: set(&text[..1]).pop_first().map(Into::into),
            trusted_peer_and_client_cas: [set(&text[1..]), set(&text[1..])],
        };
        let known = TokensAndCasInStateOrConfig { tokens: ["t".into()].into(), cas: set("A") };
        let servers = (0..).zip(servers.split(' ')).map(|(at, text): (u8, _)| (at.to_string(), shown(text)));
        find_outdated_state_evidence(&known, &servers.collect()).map(|evidence| match evidence {
            OutdatedStateEvidence::ServersWithUnknownToken(_) => "token",
            OutdatedStateEvidence::ServersWithOnlyUnknownCas(_) => "CAs",
        })
    }

    #[test]
    fn a_state_is_not_outdated_if_one_server_agrees_with_it() {
        for (servers, desired) in [
            ("tA tA tA", None),
            ("tAB tAB tB", None),
            ("tA tB tB", None),
            ("tA uA uA", None),
            ("uA vA vA", None),
            ("- - -", None),
            ("t- t- t-", None),
            ("tB tB -", Some("CAs")),
            ("uA uA -", Some("token")),
        ] {
            assert_eq!(evidence_kind_from_spec(servers), desired, "{servers}");
        }
    }
}
