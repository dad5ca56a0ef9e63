//! Dials the running servers from one that is to join, at the addresses that k3s will use.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use super::apply_context::K3sServerApplyContext;
use crate::core::membership::k3s::join_ports::PortDial;
use crate::core::topology::DialResult;
use crate::core::topology::IpOrDnsName;
use crate::core::topology::k3s_address_translation::K3S_ETCD_CLIENT_AND_PEER_PORTS;
use crate::fleet::servers::dialing::{DialTarget, add_dial_steps, parse_dial_results};
use crate::host::{Host, Script};

/// Enough for the repeated first packet of a source that the other server has yet to admit.
const DIAL_SECONDS: u64 = 4;

impl K3sServerApplyContext<'_> {
    fn join_endpoints(&self, server: &str) -> Option<Vec<SocketAddr>> {
        let (name, machine) = self.topology.find_server(server).ok()?;
        let member = *self.member_address_translation?.member_addresses().get(name)?;
        let etcd = K3S_ETCD_CLIENT_AND_PEER_PORTS.map(|port| SocketAddr::from((member, port)));
        Some(etcd.into_iter().chain(self.join_address(server).filter(|_| !machine.outbound_only)).collect())
    }

    pub(super) async fn dial_ports(&self, host: &Host, servers: &BTreeSet<String>) -> Vec<PortDial> {
        let mut dials = Vec::new();
        let mut targets = Vec::new();
        for server in servers {
            for endpoint in self.join_endpoints(server).unwrap_or_default() {
                let port = endpoint.port();
                targets.push(DialTarget {
                    server_name: format!("{server}:{port}"),
                    address: IpOrDnsName::Ip(endpoint.ip()),
                    port,
                });
                dials.push(PortDial { from: self.server.server.clone(), to: server.clone(), port, failure: None });
            }
        }
        // Some nc stay connected until their time is up, so that an open port would look closed.
        let script = Script::new("dialing the running servers").line("command -v bash >/dev/null || exit 0");
        let output = host.run_checked(&add_dial_steps(script, &targets, DIAL_SECONDS, 1)).await;
        let results = output.map(|output| parse_dial_results(&output, DIAL_SECONDS)).unwrap_or_default();
        for (dial, target) in dials.iter_mut().zip(&targets) {
            if let Some(result @ (DialResult::Refused | DialResult::TimedOut(_) | DialResult::NoRoute)) =
                results.get(&target.server_name)
            {
                dial.failure = Some(result.to_string());
            }
        }
        dials
    }
}
