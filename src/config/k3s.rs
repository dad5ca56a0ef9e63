//! What the provider tells the user about k3s.

pub(crate) mod support;
pub(crate) mod warnings;
