//! Recognizes a rollback that an apply has begun and not finished. Its servers look like those of a lost quorum, of lost
//! data or of an outdated state, and the advice for each of these would do harm.

use super::recovery::{RecoverySource, derive_new_token};
use crate::backend::etcd::cluster::observation::ServerObservation;
use crate::fleet::servers::connections::Connections;

/// Whether the servers show an unfinished rollback of the cluster with this token. Also tells the refreshes of the
/// members, whose states keep the old token for longer than the cluster's does.
pub(super) fn detect(connections: &Connections, token: &str, servers: &[&ServerObservation]) -> bool {
    let derived = derive_new_token(token, &RecoverySource::SnapshotFile(String::new()));
    let ends_this_cluster = |server: &&&ServerObservation| {
        server.rolled_back_from.as_deref() == Some(token) || server.rolled_back_to.as_ref() == Some(&derived)
    };
    let has_new_data = |server: &&&ServerObservation| {
        server.cluster_files.member_data_dir.is_some() && server.cluster_files.cluster_token == server.rolled_back_to
    };
    let marked = || servers.iter().filter(ends_this_cluster);
    // A second member joins only after a state has the new token, so this state would be an older copy.
    let is_unfinished = marked().next().is_some() && marked().filter(has_new_data).count() < 2;
    let predecessors = servers
        .iter()
        .filter(|server| server.rolled_back_to.as_deref() == Some(token));
    let ended = predecessors.filter_map(|server| server.rolled_back_from.as_deref());
    for old_token in ended.chain(is_unfinished.then_some(token)) {
        connections
            .cluster_session(old_token)
            .cluster_observations
            .record_rolling_back();
    }
    is_unfinished
}
