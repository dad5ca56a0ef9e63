//! What the provider tells the user about k3s.

pub(crate) mod warnings;
