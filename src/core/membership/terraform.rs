//! What Terraform's state and plan say about a cluster, and which object owns a member.

pub mod missing_moved_block;
pub mod object_id;
pub mod outdated_state;
pub mod run_intent;
