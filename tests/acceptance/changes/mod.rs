//! Changes of a running cluster and of its Terraform state.

mod changed_keys;
mod cluster_first;
pub(crate) mod deposed;
mod drift;
pub(crate) mod instances;
mod join_order;
mod moves;
pub(crate) mod names;
mod older_state;
pub(crate) mod other_machines;
mod plans;
mod ports;
mod rolling;
mod scaling;
mod several_changes;
mod swaps;
mod twice;
pub(crate) mod two_applies;
mod untouched;
mod versions;
