//! Keeps one Terraform object from deleting or replacing what another one owns.

pub(crate) mod address_change_refusals;
pub mod bootstrap_status;
pub(crate) mod change_order_refusals;
pub mod cluster_destroy_notes;
pub(crate) mod cluster_shrink_warnings;
pub mod earlier_cluster_advice;
pub mod machine_replacement;
pub mod member_apply_request;
pub mod missing_moved_block;
pub(crate) mod outdated_state;
pub mod rebootstrap_protection;
pub mod server_removal;
pub mod terraform_objects;
