//! Where a machine is, and who may enter it.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use super::identity::Identity;
use super::known_hosts::lookup_name;
use super::secret::Secret;

/// One machine, and everything that is needed to enter it. Two targets that differ in pinned keys only share one connection.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Target {
    /// Name or IP address, as the bastion (or, without one, this machine) resolves it. IPv6 without brackets.
    pub host: String,
    /// Port of the SSH server; 22 as a rule.
    pub port: u16,
    pub user: String,
    /// Ways to authenticate, tried in this order.
    pub credentials: Vec<Credential>,
    pub host_key_policy: HostKeyPolicy,
    pub host_key_origin: HostKeyOrigin,
    /// How this user becomes root. Ignored where the user is root, which the machine itself is asked.
    pub sudo: Sudo,
    /// The machine to jump over. It may have a bastion of its own.
    pub bastion: Option<Box<Target>>,
    /// A line for this machine's shell whose program carries the connection, in place of TCP or a bastion.
    pub proxy_command: Option<String>,
    /// The name of its host key in known_hosts files. `None`: its host and port.
    pub host_key_alias: Option<String>,
    /// A keep-alive is sent this often (whole seconds, 2 at least; zero: never); a peer from which nothing came for three of them is dead.
    pub keep_alive_interval: Duration,
}

/// Where the user changes a machine's host key. Only messages depend on it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct HostKeyOrigin {
    pub is_bastion_key: bool,
    /// Whether an earlier run has pinned the key, and not the configuration.
    pub is_pinned_in_state: bool,
    /// Whether the user has named the known_hosts file, so that it should exist.
    pub known_hosts_is_explicit: bool,
}

impl Target {
    /// Port 22, `sudo` without password, keep-alive each 15 s, no bastion and nothing to authenticate with.
    pub fn new(host: impl Into<String>, user: impl Into<String>, host_key_policy: HostKeyPolicy) -> Self {
        Self {
            host: host.into(),
            port: 22,
            user: user.into(),
            credentials: Vec::new(),
            host_key_policy,
            host_key_origin: HostKeyOrigin::default(),
            sudo: Sudo::Enabled { password: None },
            bastion: None,
            proxy_command: None,
            host_key_alias: None,
            keep_alive_interval: Duration::from_secs(15),
        }
    }

    /// Host and port by which known_hosts files name its key.
    pub fn known_hosts_host_and_port(&self) -> (&str, u16) {
        match &self.host_key_alias {
            // OpenSSH adds no port to an alias.
            Some(name) => (name, 22),
            None => (&self.host, self.port),
        }
    }

    /// The same as one text, as it is in such a file.
    pub fn known_hosts_name(&self) -> String {
        let (host, port) = self.known_hosts_host_and_port();
        lookup_name(host, port)
    }

    /// `host:port`, with brackets around IPv6: how messages call this machine.
    pub fn address(&self) -> String {
        if self.host.contains(':') {
            format!("[{}]:{}", self.host, self.port)
        } else {
            format!("{}:{}", self.host, self.port)
        }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}@{}", self.user, self.address())?;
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
        preferred_keys: Vec<Identity>,
        /// The keys that may be offered, with their certificates. `None`: every key that the agent has.
        allowed_keys: Option<Vec<Identity>>,
    },
    /// A private key in PEM or OpenSSH form (the text, not a path).
    PrivateKey {
        key: Secret,
        /// The passphrase of an encrypted key.
        passphrase: Option<Secret>,
        /// The key's certificates: each the text of a file such as `id_ed25519-cert.pub`.
        certificates: Vec<String>,
    },
    /// A password; given to `keyboard-interactive` too.
    Password(Secret),
    /// A file that is configured and can't be read. Only the error of a failed login has this text.
    UnreadableFile(String),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum HostKeyPolicy {
    /// Only a key that is pinned or, when none is, listed in a known_hosts file. One that such a file revokes is never right.
    Strict {
        /// Files in the format of `sshd(8)`; those that don't exist are skipped.
        known_hosts: Vec<PathBuf>,
        /// An OpenSSH line, `ssh-ed25519 AAAA…`. When there is one, only that is right.
        pinned: Option<String>,
    },
    /// As `Strict`, but a machine of which no key is known is believed; it is for the caller to keep [`HostKey`](super::HostKey) and pin it.
    AcceptNew {
        /// As in `Strict`.
        known_hosts: Vec<PathBuf>,
        /// As in `Strict`.
        pinned: Option<String>,
    },
}

impl HostKeyPolicy {
    pub fn known_hosts(&self) -> &[PathBuf] {
        match self {
            Self::Strict { known_hosts, .. } | Self::AcceptNew { known_hosts, .. } => known_hosts,
        }
    }

    /// The one key that is right, if it has been said.
    pub fn pinned(&self) -> Option<&str> {
        match self {
            Self::Strict { pinned, .. } | Self::AcceptNew { pinned, .. } => pinned.as_deref(),
        }
    }

    /// Has only `key` be right, unless the one key that is right has been said.
    pub fn pin_if_unset(&mut self, key: &str) {
        let (Self::Strict { pinned, .. } | Self::AcceptNew { pinned, .. }) = self;
        pinned.get_or_insert_with(|| key.to_owned());
    }

    /// Whether a machine of which no key is known is believed.
    pub fn accepts_new(&self) -> bool {
        matches!(self, Self::AcceptNew { .. })
    }
}

impl Target {
    /// The same target with no pinned key, neither of its own nor of its bastion.
    #[must_use]
    pub fn without_pins(mut self) -> Self {
        let (HostKeyPolicy::Strict { pinned, .. } | HostKeyPolicy::AcceptNew { pinned, .. }) =
            &mut self.host_key_policy;
        *pinned = None;
        self.host_key_origin = HostKeyOrigin::default();
        self.bastion = self.bastion.map(|bastion| Box::new(bastion.without_pins()));
        self
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Sudo {
    /// Not at all: the user must be root already.
    Disabled,
    /// With `sudo`, unless the machine says that the user is root.
    Enabled {
        /// The user's password, where sudo asks for one. It travels over standard input.
        password: Option<Secret>,
    },
}
