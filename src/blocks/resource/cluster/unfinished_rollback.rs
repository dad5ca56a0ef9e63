//! Recognizes a rollback that an apply has begun and not finished. Its servers look like those of a lost quorum, of lost
//! data or of an outdated state, and the advice for each of these would do harm.

use super::recovery::{RecoverySource, derive_new_token};
use crate::backend::etcd::cluster::observation::ServerObservation;
use crate::core::membership::cluster_token::ClusterToken;
use crate::fleet::servers::connections::Connections;

/// Whether the servers show an unfinished rollback of the cluster with this token. Also tells the refreshes of the
/// members, whose states keep the old token for longer than the cluster's does.
pub(super) fn detect(connections: &Connections, token: &ClusterToken, servers: &[&ServerObservation]) -> bool {
    let successor_token = derive_new_token(token, &RecoverySource::SnapshotFile(String::new()));
    let mut marked_servers = servers.to_vec();
    marked_servers.retain(|server| {
        server.rolled_back_from.as_deref() == Some(token) || server.rolled_back_to.as_ref() == Some(&successor_token)
    });

    let new_members = marked_servers.iter().filter(|server| {
        server.cluster_files.member_data_dir.is_some() && server.cluster_files.cluster_token == server.rolled_back_to
    });
    // A second member joins only after a state has the new token, so this state would be an older copy.
    let is_unfinished = !marked_servers.is_empty() && new_members.count() < 2;

    let rolled_back_servers = servers.iter().filter(|server| server.rolled_back_to.as_deref() == Some(token));
    let old_tokens = rolled_back_servers.filter_map(|server| server.rolled_back_from.as_deref());
    for old_token in old_tokens.chain(is_unfinished.then_some(token)) {
        connections.cluster_session(old_token).cluster_observations.record_rolling_back();
    }
    is_unfinished
}
