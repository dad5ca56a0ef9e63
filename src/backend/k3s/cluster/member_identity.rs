//! Detects whether a different k3s server responds at a public address. Members are identified by the node names in
//! their certificates, since several servers may share an address in them.

use std::collections::BTreeMap;

use super::DecodedK3sCluster;
use crate::backend::k3s::observe::K3sServerObservation;
use crate::core::membership::server_location::ServerWithObservedMachine;
use crate::fleet::servers::connections::Connections;
use crate::fleet::servers::parallel::ResultsByServer;
use crate::fleet::servers::public_address_check::MemberIdentityProbe;

/// Returns the probe that identifies which member responds at an address, or `None` if no server has the peer CA.
/// `places` are the cluster's servers with the machines that were reached.
pub(super) fn member_identity_probe<'a>(
    connections: &'a Connections,
    decoded: &'a DecodedK3sCluster,
    places: &BTreeMap<String, ServerWithObservedMachine>,
    observed: &'a ResultsByServer<K3sServerObservation>,
) -> Option<MemberIdentityProbe<'a>> {
    let seen = || {
        observed
            .iter()
            .filter_map(|(name, outcome)| Some((name, outcome.as_ref().ok()?)))
    };
    let peer_ca_pem = seen().find_map(|(_, seen)| seen.peer_ca_pem.as_deref())?;
    let is_own = |name: &String| {
        let machine = places.get(name).and_then(|place| place.responding_machine.as_ref());
        machine.is_some_and(|machine| machine.installed_member_name.as_ref() == Some(name))
    };
    Some(MemberIdentityProbe {
        connections,
        desired_servers: &decoded.cluster.servers,
        topology: &decoded.topology,
        peer_ca_pem,
        servers_by_certificate_name: seen()
            .filter_map(|(name, seen)| Some((seen.k3s_option("node-name")?, name.clone())))
            .collect(),
        member_runs_by_reachable_server: seen()
            .map(|(name, seen)| (name.clone(), seen.k3s_state.is_running && is_own(name)))
            .collect(),
    })
}
