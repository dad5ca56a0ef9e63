//! Installation, examples, modules, and the programs that use a cluster.

mod examples;
mod functions;
mod installed_files;
mod installing;
pub(crate) mod kubernetes;
mod mocks;
mod modules;
mod patroni;
mod production;
mod test_runs;
