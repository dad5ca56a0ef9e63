//! Snapshots, restores, and recovery from quorum loss.

pub(crate) mod bucket;
mod disaster_trials;
mod guide;
mod lost_cluster;
pub(crate) mod lost_quorum;
pub(crate) mod off_site;
pub(crate) mod restore;
mod rollback;
mod scheduled_snapshots;
pub(crate) mod snapshots;
mod split;
mod successors;
mod voters;
mod ways_out;
mod weak_backups;
mod without_terraform;
