//! Resolves the SSH settings of the provider, a server and the environment into a connection target.

mod credentials;
mod environment;
mod merged_checks;
mod openssh_config;
mod openssh_paths;
mod schema;

use std::time::Duration;

use crate::config::field::Field;
use crate::config::schema::durations::{CONNECT_TIMEOUT_RANGE, DurationRange, KEEP_ALIVE_RANGE};
use crate::config::schema::server::SERVER;
pub use crate::config::schema::server::{BastionOverrides, SshOverrides};
use crate::host::login::known_hosts::DEFAULT_PORT;
use crate::host::platform::{local_path, system_known_hosts};
use crate::host::{Host, HostKey, HostKeyPolicy, RunError, Secret, SshTarget, Sudo};
use crate::input::KeyTextError;
use crate::plugin::value::Value;
use openssh_config::{HostQuery, JumpHost, OpenSshHostSettings};

pub use schema::{SSH, SshConfig, provider_ssh_attributes};

/// How deep `ProxyJump` hosts may be nested, each with a `ProxyJump` of its own, before that counts as a loop.
const MAX_PROXY_JUMP_DEPTH: usize = 8;

/// The default of both `connect_timeout` and `keep_alive`.
const DEFAULT_DURATION: Duration = Duration::from_secs(15);

/// The host keys that a server's state has pinned.
#[derive(Clone, Copy, Debug, Default)]
pub struct HostKeysPinnedInState<'a> {
    /// The server's host key, as a line such as `ssh-ed25519 AAAA…`.
    pub server_key: Option<&'a str>,
    /// The host key of the server's bastion, in the form of [`PresentedHostKeys::bastion_key`].
    pub bastion_key: Option<&'a str>,
}

/// The host keys that a server and its bastion presented, in the form in which the server's state pins them.
#[derive(Clone, Debug, Default)]
pub struct PresentedHostKeys {
    /// The server's host key, as a line such as `ssh-ed25519 AAAA…`.
    pub server_key: String,
    /// The bastion's host key as a known_hosts line, which includes the host name, since a bastion at another address
    /// may have another key.
    pub bastion_key: Option<String>,
    /// The server's `machine_revision`, if an import has queried it.
    pub machine_revision: Option<String>,
}

impl PresentedHostKeys {
    /// The host keys of a connected server and its bastion.
    pub fn from_host(host: &Host) -> Self {
        let bastion = host.target().bastion.as_deref().zip(host.bastion_key());
        Self {
            server_key: host.host_key().to_openssh_line(),
            bastion_key: bastion
                .map(|(target, key)| format!("{} {}", target.known_hosts_name(), key.to_openssh_line())),
            machine_revision: None,
        }
    }

    /// The host keys of a connected server and its bastion, plus its `machine_revision`. An imported block then has its
    /// servers as `etcd_server` has them.
    ///
    /// # Errors
    ///
    /// If the script can't run.
    pub async fn from_host_with_machine_revision(host: &Host) -> Result<Self, RunError> {
        Ok(Self { machine_revision: Some(host.query_machine_identity_digest().await?), ..Self::from_host(host) })
    }

    /// Writes the host keys, and the `machine_revision` if it is known, into a server's attributes.
    pub fn pin_in_state(&self, server: &mut Value) {
        server.set(SERVER.host_key(), self.server_key.as_str());
        server.set(SERVER.bastion_host_key(), self.bastion_key.clone());
        if let Some(revision) = &self.machine_revision {
            server.set(SERVER.machine_revision(), revision.as_str());
        }
    }
}

fn advice_if_out_of_files(error: &std::io::Error) -> String {
    use crate::host::platform::{OUT_OF_FILES_ADVICE, is_out_of_files};
    if is_out_of_files(error) { format!(". {OUT_OF_FILES_ADVICE}") } else { String::new() }
}

/// Why the SSH configuration can't be used.
#[derive(Debug, thiserror::Error)]
pub enum SshConfigError {
    /// The private key file can't be read.
    #[error("the private key file {path} can't be read: {source}{}", advice_if_out_of_files(.source))]
    KeyFileUnreadable {
        /// The path, with `~` expanded.
        path: String,
        source: std::io::Error,
    },
    /// A path attribute holds the contents of a file. The message omits them.
    #[error("ssh.{attribute} (or {environment_variable}) has the contents of a file, but must be the path of the \
        file{}", if **attribute == SSH.private_key_file() { ". The text of a key belongs in ssh.private_key (or ETCD_SSH_PRIVATE_KEY)" } else { "" })]
    FileContentsInsteadOfPath {
        /// The attribute of `ssh` that should hold a path.
        attribute: Box<Field<String>>,
        environment_variable: &'static str,
    },
    /// The text of the private key is damaged in a common way, such as by lost line breaks.
    #[error("ssh.private_key (or ETCD_SSH_PRIVATE_KEY) can't be read: {0}{hint}", hint = if *.0 == KeyTextError::PathInsteadOfContents { ", or set ssh.private_key_file" } else { "" })]
    DamagedPrivateKey(KeyTextError),
    /// An attribute or environment variable has an invalid value.
    #[error("{setting_name} is {value:?}, which is {problem}")]
    InvalidValue {
        /// The name of the attribute or environment variable.
        setting_name: &'static str,
        value: String,
        problem: &'static str,
    },
    /// `ssh -G` failed, or gave settings for a host that the provider can't use.
    #[error("ssh.config_file: `ssh -G {host}` failed: {detail}")]
    OpenSshConfigFailed { host: String, detail: String },
    /// A duration attribute is malformed or out of range.
    #[error("ssh.{attribute}: {problem}")]
    InvalidDuration {
        /// The attribute of `ssh` that has the invalid duration.
        attribute: Box<Field<String>>,
        problem: String,
    },
}

impl SshConfig {
    /// The error for a private key file, of the servers or the bastion, that exists but can't be read. A missing file
    /// may be created by the same apply, so only a connection attempt reports that.
    pub fn unreadable_key_file_error(&self) -> Option<SshConfigError> {
        let key_file_error = |ssh: &Self| match ssh.credentials(None) {
            Err(SshConfigError::KeyFileUnreadable { source, .. }) if source.kind() == std::io::ErrorKind::NotFound => {
                None
            }
            Err(error @ SshConfigError::KeyFileUnreadable { .. }) => Some(error),
            _ => None,
        };
        key_file_error(self).or_else(|| key_file_error(self.bastion.as_deref()?))
    }

    /// The host name or address of the provider's bastion, if it has one.
    pub fn bastion_host(&self) -> Option<&str> {
        self.bastion.as_ref()?.host.as_deref()
    }

    /// How long one SSH connection attempt may take.
    pub fn connect_timeout(&self) -> Duration {
        parse_duration_or_default(self.connect_timeout.as_deref(), CONNECT_TIMEOUT_RANGE)
    }

    /// Resolves how to connect to a server. The server's own settings override the provider's.
    ///
    /// # Errors
    ///
    /// If a private key file can't be read, or an attribute has an invalid value.
    pub fn resolve_target(
        &self,
        overrides: &SshOverrides,
        address: &str,
        pins: HostKeysPinnedInState<'_>,
    ) -> Result<SshTarget, SshConfigError> {
        let bastion = self.resolve_bastion(overrides.bastion.as_ref(), pins.bastion_key)?;
        let host = overrides.host.clone().unwrap_or_else(|| address.to_owned());
        let key = overrides.host_key.clone().or_else(|| pins.server_key.map(str::to_owned));
        let jump_depth = 0;
        let mut target =
            self.resolve_settings_of_host(host, overrides.port, overrides.user.clone(), key, jump_depth)?;
        target.host_key_config_location.is_pinned_in_state = overrides.host_key.is_none();
        if bastion.is_some() {
            target.bastion = bastion;
            target.proxy_command = None;
        } else if let Some(bastion) = &mut target.bastion {
            pin_bastion_host_key(bastion, pins.bastion_key)?;
        }
        Ok(target)
    }

    /// Resolves the bastion that the provider or the server configures, if either does.
    fn resolve_bastion(
        &self,
        overrides: Option<&BastionOverrides>,
        pinned_key: Option<&str>,
    ) -> Result<Option<Box<SshTarget>>, SshConfigError> {
        if self.bastion.is_none() && overrides.is_none() {
            return Ok(None);
        }
        let overrides = overrides.cloned().unwrap_or_default();
        let config = self.bastion.as_deref().cloned().unwrap_or_default().with_settings_inherited_from_servers(self);
        let (host, host_key) = match overrides.host {
            // The provider's key is that of the provider's bastion.
            Some(host) => (host, overrides.host_key),
            None => (config.host.clone().unwrap_or_default(), overrides.host_key.or(config.host_key.clone())),
        };

        let jump_depth = 1;
        let mut bastion =
            config.resolve_settings_of_host(host, overrides.port, overrides.user, host_key, jump_depth)?;
        bastion.sudo = Sudo::Disabled;
        bastion.host_key_config_location.is_bastion_key = true;
        pin_bastion_host_key(&mut bastion, pinned_key)?;
        Ok(Some(Box::new(bastion)))
    }

    /// Resolves a `ProxyJump` list into its last host, with each earlier host as the bastion of the next. `depth`
    /// counts the jump hosts that led here.
    fn resolve_proxy_jumps(&self, jumps: &[JumpHost], depth: usize) -> Result<Option<Box<SshTarget>>, SshConfigError> {
        let mut hop_config = Self {
            user: None,
            port: None,
            config_file: self.config_file.clone(),
            openssh: self.openssh.clone(),
            ..Self::default().with_settings_inherited_from_servers(self)
        };

        let mut previous_hop: Option<Box<SshTarget>> = None;
        for (position, jump) in jumps.iter().enumerate() {
            let is_last = position + 1 == jumps.len();
            // Only the machine before the server is pinned in a state.
            hop_config.host_key_checking = self.host_key_checking.clone().filter(|_| is_last && depth == 0);
            let mut target = hop_config.resolve_settings_of_host(
                jump.host.clone(),
                jump.port,
                jump.user.clone(),
                None,
                depth + 1,
            )?;
            target.sudo = Sudo::Disabled;
            target.host_key_config_location.is_bastion_key = true;
            if position > 0 {
                target.bastion = previous_hop.take();
                target.proxy_command = None;
            }
            previous_hop = Some(Box::new(target));
        }
        Ok(previous_hop)
    }

    /// A host's settings from the configuration of OpenSSH's client. `None` if `config_file` is not set.
    fn openssh_host_settings(
        &self,
        host: &str,
        port: Option<u16>,
        user: Option<&str>,
    ) -> Result<Option<OpenSshHostSettings>, SshConfigError> {
        let Some(file) = &self.config_file else { return Ok(None) };
        let query = HostQuery { host: host.to_owned(), user: user.map(str::to_owned), port };
        self.openssh.get_cached_or_run_ssh(file, &query).map(Some)
    }

    /// Fills in a bastion's unset settings from those of the servers. A password is never inherited, and a bastion that
    /// has credentials of its own inherits none.
    fn with_settings_inherited_from_servers(mut self, servers: &Self) -> Self {
        let has_own_credentials = self.private_key.is_some()
            || self.private_key_file.is_some()
            || self.password.is_some()
            || self.agent == Some(true);
        if !has_own_credentials {
            self.private_key.clone_from(&servers.private_key);
            self.private_key_file.clone_from(&servers.private_key_file);
            self.private_key_passphrase =
                self.private_key_passphrase.or_else(|| servers.private_key_passphrase.clone());
            self.agent = self.agent.or(servers.agent);
            self.identities_only = self.identities_only.or(servers.identities_only);
        }
        self.user = self.user.or_else(|| servers.user.clone());
        self.port = self.port.or(servers.port);
        self.known_hosts_file = self.known_hosts_file.or_else(|| servers.known_hosts_file.clone());
        self.host_key_checking.clone_from(&servers.host_key_checking);
        self.keep_alive.clone_from(&servers.keep_alive);
        self.config_file.clone_from(&servers.config_file);
        self.openssh = servers.openssh.clone();
        self
    }

    /// Resolves the connection settings of one host, a server or a bastion. Its own settings come first, then the
    /// provider's `ssh`, then OpenSSH's configuration. `jump_depth` counts the jump hosts that led here.
    fn resolve_settings_of_host(
        &self,
        host: String,
        port: Option<u16>,
        user: Option<String>,
        pinned_key: Option<String>,
        jump_depth: usize,
    ) -> Result<SshTarget, SshConfigError> {
        let port = port.or(self.port);
        let user = user.or_else(|| self.user.clone());
        let openssh = self.openssh_host_settings(&host, port, user.as_deref())?;
        if let Some(file) = openssh.as_ref().and_then(|openssh| openssh.revoked_host_keys_file.as_ref()) {
            return Err(SshConfigError::OpenSshConfigFailed {
                host,
                detail: format!(
                    "RevokedHostKeys is {file}, but the provider can't read such a list. Write each key of that list as a line `@revoked * <key>` \
                     into your known_hosts file. Then set `RevokedHostKeys none` for this host"
                ),
            });
        }

        let policy = self.host_key_policy(openssh.as_ref(), pinned_key);
        let credentials = self.credentials(openssh.as_ref())?;
        let openssh = openssh.unwrap_or(OpenSshHostSettings { host, ..OpenSshHostSettings::default() });
        if jump_depth > MAX_PROXY_JUMP_DEPTH {
            return Err(SshConfigError::OpenSshConfigFailed {
                host: openssh.host,
                detail: "the ProxyJump of this host forms a loop".to_owned(),
            });
        }

        let user = user.or(openssh.user).unwrap_or_else(|| "root".to_owned());
        let mut target = SshTarget::new(openssh.host, user, policy);
        target.port = port.or(openssh.port).unwrap_or(DEFAULT_PORT);
        target.credentials = credentials;
        target.bastion = self.resolve_proxy_jumps(&openssh.proxy_jumps, jump_depth)?;
        target.proxy_command = openssh.proxy_command;
        target.host_key_alias = openssh.host_key_alias;
        target.host_key_config_location.user_named_known_hosts_file = self.known_hosts_file.is_some();
        target.keep_alive_interval = parse_duration_or_default(self.keep_alive.as_deref(), KEEP_ALIVE_RANGE);
        target.sudo = self.resolve_sudo();
        Ok(target)
    }

    fn host_key_policy(&self, openssh: Option<&OpenSshHostSettings>, pinned_key: Option<String>) -> HostKeyPolicy {
        let known_hosts = match (&self.known_hosts_file, openssh) {
            (Some(file), _) => vec![local_path(file)],
            (None, Some(openssh)) => openssh.known_hosts.clone(),
            (None, None) => vec![local_path("~/.ssh/known_hosts"), system_known_hosts()],
        };
        if self.host_key_checking.as_deref() == Some("accept_new") {
            HostKeyPolicy::AcceptNew { known_hosts, pinned_key }
        } else {
            HostKeyPolicy::Strict { known_hosts, pinned_key }
        }
    }

    fn resolve_sudo(&self) -> Sudo {
        let sudo = self.sudo.clone().unwrap_or_default();
        if sudo.enabled == Some(false) {
            Sudo::Disabled
        } else {
            Sudo::Enabled { password: sudo.password.or_else(|| self.password.clone()).map(Secret::new) }
        }
    }
}

/// Pins the key that a server's state has for this bastion, unless the configuration gives one.
fn pin_bastion_host_key(bastion: &mut SshTarget, line: Option<&str>) -> Result<(), SshConfigError> {
    let Some(line) = line else { return Ok(()) };
    let parts = line.trim().split_once(' ');
    let Some((name, key)) = parts.filter(|(_, key)| HostKey::from_openssh_line(key).is_some()) else {
        return Err(SshConfigError::InvalidValue {
            setting_name: SERVER.bastion_host_key().attribute_name(),
            value: line.to_owned(),
            problem: "not a known_hosts line, such as \"bastion.example.com ssh-ed25519 AAAA…\"",
        });
    };
    if name == bastion.known_hosts_name() {
        bastion.host_key_config_location.is_pinned_in_state = bastion.host_key_policy.pinned_key().is_none();
        bastion.host_key_policy.pin_if_unset(key);
    }
    Ok(())
}

fn parse_duration_or_default(text: Option<&str>, range: DurationRange) -> Duration {
    text.and_then(|text| range.parse(text).ok()).unwrap_or(DEFAULT_DURATION)
}

#[cfg(test)]
mod tests;
