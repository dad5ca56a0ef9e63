//! Questions and requests to the members of a running cluster, for etcd and for k3s.

pub mod agreement;
pub mod ahead;
pub mod borrowing;
pub mod certificates;
pub mod claim;
pub mod closed;
pub mod comparison;
pub mod down;
pub mod etcd_client;
pub mod foreign;
pub mod free_space;
pub mod hand_over;
pub mod health_checks;
pub(crate) mod leave;
pub mod leaving;
pub mod list_changes;
pub mod observe_service;
pub(crate) mod own_list;
pub mod stale_connections;
pub mod survey;
pub mod turn;
pub(crate) mod warnings;
pub mod write_probe;
