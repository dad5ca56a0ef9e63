//! What a configuration says, and what can be wrong with it.
//!
//! [`schema`] declares the attributes, and [`model`] reads and checks them. `refusals` and `warnings` have the codes that belong to no one block.

pub mod distribution;
pub mod model;
pub mod provider;
pub(crate) mod refusals;
pub mod schema;
pub mod ssh_settings;
pub(crate) mod warnings;
