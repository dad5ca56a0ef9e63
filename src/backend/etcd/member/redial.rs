//! Makes a member reconnect to its peers after addresses have changed, without a restart.

use std::collections::{BTreeMap, BTreeSet};

use super::apply_context::MemberApply;
use super::errors::MemberApplyError;
use super::moved_peers::peer_endpoints;
use crate::core::topology::Endpoint;
use crate::host::hosts_file::{DNS_LOOKUP_FUNCTIONS, REPORT_AGE_SCRIPT, RESOLVER_CACHE_DELAY, parse_age};
use crate::host::{Fragment, Host, Script};

/// How long the member may take to connect to its moved peers, in tenths of a second. etcd retries every 100 ms, and a
/// connection with TLS takes a few round trips.
const REDIAL_TIMEOUT_DECISECONDS: u32 = 100;
const REDIAL_SCRIPT: Fragment = Fragment::commands(include_str!("redial.sh"), &[DNS_LOOKUP_FUNCTIONS]);

impl MemberApply<'_> {
    /// Closes the member's connections to addresses that no longer belong to peers, and waits until it has dialed the
    /// moved peers at their new ones. Returns a warning for each stale or missing connection.
    ///
    /// # Errors
    ///
    /// If the script can't run, or Terraform asks to stop.
    pub(super) async fn redial_moved_peers(&self, host: &Host) -> Result<Vec<String>, MemberApplyError> {
        let look = Script::new("checking the age of the hosts file").line(REPORT_AGE_SCRIPT);
        let age = parse_age(&host.run_checked(&look).await?);
        // Until etcd reads the new file, it would connect to the old address again.
        let wait = RESOLVER_CACHE_DELAY.saturating_sub(age);
        if self.connections.sleep_unless_stopped(wait).await.is_err() {
            return Err(MemberApplyError::Interrupted { is_running: true });
        }
        let peers = peer_endpoints(&self.member.server, self.topology);
        let own = self.member.server();
        let list = |all: &mut dyn Iterator<Item = String>| all.collect::<Vec<_>>().join(" ");
        let previous = &self.address_changes.previous_peer_ports;
        let at_previous = |name: &String, place: &Endpoint| {
            let (address, port) = (place.address.clone(), *previous.get(name)?);
            Some(Endpoint { address, port })
        };
        let both = |all: &BTreeMap<String, Endpoint>| {
            let previously = all.iter().filter_map(|(name, address)| at_previous(name, address));
            let all: Vec<String> = all
                .values()
                .cloned()
                .chain(previously)
                .map(|one| one.to_string())
                .collect();
            all.join(" ")
        };
        let ports: BTreeSet<u16> = self
            .topology
            .peer_ports()
            .into_iter()
            .chain(previous.values().copied())
            .collect();
        // It is not known here on which port a peer listens whose port changes too. The script sees no connection to
        // the near end of a link.
        let awaited = self.address_changes.moved_peers.iter().filter(|(name, place)| {
            !previous.contains_key(*name) && !place.address.ip().is_some_and(|ip| ip.is_loopback())
        });
        let script = Script::new("dialing the peers that moved")
            .set("unit", self.layout.unit_name())
            .set("ports", list(&mut ports.iter().map(ToString::to_string)))
            .set("addresses", both(&peers))
            .set("moved", both(&self.address_changes.moved_peers))
            .set("awaited", list(&mut awaited.map(|(_, address)| address.to_string())))
            .set(
                "all",
                if self.address_changes.own_address_changed {
                    "yes"
                } else {
                    "no"
                },
            )
            .set("port", own.map_or(String::new(), |server| server.peer_port.to_string()))
            .set("patience", REDIAL_TIMEOUT_DECISECONDS.to_string())
            .include(REDIAL_SCRIPT);
        let output = host.run_checked(&script).await?;
        let mut left: Vec<String> = output
            .values("stale")
            .map(|far| {
                format!(
                    "the member is still connected to {far}, an address that no server of the cluster has anymore. The connection could not be closed by \
                     the provider: closing it needs `ss` of iproute2 and a kernel with INET_DIAG_DESTROY on the member's server. No action is needed. The \
                     member reconnects when that connection breaks, which can take minutes"
                )
            })
            .collect();
        let missing: Vec<&str> = output.values("missing").collect();
        for (name, address) in &self.address_changes.moved_peers {
            if missing.contains(&address.to_string().as_str()) {
                left.push(format!(
                    "the member has not reached {name} at {address}. Allow TCP from {} to that address, and check that the member on {name} is running",
                    self.member.server
                ));
            }
        }
        Ok(left)
    }
}
