//! Makes a member reconnect to its peers after addresses have changed, without a restart.

use std::collections::{BTreeMap, BTreeSet};

use super::address_changes::peer_endpoints;
use super::apply_context::MemberApplyContext;
use super::errors::MemberApplyError;
use crate::core::topology::Endpoint;
use crate::host::hosts_file::{
    DNS_LOOKUP_FUNCTIONS, GO_HOSTS_FILE_CACHE_TIME, REPORT_HOSTS_FILE_AGE_SCRIPT, parse_hosts_file_age,
};
use crate::host::{Host, Script, ShellFragment};

/// How long the member may take to connect to its moved peers, in tenths of a second. etcd retries every 100 ms, and a
/// connection with TLS takes a few round trips.
const REDIAL_TIMEOUT_DECISECONDS: u32 = 100;
const REDIAL_SCRIPT: ShellFragment = ShellFragment::commands(include_str!("redial.sh"), &[DNS_LOOKUP_FUNCTIONS]);

impl MemberApplyContext<'_> {
    /// Closes the member's connections to addresses that no longer belong to peers, and waits until it has dialed the
    /// moved peers at their new ones. Returns a warning for each stale or missing connection.
    ///
    /// # Errors
    ///
    /// If the script can't run, or Terraform asks to stop.
    pub(super) async fn redial_peers_at_new_addresses(&self, host: &Host) -> Result<Vec<String>, MemberApplyError> {
        let look = Script::new("checking the age of the hosts file").line(REPORT_HOSTS_FILE_AGE_SCRIPT);
        let age = parse_hosts_file_age(&host.run_checked(&look).await?);
        // Until etcd reads the new file, it would connect to the old address again.
        let wait = GO_HOSTS_FILE_CACHE_TIME.saturating_sub(age);
        if self.connections.sleep_unless_stopped(wait).await.is_err() {
            return Err(MemberApplyError::Interrupted {
                member_was_started: true,
            });
        }
        let peers = peer_endpoints(&self.member.server, self.topology);
        let own = self.member.server_model();
        let list = |all: &mut dyn Iterator<Item = String>| all.collect::<Vec<_>>().join(" ");
        let previous = &self.address_changes.previous_ports_by_peer;
        let at_previous = |name: &String, place: &Endpoint| {
            let address = place.address.clone();
            let port = *previous.get(name)?;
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
        let awaited = self.address_changes.new_peer_endpoints.iter().filter(|(name, place)| {
            !previous.contains_key(*name) && !place.address.ip().is_some_and(|ip| ip.is_loopback())
        });
        let script = Script::new("dialing the peers that moved")
            .set("unit", self.layout.unit_name())
            .set("ports", list(&mut ports.iter().map(ToString::to_string)))
            .set("addresses", both(&peers))
            .set("moved", both(&self.address_changes.new_peer_endpoints))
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
        for (name, address) in &self.address_changes.new_peer_endpoints {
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
