//! The credentials that an SSH login offers: keys, agents and passwords.

use std::io;
use std::path::{Path, PathBuf};

use super::openssh_config::{IdentityAgent, OpenSshHostSettings};
use super::openssh_paths::path_with_suffix;
use super::{SshConfig, SshConfigError};
use crate::host::platform::{has_agent, with_home};
use crate::host::{Credential, LoginIdentity, Secret};
use crate::input;

/// Key files that ssh tries, among others, if its configuration names no key.
const DEFAULT_KEY_FILE_NAMES: [&str; 3] = ["id_rsa", "id_ecdsa", "id_ed25519"];

struct ConfiguredLoginKey {
    key_file_text: String,
    /// The public key in the file that has the key file's name plus `.pub`.
    public_key_from_pub_file: Option<LoginIdentity>,
    certificates: Vec<String>,
}

/// Whether an SSH certificate was issued for `key`, or `key` is unknown. Only the key's algorithm and wire form are
/// compared, since the text ends in a comment.
fn certificate_matches_key(certificate: &str, key: Option<&LoginIdentity>) -> bool {
    key.is_none_or(|key| key.is_key_of_certificate(certificate))
}

fn read_text(path: &Path) -> io::Result<String> {
    input::decode(&std::fs::read(path)?).map_err(|flaw| io::Error::new(io::ErrorKind::InvalidData, flaw))
}

impl ConfiguredLoginKey {
    fn read(path: &Path, certificates: impl Iterator<Item = PathBuf>) -> io::Result<Self> {
        let key_file_text = read_text(path)?;
        let public = read_text(&path_with_suffix(path, ".pub")).ok();
        let public_key_from_pub_file = public.as_deref().and_then(LoginIdentity::from_public_key);
        let identity =
            LoginIdentity::from_private_key(&key_file_text).or_else(|| LoginIdentity::from_public_key(&key_file_text));
        let identity = identity.or_else(|| public_key_from_pub_file.clone());
        let certificates = certificates.filter_map(|file| read_text(&file).ok());
        Ok(Self {
            certificates: certificates
                .filter(|certificate| certificate_matches_key(certificate, identity.as_ref()))
                .collect(),
            key_file_text,
            public_key_from_pub_file,
        })
    }
}

/// Reads the `IdentityFile` keys of ssh's configuration. Also returns a message for each file that could not be read.
fn read_identity_files(reported: &OpenSshHostSettings) -> (Vec<ConfiguredLoginKey>, Vec<String>) {
    let mut keys = Vec::new();
    let mut unread = Vec::new();
    let names = |name: &&str| reported.identity_files.iter().any(|path| path.ends_with(name));
    let are_usual = DEFAULT_KEY_FILE_NAMES.iter().all(names);
    let mut missing = Vec::new();
    // One `IdentityFile` may name a certificate, and another one its key.
    let is_certificate = |text: String| {
        text.split(' ')
            .next()
            .is_some_and(|kind| kind.ends_with("-cert-v01@openssh.com"))
    };
    let mut named = reported.identity_files.clone();
    named.retain(|path| read_text(path).is_ok_and(is_certificate));
    for path in &reported.identity_files {
        let others = named
            .iter()
            .filter(|file| **file != path_with_suffix(path, "-cert.pub"));
        let read = |file: &Path| {
            ConfiguredLoginKey::read(
                file,
                reported.certificate_paths_for(path).chain(others.clone().cloned()),
            )
        };
        // With only the public key there, an agent has the private one.
        match read(path).or_else(|error| read(&path_with_suffix(path, ".pub")).map_err(|_| error)) {
            Ok(key) => keys.push(key),
            Err(error) if error.kind() == io::ErrorKind::NotFound => missing.push(path.display().to_string()),
            Err(error) => unread.push(format!("IdentityFile {} can't be read: {error}", path.display())),
        }
    }
    let paired: Vec<String> = keys.iter().flat_map(|key| key.certificates.clone()).collect();
    keys.retain(|key| !paired.contains(&key.key_file_text));
    if !missing.is_empty() && (keys.is_empty() || !are_usual) {
        unread.push(format!("IdentityFile: there is no file {}", missing.join(", ")));
    }
    let absent = reported.certificate_files.iter().filter(|path| !path.exists());
    unread.extend(absent.map(|path| format!("CertificateFile: there is no file {}", path.display())));
    (keys, unread)
}

impl SshConfig {
    /// The credentials to offer a host, in order. `reported` has the host's settings from the configuration of
    /// OpenSSH's client.
    pub(super) fn credentials(
        &self,
        reported: Option<&OpenSshHostSettings>,
    ) -> Result<Vec<Credential>, SshConfigError> {
        let mut credentials = Vec::new();
        let mut named = Vec::new();
        let mut agents = false;
        let (of_ssh, unread) = reported.map(read_identity_files).unwrap_or_default();
        let mut certificates = Vec::new();
        // Whether only an agent can sign with a key, and whether each such key can be told from the agent's others.
        let mut locked = false;
        let mut all_named = true;
        for key in self.read_configured_keys()?.into_iter().chain(of_ssh) {
            certificates.extend(
                key.certificates
                    .iter()
                    .filter_map(|text| LoginIdentity::from_public_key(text)),
            );
            if let Some(public) = LoginIdentity::from_public_key(&key.key_file_text) {
                named.push(public);
                agents = true;
                continue;
            }
            let identity = LoginIdentity::from_private_key(&key.key_file_text).or(key.public_key_from_pub_file);
            if identity.as_ref().is_some_and(LoginIdentity::is_fido_key)
                || (self.private_key_passphrase.is_none()
                    && LoginIdentity::private_key_needs_passphrase(&key.key_file_text))
            {
                (locked, all_named) = (true, all_named && identity.is_some());
            }
            named.extend(identity);
            credentials.push(Credential::PrivateKey {
                key: Secret::new(key.key_file_text),
                passphrase: self.private_key_passphrase.clone().map(Secret::new),
                certificates: key.certificates,
            });
        }
        let wrong = |setting_name, value: bool, problem| SshConfigError::InvalidValue {
            setting_name,
            value: value.to_string(),
            problem,
        };
        // Refusals of the agent's other keys must not use up the tries that a password needs.
        let needs_agent = (locked && all_named) || ((locked || credentials.is_empty()) && self.password.is_none());
        let (socket, there) = match reported.map(|reported| &reported.agent) {
            Some(IdentityAgent::None) => (None, false),
            Some(IdentityAgent::AtSocket(socket)) => (Some(socket.clone()), true),
            Some(IdentityAgent::FromEnvironment) => (None, has_agent()),
            None => (None, needs_agent && has_agent()),
        };
        let agent = self.agent.unwrap_or(agents || there);
        if agents && !agent {
            let problem =
                "not possible with a public key as private_key or private_key_file: only an agent can sign with it";
            return Err(wrong("ssh.agent", agent, problem));
        }
        if agent {
            let only = self
                .identities_only
                .or(reported.map(|reported| reported.identities_only));
            let only = only
                .unwrap_or(agents || (locked && all_named && self.agent.is_none()))
                .then(|| named.clone());
            match only {
                // ssh's configuration may allow named keys alone, and this machine have none of them.
                Some(none) if none.is_empty() && reported.is_some() && self.identities_only.is_none() => {}
                Some(none) if none.is_empty() => {
                    let problem = "not possible with the agent unless a key is named. Set private_key_file to an OpenSSH private key, a public key, \
                        or a key with its .pub file next to it";
                    return Err(wrong("ssh.identities_only", true, problem));
                }
                only => {
                    let preferred_keys = certificates.into_iter().chain(named).collect();
                    credentials.push(Credential::Agent {
                        socket,
                        preferred_keys,
                        allowed_keys: only,
                    });
                }
            }
        }
        if let Some(password) = &self.password {
            credentials.push(Credential::Password(Secret::new(password.clone())));
        }
        credentials.extend(unread.into_iter().map(Credential::UnreadableFile));
        Ok(credentials)
    }

    /// Reads the keys that `private_key` and `private_key_file` give.
    fn read_configured_keys(&self) -> Result<Vec<ConfiguredLoginKey>, SshConfigError> {
        let mut keys = Vec::new();
        keys.extend(self.private_key.as_deref().map(|text| ConfiguredLoginKey {
            key_file_text: input::normalize_whitespace(text),
            public_key_from_pub_file: None,
            certificates: Vec::new(),
        }));
        if let Some(file) = &self.private_key_file {
            let path = with_home(file);
            let key = ConfiguredLoginKey::read(&path, std::iter::once(path_with_suffix(&path, "-cert.pub")));
            keys.push(key.map_err(|source| SshConfigError::KeyFileUnreadable {
                path: path.display().to_string(),
                source,
            })?);
        }
        Ok(keys)
    }
}
