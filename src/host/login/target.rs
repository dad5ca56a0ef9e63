//! The address of an SSH server, and the settings for logging in to it.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use super::identity::LoginIdentity;
use super::known_hosts::{DEFAULT_PORT, known_hosts_name};
use crate::host::secret::Secret;

/// A server's address and everything that is needed to log in to it. Two targets that differ only in pinned keys share
/// one connection.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct SshTarget {
    /// Name or IP address, as the bastion (or, without one, this machine) resolves it. IPv6 without brackets.
    pub host: String,
    /// Port of the SSH server; 22 as a rule.
    pub port: u16,
    pub user: String,
    /// Ways to authenticate, tried in this order.
    pub credentials: Vec<Credential>,
    pub host_key_policy: HostKeyPolicy,
    pub host_key_config_location: HostKeyConfigLocation,
    /// How the SSH user becomes root. Ignored if the server reports that the user is root already.
    pub sudo: Sudo,
    /// The jump host through which the server is reached. It may have a bastion of its own.
    pub bastion: Option<Box<SshTarget>>,
    /// A local shell command whose standard input and output are the connection, instead of TCP or a bastion.
    pub proxy_command: Option<String>,
    /// The name under which known_hosts files list the server. With `None`, they list it by host and port.
    pub host_key_alias: Option<String>,
    /// The interval between keep-alives: whole seconds, at least 2, or zero for none. A server that sends nothing for
    /// three intervals counts as dead.
    pub keep_alive_interval: Duration,
}

/// Where a server's expected host key is configured, so that messages can say where to change it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct HostKeyConfigLocation {
    pub is_bastion_key: bool,
    /// Whether an earlier run pinned the key in Terraform's state, as opposed to the configuration.
    pub is_pinned_in_state: bool,
    /// Whether the user has named the known_hosts file, so that it should exist.
    pub user_named_known_hosts_file: bool,
}

/// The attribute into which the user writes `host_key`.
impl fmt::Display for HostKeyConfigLocation {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self.is_bastion_key {
            true => "`ssh.bastion` of the provider, or of each server that names this bastion itself",
            false => "this server's `ssh`",
        })
    }
}

impl SshTarget {
    /// Creates a target with the defaults: port 22, `sudo` without a password, a keep-alive every 15 s, no bastion and
    /// no credentials.
    pub fn new(host: impl Into<String>, user: impl Into<String>, host_key_policy: HostKeyPolicy) -> Self {
        Self {
            host: host.into(),
            port: DEFAULT_PORT,
            user: user.into(),
            credentials: Vec::new(),
            host_key_policy,
            host_key_config_location: HostKeyConfigLocation::default(),
            sudo: Sudo::Enabled { password: None },
            bastion: None,
            proxy_command: None,
            host_key_alias: None,
            keep_alive_interval: Duration::from_secs(15),
        }
    }

    /// The host and port under which known_hosts files list the server's key.
    pub fn known_hosts_host_and_port(&self) -> (&str, u16) {
        match &self.host_key_alias {
            // OpenSSH adds no port to an alias.
            Some(name) => (name, DEFAULT_PORT),
            None => (&self.host, self.port),
        }
    }

    /// The server's name as known_hosts files spell it: the host, or `[host]:port`.
    pub fn known_hosts_name(&self) -> String {
        let (host, port) = self.known_hosts_host_and_port();
        known_hosts_name(host, port)
    }

    /// The server's address for messages: `host:port`, with brackets around an IPv6 address.
    pub fn host_and_port_text(&self) -> String {
        join_host_and_port(&self.host, self.port)
    }
}

pub(crate) fn join_host_and_port(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

impl fmt::Display for SshTarget {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}@{}", self.user, self.host_and_port_text())?;
        match (&self.bastion, &self.proxy_command) {
            (_, Some(_)) => formatter.write_str(" (through its ProxyCommand)"),
            (Some(bastion), None) => write!(formatter, " (through {bastion})"),
            (None, None) => Ok(()),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Credential {
    Agent {
        /// The agent's socket. `None`: the one that `SSH_AUTH_SOCK` names.
        socket: Option<PathBuf>,
        /// The keys and certificates that the user has named. They are offered before the agent's others.
        preferred_keys: Vec<LoginIdentity>,
        /// The keys that may be offered, with their certificates. `None`: every key that the agent has.
        allowed_keys: Option<Vec<LoginIdentity>>,
    },
    /// A private key in PEM or OpenSSH form (the text, not a path).
    PrivateKey {
        key: Secret,
        /// The passphrase of an encrypted key.
        passphrase: Option<Secret>,
        /// The key's certificates: each the text of a file such as `id_ed25519-cert.pub`.
        certificates: Vec<String>,
    },
    /// A password, which is also used for `keyboard-interactive`.
    Password(Secret),
    /// A configured credential file that can't be read. The text appears only in the error of a failed login.
    UnreadableFile(String),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum HostKeyPolicy {
    /// Accepts only the pinned key or, if none is pinned, a key that a known_hosts file lists. A revoked key is never
    /// accepted.
    Strict {
        /// The known_hosts files, in the format of `sshd(8)`. Those that don't exist are skipped.
        known_hosts: Vec<PathBuf>,
        /// The pinned host key as an OpenSSH line, `ssh-ed25519 AAAA…`. If it is set, no other key is accepted.
        pinned_key: Option<String>,
    },
    /// Like `Strict`, but accepts any key from a server for which none is known. The caller should then store the
    /// [`HostKey`](crate::host::HostKey) and pin it.
    AcceptNew {
        /// The known_hosts files, in the format of `sshd(8)`. Those that don't exist are skipped.
        known_hosts: Vec<PathBuf>,
        /// The pinned host key as an OpenSSH line. If it is set, no other key is accepted.
        pinned_key: Option<String>,
    },
}

impl HostKeyPolicy {
    pub fn known_hosts(&self) -> &[PathBuf] {
        match self {
            Self::Strict { known_hosts, .. } | Self::AcceptNew { known_hosts, .. } => known_hosts,
        }
    }

    /// The pinned host key, if there is one.
    pub fn pinned_key(&self) -> Option<&str> {
        match self {
            Self::Strict { pinned_key, .. } | Self::AcceptNew { pinned_key, .. } => pinned_key.as_deref(),
        }
    }

    /// Pins `key`, unless a key is pinned already.
    pub fn pin_if_unset(&mut self, key: &str) {
        let (Self::Strict { pinned_key, .. } | Self::AcceptNew { pinned_key, .. }) = self;
        pinned_key.get_or_insert_with(|| key.to_owned());
    }

    /// Whether the policy accepts a server for which no host key is known.
    pub fn accepts_unknown_hosts(&self) -> bool {
        matches!(self, Self::AcceptNew { .. })
    }
}

impl SshTarget {
    /// Removes the pinned host keys of this target and of its bastions.
    #[must_use]
    pub fn without_pinned_host_keys(mut self) -> Self {
        let (HostKeyPolicy::Strict { pinned_key, .. } | HostKeyPolicy::AcceptNew { pinned_key, .. }) =
            &mut self.host_key_policy;
        *pinned_key = None;
        self.host_key_config_location = HostKeyConfigLocation::default();
        self.bastion = self.bastion.map(|bastion| Box::new(bastion.without_pinned_host_keys()));
        self
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Sudo {
    /// sudo is not used, so the SSH user must be root.
    Disabled,
    /// sudo is used, unless the server reports that the SSH user is root.
    Enabled {
        /// The user's password, where sudo asks for one. It travels over standard input.
        password: Option<Secret>,
    },
}
