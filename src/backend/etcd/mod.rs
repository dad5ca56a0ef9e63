//! etcd as a service of its own.

pub(crate) mod cluster;
pub(crate) mod member;
pub(crate) mod status;
