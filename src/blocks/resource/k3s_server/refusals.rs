//! The refusals that the plan of a k3s server makes. `docs/guides/codes.md` lists their codes.

use crate::config::schema::k3s::K3S_SERVER;
use crate::core::membership::k3s::cluster_wide_options::OptionDifference;
use crate::core::membership::k3s::versions::VersionRefusal;
use crate::plugin::diagnostics::Diagnostic;

pub(crate) fn k3s_dual_stack(option: &str) -> Diagnostic {
    let detail = format!(
        "`{option}` has an IPv4 and an IPv6 range. k3s would exit, because the `node-ip` that the provider sets has one address family. \
         Keep only the range of that family: IPv4, with embedded etcd."
    );
    Diagnostic::refusal("k3s-dual-stack", "Dual-stack k3s is not supported", detail)
        .at(K3S_SERVER.config().entry_path(option))
}

pub(crate) fn k3s_fixed_option_changed(server: &str, difference: &OptionDifference) -> Diagnostic {
    let detail = format!(
        "On server {server}, {difference}, which follows from the `config` of the last apply. The addresses of pods and services, names and \
         tokens depend on this option, and a restart does not change them. Undo this change of `config`. If the server's own config.yaml sets \
         the option, leave it there. A different value needs a new cluster, on different servers."
    );
    let summary = format!("{} of a k3s cluster can't be changed", difference.option);
    Diagnostic::refusal("k3s-fixed-option-changed", summary, detail)
}

pub(crate) fn k3s_options_differ(server: &str, other_server: &str, difference: &OptionDifference) -> Diagnostic {
    let detail = format!(
        "On server {server}, {difference} as on server {other_server}. All servers of a k3s cluster must have the same value. k3s refuses a new server \
         whose value differs, but reports no difference for a server that has already joined. Set the same value in `config` of every \
         etcd_k3s_server."
    );
    let summary = format!("k3s servers {other_server} and {server} differ in {}", difference.option);
    Diagnostic::refusal("k3s-options-differ", summary, detail)
}

pub(super) fn version_change_error(from: &str, to: &str, refusal: &VersionRefusal) -> Diagnostic {
    Diagnostic::error(format!("k3s can't be changed from {from} to {to}"), refusal.to_string())
        .at(K3S_SERVER.version())
        .with_default_code(Some(refusal.into()))
}
