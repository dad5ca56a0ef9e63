//! Queries and requests to the members of a running cluster, for etcd and for k3s.

pub mod borrow_certificate;
pub mod certificates;
pub mod closed_peer_ports;
pub mod cluster_turn;
pub mod cuts;
pub mod data_comparison;
pub mod etcd_client;
pub mod free_disk_space;
pub mod health_checks;
pub mod leader_transfer;
pub(crate) mod local_member_list;
pub mod member_list_changes;
pub(crate) mod member_removal;
pub mod member_states;
pub mod observe_service;
pub mod ownership_claim;
pub mod pre_adoption_service;
pub mod preconnect;
pub mod removal_outcome;
pub mod saved_snapshot;
pub mod stale_connections;
pub mod start_progress;
pub mod survey;
pub mod voter_majority;
pub(crate) mod warnings;
pub mod write_probe;
