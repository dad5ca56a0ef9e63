//! The configuration of the blocks: schemas, decoded models, and shared errors and warnings.
//!
//! [`schema`] declares the attributes, and [`model`] reads and checks them. `refusals` and `warnings` have the codes
//! that belong to no single block.

pub mod distribution;
pub mod model;
pub mod provider;
pub(crate) mod refusals;
pub mod schema;
pub mod ssh_settings;
pub(crate) mod warnings;
