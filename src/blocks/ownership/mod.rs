//! Keeps one Terraform object from deleting or replacing what another one owns.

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
