//! Which networks a cluster can lose and still have a quorum.

use std::collections::BTreeMap;
use std::fmt;

use super::names::NetworkName;

/// How many of `voters` voting members must agree: more than half.
#[must_use]
pub fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}

/// The losses of servers and of whole networks that a cluster tolerates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailureDomains {
    pub voters: usize,
    /// How many voters form a quorum.
    pub quorum_size: usize,
    /// How many servers may be lost, whichever they are.
    pub tolerated_server_failures: usize,
    /// The networks that may be lost, one at a time, with a quorum left.
    pub networks_whose_loss_keeps_quorum: Vec<NetworkName>,
    /// The networks without which there is no quorum.
    pub networks_needed_for_quorum: Vec<NetworkName>,
    pub warnings: Vec<FailureDomainWarning>,
}

/// A warning about a layout of servers that works, but tolerates fewer failures than it seems to.
#[derive(Debug, Clone, PartialEq, Eq, strum::IntoStaticStr)]
pub enum FailureDomainWarning {
    /// An even number of voters tolerates no more failures than one fewer would.
    #[strum(serialize = "layout-even-voters")]
    EvenVoters { voters: usize },
    /// The cluster has several networks, but loses its quorum if this one fails.
    #[strum(serialize = "layout-critical-network")]
    NetworkLossBreaksQuorum {
        network: NetworkName,
        /// How many voters are in the critical network.
        voters_in_network: usize,
        voters: usize,
    },
    /// Members of different networks reach each other through so few relays that losing those loses the quorum.
    #[strum(serialize = "layout-few-relays")]
    TooFewSshRelays {
        /// How many servers accept SSH links.
        relays: usize,
        /// How many servers may fail with a quorum left.
        tolerated_server_failures: usize,
    },
}

impl fmt::Display for FailureDomainWarning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::EvenVoters { voters } => write!(
                f,
                "{voters} voting members tolerate no more failures than {} would, because {} of them must agree. The extra member is only one more thing \
                 that can fail. Use an odd number of members",
                voters - 1,
                quorum(*voters)
            ),
            Self::NetworkLossBreaksQuorum { network, voters_in_network, voters } => write!(
                f,
                "the network {network:?} holds {voters_in_network} of {voters} voting members. If that network is cut off, the remaining members lose quorum. Spread \
                 the servers so that no network holds half of the members or more",
                network = network.as_str()
            ),
            Self::TooFewSshRelays { relays, tolerated_server_failures } => write!(
                f,
                "only {relays} of the servers can be reached from other networks, and outbound_only servers depend on them as relays for their SSH \
                 links. So the cluster tolerates the loss of only {tolerated_server_failures} servers. Add a server with a public_address"
            ),
        }
    }
}

/// The properties of a voting member that determine which failures the cluster tolerates.
#[derive(Debug, Clone)]
pub struct VoterPlacement {
    pub network: NetworkName,
    /// Whether other networks reach the voter only through SSH links, which need a relay that is not `outbound_only`.
    pub outbound_only: bool,
}

/// The size of the largest group among these voters that reach each other without any other server.
fn largest_connected_group<'a>(voters: impl Iterator<Item = &'a VoterPlacement>) -> usize {
    let mut by_network: BTreeMap<&NetworkName, usize> = BTreeMap::new();
    let mut relays = 0;
    for voter in voters {
        *by_network.entry(&voter.network).or_default() += 1;
        relays += usize::from(!voter.outbound_only);
    }
    match relays {
        0 => by_network.into_values().max().unwrap_or_default(),
        _ => by_network.into_values().sum(),
    }
}

impl FailureDomains {
    /// Computes the losses that a cluster with these voters tolerates.
    pub fn new(voters: impl IntoIterator<Item = VoterPlacement>) -> Self {
        let placements: Vec<VoterPlacement> = voters.into_iter().collect();
        let mut by_network: BTreeMap<&NetworkName, usize> = BTreeMap::new();
        for voter in &placements {
            *by_network.entry(&voter.network).or_default() += 1;
        }
        let voters = placements.len();
        let quorum_size = quorum(voters);
        let mut warnings = Vec::new();
        if voters > 0 && voters.is_multiple_of(2) {
            warnings.push(FailureDomainWarning::EvenVoters { voters });
        }

        let has_several_networks = by_network.len() > 1;
        let mut networks_whose_loss_keeps_quorum = Vec::new();
        let mut networks_needed_for_quorum = Vec::new();
        for (network, voters_in_network) in by_network {
            if largest_connected_group(placements.iter().filter(|voter| voter.network != *network)) >= quorum_size {
                networks_whose_loss_keeps_quorum.push(network.clone());
                continue;
            }
            // Too few relays have their own warning.
            if has_several_networks && voters - voters_in_network < quorum_size {
                warnings.push(FailureDomainWarning::NetworkLossBreaksQuorum {
                    network: network.clone(),
                    voters_in_network,
                    voters,
                });
            }
            networks_needed_for_quorum.push(network.clone());
        }

        // In the worst case all relays are lost first, and then servers of the largest network.
        let relays = placements.iter().filter(|voter| !voter.outbound_only).count();
        let group_without_relays = largest_connected_group(placements.iter().filter(|voter| voter.outbound_only));
        let tolerated_by_links = match relays {
            0 => usize::MAX,
            _ => (relays - 1).max((group_without_relays + relays).saturating_sub(quorum_size)),
        };
        let tolerated_server_failures = voters.saturating_sub(quorum_size).min(tolerated_by_links);
        if tolerated_server_failures < voters.saturating_sub(quorum_size) {
            warnings.push(FailureDomainWarning::TooFewSshRelays { relays, tolerated_server_failures });
        }
        Self {
            voters,
            quorum_size,
            tolerated_server_failures,
            networks_whose_loss_keeps_quorum,
            networks_needed_for_quorum,
            warnings,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failure_domains_from_spec(layout: &str) -> FailureDomains {
        // A server in capitals can be reached only through links.
        FailureDomains::new(layout.chars().map(|c| VoterPlacement {
            network: NetworkName::parse(&c.to_lowercase().to_string()).unwrap(),
            outbound_only: c.is_uppercase(),
        }))
    }

    #[test]
    fn quorum_is_more_than_half() {
        assert_eq!((1..=7).map(quorum).collect::<Vec<_>>(), [1, 2, 2, 3, 3, 4, 4]);
    }

    #[test]
    fn three_networks_of_one_voter_each_can_lose_any_network() {
        let d = failure_domains_from_spec("abc");
        assert_eq!((d.networks_whose_loss_keeps_quorum.len(), d.networks_needed_for_quorum.len()), (3, 0));
        assert!(d.warnings.is_empty());
    }

    #[test]
    fn a_network_with_the_majority_is_critical_and_reported_once() {
        let d = failure_domains_from_spec("aab");
        assert_eq!(d.networks_needed_for_quorum, [NetworkName::parse("a").unwrap()]);
        assert_eq!(d.warnings.len(), 1);
        assert!(d.warnings[0].to_string().contains("\"a\" holds 2 of 3"));
    }

    #[test]
    fn a_network_with_half_is_critical_and_even_voters_are_reported() {
        let d = failure_domains_from_spec("aabb");
        assert_eq!(d.networks_needed_for_quorum.len(), 2);
        assert_eq!(d.warnings.len(), 3);
    }

    #[test]
    fn two_outbound_only_networks_depend_on_their_only_relay() {
        let one = failure_domains_from_spec("aBC");
        assert_eq!((one.tolerated_server_failures, one.networks_needed_for_quorum.len()), (0, 1));
        assert!(one.warnings.iter().any(|warning| warning.to_string().contains("only 1 of the servers")));
        let two = failure_domains_from_spec("abCDE");
        assert_eq!((two.tolerated_server_failures, two.networks_needed_for_quorum.len()), (1, 0));
        // The others of one network do without relays.
        assert_eq!(failure_domains_from_spec("aBBBB").tolerated_server_failures, 2);
        assert_eq!(failure_domains_from_spec("abC").tolerated_server_failures, 1);
        assert!(failure_domains_from_spec("abC").warnings.is_empty());
    }

    #[test]
    fn a_single_network_causes_no_warning() {
        assert!(failure_domains_from_spec("aaa").warnings.is_empty());
        assert_eq!(failure_domains_from_spec("aaa").networks_needed_for_quorum.len(), 1);
        assert_eq!(failure_domains_from_spec("").voters, 0);
    }
}
