//! The attributes of the provider's `ssh`.

use serde::Deserialize;

use super::openssh_config::HostSettingsCache;
use crate::config::declare::attributes;
use crate::config::schema::checks;
use crate::plugin::schema::Attribute;

attributes! {
    /// How the provider logs in to servers, or to their bastion. Environment variables are already merged in.
    #[derive(Clone, Default, Deserialize)]
    pub struct SshConfig as SSH {
        /// The user to log in as. Default: `root`. Environment: `ETCD_SSH_USER`.
        pub(super) user: Option<String>,
        /// The port of the SSH server. Default: 22. Environment: `ETCD_SSH_PORT`.
        pub(super) port: Option<u16> [check(checks::check_port)],
        /// A private key in PEM or OpenSSH format. Environment: `ETCD_SSH_PRIVATE_KEY`.
        pub(super) private_key: Option<String> [sensitive],
        /// The path of a private key, or of a public key whose private key is in the agent. `~` is your home directory.
        /// Environment: `ETCD_SSH_PRIVATE_KEY_FILE`.
        pub(super) private_key_file: Option<String>,
        /// The passphrase of the private key. Environment: `ETCD_SSH_PRIVATE_KEY_PASSPHRASE`.
        pub(super) private_key_passphrase: Option<String> [sensitive],
        /// The user's password. Environment: `ETCD_SSH_PASSWORD`.
        pub(super) password: Option<String> [sensitive],
        /// Whether to use the ssh-agent at `SSH_AUTH_SOCK`. By default, the provider uses the agent if you set neither
        /// a key nor a password. The provider also uses the agent if you set a public key, or an encrypted key without
        /// `private_key_passphrase`. Environment: `ETCD_SSH_AGENT`.
        pub(super) agent: Option<bool>,
        /// If true, the provider tries only one of the ssh-agent's keys: the one that matches `private_key` or
        /// `private_key_file`. Default: true if you set a public key, or an encrypted key without its passphrase.
        /// Environment: `ETCD_SSH_IDENTITIES_ONLY`.
        pub(super) identities_only: Option<bool>,
        /// The path of the known_hosts file. Default: `~/.ssh/known_hosts` and `/etc/ssh/ssh_known_hosts`. Environment:
        /// `ETCD_SSH_KNOWN_HOSTS_FILE`.
        pub(super) known_hosts_file: Option<String>,
        /// An OpenSSH client configuration file, such as `~/.ssh/config`. The `ssh` settings of the provider and of
        /// each server override it. Environment: `ETCD_SSH_CONFIG_FILE`. Default: none.
        pub(super) config_file: Option<String>,
        /// How host keys are checked. With `strict`, a server's key must be in `known_hosts_file` or in the server's
        /// `ssh.host_key`. With `accept_new`, the provider trusts the first key that a server or bastion presents, and
        /// pins it in the state. Environment: `ETCD_SSH_HOST_KEY_CHECKING`. Default: `strict`.
        pub(super) host_key_checking: Option<String>,
        /// How long connecting and logging in may take, from `1s` to `1h`. Three fixed limits apply even if you set
        /// more: 5 s to open the TCP connection, 30 s for one attempt to connect and log in, and 20 s to connect during
        /// a refresh. Default: `15s`.
        pub(super) connect_timeout: Option<String>,
        /// How often the provider sends a keep-alive message, from `2s` to `1h`. The provider closes the connection
        /// after three unanswered messages. Default: `15s`.
        pub(super) keep_alive: Option<String>,
        /// How the user becomes root.
        pub(super) sudo: Option<SudoConfig>,
        /// The host name or IP address of the bastion.
        pub(super) host: Option<String> [required, nullable],
        /// The bastion's host key, as a line such as `ssh-ed25519 AAAA…`. If it is set, no other key is accepted.
        pub(super) host_key: Option<String>,
        /// A bastion (jump host) for all connections. If you give the bastion no credentials of its own, the provider
        /// logs in to it with the key or agent of `ssh`, but never with `ssh.password`. Default: none.
        pub(super) bastion: Option<Box<SshConfig>>,
    } + {
        #[serde(skip)]
        pub(super) openssh: HostSettingsCache,
    }

    /// The provider's attribute `ssh.sudo`: how the user becomes root.
    #[derive(Clone, Default, Deserialize)]
    pub struct SudoConfig {
        /// Whether to use sudo if the SSH user is not root. Default: true.
        pub(super) enabled: Option<bool>,
        /// The user's password, if sudo asks for one. Environment: `ETCD_SSH_SUDO_PASSWORD`.
        pub(super) password: Option<String> [sensitive],
    }
}

/// The attributes of the provider's `ssh`. Only the bastion has a host, and it lacks the general settings.
pub fn provider_ssh_attributes() -> Vec<Attribute> {
    let bastion = vec![
        SSH.user().attribute().describe("The user to log in as on the bastion. Default: `ssh.user`."),
        SSH.port().attribute().describe("The SSH port of the bastion. Default: `ssh.port`."),
        SSH.private_key().attribute().describe("A private key for the bastion, in PEM or OpenSSH format."),
        SSH.private_key_file().attribute().describe("The path of a key for the bastion, as in `ssh.private_key_file`."),
        SSH.private_key_passphrase().attribute().describe("The passphrase of that private key."),
        SSH.password().attribute().describe("The user's password on the bastion."),
        SSH.agent().attribute().describe("Whether to use the ssh-agent at `SSH_AUTH_SOCK` for the bastion."),
        SSH.identities_only().attribute().describe("Whether the agent may offer only the bastion's configured key."),
        SSH.known_hosts_file()
            .attribute()
            .describe("The known_hosts file for the bastion. Default: `ssh.known_hosts_file`."),
        SSH.host().attribute(),
        SSH.host_key().attribute(),
    ];
    let mut attributes =
        SSH.attributes_without(&[SSH.host().untyped(), SSH.host_key().untyped(), SSH.bastion().untyped()]);
    attributes.push(SSH.bastion().attribute().nested(bastion));
    attributes
}
