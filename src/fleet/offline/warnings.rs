//! What an offline plan can't know.

use crate::plugin::diagnostics::Diagnostic;

pub(crate) fn servers_not_seen() -> Diagnostic {
    let detail = "With ETCD_OFFLINE=true, the plan compares the configuration with the state alone. A plan without that variable may find drift, \
                  or refuse a change.";
    Diagnostic::warning("offline-plan", "This offline plan has seen no server", detail)
}

pub(crate) fn rotation_step_unknown(cluster: &str) -> Diagnostic {
    let detail = "Only the servers show whether the last step of the CA rotation is complete. A plan without ETCD_OFFLINE may show the next one.";
    let summary = format!("An offline plan can't tell the step of the CA rotation in the cluster {cluster}");
    Diagnostic::warning("offline-rotation", summary, detail)
}
