//! Snapshots, restores, and recovery from quorum loss.

pub(crate) mod bucket;
mod compression;
mod copy_warnings;
mod disaster_trials;
mod disk_space;
mod everything_on;
mod guide;
mod lost_cluster;
pub(crate) mod lost_quorum;
pub(crate) mod off_site;
mod old_data;
mod recovery_advice;
pub(crate) mod restore;
mod restored_machines;
pub(crate) mod rollback;
mod rollback_guide;
mod routes;
mod scheduled_snapshots;
pub(crate) mod snapshots;
mod split;
mod store_outage;
mod successor_clusters;
mod thin_line;
mod voters;
mod weak_settings;
mod without_terraform;
