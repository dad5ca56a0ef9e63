//! Keeps one object of Terraform's from deleting or replacing the things of another one.

pub mod claim;
pub mod founded;
pub mod newest;
pub mod objects;
pub mod other_aliases;
pub mod previous;
pub mod random;
pub mod refounding;
pub mod replacing;
