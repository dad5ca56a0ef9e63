//! Checks that each server's addresses lead to the right machine, before anything is written on any server. A name
//! belongs to the machine that holds its member: if an address leads to another machine, every view with that address
//! is wrong.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;

use crate::membership::cluster_token::ClusterTokenBuf;

/// A configured server, with the machine that responded at its address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerWithObservedMachine {
    pub network: String,
    pub private_address: IpAddr,
    pub public_address: Option<IpAddr>,
    /// Whether the server is new in `servers`, or its location there has changed.
    pub is_new_or_moved: bool,
    /// The machine that responded at the server's address; `None` if none did.
    pub responding_machine: Option<MachineIdentity>,
}

impl ServerWithObservedMachine {
    /// Whether `machine` is known to be the one that responded for this server.
    fn is_on(&self, machine: &MachineIdentity) -> bool {
        let responder = self.responding_machine.as_ref();
        machine.system_id.is_some() && responder.is_some_and(|responder| responder.system_id == machine.system_id)
    }

    fn has_interface(&self, address: IpAddr) -> bool {
        let machine = self.responding_machine.as_ref();
        machine.is_some_and(|machine| machine.interface_addresses.contains(&address.to_canonical()))
    }

    fn is_configured_with(&self, address: IpAddr) -> bool {
        let mut addresses = self.public_address.into_iter().chain([self.private_address]);
        addresses.any(|configured| configured.to_canonical() == address.to_canonical())
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MachineIdentity {
    /// An ID that is unique among running machines. `None` if it could not be read.
    pub system_id: Option<String>,
    /// The name of this cluster's member whose files are on the machine, if any.
    pub installed_member_name: Option<String>,
    /// The token on the machine, if it belongs to another cluster of the same name.
    pub other_cluster_token: Option<ClusterTokenBuf>,
    /// The addresses on the machine's interfaces; empty if they could not be read.
    pub interface_addresses: BTreeSet<IpAddr>,
}

/// Why the machine that responded for a server is not the right one, or an address is not that server's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WrongMachineError {
    /// The machine holds the member of the named other server.
    HoldsOtherServersMember(String),
    /// The machine is a copy of the named server's machine: both hold that server's member.
    CloneOfOtherServersMachine(String),
    /// The machine belongs to another cluster of the same name.
    BelongsToOtherCluster(ClusterTokenBuf),
    /// One machine responds both for this server and for the named other one.
    SameMachineAsOtherServer(String),
    /// The machine does not have the private address, and the machine of another server does.
    PrivateAddressOnOtherServer(IpAddr, String),
    /// The machine does not have the public address, and the machine of another server does.
    PublicAddressOnOtherServer(IpAddr, String),
    /// The member of the named other server responds at this server's public address.
    OtherMemberAtPublicAddress(IpAddr, String),
}

#[cfg(test)]
impl WrongMachineError {
    /// A stable identifier for this kind of error.
    pub(crate) fn code(&self) -> &'static str {
        match self {
            Self::HoldsOtherServersMember(_) => "other-member",
            Self::CloneOfOtherServersMachine(_) => "copy-of-another",
            Self::BelongsToOtherCluster(_) => "other-cluster",
            Self::SameMachineAsOtherServer(_) => "same-machine",
            Self::PrivateAddressOnOtherServer(..) => "private-address-of-another",
            Self::PublicAddressOnOtherServer(..) => "public-address-of-another",
            Self::OtherMemberAtPublicAddress(..) => "answered-by-another",
        }
    }
}

impl fmt::Display for WrongMachineError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::HoldsOtherServersMember(name) => write!(f, "leads to the machine that holds the member {name}"),
            Self::CloneOfOtherServersMachine(name) => {
                write!(f, "leads to a copy of the machine of {name}: both hold the member {name}")
            }
            Self::BelongsToOtherCluster(token) => {
                write!(f, "leads to a machine of a different cluster of the same name, whose token is {token:?}")
            }
            Self::SameMachineAsOtherServer(other) => write!(f, "leads to the same machine as the server {other}"),
            Self::PrivateAddressOnOtherServer(address, other) => write!(
                f,
                "has the private_address {address}, which is on an interface of {other} and not on its own machine"
            ),
            Self::PublicAddressOnOtherServer(address, other) => write!(
                f,
                "has the public_address {address}, which is on an interface of {other} and not on its own machine"
            ),
            Self::OtherMemberAtPublicAddress(address, other) => {
                write!(f, "has the public_address {address}, at which the member of {other} answers")
            }
        }
    }
}

/// The servers whose addresses lead to the wrong machine, each with its errors. Servers that did not respond are not
/// checked.
pub(crate) fn find_wrong_machine_errors(
    servers: &BTreeMap<String, ServerWithObservedMachine>,
) -> BTreeMap<String, Vec<WrongMachineError>> {
    let errors_by_server = servers.iter().map(|(name, server)| {
        let errors =
            server.responding_machine.as_ref().map(|machine| errors_for_server(name, server, machine, servers));
        (name.clone(), errors.unwrap_or_default())
    });
    errors_by_server.filter(|(_, errors)| !errors.is_empty()).collect()
}

fn errors_for_server(
    name: &str,
    server: &ServerWithObservedMachine,
    machine: &MachineIdentity,
    servers: &BTreeMap<String, ServerWithObservedMachine>,
) -> Vec<WrongMachineError> {
    let mut errors = Vec::new();
    if let Some(member) = machine.installed_member_name.as_ref().filter(|member| *member != name) {
        // If that server has moved too, either machine may be the original.
        let original = servers.get(member).filter(|original| !original.is_new_or_moved);
        let original = original.and_then(|original| original.responding_machine.as_ref());
        let is_copy = original.is_some_and(|original| {
            original.installed_member_name == machine.installed_member_name && original.system_id != machine.system_id
        });
        errors.push(if is_copy {
            WrongMachineError::CloneOfOtherServersMachine(member.clone())
        } else {
            WrongMachineError::HoldsOtherServersMember(member.clone())
        });
    }
    if let Some(token) = &machine.other_cluster_token
        && server.is_new_or_moved
    {
        errors.push(WrongMachineError::BelongsToOtherCluster(token.clone()));
    }

    let others = || servers.iter().filter(|(other_name, _)| *other_name != name);
    for (other_name, other) in others() {
        if other.is_on(machine) {
            errors.push(WrongMachineError::SameMachineAsOtherServer(other_name.clone()));
        }
    }
    if machine.interface_addresses.is_empty() {
        return errors;
    }

    // Several networks may have the same private addresses.
    let private = server.private_address;
    if !server.has_interface(private)
        && let Some((owner, _)) =
            others().find(|(_, other)| other.network == server.network && other.has_interface(private))
    {
        errors.push(WrongMachineError::PrivateAddressOnOtherServer(private, owner.clone()));
    }
    // A server that is itself configured with the address forwards connections to the servers behind it.
    if let Some(public) = server.public_address
        && !server.has_interface(public)
        && let Some((owner, _)) =
            others().find(|(_, other)| other.has_interface(public) && !other.is_configured_with(public))
    {
        errors.push(WrongMachineError::PublicAddressOnOtherServer(public, owner.clone()));
    }
    errors
}

/// The name of the configured server that is on this machine, by its system ID; `None` if there is none.
pub(crate) fn server_on_same_machine<'s>(
    machine: &MachineIdentity,
    servers: &'s BTreeMap<String, ServerWithObservedMachine>,
) -> Option<&'s str> {
    let (name, _) = servers.iter().find(|(_, server)| server.is_on(machine))?;
    Some(name)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    /// A server whose machine has the system ID `system`, and holds the files of `member`.
    fn server(
        network: &str,
        private: &str,
        public: &str,
        system: &str,
        member: &str,
        addresses: &[&str],
    ) -> ServerWithObservedMachine {
        ServerWithObservedMachine {
            network: network.to_owned(),
            private_address: ip(private),
            public_address: Some(ip(public)),
            is_new_or_moved: true,
            responding_machine: Some(MachineIdentity {
                system_id: Some(system.to_owned()),
                installed_member_name: Some(member.to_owned()).filter(|member| !member.is_empty()),
                other_cluster_token: None,
                interface_addresses: addresses.iter().map(|address| ip(address)).collect(),
            }),
        }
    }

    fn error_codes(servers: &[(&str, ServerWithObservedMachine)]) -> Vec<(String, Vec<&'static str>)> {
        let servers = servers.iter().map(|(name, server)| ((*name).to_owned(), server.clone())).collect();
        let wrong = find_wrong_machine_errors(&servers).into_iter();
        wrong.map(|(name, wrong)| (name, wrong.iter().map(WrongMachineError::code).collect())).collect()
    }

    #[test]
    fn servers_on_their_own_machines_have_no_errors() {
        // Two networks with the same private addresses, public ones that a NAT has, and one that does not answer.
        let mut unidentified = server("A", "10.0.0.12", "203.0.113.12", "", "", &[]);
        unidentified.responding_machine = None;
        let right = [
            ("a1", server("A", "10.0.0.11", "203.0.113.11", "m1", "a1", &["10.0.0.11", "172.17.0.1"])),
            ("a2", unidentified),
            ("b1", server("B", "10.0.0.11", "203.0.113.21", "m3", "", &["10.0.0.11", "172.17.0.1"])),
        ];
        assert_eq!(error_codes(&right), []);
    }

    #[test]
    fn servers_that_swapped_machines_are_both_reported() {
        let swapped = [
            ("a1", server("A", "10.0.0.11", "203.0.113.21", "m2", "b1", &["10.0.0.11"])),
            ("b1", server("B", "10.0.0.11", "203.0.113.11", "m1", "a1", &["10.0.0.11"])),
            ("c1", server("C", "10.0.0.31", "203.0.113.31", "m3", "c1", &["10.0.0.31"])),
        ];
        let named = |name: &str| (name.to_owned(), vec!["other-member"]);
        assert_eq!(error_codes(&swapped), [named("a1"), named("b1")]);
    }

    #[test]
    fn an_address_on_another_servers_interface_is_reported() {
        // The provider logs in by addresses of their own, so each machine is the right one.
        let crossed = |network: &str| {
            [
                ("a1", server("A", "10.0.0.12", "203.0.113.12", "m1", "a1", &["10.0.0.11", "203.0.113.11"])),
                ("a2", server(network, "10.0.0.11", "203.0.113.11", "m2", "a2", &["10.0.0.12", "203.0.113.12"])),
            ]
        };
        let both = ["private-address-of-another", "public-address-of-another"];
        let named = |name: &str, codes: &[&'static str]| (name.to_owned(), codes.to_vec());
        assert_eq!(error_codes(&crossed("A")), [named("a1", &both), named("a2", &both)]);
        // Another network may have the same private addresses.
        assert_eq!(error_codes(&crossed("B")), [named("a1", &both[1..]), named("a2", &both[1..])]);
    }

    #[test]
    fn a_server_may_forward_connections_to_one_behind_it() {
        let behind = [
            ("a1", server("A", "10.0.0.11", "203.0.113.11", "m1", "a1", &["10.0.0.11", "203.0.113.11"])),
            ("a2", server("A", "10.0.0.12", "203.0.113.11", "m2", "a2", &["10.0.0.12"])),
        ];
        assert_eq!(error_codes(&behind), []);
    }

    #[test]
    fn one_machine_under_two_names_and_one_of_another_cluster_are_refused() {
        let mut twice = [
            ("a1", server("A", "10.0.0.11", "203.0.113.11", "m1", "", &["10.0.0.11", "10.0.0.12"])),
            ("a2", server("A", "10.0.0.12", "203.0.113.12", "m1", "", &["10.0.0.11", "10.0.0.12"])),
        ];
        let named = |name: &str, code| (name.to_owned(), vec![code]);
        assert_eq!(error_codes(&twice), [named("a1", "same-machine"), named("a2", "same-machine")]);
        if let Some(machine) = &mut twice[1].1.responding_machine {
            machine.system_id = Some("m2".to_owned());
            machine.other_cluster_token = Some("another".into());
        }
        assert_eq!(error_codes(&twice), [named("a2", "other-cluster")]);
        // For a server that has not moved, the member's own observation gives the advice.
        twice[1].1.is_new_or_moved = false;
        assert_eq!(error_codes(&twice), []);
    }

    proptest! {
        /// If names are shuffled among machines that hold members, exactly the servers that end up on another one's
        /// machine are reported.
        #[test]
        fn exactly_the_servers_on_a_wrong_machine_are_reported(places in Just((0usize..6).collect::<Vec<_>>()).prop_shuffle(), unidentified in 0usize..7) {
            let servers: BTreeMap<String, ServerWithObservedMachine> = places
                .iter()
                .enumerate()
                .map(|(name, place)| {
                    let address = format!("10.0.0.{place}");
                    let mut server = server("A", &address, &address, &format!("m{place}"), &format!("s{place}"), &[&address]);
                    server.responding_machine = server.responding_machine.filter(|_| name != unidentified);
                    (format!("s{name}"), server)
                })
                .collect();
            let wrong: BTreeSet<String> = find_wrong_machine_errors(&servers).into_keys().collect();
            let expected = places.iter().enumerate().filter(|(name, place)| name != *place && *name != unidentified);
            prop_assert_eq!(wrong, expected.map(|(name, _)| format!("s{name}")).collect::<BTreeSet<_>>());
        }
    }
}
