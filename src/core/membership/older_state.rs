//! Whether a state is older than its cluster, as after a backup of the state was restored.
//!
//! A killed apply also leaves the servers ahead of the state, and has to converge. So only facts count that no such apply leaves.

use std::collections::{BTreeMap, BTreeSet};

use super::member_list::MemberList;

/// The token and the trusted CAs of a server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Shown {
    pub token: Option<String>,
    /// The CAs for peers and those for clients. Each set is empty if its file is missing or unreadable, or all in it have expired.
    pub trusted_cas: [BTreeSet<String>; 2],
}

/// The tokens and CAs of state and configuration.
#[derive(Clone, Debug, Default)]
pub struct Known {
    pub tokens: BTreeSet<String>,
    pub cas: BTreeSet<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Evidence {
    /// These servers share a token that is not known.
    Token(Vec<String>),
    /// These servers trust only CAs that are not known.
    UnknownCas(Vec<String>),
}

/// `servers` has those that were reached. One server that agrees with the state makes the others' differences drift.
pub fn evidence(known: &Known, servers: &BTreeMap<String, Shown>) -> Option<Evidence> {
    let names = |has: &dyn Fn(&Shown) -> bool| -> Vec<String> {
        let having = servers.iter().filter(|(_, shown)| has(shown));
        having.map(|(name, _)| name.clone()).collect()
    };
    let tokens: BTreeSet<&String> = servers.values().filter_map(|shown| shown.token.as_ref()).collect();
    if tokens.len() == 1 && tokens.iter().all(|token| !known.tokens.contains(*token)) {
        return Some(Evidence::Token(names(&|shown| shown.token.is_some())));
    }
    (0..2).find_map(|kind| {
        let trusting = names(&|shown| !shown.trusted_cas[kind].is_empty());
        let is_unknown = servers
            .values()
            .all(|shown| shown.trusted_cas[kind].is_disjoint(&known.cas));
        (is_unknown && !trusting.is_empty() && !known.cas.is_empty()).then_some(Evidence::UnknownCas(trusting))
    })
}

/// Whether the name of a server that neither state nor configuration has stays in the hosts files. Without a member list it may be a voter's.
pub fn keeps_name(server: &str, list: Option<&MemberList>) -> bool {
    list.is_none_or(|list| {
        list.entries
            .iter()
            .any(|one| one.voter && one.started && one.server.as_deref() == Some(server))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each server as its token and its CAs, a letter each, or `-` for none.
    fn evidence_kind(servers: &str) -> Option<&'static str> {
        let set = |letters: &str| {
            letters
                .chars()
                .filter(|one| *one != '-')
                .map(String::from)
                .collect::<BTreeSet<_>>()
        };
        let shown = |text: &str| Shown {
            token: set(&text[..1]).pop_first(),
            trusted_cas: [set(&text[1..]), set(&text[1..])],
        };
        let known = Known {
            tokens: set("t"),
            cas: set("A"),
        };
        let servers = (0..)
            .zip(servers.split(' '))
            .map(|(at, text): (u8, _)| (at.to_string(), shown(text)));
        evidence(&known, &servers.collect()).map(|evidence| match evidence {
            Evidence::Token(_) => "token",
            Evidence::UnknownCas(_) => "CAs",
        })
    }

    #[test]
    fn one_server_that_agrees_with_the_state_is_enough() {
        for (servers, wanted) in [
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
            assert_eq!(evidence_kind(servers), wanted, "{servers}");
        }
    }
}
