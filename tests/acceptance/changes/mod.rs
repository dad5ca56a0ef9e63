//! Changes of a running cluster and of its Terraform state.

mod changed_host_keys;
mod clean_refresh;
mod cluster_first;
pub(crate) mod deleted_machines;
pub(crate) mod deposed;
mod drift;
mod http_listener;
mod idle_joins;
mod imported_twice;
pub(crate) mod instances;
mod join_order;
mod lost_addresses;
pub(crate) mod moved_blocks;
mod moves;
pub(crate) mod names;
mod old_voters;
mod older_state;
mod plans;
mod ports;
mod reverts;
mod rolling;
mod scaling;
mod several_changes;
pub(crate) mod swapped_machines;
mod swaps;
pub(crate) mod two_applies;
mod versions;
