//! Detects an outdated state: compares the token and the CAs of a plan with those that the refresh found on the
//! servers.

use std::collections::BTreeSet;

use crate::backend::etcd::cluster::observation::ca_digests;
use crate::blocks::ownership::outdated_state::{older_state_authorities, older_state_token};
use crate::config::model::cluster::ClusterCas;
use crate::config::model::preflight::servers_needing_preflight;
use crate::config::schema::cluster::CLUSTER;
use crate::core::membership::cluster_token::ClusterToken;
use crate::core::membership::terraform::outdated_state::{
    OutdatedStateEvidence, TokensAndCasInStateOrConfig, find_outdated_state_evidence,
};
use crate::fleet::servers::connections::Connections;
use crate::plugin::diagnostics::Diagnostic;
use crate::plugin::value::{Value, from_value};

fn trusted_ca_digests(block: &Value) -> BTreeSet<String> {
    let Ok(cas) = from_value::<ClusterCas>(&block.get(CLUSTER.certificate_authorities()).unknown_as_null()) else {
        return BTreeSet::new();
    };
    &ca_digests(cas.peer.trusted_certificates_pem()) | &ca_digests(cas.client.trusted_certificates_pem())
}

pub(super) fn refuse_if_state_is_outdated(
    connections: &Connections,
    prior: &Value,
    planned: &Value,
) -> Option<Diagnostic> {
    let session = connections.cluster_session(prior.known(CLUSTER.token())?);
    // For a server that moves, the refresh observed the previous address.
    let mut on_servers = session.cluster_observations.tokens_and_cas_by_server();
    let moved_servers = servers_needing_preflight(prior, planned).unwrap_or_default();
    on_servers.retain(|name, _| !moved_servers.contains(name));
    let in_state_or_config = TokensAndCasInStateOrConfig {
        tokens: [prior, planned]
            .into_iter()
            .filter_map(|block| block.known(CLUSTER.token()))
            .map(ClusterToken::to_owned)
            .collect(),
        cas: &trusted_ca_digests(prior) | &trusted_ca_digests(planned),
    };
    let cluster = prior.known(CLUSTER.name())?;
    Some(match find_outdated_state_evidence(&in_state_or_config, &on_servers)? {
        OutdatedStateEvidence::ServersWithUnknownToken(servers) => older_state_token(cluster, &servers),
        OutdatedStateEvidence::ServersWithOnlyUnknownCas(servers) => older_state_authorities(cluster, &servers),
    })
}
