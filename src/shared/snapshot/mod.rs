//! Takes a snapshot, for the resource and for the action.

pub mod diagnostics;
pub mod file;
pub mod model;
pub mod take;
