//! Whether another k3s server answers at a public address. The certificates of k3s' etcd are for the names of nodes; addresses in them may be several servers'.

use std::collections::BTreeMap;

use super::DecodedK3sCluster;
use crate::backend::k3s::observe::K3sServerObservation;
use crate::core::membership::server_location::LocatedServer;
use crate::fleet::servers::address_check::MemberIdentifier;
use crate::fleet::servers::connections::Connections;
use crate::fleet::servers::parallel::ResultsByServer;

/// Identifies the members that answer at an address. `places` are the servers of the map, with the machines that answered.
pub(super) fn member_identifier<'a>(
    connections: &'a Connections,
    decoded: &'a DecodedK3sCluster,
    places: &BTreeMap<String, LocatedServer>,
    observed: &'a ResultsByServer<K3sServerObservation>,
) -> Option<MemberIdentifier<'a>> {
    let seen = || {
        observed
            .iter()
            .filter_map(|(name, outcome)| Some((name, outcome.as_ref().ok()?)))
    };
    let peer_ca_pem = seen().find_map(|(_, seen)| seen.peer_ca_pem.as_deref())?;
    let is_own = |name: &String| {
        let machine = places.get(name).and_then(|place| place.machine.as_ref());
        machine.is_some_and(|machine| machine.member_name.as_ref() == Some(name))
    };
    Some(MemberIdentifier {
        connections,
        servers: &decoded.cluster.servers,
        topology: &decoded.topology,
        peer_ca_pem,
        servers_by_certificate_name: seen()
            .filter_map(|(name, seen)| Some((seen.k3s_option("node-name")?, name.clone())))
            .collect(),
        is_running_by_reachable_server: seen()
            .map(|(name, seen)| (name.clone(), seen.contents.is_running && is_own(name)))
            .collect(),
    })
}
