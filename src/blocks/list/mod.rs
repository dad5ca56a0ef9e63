//! The list resources, one file each. They find things to import.

pub mod cluster;
