//! The ephemeral resources, one file each. They exist only during a run.

pub mod client_certificate;
pub mod k3s_kubeconfig;
pub mod tunnel;
