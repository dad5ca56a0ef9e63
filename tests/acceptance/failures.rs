//! Servers, networks and applies that fail.

mod all_unreachable;
pub(crate) mod dead_bastion;
pub(crate) mod dead_server;
mod faults;
pub(crate) mod half_open;
mod interruption;
mod life;
mod partitions;
mod pauses;
pub(crate) mod power_cuts;
mod power_trials;
pub(crate) mod reconnect;
pub(crate) mod reconnect_times;
mod sick_servers;
mod stability;
mod trials;
