//! RBAC, certificates, secrets and attackers.

pub(crate) mod access;
mod attackers;
pub(crate) mod certificates;
mod ephemeral;
mod secrets;
mod stolen;
pub(crate) mod user_cas;
