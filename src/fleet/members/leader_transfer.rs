//! Transfers the leadership away from a member before it is restarted or removed.

use std::time::Duration;

use super::etcd_client::{EtcdClient, EtcdClientError};
use super::survey::Survey;
use crate::core::membership::leadership::LeaderCandidate;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// If the surveyed member is the leader, moves the leadership to the best of the other healthy voters.
///
/// # Errors
///
/// If the leader does not respond, or refuses.
pub async fn transfer_leadership(etcd_client: &EtcdClient<'_>, survey: &Survey) -> Result<(), EtcdClientError> {
    if !survey.member_list.own_member_is_leader() {
        return Ok(());
    }
    let connected = survey.member_list.best_connected_followers();
    let others = survey.members.iter().filter(|member| connected.contains(&member.id));
    let candidates = others.filter_map(|follower| {
        Some(LeaderCandidate {
            id: follower.id,
            server: survey.servers_by_member_id.get(&follower.id).map_or("", String::as_str),
            applied_index: survey
                .healthy_statuses_by_member_id
                .get(&follower.id)?
                .raft_applied_index,
        })
    });
    let Some(successor) = etcd_client.leader_preference().choose_successor(candidates.collect()) else {
        return Ok(());
    };
    // Only the leader accepts the request.
    let Some(leader_name) = survey.servers_by_member_id.get(&survey.leader_id) else {
        return Ok(());
    };
    let api = etcd_client.member_api(leader_name, REQUEST_TIMEOUT).await?;
    let successor_name = survey
        .servers_by_member_id
        .get(&successor)
        .map_or("another member", String::as_str);
    tracing::info!("{leader_name}: handing the leadership to {successor_name}");
    Ok(api.move_leader(successor, REQUEST_TIMEOUT).await?)
}
