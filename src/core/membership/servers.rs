//! Whether a server is the right machine, and whether it may be replaced or removed.

pub mod location;
pub mod machine_replacement;
pub mod removal;
