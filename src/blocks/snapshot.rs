//! Takes snapshots, for the resource and for the action.

pub mod diagnostics;
pub mod encryption_check;
pub mod errors;
pub mod planned_restore;
pub mod progress;
mod receive;
pub mod schema;
pub mod take;
