//! The code that more than one block uses. It uses no block, and no block uses another one.
//!
//! `scripts` has shell functions that the scripts of several blocks include.

pub mod access;
pub mod client_certificate;
pub(crate) mod import;
pub mod k3s;
pub mod linking;
pub mod members;
pub mod model;
pub mod ownership;
pub mod servers;
pub mod snapshot;
