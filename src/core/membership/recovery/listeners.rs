//! Which listeners of the new cluster's first member move to its server's configured private address.
//!
//! That member starts before its own update, with the configuration file that it has. etcd can't start with an address
//! that the machine has lost. The file says which addresses those are, since the state may have the new one already.

use std::collections::BTreeSet;
use std::net::IpAddr;

/// The addresses of the server on which the new cluster begins.
#[derive(Clone, Debug)]
pub struct FirstServerAddresses {
    /// The addresses on which the member's configuration file has it listen.
    pub listeners: BTreeSet<IpAddr>,
    /// The addresses of the machine's interfaces. Empty if they are unknown.
    pub interfaces: BTreeSet<IpAddr>,
    /// The private address in the state. `None` for a server that the state lacks.
    pub stored: Option<IpAddr>,
    pub configured: IpAddr,
}

impl FirstServerAddresses {
    /// The listeners' addresses to replace with the configured one.
    #[must_use]
    pub fn listeners_to_move(&self) -> BTreeSet<IpAddr> {
        let is_missing = |address| !self.interfaces.is_empty() && !self.interfaces.contains(&address);
        if is_missing(self.configured) {
            return BTreeSet::new();
        }
        let listeners = self.listeners.iter().copied();
        listeners
            .filter(|&address| !address.is_unspecified() && !address.is_loopback() && address != self.configured)
            // The peers dial the configured address, even if the machine still has the stored one.
            .filter(|&address| is_missing(address) || Some(address) == self.stored)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses(hosts: &[u8]) -> BTreeSet<IpAddr> {
        hosts.iter().map(|&host| IpAddr::from([192, 0, 2, host])).collect()
    }

    #[test]
    fn lost_and_replaced_addresses_move_to_one_that_the_machine_has() {
        let cases = [
            ("a new address", &[1][..], &[2][..], 1, &[1][..]),
            ("the state has it already", &[1], &[2], 2, &[1]),
            ("the machine has both", &[1], &[1, 2], 1, &[1]),
            ("the interfaces are unknown", &[1, 3], &[], 1, &[1]),
            ("a listener of the user's", &[1, 3], &[2, 3], 1, &[1]),
            ("the address is another machine's", &[1], &[1], 1, &[]),
            ("nothing changes", &[2], &[2], 2, &[]),
        ];
        for (case, listeners, interfaces, stored, moved) in cases {
            let mut listeners = addresses(listeners);
            listeners.extend([IpAddr::from([0, 0, 0, 0]), IpAddr::from([127, 0, 0, 2])]);
            let server = FirstServerAddresses {
                listeners,
                interfaces: addresses(interfaces),
                stored: Some([192, 0, 2, stored].into()),
                configured: [192, 0, 2, 2].into(),
            };
            assert_eq!(server.listeners_to_move(), addresses(moved), "{case}");
        }
    }
}
