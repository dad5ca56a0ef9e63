//! Compares the token and the CAs of a plan with those that the refresh has found on the servers.

use std::collections::BTreeSet;

use crate::backend::etcd::cluster::observation::authorities_in;
use crate::blocks::ownership::older_state::OlderState;
use crate::config::model::cluster::Authorities;
use crate::config::model::preflight::fresh;
use crate::config::schema::cluster::CLUSTER;
use crate::core::membership::older_state::{Evidence, Known, evidence};
use crate::fleet::servers::connections::Connections;
use crate::plugin::diagnostics::Diagnostic;
use crate::plugin::value::{Value, from_value};

fn authorities(block: &Value) -> BTreeSet<String> {
    let both = from_value::<Authorities>(&block.get(CLUSTER.certificate_authorities()).unknown_as_null());
    both.map_or_else(
        |_| BTreeSet::new(),
        |both| &authorities_in(both.peer.trusted()) | &authorities_in(both.client.trusted()),
    )
}

pub(super) fn check_plan(connections: &Connections, prior: &Value, planned: &Value) -> Option<Diagnostic> {
    let session = connections.session(prior.known(CLUSTER.token())?);
    // The refresh has looked at the previous address of a server that moves.
    let (mut shown, moved) = (session.seen.shown(), fresh(prior, planned).unwrap_or_default());
    shown.retain(|name, _| !moved.contains(name));
    let known = Known {
        tokens: [prior, planned]
            .into_iter()
            .filter_map(|block| block.known(CLUSTER.token()))
            .map(str::to_owned)
            .collect(),
        authorities: &authorities(prior) | &authorities(planned),
    };
    let found = match evidence(&known, &shown)? {
        Evidence::Token(servers) => OlderState::Token(servers),
        Evidence::Authorities(servers) => OlderState::Authorities(servers),
    };
    Some(found.refusal(prior.known(CLUSTER.name())?))
}
