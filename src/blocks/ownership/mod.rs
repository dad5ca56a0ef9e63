//! Keeps one object of Terraform's from deleting or replacing the things of another one.

pub mod bootstrapped;
pub mod change;
pub mod cluster_destroy_notes;
pub mod objects;
pub(crate) mod older_state;
pub(crate) mod ordering;
pub mod previous;
pub mod rebootstrap;
pub mod replacing;
pub(crate) mod rerouting;
pub(crate) mod size;
