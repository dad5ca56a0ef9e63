//! Takes snapshots, stores them, and reads them back.

pub mod diagnostics;
pub mod file;
pub mod model;
pub mod place;
pub mod planned;
pub mod store;
pub mod stores;
pub mod take;
