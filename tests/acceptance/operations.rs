//! Actions, status and monitoring.

pub(crate) mod actions;
mod checks;
mod monitoring;
mod reboots;
mod status;
mod unattended;
