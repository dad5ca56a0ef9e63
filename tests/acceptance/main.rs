//! Acceptance tests: real Terraform, sshd, systemd and etcd in the lab. They need root and what `tests/setup` installs:
//!
//!     cargo test --features acceptance --test acceptance
//!
//! Each test brings up a lab of its own, so that they run side by side and leave nothing.

mod access;
mod actions;
mod adoption;
mod advice;
mod advice_authorities;
mod advice_more;
mod advice_ports;
mod advice_servers;
mod attackers;
mod authorities;
mod binaries;
mod blind;
mod bucket;
mod certificates;
mod chance;
mod changed_keys;
mod checks;
mod clocks;
mod codes;
mod complaint;
mod complaints;
mod configuration;
mod copies;
mod dead_server;
mod deposed;
mod disaster_trials;
mod distributions;
mod drift;
mod dynamic_dns;
mod ephemeral;
mod examples;
mod extent;
mod faults;
mod fingerprint;
mod firewalls;
mod forming;
mod functions;
mod guide;
mod half_open;
mod hosts_file;
mod installing;
mod instances;
mod interruption;
mod judge;
mod k3s;
mod keys;
mod kubernetes;
mod lost_cluster;
mod lost_quorum;
mod machines;
mod mocks;
mod modules;
mod monitoring;
mod mounts;
mod moves;
mod names;
mod nospace;
mod off_site;
mod openrc;
mod outbound;
mod outside;
mod own_programs;
mod partitions;
mod patroni;
mod plain;
mod plain_faults;
mod plans;
mod ports;
mod power_cuts;
mod power_trials;
mod preflight;
mod query;
mod reboots;
mod refounding;
mod refusals;
mod reinstall;
mod restore;
mod rolling;
mod running;
mod scaling;
mod scheduled_snapshots;
mod scripts;
mod secrets;
mod server;
mod serving;
mod slow_machines;
mod snapshots;
mod split;
mod stability;
mod status;
mod stolen;
mod store;
mod stripped;
mod successors;
mod terraform;
mod test_runs;
mod trials;
mod twice;
mod two_applies;
mod unattended;
mod unpacked;
mod untouched;
mod upgrades;
mod user;
mod versions;
mod writer;

/// The prefix of a test's lab. `ACCEPTANCE_PREFIX` keeps two runs apart that share a machine.
fn prefix(test: &str) -> String {
    std::env::var("ACCEPTANCE_PREFIX").unwrap_or_default() + test
}
