//! Takes snapshots, for the resource and for the action.

pub mod diagnostics;
pub mod encryption;
pub mod model;
pub mod planned_restore;
pub mod take;
