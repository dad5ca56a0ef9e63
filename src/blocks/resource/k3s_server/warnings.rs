//! The warnings of a k3s server. `docs/guides/codes.md` lists their codes.

use time::Date;

use crate::config::model::k3s::DEFAULT_DATA_DIR;
use crate::config::restart_impact::RestartImpact;
use crate::config::schema::k3s::K3S_SERVER;
use crate::core::membership::k3s::cluster_wide_options::OptionDifference;
use crate::plugin::diagnostics::Diagnostic;

pub(crate) fn k3s_drift(server: &str, is_disabled: bool, paths: Vec<&str>) -> Diagnostic {
    let mut lines: String = paths.iter().map(|path| format!("\n  the owner and mode of {path}")).collect();
    if is_disabled {
        lines += "\n  k3s.service, which would not start at boot";
    }
    let detail = format!("`terraform apply` repairs these without a restart:\n{lines}");
    Diagnostic::warning("k3s-drift", format!("k3s on server {server} needs a repair"), detail)
}

pub(crate) fn key_exposed(server: &str, paths: Vec<&str>) -> Diagnostic {
    let detail = format!(
        "The owner or mode of {} lets other users read it. `terraform apply` repairs that, but can't take back a copy. Unless you trust \
         every user of the server, replace the token: see \"Keep the token\" in the guide \"k3s operations\".",
        paths.join(", ")
    );
    Diagnostic::warning("key-exposed", format!("A token on {server} is exposed"), detail)
}

pub(crate) fn key_shared(server: &str, paths: Vec<&str>) -> Diagnostic {
    let detail = format!(
        "A group or an ACL gives read access to {}. That stays until the provider writes the file again.",
        paths.join(", ")
    );
    Diagnostic::warning("key-shared", format!("A token on {server} is shared"), detail)
}

pub(crate) fn k3s_volumes_deleted(server: &str) -> Diagnostic {
    let detail = format!(
        "The k3s on server {server} has `on_destroy = \"delete_data\"`. Whenever it is destroyed or replaced, also by \
         `replace_triggered_by`, the local volumes in \
         {DEFAULT_DATA_DIR}/storage are deleted. To keep them in a replacement, set `on_destroy = \"keep_data\"`. Before a destroy or a removal, \
         apply that change first."
    );
    let summary = format!("A destroy or replacement deletes the local volumes on {server}");
    Diagnostic::warning("k3s-volumes-deleted", summary, detail).at(K3S_SERVER.on_destroy())
}

pub(crate) fn k3s_certificates_expire(server: &str, expiry_date: Date, impact: RestartImpact) -> Diagnostic {
    let detail = format!(
        "A certificate of k3s on server {server} is valid only until {expiry_date}, and k3s renews its certificates only when it starts. \
         `terraform apply` restarts the servers one at a time, and their pods keep running.{}",
        impact.outage_note()
    );
    let summary = format!("k3s on server {server} restarts to renew its certificates");
    Diagnostic::warning("k3s-certificates-expire", summary, detail).at(K3S_SERVER.server())
}

pub(crate) fn k3s_certificates_not_renewed(server: &str, expiry_date: Date) -> Diagnostic {
    let detail = format!(
        "A certificate of k3s on server {server} is valid only until {expiry_date}, and the last restart did not renew it. So no further restart is \
         planned. Check the server's clock, and run `k3s certificate check` there. If a CA expires, see `k3s certificate rotate-ca` in the \
         documentation of k3s. Then change `restart_triggers`, and apply."
    );
    let summary = format!("k3s on server {server} did not renew its certificates");
    Diagnostic::warning("k3s-certificates-not-renewed", summary, detail).at(K3S_SERVER.server())
}

pub(crate) fn upgrade_irreversible(cluster: &str, old_version: String, new_version: String) -> Diagnostic {
    let detail = format!(
        "k3s {old_version} may not start on data that {new_version} has written, so this provider refuses a downgrade. Take a snapshot of the \
         cluster before you apply. The servers are upgraded one at a time."
    );
    let summary =
        format!("Cluster {cluster} can't be downgraded from k3s {new_version} to {old_version} after this upgrade");
    Diagnostic::warning("upgrade-irreversible", summary, detail).at(K3S_SERVER.version())
}

pub(crate) fn k3s_restarts(server: &str, options: Vec<String>, impact: RestartImpact) -> Diagnostic {
    let detail = format!(
        "The provider writes these k3s options differently, although `config` does not change them: {}. The servers restart one at a \
         time, and their pods keep running.{}",
        options.join(", "),
        impact.outage_note()
    );
    Diagnostic::warning("k3s-restarts", format!("k3s on server {server} restarts"), detail).at(K3S_SERVER.server())
}

pub(crate) fn flannel_on_public_interface(server: &str, interface: &str) -> Diagnostic {
    let detail = format!(
        "flannel uses the interface of the default route, but the private address of server {server} is on {interface}. So traffic \
         between pods leaves the private network: a firewall built from `k3s_flows` blocks it, and VXLAN does not encrypt it. The \
         provider does not change this in an existing cluster, because all nodes have to change together.\n\nAdd this line to `config` \
         of the server, and apply:\n\n  \"flannel-iface\" = \"{interface}\"\n\nAdd this line to /etc/rancher/k3s/config.yaml of each \
         agent, with the name of its own private interface, and restart the agent:\n\n  flannel-iface: {interface}"
    );
    let summary = format!("Pods on server {server} do not use the private network");
    Diagnostic::warning("flannel-on-public-interface", summary, detail).at(K3S_SERVER.config())
}

pub(crate) fn secrets_not_encrypted(server: &str) -> Diagnostic {
    let detail = format!(
        "`secrets-encryption` is on, but server {server} has no encryption key, so k3s stores secrets in clear text. Run \
         `k3s secrets-encrypt rotate-keys` on one server, unless you have done that, and wait until `k3s secrets-encrypt status` shows \
         reencrypt_finished. Then change `restart_triggers` of the etcd_k3s_servers, and apply."
    );
    Diagnostic::warning("secrets-not-encrypted", "The secrets of k3s are not encrypted yet", detail)
        .at(K3S_SERVER.config())
}

pub(crate) fn flannel_unencrypted() -> Diagnostic {
    let detail = "flannel would use VXLAN between the public addresses of the nodes. VXLAN does not encrypt, and a firewall built from \
        `k3s_flows` blocks it. Remove `flannel-backend` from `config`, so that flannel uses WireGuard.";
    Diagnostic::warning("flannel-unencrypted", "Traffic between pods would cross public networks unencrypted", detail)
}

pub(crate) fn flannel_backend_changed(server: &str, difference: &OptionDifference) -> Diagnostic {
    let advice = "The servers restart one at a time, and the provider deletes the interface of the previous backend on each. Until then, pods \
         on nodes with different backends can't reach each other. Agents need the same: after the apply, stop k3s on each agent, run `ip link \
         delete flannel.1` after VXLAN or `ip link delete flannel-wg` after WireGuard, and start k3s again. With WireGuard across networks, \
         each agent also needs its public address as `node-external-ip`.";
    option_change_warning("flannel-backend-changed", server, difference, advice)
}

pub(crate) fn secrets_encryption_disabled(server: &str, difference: &OptionDifference) -> Diagnostic {
    let advice = "Without this option, k3s can't read secrets that are still encrypted. First run `k3s secrets-encrypt disable`. \
         Follow the further steps in the documentation of k3s. Then apply this change.";
    option_change_warning("secrets-encryption-disabled", server, difference, advice)
}

pub(crate) fn member_not_observed(server: &str, error: String) -> Diagnostic {
    let detail = format!("Keeping the last known state. {error}");
    Diagnostic::warning("member-not-observed", format!("The state of k3s on server {server} could not be read"), detail)
}

pub(crate) fn member_data_invalid(server: &str, repair_advice: String) -> Diagnostic {
    let summary = format!("The etcd of k3s on server {server} has a different member's data");
    Diagnostic::warning("member-data-invalid", summary, repair_advice).at(K3S_SERVER.server())
}

pub(crate) fn token_rotated() -> Diagnostic {
    let detail = "The token was changed on the servers, outside of Terraform, and the configuration still has the previous token. k3s can't \
        start again with the previous token. Write the new token into `token` or `token_wo`, and apply. The servers restart one at a time.";
    Diagnostic::warning("token-rotated", "The token of k3s was rotated", detail)
}

pub(crate) fn program_writable(server: &str, writable_path: &str) -> Diagnostic {
    let detail = format!(
        "k3s runs as root, but a different user can change its binary ({writable_path}). So k3s will not be started again, not even at the next \
         boot. Make the binary and the directories above it writable only by root (`chown root:root`, `chmod go-w`)."
    );
    let summary = format!("A user other than root can change k3s on server {server}");
    Diagnostic::warning("program-writable", summary, detail).at(K3S_SERVER.install())
}

pub(crate) fn program_replaced(server: &str, binary: &str, is_preinstalled: bool) -> Diagnostic {
    let consequence = match is_preinstalled {
        true => "The next apply restarts k3s with the new binary, or refuses the binary if it does not match `sha256`.",
        false => "The next apply reinstalls the configured binary, and restarts k3s.",
    };
    let detail = format!(
        "{binary} differs from the binary that the last apply left on the server. {consequence} If you did not replace the binary \
        yourself, find out what did before you apply."
    );
    Diagnostic::warning("program-replaced", format!("The k3s binary was replaced on server {server}"), detail)
        .at(K3S_SERVER.install())
}

pub(crate) fn member_not_changed(server: &str, error: String) -> Diagnostic {
    let summary = format!("k3s on server {server} was not changed");
    let detail = format!(
        "The server could not be reached, so its k3s options do not list the cluster's current servers yet. Apply again when the server \
         responds, to bring the options up to date. {error}"
    );
    Diagnostic::warning("member-not-changed", summary, detail).at(K3S_SERVER.server())
}

pub(crate) fn server_left_behind(server: &str, cleanup_command: String, error: String) -> Diagnostic {
    let detail = format!(
        "The server's member was removed from the cluster, but k3s is still installed there. If the machine ever comes back, run there as \
         root:\n\n  {cleanup_command}\n\nThen reboot the machine. Never run that command on a new machine at its address. The data of k3s \
         stays in {DEFAULT_DATA_DIR}. The server could not be reached: {error}"
    );
    Diagnostic::warning("server-left-behind", format!("The files of k3s stay on server {server}"), detail)
        .at(K3S_SERVER.server())
}

fn option_change_warning(code: &'static str, server: &str, difference: &OptionDifference, advice: &str) -> Diagnostic {
    let detail = format!("After this apply, on server {server}, {difference} as it is now. {advice}");
    Diagnostic::warning(code, format!("The k3s option {} changes", difference.option), detail)
}
