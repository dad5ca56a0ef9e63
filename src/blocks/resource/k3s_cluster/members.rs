//! Queries the etcd members of a k3s cluster before a change of its servers.

use super::server_removal;
use crate::backend::k3s::cluster::DecodedK3sCluster;
use crate::backend::k3s::cluster::cleanup::PriorK3sCluster;
use crate::backend::k3s::etcd_client::borrow_certificate;
use crate::blocks::ownership::outdated_state::OutdatedStateRefusal;
use crate::fleet::members::etcd_client::EtcdClient;
use crate::fleet::members::member_states::{DownMember, observe_member_states};
use crate::fleet::servers::connections::Connections;
use crate::plugin::diagnostics::Diagnostic;
use crate::plugin::value::Value;

/// Queries the k3s cluster in `state`, and returns the etcd members that are down.
pub(super) async fn members_down(connections: &Connections, state: &Value) -> Vec<DownMember> {
    let Some(PriorK3sCluster { decoded, .. }) = server_removal::decode_prior_state(state) else {
        return Vec::new();
    };
    let first = decoded.cluster.servers.keys().next().map_or("", String::as_str);
    let tls = borrow_certificate(connections, &decoded.cluster, first).await;
    let etcd_client = decoded.translation.as_ref().zip(tls).map(|(all, tls)| {
        EtcdClient::new(connections, &decoded.as_etcd_cluster, &decoded.topology, Some(tls))
            .with_address_translation(all)
    });
    observe_member_states(
        etcd_client.as_ref(),
        connections,
        &decoded.as_etcd_cluster,
        "k3s.service",
    )
    .await
    .down_members
}

/// An error if the cluster has voters that neither the state nor the plan has, since the planned nftables rules would
/// cut them off.
pub(super) async fn check_no_unknown_voters(
    connections: &Connections,
    before: &PriorK3sCluster,
    planned: &DecodedK3sCluster,
) -> Option<Diagnostic> {
    let urls = planned.translation.as_ref()?.servers_by_peer_url();
    let survey = before.survey_members(connections, &before.decoded).await?;
    let unknown = survey.members.iter().filter(|one| {
        !one.is_learner
            && one.has_started()
            && !survey.servers_by_member_id.contains_key(&one.id)
            && !one.peer_urls.iter().any(|url| urls.contains_key(url))
    });
    let names: Vec<String> = unknown.map(|one| one.name.clone()).collect();
    (!names.is_empty()).then(|| OutdatedStateRefusal::UnknownVoters(names).into_diagnostic(&planned.cluster.name))
}
