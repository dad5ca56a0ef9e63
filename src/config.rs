//! The configuration of the blocks: schemas, decoded models, and shared errors and warnings.
//!
//! [`schema`] declares the attributes with the macros of `declare`, [`field`] gives typed access to them, and [`model`]
//! reads and checks them. `refusals` and `warnings` have the codes that belong to no single block.

pub(crate) mod accepted_warnings;
pub(crate) mod declare;
pub mod distribution_wording;
pub mod field;
pub(crate) mod k3s;
pub mod model;
pub mod provider;
pub(crate) mod refusals;
pub(crate) mod restart_impact;
pub mod schema;
pub mod ssh_settings;
pub mod token_attribute;
pub(crate) mod warnings;

#[cfg(test)]
mod tests;
