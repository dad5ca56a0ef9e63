//! Installation, examples, modules, and the programs that use a cluster.

mod advertised;
mod empty_values_and_paths;
mod examples;
mod functions;
mod installed_files;
mod installing;
pub(crate) mod kubernetes;
mod mocks;
pub(crate) mod modules;
mod offline;
mod optional_values;
pub(crate) mod patroni;
pub(crate) mod pipelines;
mod plans;
pub(crate) mod production;
mod recipes;
mod teams;
mod test_runs;
mod workflow;
