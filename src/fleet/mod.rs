//! The servers of a cluster and their members, for etcd and k3s alike.
//!
//! * [`servers`]: this process's connections, and questions to all servers.
//! * [`members`]: questions and requests to the members of a running cluster.
//! * [`links`]: the tunnels of servers that only dial out.
//! * [`scripts`]: shell functions for a cluster's files on a server.
//! * [`newest_objects`]: which object of Terraform's came last in this process.
//! * [`run_notes`], [`terraform_command`]: what the other processes of this run plan, and what Terraform was told to do.

pub mod links;
pub mod members;
pub mod newest_objects;
pub mod run_notes;
pub mod scripts;
pub mod servers;
pub mod terraform_command;
