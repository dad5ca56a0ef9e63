//! The list resources, one file each. They find objects to import.

pub mod cluster;
