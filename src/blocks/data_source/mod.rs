//! The data sources, one folder each. They change nothing.

pub mod cluster_status;
pub mod keys;
pub mod snapshots;
