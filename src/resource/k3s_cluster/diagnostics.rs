//! What a k3s cluster says about its servers.

use std::collections::BTreeMap;

use crate::membership::k3s::K3sRefusal;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::path::Path;
use crate::shared::k3s::model::K3sClusterModel;
use crate::shared::k3s::observe;
use crate::shared::members::complaints::Kind;
use crate::shared::ownership::former;
use crate::shared::servers::each::Each;

/// Says where data of a former k3s lies, before an empty cluster is founded.
pub(super) fn set_aside(cluster: &str, observed: &Each<observe::Observation>) -> Option<Diagnostic> {
    let places = observed.iter().filter_map(|(server, outcome)| {
        let aside = &outcome.as_ref().ok()?.aside;
        (!aside.is_empty()).then(|| (server.clone(), aside.clone()))
    });
    former::set_aside(Kind::K3s, cluster, &places.collect())
}

/// One error for each server that is in the way.
pub(super) fn refusals_of(cluster: &K3sClusterModel, refusals: &BTreeMap<String, K3sRefusal>) -> Diagnostics {
    let name = &cluster.name;
    let is_there = |refusal: &K3sRefusal| matches!(refusal, K3sRefusal::OtherCluster { name: of, .. } if of == name);
    let mut is_there = refusals.values().any(is_there);
    let all = refusals.iter().map(|(server, refusal)| {
        let mut detail = format!("Server {server} {refusal}.\nNothing was changed on any server.");
        if std::mem::take(&mut is_there) {
            detail.push_str(&former::how_to_keep(Kind::K3s, name, &cluster.servers));
        }
        Diagnostic::error(format!("k3s cluster {name} can't be on these servers"), detail)
            .at(Path::of("servers").key(server))
    });
    all.collect()
}
