//! Whether another k3s server answers at a public address. The certificates of k3s' etcd are for the names of nodes; addresses in them may be several servers'.

use std::collections::{BTreeMap, BTreeSet};

use super::Decoded;
use crate::backend::k3s::observe::Observation;
use crate::core::membership::whereabouts::{Misplaced, Server};
use crate::fleet::servers::answering::Answering;
use crate::fleet::servers::connections::Connections;
use crate::fleet::servers::each::Each;

/// The servers at whose new public address another server's member answers. `places` are those of the map, with the machines that answered.
pub(super) async fn answered_by_others(
    connections: &Connections,
    decoded: &Decoded,
    moved: &BTreeSet<String>,
    places: &BTreeMap<String, Server>,
    observed: &Each<Observation>,
) -> BTreeMap<String, Vec<Misplaced>> {
    let seen = || {
        observed
            .iter()
            .filter_map(|(name, outcome)| Some((name, outcome.as_ref().ok()?)))
    };
    let authority = seen().find_map(|(_, seen)| seen.peer_authority.as_deref());
    let Some(authority_pem) = authority else {
        return BTreeMap::new();
    };
    let is_own = |name: &String| {
        let machine = places.get(name).and_then(|place| place.machine.as_ref());
        machine.is_some_and(|machine| machine.member.as_ref() == Some(name))
    };
    let answering = Answering {
        connections,
        servers: &decoded.cluster.servers,
        topology: &decoded.topology,
        authority_pem,
        names: seen()
            .filter_map(|(name, seen)| Some((seen.option("node-name")?, name.clone())))
            .collect(),
        reached: seen()
            .map(|(name, seen)| (name.clone(), seen.holding.runs && is_own(name)))
            .collect(),
    };
    answering.by_others(moved).await
}
