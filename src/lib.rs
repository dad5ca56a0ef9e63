//! A Terraform and OpenTofu provider that forms and runs etcd clusters across networks.
//!
//! The code map, from the inside out:
//!
//! * [`core`]: NO I/O. Topology, membership and access decide, and the loops observe, decide and perform through their
//!   ports.
//! * [`input`]: Keys, certificates and paths as people save and paste them.
//! * [`ambient`]: the wall clock and randomness.
//! * [`plugin`]: Terraform's protocol. Knows nothing of etcd.
//! * [`host`]: the only way to a machine (SSH).
//! * [`etcd`]: etcd: its API, configuration, certificates, releases.
//! * [`store`]: where snapshots are kept: files and buckets.
//! * [`config`]: the configuration: schemas, models, SSH settings, and the codes of refusals and warnings.
//! * [`fleet`]: the servers of a cluster and their members, for etcd and k3s alike.
//! * [`backend`]: performs the steps of the loops on real servers. Knows nothing of Terraform.
//! * [`blocks`]: resources, data sources, actions, ephemeral resources, lists and functions.
//! * [`provider`]: the provider's schema and the registry of blocks.

pub mod backend;
pub mod blocks;
pub mod config;
pub mod etcd;
pub mod fleet;
pub mod host;
pub mod provider;
pub mod store;

pub use terraform_provider_etcd_ambient as ambient;
pub use terraform_provider_etcd_core as core;
pub use terraform_provider_etcd_input as input;
pub use terraform_provider_etcd_plugin as plugin;
