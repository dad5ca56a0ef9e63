//! The servers of a cluster and their members, for etcd and k3s alike.
//!
//! * [`servers`]: this process's connections, and queries to all servers.
//! * [`members`]: queries and requests to the members of a running cluster.
//! * `programs`: the checks of a new etcd or k3s, before a member runs it.
//! * [`ssh_links`]: the SSH links of `outbound_only` servers.
//! * [`shell_fragments`]: shell functions for a cluster's files on a server.
//! * [`newest_terraform_objects`]: which Terraform object was created last in this process.
//! * [`run_notes`], [`terraform_command`]: what the other processes of this run plan, and Terraform's command line.
//! * `offline`: plans that connect to no server.
//! * `run_phase`: whether a call is part of a plan, an apply or a destroy.

pub mod members;
pub mod newest_terraform_objects;
pub(crate) mod offline;
pub(crate) mod programs;
pub mod repeated_plans;
pub mod run_notes;
pub(crate) mod run_phase;
pub mod servers;
pub mod shell_fragments;
pub mod ssh_links;
pub mod terraform_command;
