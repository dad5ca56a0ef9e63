//! What a server must have before k3s starts there with given options.

use super::cluster_wide_options::ClusterWideOptions;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error, strum::IntoStaticStr)]
pub enum StartRequirement {
    #[error(
        "has data, and no server that was reached has the key file for `secrets-encryption` (/var/lib/rancher/k3s/server/cred/encryption-config.json). \
         Each server would generate its own key, and could not read the secrets of the other servers. k3s was not restarted. If a server that was not \
         reached may have the file, bring it back, and apply again. To leave the data unencrypted, set \
         \"secrets-encryption\" = \"false\" in `config` of all servers. Otherwise turn the encryption on in four steps:\n\n  1. Run `k3s secrets-encrypt enable` on one server.\n  2. Run `terraform apply` again, which restarts all servers.\n  3. Run \
         `k3s secrets-encrypt rotate-keys` on one server, and wait until `k3s secrets-encrypt status` shows reencrypt_finished.\n  4. Change \
         `restart_triggers` of the etcd_k3s_servers, and apply.\n\nThis needs k3s v1.33.10, v1.34.6, v1.35.3 or later"
    )]
    #[strum(serialize = "k3s-no-encryption-key")]
    SecretsEncryptionKeyFile,
    #[error(
        "can't create a WireGuard interface, so flannel would make k3s and its etcd exit. k3s was not started or restarted. Run `modprobe wireguard` on \
         the server, or install a kernel that has WireGuard (Linux 5.6, RHEL 9). Then apply again. If all nodes share a private \
         network that you trust, you can instead set \"flannel-backend\" = \"vxlan\" in `config` of all servers, which does not encrypt"
    )]
    #[strum(serialize = "k3s-no-wireguard")]
    WireGuardSupport,
    #[error(
        "has UDP port 51820 in use, and not by flannel-wg, so flannel would make k3s and its etcd exit again and again. k3s was not started or restarted. \
         Run `wg show` and `ss -lunp sport = :51820` on the server as root, and give that WireGuard interface or program another port. Then apply \
         again. If all nodes share a private network that you trust, you can instead set \"flannel-backend\" = \"vxlan\" in `config` of all servers, \
         which does not encrypt"
    )]
    #[strum(serialize = "k3s-no-wireguard")]
    WireGuardPort,
    #[error(
        "has no interface with the name that `flannel-iface` gives, so k3s and its etcd would not start. k3s was not started or restarted. Run `ip \
         -brief address` on the server, and set `flannel-iface` in `config` to one of the listed names. Then apply again"
    )]
    #[strum(serialize = "k3s-no-flannel-interface")]
    FlannelInterfaceExists,
}

/// The requirements to check on a server before k3s starts with the desired options. `current` are those that it has,
/// and `runs_as_desired` means that it already runs with the desired ones.
#[must_use]
pub fn requirements_to_check(
    desired: &ClusterWideOptions,
    current: Option<&ClusterWideOptions>,
    has_data: bool,
    has_agent: bool,
    runs_as_desired: bool,
    names_interface: bool,
) -> Vec<StartRequirement> {
    let encrypts = |options: &ClusterWideOptions| options.has_value("secrets-encryption", "true");
    let starts_flannel = has_agent && !runs_as_desired;
    let mut requirements = Vec::new();
    if has_data && encrypts(desired) && !current.is_some_and(encrypts) {
        requirements.push(StartRequirement::SecretsEncryptionKeyFile);
    }
    if starts_flannel && desired.has_value("flannel-backend", "wireguard-native") {
        requirements.extend([StartRequirement::WireGuardSupport, StartRequirement::WireGuardPort]);
    }
    if starts_flannel && names_interface && !desired.has_value("flannel-backend", "none") {
        requirements.push(StartRequirement::FlannelInterfaceExists);
    }
    requirements
}
