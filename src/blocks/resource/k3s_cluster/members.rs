//! Asks the etcd members of a k3s cluster before a change of its servers.

use super::server_removal;
use crate::backend::k3s::cluster::Decoded;
use crate::backend::k3s::cluster::cleanup::Before;
use crate::backend::k3s::etcd_client::borrowed;
use crate::blocks::ownership::older_state::OlderState;
use crate::fleet::members::etcd_client::EtcdClient;
use crate::fleet::members::member_states::{DownMember, observe_member_states};
use crate::fleet::servers::connections::Connections;
use crate::plugin::diagnostics::Diagnostic;
use crate::plugin::value::Value;

/// The members of a state that take no part in their cluster.
pub(super) async fn down(connections: &Connections, state: &Value) -> Vec<DownMember> {
    let Some(Before { decoded, .. }) = server_removal::before(state) else {
        return Vec::new();
    };
    let first = decoded.cluster.servers.keys().next().map_or("", String::as_str);
    let tls = borrowed(connections, &decoded.cluster, first).await;
    let etcd_client = decoded.translation.as_ref().zip(tls).map(|(all, tls)| {
        EtcdClient::new(connections, &decoded.etcd, &decoded.topology, Some(tls)).with_address_translation(all)
    });
    observe_member_states(etcd_client.as_ref(), connections, &decoded.etcd, "k3s.service")
        .await
        .down_members
}

/// Refuses rules that would cut off voters which neither state nor plan has.
pub(super) async fn refuse_unknown(
    connections: &Connections,
    before: &Before,
    planned: &Decoded,
) -> Option<Diagnostic> {
    let urls = planned.translation.as_ref()?.servers_by_peer_url();
    let survey = before.survey(connections, &before.decoded).await?;
    let unknown = survey.members.iter().filter(|one| {
        !one.is_learner
            && one.has_started()
            && !survey.servers_by_member_id.contains_key(&one.id)
            && !one.peer_urls.iter().any(|url| urls.contains_key(url))
    });
    let names: Vec<String> = unknown.map(|one| one.name.clone()).collect();
    (!names.is_empty()).then(|| OlderState::Voters(names).refusal(&planned.cluster.name))
}
