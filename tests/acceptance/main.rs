//! Acceptance tests: real Terraform, sshd, systemd and etcd in the lab. They need root and what `tests/setup` installs:
//!
//!     cargo test --features acceptance --test acceptance
//!
//! Each test starts a lab of its own, so that they run side by side and leave nothing.

mod bootstrap;
mod changes;
mod data;
mod disasters;
mod failures;
mod harness;
mod k3s;
mod messages;
mod networks;
mod operations;
mod scripts;
mod security;
mod systems;
mod takeover;
mod usage;

/// The prefix of a test's lab. `ACCEPTANCE_PREFIX` keeps two runs apart that share a machine.
fn lab_prefix(test: &str) -> String {
    std::env::var("ACCEPTANCE_PREFIX").unwrap_or_default() + test
}
