//! The servers of a cluster and their members, for etcd and k3s alike.
//!
//! * [`servers`]: this process's connections, and questions to all servers.
//! * [`members`]: questions and requests to the members of a running cluster.
//! * [`links`]: the tunnels of servers that only dial out.
//! * [`scripts`]: shell functions for a cluster's files on a server.
//! * [`newest`], [`other_aliases`]: which object of Terraform's came last, in this process and in those of other aliases.

pub mod links;
pub mod members;
pub mod newest;
pub mod other_aliases;
pub mod scripts;
pub mod servers;
