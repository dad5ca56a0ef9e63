//! Terraform's protocol, spoken to the real service and the real binary.

mod changes;
mod client;
mod data_sources;
mod durations;
mod fake_provider;
mod houses;
mod newer;
mod others;
mod passing;
mod process;
mod remembered;
mod saved_files;
mod schemas;
mod terraform;
mod upgrades;
mod waiting;
