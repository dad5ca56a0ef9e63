//! Observes whether a running member listens on an address that its machine has lost.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::timeout;

use super::address_changes::AddressChanges;
use super::reachability::PeerDialer;
use crate::backend::etcd::member::observation::ObservedMemberServer;
use crate::backend::etcd::member::observe::{ObserveOptions, observe};
use crate::core::membership::member::MemberServiceState;
use crate::core::membership::member::lost_address::ListenAddresses;
use crate::core::topology::Topology;
use crate::etcd::layout::Layout;
use crate::fleet::servers::parallel::run_on_each_server;
use crate::host::{Host, RunError};

/// How long a peer's server may take to respond. Its member may be starting, which an observation waits for.
const PEER_TIMEOUT: Duration = Duration::from_secs(15);

/// Whether the member on `server` runs, and listens on a lost address. The machine is queried only if the member is to
/// listen on another address.
pub(crate) async fn listens_on_lost_address(
    host: &Host,
    topology: &Topology,
    server: &str,
    observed: &ObservedMemberServer,
) -> Result<bool, RunError> {
    let (Some(installed), Ok((_, server))) = (observed.configured_listen_address(), topology.find_server(server))
    else {
        return Ok(false);
    };
    let addresses = ListenAddresses { installed, desired: server.peer_listen_address().ip() };
    Ok(observed.service.state == MemberServiceState::Running
        && addresses.may_be_lost()
        && addresses.is_lost(&host.interface_addresses().await?))
}

impl PeerDialer<'_> {
    /// The moved peers that still listen on a lost address. No member can dial them until their own restart.
    pub(crate) async fn peers_on_lost_addresses(&self, layout: &Layout, changes: &AddressChanges) -> BTreeSet<String> {
        let mut moved = self.member.cluster.servers.clone();
        moved.retain(|name, _| changes.new_peer_endpoints.contains_key(name));
        let results = run_on_each_server(self.connections, &moved, PEER_TIMEOUT, |name, host| async move {
            let query = Box::pin(async {
                let observed = observe(&host, self.member, layout, ObserveOptions::default()).await?;
                listens_on_lost_address(&host, self.topology, name, &observed).await
            });
            timeout(PEER_TIMEOUT, query).await.unwrap_or(Ok(false))
        });
        results.await.into_iter().filter(|(_, is_lost)| matches!(is_lost, Ok(true))).map(|(name, _)| name).collect()
    }
}
