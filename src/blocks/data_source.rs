//! The data sources, one module each. They change nothing.

pub mod cluster_status;
pub mod keys;
pub mod snapshots;
