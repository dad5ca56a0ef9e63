//! The loops that change a cluster and its members: observe, decide, perform, one step at a time.
//! [`crate::membership`] decides. A backend performs: etcd under systemd, k3s, or the simulated servers of the
//! tests. The simulation drives the production loops.

pub mod cleanup;
pub mod cluster;
pub mod leave;
pub mod limits;
pub mod maintenance;
pub mod member;
pub mod member_list_change;
pub mod ports;
pub mod recover;
pub mod roll_back;
pub mod session;
pub mod turn;

#[cfg(test)]
mod simulation;
