//! What the state remembers of a cluster's founding. The marks on the servers go with their machines, so the state has to outlive them: a cluster
//! that had a quorum is never founded again.
//!
//! The create of a cluster ends before its members start. So `Prepared` does not say that there never was a quorum. It only stays while enough
//! servers can testify to that.

use std::collections::{BTreeMap, BTreeSet};

use super::bootstrap::{self, BootstrapDecision};
use super::{k3s, quorum};

/// The attribute `founding`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// The permits were issued. Members may have used them since.
    Prepared,
    /// There never was a quorum, and new permits are needed.
    Stranded,
    /// There was a quorum, or nothing can show that there was none.
    Bootstrapped,
}

/// What a refresh concludes from the state and the servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Refreshed {
    pub phase: Phase,
    /// Whether the cluster was founded. `None` if servers that were not reached could make the difference.
    pub is_bootstrapped: Option<bool>,
    /// It was founded, all servers were reached, and none has data.
    pub lost: bool,
}

impl Phase {
    /// The refresh of an etcd cluster.
    #[must_use]
    pub fn refresh(
        self,
        token: &str,
        founders: &BTreeSet<String>,
        servers: &BTreeMap<String, bootstrap::ObservedServer>,
    ) -> Refreshed {
        let forgotten = self == Self::Prepared && may_have_had_quorum(token, founders, servers.iter());
        let founded = forgotten
            .then_some(true)
            .or_else(|| bootstrap::known(token, founders, servers));
        let again = bootstrap::decide_resumed_bootstrap(token, founders, servers, &BTreeMap::new(), false);
        let empty = |seen: &bootstrap::ObservedServer| matches!(seen, bootstrap::ObservedServer::Reached(one) if one.data.is_none() && one.unmounted.is_none());
        self.next(
            founded,
            matches!(again, BootstrapDecision::Permit(_)),
            servers.values().all(empty),
        )
    }

    /// The refresh of a k3s cluster. Any one server may have founded it.
    #[must_use]
    pub fn refresh_k3s(self, id: &str, servers: &BTreeMap<String, k3s::ObservedServer>) -> Refreshed {
        let stranded = k3s::is_stranded(servers);
        let blank = |seen: &k3s::ObservedServer| matches!(seen, k3s::ObservedServer::Reached(one) if one.id.as_deref() != Some(id));
        // The next update gives a new machine the ID. So this can't wait until all servers are reached.
        let has_permit = |seen: &k3s::ObservedServer| matches!(seen, k3s::ObservedServer::Reached(one) if one.permit);
        let is_unreached = |seen: &k3s::ObservedServer| !matches!(seen, k3s::ObservedServer::Reached(_));
        let may_be_used = stranded || (servers.values().any(is_unreached) && !servers.values().any(has_permit));
        let forgotten = self == Self::Prepared && may_be_used && servers.values().any(blank);
        let founded = forgotten.then_some(true).or_else(|| k3s::known(servers));
        let empty = |seen: &k3s::ObservedServer| matches!(seen, k3s::ObservedServer::Reached(one) if one.data == k3s::Data::Empty && one.unmounted.is_none());
        self.next(founded, stranded, servers.values().all(empty))
    }

    fn next(self, founded: Option<bool>, needs_permits: bool, no_data: bool) -> Refreshed {
        let phase = match (self, founded) {
            (Self::Bootstrapped, _) | (_, Some(true)) => Self::Bootstrapped,
            _ if needs_permits => Self::Stranded,
            (phase, None) => phase,
            (_, Some(false)) => Self::Prepared,
        };
        let is_founded = phase == Self::Bootstrapped;
        Refreshed {
            phase,
            is_bootstrapped: is_founded.then_some(true).or(founded),
            lost: is_founded && no_data,
        }
    }
}

/// Whether a quorum of the founders, who all got a permit, has data or has forgotten the cluster. A machine that was installed again may have had data.
pub fn may_have_had_quorum<'a>(
    token: &str,
    founders: &BTreeSet<String>,
    servers: impl Iterator<Item = (&'a String, &'a bootstrap::ObservedServer)>,
) -> bool {
    let may_have_voted = servers.filter(|(name, seen)| match seen {
        bootstrap::ObservedServer::Reached(one) if founders.contains(*name) => {
            // An empty token is a damaged file, which a new machine does not have.
            let remembers = one.token.as_deref() == Some(token) || one.token_damaged;
            one.data.is_some() || !(remembers || one.permit)
        }
        _ => false,
    });
    may_have_voted.count() >= quorum(founders.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use bootstrap::{Holding, ObservedServer};

    fn server(token: bool, permit: bool, data: bool) -> ObservedServer {
        ObservedServer::Reached(Holding {
            token: token.then(|| "t".to_owned()),
            permit,
            data: data.then(|| "/var/lib/etcd/main".to_owned()),
            ..Holding::default()
        })
    }

    fn refresh(phase: Phase, seen: [&ObservedServer; 3]) -> (Phase, bool) {
        let servers: BTreeMap<String, ObservedServer> = ["a", "b", "c"]
            .map(str::to_owned)
            .into_iter()
            .zip(seen.map(ObservedServer::clone))
            .collect();
        let refreshed = phase.refresh("t", &servers.keys().cloned().collect(), &servers);
        (refreshed.phase, refreshed.lost)
    }

    #[test]
    fn a_quorum_is_remembered_for_good() {
        let (member, blank) = (&server(true, false, true), &server(false, false, false));
        let gone = &ObservedServer::Unreached("gone".to_owned());
        assert_eq!(
            refresh(Phase::Prepared, [member, member, gone]),
            (Phase::Bootstrapped, false)
        );
        assert_eq!(
            refresh(Phase::Bootstrapped, [blank, blank, gone]),
            (Phase::Bootstrapped, false)
        );
        assert_eq!(refresh(Phase::Bootstrapped, [blank; 3]), (Phase::Bootstrapped, true));
    }

    #[test]
    fn new_machines_do_not_show_that_there_was_no_quorum() {
        let (blank, waiting) = (&server(false, false, false), &server(true, true, false));
        assert_eq!(refresh(Phase::Prepared, [blank; 3]), (Phase::Bootstrapped, true));
        assert_eq!(
            refresh(Phase::Prepared, [blank, blank, waiting]),
            (Phase::Bootstrapped, true)
        );
        assert_eq!(
            refresh(Phase::Prepared, [blank, waiting, waiting]),
            (Phase::Stranded, false)
        );
        assert_eq!(refresh(Phase::Stranded, [blank; 3]), (Phase::Stranded, false));
        let without_permit = &server(true, false, false);
        assert_eq!(refresh(Phase::Prepared, [without_permit; 3]), (Phase::Stranded, false));
    }

    #[test]
    fn one_new_machine_may_have_been_a_whole_k3s_cluster() {
        let server = |id: Option<&str>, permit| {
            k3s::ObservedServer::Reached(k3s::Holding {
                id: id.map(str::to_owned),
                permit,
                ..k3s::Holding::default()
            })
        };
        let refresh = |one, other| {
            let servers = BTreeMap::from([("a".to_owned(), one), ("b".to_owned(), other)]);
            Phase::Prepared.refresh_k3s("t", &servers).phase
        };
        assert_eq!(
            refresh(server(None, false), server(Some("t"), false)),
            Phase::Bootstrapped
        );
        assert_eq!(refresh(server(None, false), server(Some("t"), true)), Phase::Prepared);
        assert_eq!(
            refresh(server(Some("t"), false), server(Some("t"), false)),
            Phase::Stranded
        );
    }
}
