//! Issues a certificate for a client, for the resource and for the ephemeral resource.

pub mod issue;
pub mod settings;
