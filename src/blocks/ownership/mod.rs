//! Keeps one object of Terraform's from deleting or replacing the things of another one.

pub(crate) mod address_change;
pub mod bootstrapped;
pub mod change;
pub mod cluster_destroy_notes;
pub mod earlier_cluster;
pub mod machine_replacement;
pub mod objects;
pub(crate) mod ordering;
pub(crate) mod outdated_state;
pub mod rebootstrap;
pub(crate) mod shrinking;
