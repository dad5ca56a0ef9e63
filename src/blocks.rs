//! The blocks of Terraform, by kind: schema, validation, plan, state and messages. No block uses another one.
//!
//! The other modules hold code that several blocks share, one subject each.

pub mod action;
pub mod data_source;
pub mod ephemeral;
pub mod function;
pub mod list;
pub mod resource;

pub mod client_certificate;
pub(crate) mod import;
pub mod keys_and_auth;
pub mod ownership;
pub mod snapshot;
