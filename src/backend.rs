//! The backends of [`crate::core::reconcile`]: they observe real servers and perform the steps there. They take decoded
//! models and return values. They know nothing of Terraform's plans, states and diagnostics.

pub(crate) mod etcd;
pub mod k3s;
pub(crate) mod status;
