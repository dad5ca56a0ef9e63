//! RBAC, certificates, secrets and attackers.

pub(crate) mod access;
mod attackers;
pub(crate) mod certificates;
mod deleted_clients;
mod ephemeral;
mod extra_client_cas;
mod lockouts;
mod lost_access;
mod revocation;
mod secrets;
mod secrets_in_plans;
mod stolen;
mod targeted_runs;
pub(crate) mod user_cas;
