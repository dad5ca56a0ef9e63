//! Reads a machine's settings from the configuration files of OpenSSH's client. `ssh -G` reads them, so `Host`, `Match`
//! and `Include` work as in ssh.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use parking_lot::Mutex;

use super::SshConfigError;
use super::openssh_paths::{self as paths, path_with_suffix};
use crate::host::login::known_hosts::DEFAULT_PORT;
use crate::host::platform::local_path;
use crate::host::server_text_sanitizing::to_single_line;

/// The user's configuration file, which ssh reads without `-F`, together with the system-wide one.
const DEFAULT_CONFIG_FILE: &str = "~/.ssh/config";

/// The settings that `ssh` would use to connect to a machine.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct OpenSshHostSettings {
    pub(super) host: String,
    pub(super) user: Option<String>,
    pub(super) port: Option<u16>,
    pub(super) identity_files: Vec<PathBuf>,
    pub(super) certificate_files: Vec<PathBuf>,
    pub(super) identities_only: bool,
    pub(super) agent: IdentityAgent,
    pub(super) known_hosts: Vec<PathBuf>,
    /// The path in `RevokedHostKeys`: a list of revoked host keys, which the provider can't read.
    pub(super) revoked_host_keys_file: Option<String>,
    pub(super) host_key_alias: Option<String>,
    /// The hosts of `ProxyJump`, in the order in which they are connected to.
    pub(super) proxy_jumps: Vec<JumpHost>,
    pub(super) proxy_command: Option<String>,
}

/// Which ssh-agent ssh would use, according to `IdentityAgent`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum IdentityAgent {
    /// The agent that `SSH_AUTH_SOCK` names.
    #[default]
    FromEnvironment,
    AtSocket(PathBuf),
    None,
}

impl IdentityAgent {
    fn parse(value: &str) -> Self {
        if let Some(variable) = value.strip_prefix('$')
            && !variable.starts_with('{')
        {
            return std::env::var_os(variable).map_or(Self::None, |path| Self::AtSocket(path.into()));
        }
        match value {
            "none" => Self::None,
            "SSH_AUTH_SOCK" => Self::FromEnvironment,
            path => Self::AtSocket(local_path(&expand_environment_variables(path))),
        }
    }
}

/// One host of `ProxyJump`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct JumpHost {
    pub(super) host: String,
    pub(super) user: Option<String>,
    pub(super) port: Option<u16>,
}

/// The host, user and port for which `ssh -G` is run.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct HostQuery {
    pub(super) host: String,
    pub(super) user: Option<String>,
    pub(super) port: Option<u16>,
}

/// Caches the results of `ssh -G`, since each costs a process.
#[derive(Clone, Debug, Default)]
pub(super) struct HostSettingsCache(Arc<Mutex<HashMap<HostQuery, OpenSshHostSettings>>>);

impl HostSettingsCache {
    /// A host's settings in the configuration `file`, from the cache or else from `ssh -G`.
    ///
    /// # Errors
    ///
    /// [`SshConfigError::OpenSshConfigFailed`] if ssh is not installed, or rejects the file or the host name.
    pub(super) fn get_cached_or_run_ssh(
        &self,
        file: &str,
        query: &HostQuery,
    ) -> Result<OpenSshHostSettings, SshConfigError> {
        let lock_cache = || self.0.lock();
        if let Some(settings) = lock_cache().get(query) {
            return Ok(settings.clone());
        }
        let config_text = run_ssh_to_print_config(file, query, None)?;
        let mut settings = OpenSshHostSettings::parse(&config_text, query);
        settings.expand_missing_key_paths_via_ssh(&config_text, |option| {
            run_ssh_to_print_config(file, query, Some(option)).ok()
        });
        lock_cache().insert(query.clone(), settings.clone());
        Ok(settings)
    }
}

fn run_ssh_to_print_config(file: &str, query: &HostQuery, option: Option<&str>) -> Result<String, SshConfigError> {
    let to_error = |detail: String| SshConfigError::OpenSshConfigFailed { host: query.host.clone(), detail };
    // ssh reports a missing file itself, but would wait for a named pipe.
    if let Err(error) = crate::input::file::open_regular(&local_path(file))
        && error.kind() == std::io::ErrorKind::InvalidInput
    {
        return Err(to_error(format!("{file} can't be read: {error}")));
    }
    let mut ssh = Command::new("ssh");
    ssh.arg("-G");
    if file != DEFAULT_CONFIG_FILE {
        ssh.arg("-F").arg(local_path(file));
    }
    if let Some(option) = option {
        ssh.arg("-o").arg(option);
    }
    if let Some(port) = query.port {
        ssh.arg("-p").arg(port.to_string());
    }
    if let Some(user) = &query.user {
        ssh.arg("-l").arg(user);
    }
    let output = ssh.arg("--").arg(&query.host).output();
    let output = output.map_err(|error| to_error(format!("the ssh binary can't be started: {error}")))?;
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr);
        return Err(to_error(to_single_line(stderr.trim())));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

impl OpenSshHostSettings {
    /// Parses the output of `ssh -G`: a lowercase keyword and its value on each line.
    fn parse(text: &str, query: &HostQuery) -> Self {
        let mut settings = Self { host: query.host.clone(), ..Self::default() };
        for (keyword, value) in text.lines().filter_map(|line| line.split_once(' ')) {
            let unless_none = || Some(value.to_owned()).filter(|value| value != "none");
            match keyword {
                "hostname" => settings.host = value.trim_matches(['[', ']']).to_owned(),
                "user" => settings.user = unless_none(),
                "port" => settings.port = value.parse().ok(),
                "identityfile" => settings.identity_files.extend(unless_none().as_deref().map(paths::resolve)),
                "certificatefile" => settings.certificate_files.extend(unless_none().as_deref().map(paths::resolve)),
                "identitiesonly" => settings.identities_only = value == "yes",
                "identityagent" => settings.agent = IdentityAgent::parse(value),
                "userknownhostsfile" => {
                    // The user's own come first: new keys go there.
                    settings.known_hosts.splice(..0, paths::split_path_list(value, Path::is_file));
                }
                "globalknownhostsfile" => settings.known_hosts.extend(paths::split_path_list(value, Path::is_file)),
                "revokedhostkeys" => settings.revoked_host_keys_file = unless_none(),
                "hostkeyalias" => settings.host_key_alias = unless_none(),
                "proxyjump" => {
                    settings.proxy_jumps =
                        unless_none().iter().flat_map(|list| list.split(',').map(JumpHost::parse)).collect()
                }
                "proxycommand" => settings.proxy_command = unless_none(),
                _ => {}
            }
        }
        settings.with_tokens_expanded(&query.host)
    }

    /// Expands the paths of keys and certificates, the jump hosts, and the proxy command.
    fn with_tokens_expanded(self, original_host: &str) -> Self {
        let expand = |text: &str| self.expand_tokens(text, original_host);
        let expand_path =
            |path: &PathBuf| PathBuf::from(expand_environment_variables(&expand(&path.to_string_lossy())));
        let expand_jump = |jump: &JumpHost| JumpHost {
            host: expand(&jump.host),
            user: jump.user.as_deref().map(expand),
            port: jump.port,
        };
        Self {
            proxy_jumps: self.proxy_jumps.iter().map(expand_jump).collect(),
            identity_files: self.identity_files.iter().map(expand_path).collect(),
            certificate_files: self.certificate_files.iter().map(expand_path).collect(),
            proxy_command: self.proxy_command.as_deref().map(expand),
            ..self
        }
    }

    /// Has ssh expand the paths of keys and certificates that were not found. ssh knows further tokens and `~user`, and
    /// takes the home directory from the user database and not from `HOME`.
    fn expand_missing_key_paths_via_ssh(
        &mut self,
        config_text: &str,
        run_ssh_with: impl FnOnce(&str) -> Option<String>,
    ) {
        let values_of = |keyword: &'static str| {
            let values = config_text.lines().filter_map(move |line| line.strip_prefix(keyword));
            values.filter(|value| *value != "none")
        };
        let key_exists = |path: &Path| path.exists() || path_with_suffix(path, ".pub").exists();
        let key_paths = self.identity_files.iter_mut().chain(&mut self.certificate_files);
        let (missing_paths, raw_paths): (Vec<&mut PathBuf>, Vec<&str>) = key_paths
            .zip(values_of("identityfile ").chain(values_of("certificatefile ")))
            .filter(|(path, text)| text.contains(['~', '%']) && !key_exists(path))
            .unzip();
        if missing_paths.is_empty() {
            return;
        }

        let expansion = run_ssh_with(&paths::path_expansion_option(&raw_paths)).unwrap_or_default();
        for (path, expanded_path) in missing_paths.into_iter().zip(paths::parse_paths_expanded_by_ssh(&expansion)) {
            if key_exists(&expanded_path) {
                *path = expanded_path;
            }
        }
    }

    /// Expands the common tokens of ssh_config(5), such as `%h`, in `line`. Other tokens stay as they are.
    fn expand_tokens(&self, line: &str, original_host: &str) -> String {
        let port = self.port.unwrap_or(DEFAULT_PORT).to_string();
        let mut text = String::new();
        let mut characters = line.chars();
        while let Some(character) = characters.next() {
            if character != '%' {
                text.push(character);
                continue;
            }
            match characters.next() {
                Some('h') => text.push_str(&self.host),
                Some('n') => text.push_str(original_host),
                Some('p') => text.push_str(&port),
                Some('r') => text.push_str(self.user.as_deref().unwrap_or("root")),
                Some('d') => text.push_str(&local_path("~/").to_string_lossy()),
                Some('k') => text.push_str(self.host_key_alias.as_deref().unwrap_or(original_host)),
                Some('u') => text.extend(
                    ["USER", "LOGNAME", "USERNAME"].into_iter().find_map(|variable| std::env::var(variable).ok()),
                ),
                Some('%') | None => text.push('%'),
                Some(other) => text.extend(['%', other]),
            }
        }
        text
    }

    /// The files that may hold a certificate for a key: the `-cert.pub` file next to it, and each `CertificateFile`.
    pub(super) fn certificate_paths_for<'a>(&'a self, key: &Path) -> impl Iterator<Item = PathBuf> + 'a {
        std::iter::once(path_with_suffix(key, "-cert.pub")).chain(self.certificate_files.iter().cloned())
    }
}

/// Replaces each `${NAME}` in a path by that environment variable. If it is not set, the text stays, and names no file.
fn expand_environment_variables(path: &str) -> String {
    let mut pieces = path.split("${");
    let first = pieces.next().unwrap_or_default().to_owned();
    pieces.fold(first, |text, piece| {
        let expansion = piece.split_once('}').and_then(|(name, rest)| Some(std::env::var(name).ok()? + rest));
        text + &expansion.unwrap_or_else(|| format!("${{{piece}"))
    })
}

impl JumpHost {
    /// Parses `[user@]host[:port]`, with or without `ssh://`. An IPv6 address with a port is in brackets.
    fn parse(text: &str) -> Self {
        let text = text.trim().trim_start_matches("ssh://").trim_end_matches('/');
        let (user, address) = match text.rsplit_once('@') {
            Some((user, address)) => (Some(user.to_owned()), address),
            None => (None, text),
        };
        let (host, port) = match address.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            Some((host, rest)) => (host, rest.strip_prefix(':')),
            None => match address.split_once(':') {
                Some((host, port)) if !port.contains(':') => (host, Some(port)),
                _ => (address, None),
            },
        };
        Self { host: host.to_owned(), user, port: port.and_then(|port| port.parse().ok()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn query_for(host: &str) -> HostQuery {
        HostQuery { host: host.to_owned(), user: None, port: None }
    }

    #[test]
    fn output_of_ssh_is_parsed() {
        let text = "host inner\nuser admin\nhostname 10.0.0.5\nport 2222\nidentitiesonly yes\nidentityagent none\nhostkeyalias known\n\
                    identityfile /keys/with space/key\nidentityfile none\ncertificatefile /keys/c-cert.pub\n\
                    userknownhostsfile /k/one /k/two\nrevokedhostkeys /k/lost\nproxyjump me@b1:2200,[fd00::1]:22,ssh://b3,fd00::2\n";
        let read = OpenSshHostSettings::parse(text, &query_for("inner"));
        let jump = |host: &str, user: Option<&str>, port| JumpHost {
            host: host.to_owned(),
            user: user.map(str::to_owned),
            port,
        };
        let desired = OpenSshHostSettings {
            host: "10.0.0.5".to_owned(),
            user: Some("admin".to_owned()),
            port: Some(2222),
            identity_files: vec!["/keys/with space/key".into()],
            certificate_files: vec!["/keys/c-cert.pub".into()],
            identities_only: true,
            agent: IdentityAgent::None,
            known_hosts: vec!["/k/one".into(), "/k/two".into()],
            revoked_host_keys_file: Some("/k/lost".to_owned()),
            host_key_alias: Some("known".to_owned()),
            proxy_jumps: vec![
                jump("b1", Some("me"), Some(2200)),
                jump("fd00::1", None, Some(22)),
                jump("b3", None, None),
                jump("fd00::2", None, None),
            ],
            proxy_command: None,
        };
        assert_eq!(read, desired);
    }

    #[test]
    fn variables_in_paths_are_expanded() {
        let path = std::env::var("PATH").unwrap();
        let text = "hostkeyalias known\nidentityfile ${PATH}/%k\ncertificatefile ${NOT_SET}/c\nidentityagent $PATH\nproxycommand x ${PATH}";
        let read = OpenSshHostSettings::parse(text, &query_for("inner"));
        assert_eq!(read.identity_files, [PathBuf::from(format!("{path}/known"))]);
        assert_eq!(read.certificate_files, [PathBuf::from("${NOT_SET}/c")]);
        assert_eq!(read.agent, IdentityAgent::AtSocket(path.into()));
        assert_eq!(read.proxy_command.as_deref(), Some("x ${PATH}"));
        assert_eq!(OpenSshHostSettings::parse("identityagent $NOT_SET", &query_for("a")).agent, IdentityAgent::None);
    }

    #[test]
    fn tokens_in_jump_hosts_are_expanded() {
        let read = OpenSshHostSettings::parse("proxyjump %r@gate.%n:2200\nuser admin\n", &query_for("inner"));
        let jump = JumpHost { host: "gate.inner".to_owned(), user: Some("admin".to_owned()), port: Some(2200) };
        assert_eq!(read.proxy_jumps, [jump]);
    }

    #[test]
    fn tokens_in_a_proxy_command_are_expanded() {
        let text = "user admin\nhostname 10.0.0.5\nport 2222\nproxycommand nc -x p%% %h %p %r %n %C\n";
        let read = OpenSshHostSettings::parse(text, &query_for("inner"));
        assert_eq!(read.proxy_command.as_deref(), Some("nc -x p% 10.0.0.5 2222 admin inner %C"));
        assert_eq!(
            OpenSshHostSettings::parse("proxycommand none\nproxyjump none", &query_for("a")),
            OpenSshHostSettings { host: "a".to_owned(), ..OpenSshHostSettings::default() }
        );
    }
}
