//! Servers of other kinds than the usual host of the lab.

pub(crate) mod clocks;
mod common_servers;
mod distributions;
mod file_access;
mod machines;
mod odd_servers;
mod openrc;
mod other_tools;
mod own_machines;
pub(crate) mod slow_machines;
mod slow_starts;
mod vms;
mod windows;
