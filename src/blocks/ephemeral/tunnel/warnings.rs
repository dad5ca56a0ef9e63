//! The warnings of a tunnel. `docs/guides/codes.md` lists their codes.

use super::TUNNEL;
use crate::plugin::diagnostics::Diagnostic;

pub(crate) fn tunnel_unanswered(reason: String) -> Diagnostic {
    let detail = format!(
        "No member of a quorum answers ({reason}). The tunnel is open, and its connections wait for a healthy member. If members are \
         created in the same apply, make the tunnel wait for them: depends_on = [etcd_member.<name>]."
    );
    Diagnostic::warning("tunnel-unanswered", "The tunnel reaches no healthy member yet", detail).at(TUNNEL.cluster())
}

/// The tunnel listens on a port and the cluster has no TLS, so every local user can use the cluster.
pub(crate) fn tunnel_open_to_all(cluster: &str) -> Diagnostic {
    let detail = format!(
        "Cluster {cluster} has no TLS. Every user of the machine that runs Terraform can read and write \
         its keys through the tunnel's port. Set unix_socket = true, or turn TLS on."
    );
    Diagnostic::warning("tunnel-open-to-all", "The tunnel is open to every local user", detail).at(TUNNEL.unix_socket())
}
