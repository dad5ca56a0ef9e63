//! Queries the etcd members of a k3s cluster before a change of its servers.

use super::server_removal;
use crate::backend::k3s::cluster::DecodedK3sCluster;
use crate::backend::k3s::cluster::cleanup::PriorK3sCluster;
use crate::backend::k3s::etcd_client::borrow_client_certificate;
use crate::blocks::ownership::outdated_state::older_state_voters;
use crate::fleet::members::absent_members::{AbsentMembers, observe_absent_members};
use crate::fleet::members::etcd_client::EtcdClient;
use crate::fleet::servers::connections::Connections;
use crate::plugin::diagnostics::Diagnostic;
use crate::plugin::value::Value;

/// Queries the k3s cluster in `state`, and returns the etcd members that are down or unreachable.
pub(super) async fn query_members_down(connections: &Connections, state: &Value) -> AbsentMembers {
    let Ok(Some(PriorK3sCluster { decoded_cluster, .. })) = server_removal::decode_prior_state(state) else {
        return AbsentMembers::default();
    };
    let first_server = decoded_cluster.cluster.servers.keys().next().map_or("", String::as_str);
    let tls = borrow_client_certificate(connections, &decoded_cluster.cluster, first_server).await;
    let etcd_client = decoded_cluster.member_address_translation.as_ref().zip(tls).map(|(translation, tls)| {
        EtcdClient::new(
            connections,
            &decoded_cluster.embedded_etcd_as_cluster_model,
            &decoded_cluster.topology,
            Some(tls),
        )
        .with_address_translation(translation)
    });
    observe_absent_members(
        etcd_client.as_ref(),
        connections,
        &decoded_cluster.embedded_etcd_as_cluster_model,
        "k3s.service",
    )
    .await
}

/// An error if the cluster has voters that neither the state nor the plan has, since the planned nftables rules would
/// cut them off.
pub(super) async fn check_no_voter_is_missing_from_state(
    connections: &Connections,
    prior: &PriorK3sCluster,
    planned: &DecodedK3sCluster,
) -> Option<Diagnostic> {
    let planned_urls = planned.member_address_translation.as_ref()?.servers_by_peer_url();
    let survey = prior.survey_members(connections, &prior.decoded_cluster).await?;
    let unknown_voters = survey.members.iter().filter(|member| {
        !member.is_learner
            && member.has_started()
            && !survey.servers_by_member_id.contains_key(&member.id)
            && !member.peer_urls.iter().any(|url| planned_urls.contains_key(url))
    });
    let names: Vec<String> = unknown_voters.map(|member| member.name.clone()).collect();
    (!names.is_empty()).then(|| older_state_voters(&planned.cluster.name, &names))
}
