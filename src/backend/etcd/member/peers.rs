//! A member's place among its peers: its entry in the member list, and its connections.

pub(crate) mod address_changes;
pub(super) mod dead_connections;
pub(crate) mod join_preconditions;
pub(super) mod lost_address;
pub(super) mod member_list;
pub(super) mod reachability;
pub(super) mod redial;
pub(crate) mod verify;
