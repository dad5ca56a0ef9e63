//! Takes snapshots, for the resource and for the action.

pub mod diagnostics;
pub mod encryption_warning;
pub mod planned_restore;
pub mod schema;
pub mod take;
