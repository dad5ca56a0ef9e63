//! What a server must have before k3s starts there with given options.

use super::shared_options::SharedOptions;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error, strum::IntoStaticStr, strum::VariantNames)]
#[strum(prefix = "k3s-")]
pub enum StartRequirement {
    #[error(
        "has data, and no server of its cluster has the key file for `secrets-encryption` (/var/lib/rancher/k3s/server/cred/encryption-config.json). \
         Each server would generate its own key, and could not read the secrets of the other servers. k3s was not restarted. Turn the encryption on in \
         four steps:\n\n  1. Run `k3s secrets-encrypt enable` on one server.\n  2. Run `terraform apply` again, which restarts all servers.\n  3. Run \
         `k3s secrets-encrypt rotate-keys` on one server, and wait until `k3s secrets-encrypt status` shows reencrypt_finished.\n  4. Change \
         `restart_triggers` of the etcd_k3s_servers, and apply.\n\nThis needs k3s v1.33.10, v1.34.6, v1.35.3 or later"
    )]
    #[strum(serialize = "no-encryption-key")]
    EncryptionKeyFile,
    #[error(
        "can't create a WireGuard interface, so flannel would make k3s and its etcd exit. k3s was not started or restarted. Run `modprobe wireguard` on \
         the server, or install a kernel that has WireGuard (Linux 5.6, RHEL 9). Then apply again"
    )]
    #[strum(serialize = "no-wireguard")]
    WireGuardSupport,
    #[error(
        "has no interface with the name that `flannel-iface` gives, so k3s and its etcd would not start. k3s was not started or restarted. Run `ip \
         -brief address` on the server, and set `flannel-iface` in `config` to one of the listed names. Then apply again"
    )]
    #[strum(serialize = "no-flannel-interface")]
    FlannelInterface,
}

/// The needs to look for on a server. `before` are the options that it has, and `is_as_wanted` says that it already runs with the wanted ones.
#[must_use]
pub fn requirements_to_check(
    wanted: &SharedOptions,
    before: Option<&SharedOptions>,
    has_data: bool,
    has_agent: bool,
    is_as_wanted: bool,
    names_interface: bool,
) -> Vec<StartRequirement> {
    let encrypts = |options: &SharedOptions| options.has_value("secrets-encryption", "true");
    let all = [
        (
            has_data && encrypts(wanted) && !before.is_some_and(encrypts),
            StartRequirement::EncryptionKeyFile,
        ),
        (
            has_agent && !is_as_wanted && wanted.has_value("flannel-backend", "wireguard-native"),
            StartRequirement::WireGuardSupport,
        ),
        (
            has_agent && !is_as_wanted && names_interface && !wanted.has_value("flannel-backend", "none"),
            StartRequirement::FlannelInterface,
        ),
    ];
    all.into_iter()
        .filter_map(|(holds, need)| holds.then_some(need))
        .collect()
}
