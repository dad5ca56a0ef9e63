//! The backends of [`crate::reconcile`]: they observe real servers and perform the steps there. They take decoded models and return values.
//! They know nothing of Terraform's plans, states and diagnostics.

pub(crate) mod cluster;
pub(crate) mod k3s_cluster;
pub(crate) mod k3s_server;
pub(crate) mod member;
pub(crate) mod status;
