//! Detects an outdated state: compares the token and the CAs of a plan with those that the refresh found on the
//! servers.

use std::collections::BTreeSet;

use crate::backend::etcd::cluster::observation::ca_digests;
use crate::blocks::ownership::outdated_state::OutdatedStateRefusal;
use crate::config::model::cluster::ClusterCas;
use crate::config::model::preflight::servers_needing_preflight;
use crate::config::schema::cluster::CLUSTER;
use crate::core::membership::outdated_state::{
    OutdatedStateEvidence, TokensAndCasInStateOrConfig, find_outdated_state_evidence,
};
use crate::fleet::servers::connections::Connections;
use crate::plugin::diagnostics::Diagnostic;
use crate::plugin::value::{Value, from_value};

fn trusted_ca_digests(block: &Value) -> BTreeSet<String> {
    let both = from_value::<ClusterCas>(&block.get(CLUSTER.certificate_authorities()).unknown_as_null());
    both.map_or_else(
        |_| BTreeSet::new(),
        |both| &ca_digests(both.peer.trusted_certificates_pem()) | &ca_digests(both.client.trusted_certificates_pem()),
    )
}

pub(super) fn refuse_if_state_is_outdated(
    connections: &Connections,
    prior: &Value,
    planned: &Value,
) -> Option<Diagnostic> {
    let session = connections.cluster_session(prior.known(CLUSTER.token())?);
    // For a server that moves, the refresh observed the previous address.
    let mut shown = session.cluster_observations.tokens_and_cas_by_server();
    let moved = servers_needing_preflight(prior, planned).unwrap_or_default();
    shown.retain(|name, _| !moved.contains(name));
    let known = TokensAndCasInStateOrConfig {
        tokens: [prior, planned]
            .into_iter()
            .filter_map(|block| block.known(CLUSTER.token()))
            .map(str::to_owned)
            .collect(),
        cas: &trusted_ca_digests(prior) | &trusted_ca_digests(planned),
    };
    let found = match find_outdated_state_evidence(&known, &shown)? {
        OutdatedStateEvidence::ServersWithUnknownToken(servers) => {
            OutdatedStateRefusal::ServersWithUnknownToken(servers)
        }
        OutdatedStateEvidence::ServersWithOnlyUnknownCas(servers) => OutdatedStateRefusal::CasNotInState(servers),
    };
    Some(found.into_diagnostic(prior.known(CLUSTER.name())?))
}
