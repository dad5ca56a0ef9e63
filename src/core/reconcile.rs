//! The loops that change a cluster and its members: observe, decide, perform, one step at a time.
//! [`crate::membership`] decides. A backend performs: etcd under systemd, k3s, or the simulated servers of the
//! tests. The simulation drives the production loops.

pub mod backend_traits;
pub mod call_limits;
pub mod cleanup;
pub mod cluster;
pub mod cluster_change_turn;
pub mod cluster_session;
pub mod deadline;
mod idle_log;
pub mod maintenance;
pub mod member;
pub mod member_list_change_retry;
pub mod member_removal;
pub mod pauses;
pub mod quorum_loss_recovery;
mod settling;
pub mod snapshot_rollback;
pub mod start_watch;

#[cfg(test)]
mod simulation;
