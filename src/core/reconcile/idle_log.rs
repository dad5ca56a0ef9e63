//! Keeps the log of an idle cluster moving while a member joins or returns.
//!
//! From etcd 3.6 on, a member that gets the leader's database may not count it as applied. It then refuses its own first
//! request with "too many requests", and serves no client, until one more entry is committed.

use std::time::Duration;

use super::backend_traits::{EtcdAdmin, RaftLog as _};

const ENTRY_INTERVAL: Duration = Duration::from_secs(1);

/// Awaits `wait`, and meanwhile appends an empty entry each second, through a member beside the one on `server`.
pub(crate) async fn keep_log_moving<A: EtcdAdmin, T>(admin: &A, server: &str, wait: impl Future<Output = T>) -> T {
    let append_entries = async {
        tokio::time::sleep(ENTRY_INTERVAL).await;
        if let Some(log) = admin.raft_log().await {
            loop {
                log.append_empty_entry_beside(server).await;
                tokio::time::sleep(ENTRY_INTERVAL).await;
            }
        }
        std::future::pending().await
    };
    tokio::select! {
        biased;
        outcome = wait => outcome,
        never = append_entries => never,
    }
}
