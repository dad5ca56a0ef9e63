//! Clusters that another state, an older provider or another tool has made.

mod adopted_options;
pub(crate) mod adoption;
mod failed_adoption;
pub(crate) mod fixtures;
mod http_listener;
mod installers;
mod kept_adoption;
mod kept_keys;
mod lost_keys;
mod lost_state;
pub(crate) mod plain;
pub(crate) mod plain_faults;
mod query;
mod undo;
mod upgrades;
