//! The warnings of a tunnel. `docs/guides/codes.md` lists their codes.

use super::TUNNEL;
use crate::plugin::diagnostics::Diagnostic;

#[derive(strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "kebab-case", prefix = "tunnel-")]
pub(crate) enum Warning<'a> {
    #[strum(serialize = "unanswered")]
    NoHealthyMember { reason: String },
    /// The tunnel listens on a port and the cluster has no TLS, so every local user can use the cluster.
    #[strum(serialize = "open-to-all")]
    OpenToAllLocalUsers { cluster: &'a str },
}

impl From<Warning<'_>> for Diagnostic {
    fn from(warning: Warning<'_>) -> Self {
        let code: &'static str = (&warning).into();
        match warning {
            Warning::NoHealthyMember { reason } => {
                let detail = format!(
                    "No member of a quorum answers ({reason}). The tunnel is open, and its connections wait for a healthy member. If members are \
                     created in the same apply, make the tunnel wait for them: depends_on = [etcd_member.<name>]."
                );
                Diagnostic::warning(code, "The tunnel reaches no healthy member yet", detail).at(TUNNEL.cluster())
            }
            Warning::OpenToAllLocalUsers { cluster } => {
                let detail = format!(
                    "Cluster {cluster} has no TLS. Every user of the machine that runs Terraform can read and write \
                     its keys through the tunnel's port. Set unix_socket = true, or turn TLS on."
                );
                Diagnostic::warning(code, "The tunnel is open to every local user", detail).at(TUNNEL.unix_socket())
            }
        }
    }
}
