//! Terraform's protocol, spoken to the real service and the real binary.

mod changes;
mod client;
mod data_sources;
mod deferral;
mod durations;
mod empty_values_and_paths;
mod fake_blocks;
mod fake_provider;
mod invalid_values;
mod k3s;
mod newer_features;
mod other_calls;
mod process;
mod remembered;
mod repeated_plans;
mod schemas;
mod sweep;
mod terraform;
mod upgrades;
mod write_only_provider;
