//! The backend for etcd that runs as its own service, as opposed to the etcd embedded in k3s.

pub(crate) mod cluster;
pub(crate) mod member;
mod temporary_etcd;
