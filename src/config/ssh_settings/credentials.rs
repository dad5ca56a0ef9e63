//! The credentials that an SSH login offers: keys, agents and passwords.

use std::io;
use std::path::{Path, PathBuf};

use super::openssh_config::{IdentityAgent, OpenSshHostSettings};
use super::openssh_paths::path_with_suffix;
use super::{SshConfig, SshConfigError};
use crate::host::platform::{has_agent, local_path};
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
    input::file::read_text(path, input::file::MAX_KEY_MIB)
}

fn is_certificate_file(path: &Path) -> bool {
    let text = read_text(path).unwrap_or_default();
    let key_type = text.split(' ').next().unwrap_or_default();
    key_type.ends_with("-cert-v01@openssh.com")
}

impl ConfiguredLoginKey {
    fn read(path: &Path, certificates: impl Iterator<Item = PathBuf>) -> io::Result<Self> {
        let key_file_text = read_text(path)?;
        let pub_file_text = read_text(&path_with_suffix(path, ".pub")).ok();
        let public_key_from_pub_file = pub_file_text.as_deref().and_then(LoginIdentity::from_public_key);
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
fn read_identity_files(openssh: &OpenSshHostSettings) -> (Vec<ConfiguredLoginKey>, Vec<String>) {
    let mut keys = Vec::new();
    let mut problems = Vec::new();
    let mut missing_paths = Vec::new();
    // One `IdentityFile` may name a certificate, and another one its key.
    let mut listed_certificates = openssh.identity_files.clone();
    listed_certificates.retain(|path| is_certificate_file(path));
    for path in &openssh.identity_files {
        let other_certificates =
            listed_certificates.iter().filter(|file| **file != path_with_suffix(path, "-cert.pub"));
        let read_key = |file: &Path| {
            ConfiguredLoginKey::read(
                file,
                openssh.certificate_paths_for(path).chain(other_certificates.clone().cloned()),
            )
        };
        // With only the public key there, an agent has the private one.
        match read_key(path).or_else(|error| read_key(&path_with_suffix(path, ".pub")).map_err(|_| error)) {
            Ok(key) => keys.push(key),
            Err(error) if error.kind() == io::ErrorKind::NotFound => missing_paths.push(path.display().to_string()),
            Err(error) => problems.push(format!("IdentityFile {} can't be read: {error}", path.display())),
        }
    }
    let paired_certificates: Vec<String> = keys.iter().flat_map(|key| key.certificates.clone()).collect();
    keys.retain(|key| !paired_certificates.contains(&key.key_file_text));

    let is_listed = |name: &&str| openssh.identity_files.iter().any(|path| path.ends_with(name));
    let lists_default_files = DEFAULT_KEY_FILE_NAMES.iter().all(is_listed);
    if !missing_paths.is_empty() && (keys.is_empty() || !lists_default_files) {
        problems.push(format!("IdentityFile: there is no file {}", missing_paths.join(", ")));
    }
    let missing_certificates = openssh.certificate_files.iter().filter(|path| !path.exists());
    problems.extend(missing_certificates.map(|path| format!("CertificateFile: there is no file {}", path.display())));
    (keys, problems)
}

/// The configured keys, and what they need from an agent.
#[derive(Default)]
struct LoginKeys {
    private_keys: Vec<Credential>,
    identities: Vec<LoginIdentity>,
    certificates: Vec<LoginIdentity>,
    /// Whether a public key was given in place of a private one.
    has_public_key: bool,
    /// Whether only an agent can sign with one of the private keys: it is a FIDO key, or its passphrase is missing.
    has_locked_key: bool,
    has_locked_key_without_identity: bool,
}

impl LoginKeys {
    fn add(&mut self, key: ConfiguredLoginKey, passphrase: Option<&str>) {
        let certificates = key.certificates.iter().filter_map(|text| LoginIdentity::from_public_key(text));
        self.certificates.extend(certificates);
        if let Some(public_key) = LoginIdentity::from_public_key(&key.key_file_text) {
            self.identities.push(public_key);
            self.has_public_key = true;
            return;
        }

        let identity = LoginIdentity::from_private_key(&key.key_file_text).or(key.public_key_from_pub_file);
        let lacks_passphrase = passphrase.is_none() && LoginIdentity::private_key_needs_passphrase(&key.key_file_text);
        if lacks_passphrase || identity.as_ref().is_some_and(LoginIdentity::is_fido_key) {
            self.has_locked_key = true;
            self.has_locked_key_without_identity |= identity.is_none();
        }
        self.identities.extend(identity);
        self.private_keys.push(Credential::PrivateKey {
            key: Secret::new(key.key_file_text),
            passphrase: passphrase.map(Secret::new),
            certificates: key.certificates,
        });
    }

    /// Whether there are locked keys, and each can be told from the agent's other keys.
    fn can_identify_locked_keys(&self) -> bool {
        self.has_locked_key && !self.has_locked_key_without_identity
    }
}

impl SshConfig {
    /// The credentials to offer a host, in order. `openssh` has the host's settings from the configuration of
    /// OpenSSH's client.
    pub(super) fn credentials(&self, openssh: Option<&OpenSshHostSettings>) -> Result<Vec<Credential>, SshConfigError> {
        let (identity_file_keys, unreadable_files) = openssh.map(read_identity_files).unwrap_or_default();
        let mut keys = LoginKeys::default();
        for key in self.read_configured_keys()?.into_iter().chain(identity_file_keys) {
            keys.add(key, self.private_key_passphrase.as_deref());
        }
        let agent = self.agent_credential(&keys, openssh)?;

        let mut credentials = keys.private_keys;
        credentials.extend(agent);
        if let Some(password) = &self.password {
            credentials.push(Credential::Password(Secret::new(password.clone())));
        }
        credentials.extend(unreadable_files.into_iter().map(Credential::UnreadableFile));
        Ok(credentials)
    }

    /// Whether the login asks an agent if `ssh.agent` is not set.
    fn uses_agent_by_default(&self, keys: &LoginKeys, openssh: Option<&OpenSshHostSettings>) -> bool {
        if keys.has_public_key {
            return true;
        }
        match openssh.map(|openssh| &openssh.agent) {
            Some(IdentityAgent::None) => false,
            Some(IdentityAgent::AtSocket(_)) => true,
            Some(IdentityAgent::FromEnvironment) => has_agent(),
            None => {
                let lacks_usable_key = keys.has_locked_key || keys.private_keys.is_empty();
                // Refusals of the agent's other keys must not use up the tries that a password needs.
                let needs_agent = keys.can_identify_locked_keys() || (lacks_usable_key && self.password.is_none());
                needs_agent && has_agent()
            }
        }
    }

    /// The agent that the login asks, if any, with the keys that it may offer.
    fn agent_credential(
        &self,
        keys: &LoginKeys,
        openssh: Option<&OpenSshHostSettings>,
    ) -> Result<Option<Credential>, SshConfigError> {
        let uses_agent = self.agent.unwrap_or(self.uses_agent_by_default(keys, openssh));
        if !uses_agent && keys.has_public_key {
            let problem =
                "not possible with a public key as private_key or private_key_file: only an agent can sign with it";
            return Err(SshConfigError::InvalidValue {
                setting_name: "ssh.agent",
                value: uses_agent.to_string(),
                problem,
            });
        }
        if !uses_agent {
            return Ok(None);
        }

        let identities_only = self
            .identities_only
            .or(openssh.map(|openssh| openssh.identities_only))
            .unwrap_or(keys.has_public_key || (keys.can_identify_locked_keys() && self.agent.is_none()));
        if identities_only && keys.identities.is_empty() {
            // ssh's configuration may allow named keys alone, and this machine have none of them.
            if openssh.is_some() && self.identities_only.is_none() {
                return Ok(None);
            }
            let problem = "not possible with the agent unless a key is named. Set private_key_file to an OpenSSH \
                           private key, a public key, or a key with its .pub file next to it";
            return Err(SshConfigError::InvalidValue {
                setting_name: "ssh.identities_only",
                value: identities_only.to_string(),
                problem,
            });
        }

        let socket = match openssh.map(|openssh| &openssh.agent) {
            Some(IdentityAgent::AtSocket(socket)) => Some(socket.clone()),
            _ => None,
        };
        Ok(Some(Credential::Agent {
            socket,
            preferred_keys: keys.certificates.iter().chain(&keys.identities).cloned().collect(),
            allowed_keys: identities_only.then(|| keys.identities.clone()),
        }))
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
            let path = local_path(file);
            let key = ConfiguredLoginKey::read(&path, std::iter::once(path_with_suffix(&path, "-cert.pub")));
            keys.push(
                key.map_err(|source| SshConfigError::KeyFileUnreadable { path: path.display().to_string(), source })?,
            );
        }
        Ok(keys)
    }
}
