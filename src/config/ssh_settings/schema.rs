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
        /// Whether to use the ssh-agent at `SSH_AUTH_SOCK`. Default: true if there is an agent and no key or password
        /// is set, and also if the configured key is a public key, or needs a passphrase that is not set. Environment:
        /// `ETCD_SSH_AGENT`.
        pub(super) agent: Option<bool>,
        /// Whether the agent may offer only the key that `private_key` or `private_key_file` names. Default: true if
        /// that key is a public key, or is the reason the agent is used. Environment: `ETCD_SSH_IDENTITIES_ONLY`.
        pub(super) identities_only: Option<bool>,
        /// The path of the known_hosts file. Default: `~/.ssh/known_hosts` and `/etc/ssh/ssh_known_hosts`. Environment:
        /// `ETCD_SSH_KNOWN_HOSTS_FILE`.
        pub(super) known_hosts_file: Option<String>,
        /// An OpenSSH client configuration file, such as `~/.ssh/config`. It supplies the settings that neither the
        /// provider's nor the server's `ssh` sets. Environment: `ETCD_SSH_CONFIG_FILE`.
        pub(super) config_file: Option<String>,
        /// How host keys are checked. `strict` (the default): a host key must be in `known_hosts_file` or in
        /// `ssh.host_key` of the server. `accept_new`: the first key that a server or its bastion presents is trusted
        /// and pinned in the server's state. Environment: `ETCD_SSH_HOST_KEY_CHECKING`.
        pub(super) host_key_checking: Option<String>,
        /// How long a connection and its login may take, from `1s` to `1h`. Default: `15s`. Shorter limits still apply:
        /// 5 s for TCP, 30 s for one attempt, and that of the step, such as 20 s for a refresh.
        pub(super) connect_timeout: Option<String>,
        /// How often the provider sends a keep-alive message, from `2s` to `1h`, such as `15s` (the default). The
        /// provider closes the connection after three unanswered messages.
        pub(super) keep_alive: Option<String>,
        /// How the user becomes root.
        pub(super) sudo: Option<SudoConfig>,
        /// The host name or IP address of the bastion.
        pub(super) host: Option<String> [required, nullable],
        /// The bastion's host key, as a line such as `ssh-ed25519 AAAA…`. If it is set, no other key is accepted.
        pub(super) host_key: Option<String>,
        /// A bastion (jump host) for all connections. It never gets the password of `ssh`. It gets the key and agent of
        /// `ssh` only if it has no credentials of its own.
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
        /// The user's password, if sudo asks for one. It is sent over standard input. Environment:
        /// `ETCD_SSH_SUDO_PASSWORD`.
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
