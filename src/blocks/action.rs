//! The actions, one file each. They work on a running cluster at the user's request. They keep no state.

pub mod compact;
pub mod defragment;
pub mod disarm_alarms;
mod invocation;
pub mod move_leader;
pub mod restart;
pub mod snapshot;
