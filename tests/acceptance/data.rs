//! Keys, and the disks and databases that hold them.

mod copies;
pub(crate) mod differing_data;
mod gigabyte;
mod keys;
mod large_databases;
mod large_joins;
pub(crate) mod low_resources;
pub(crate) mod mounts;
pub(crate) mod nospace;
mod settling_costs;
