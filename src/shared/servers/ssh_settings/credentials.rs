//! The keys, agents and passwords that a machine is offered.

use std::path::{Path, PathBuf};

use super::openssh::{Agent, HostSettings, certificate_beside};
use super::{ConfigError, SshConfig};
use crate::host::{Credential, Identity, Secret};
use crate::platform::{has_agent, with_home};

struct GivenKey {
    text: String,
    /// From the file of the same name that ends in `.pub`.
    public_beside: Option<Identity>,
    certificate: Option<String>,
}

/// Whether a certificate is one for this key. Its text ends in the key's own comment, so only the key's algorithm and wire form tell.
fn certifies(certificate: &str, key: Option<&Identity>) -> bool {
    key.is_none_or(|key| key.is_certified_by(certificate))
}

impl GivenKey {
    fn read(path: &Path, certificates: impl Iterator<Item = PathBuf>) -> std::io::Result<Self> {
        let text = std::fs::read_to_string(path)?;
        let public = std::fs::read_to_string(format!("{}.pub", path.display())).ok();
        let public_beside = public.as_deref().and_then(Identity::of_public);
        let identity = Identity::of_private(&text).or_else(|| public_beside.clone());
        let mut certificates = certificates.filter_map(|file| std::fs::read_to_string(file).ok());
        Ok(Self {
            certificate: certificates.find(|certificate| certifies(certificate, identity.as_ref())),
            text,
            public_beside,
        })
    }
}

impl SshConfig {
    /// The credentials to offer a machine, in order. `said` has its settings from the configuration of OpenSSH's client.
    pub(super) fn credentials(&self, said: Option<&HostSettings>) -> Result<Vec<Credential>, ConfigError> {
        let mut credentials = Vec::new();
        let mut named = Vec::new();
        let mut agents = false;
        for key in self.keys(said)? {
            if let Some(public) = Identity::of_public(&key.text) {
                named.push(public);
                agents = true;
                continue;
            }
            named.extend(Identity::of_private(&key.text).or(key.public_beside));
            credentials.push(Credential::PrivateKey {
                key: Secret::new(key.text),
                passphrase: self.private_key_passphrase.clone().map(Secret::new),
                certificate: key.certificate,
            });
        }
        let wrong = |name, value: bool, problem| ConfigError::Value {
            name,
            value: value.to_string(),
            problem,
        };
        let nothing_else = credentials.is_empty() && self.password.is_none();
        let (socket, there) = match said.map(|said| &said.agent) {
            Some(Agent::None) => (None, false),
            Some(Agent::At(socket)) => (Some(socket.clone()), true),
            Some(Agent::OfSession) => (None, has_agent()),
            None => (None, nothing_else && has_agent()),
        };
        let agent = self.agent.unwrap_or(agents || there);
        if agents && !agent {
            let problem =
                "not possible with a public key as private_key or private_key_file: only an agent can sign with it";
            return Err(wrong("ssh.agent", agent, problem));
        }
        if agent {
            let only = self.identities_only.or(said.map(|said| said.identities_only));
            let only = only.unwrap_or(agents).then_some(named);
            match only {
                // ssh's configuration may allow named keys alone, and this machine have none of them.
                Some(none) if none.is_empty() && said.is_some() && self.identities_only.is_none() => {}
                Some(none) if none.is_empty() => {
                    let problem = "not possible with the agent unless a key is named. Give private_key_file: an OpenSSH private key, a public key, or a \
                                   key with its .pub file next to it";
                    return Err(wrong("ssh.identities_only", true, problem));
                }
                only => credentials.push(Credential::Agent { socket, only }),
            }
        }
        if let Some(password) = &self.password {
            credentials.push(Credential::Password(Secret::new(password.clone())));
        }
        Ok(credentials)
    }

    /// The keys that are given, by their text or by a file, and then those of ssh's configuration.
    fn keys(&self, said: Option<&HostSettings>) -> Result<Vec<GivenKey>, ConfigError> {
        let mut keys = Vec::new();
        keys.extend(self.private_key.clone().map(|text| GivenKey {
            text,
            public_beside: None,
            certificate: None,
        }));
        if let Some(file) = &self.private_key_file {
            let path = with_home(file);
            let key = GivenKey::read(&path, std::iter::once(certificate_beside(&path)));
            keys.push(key.map_err(|source| ConfigError::KeyFile {
                path: path.display().to_string(),
                source,
            })?);
        }
        if let Some(said) = said {
            // ssh has usual names for keys, of which most are not there.
            let there = |path: &PathBuf| GivenKey::read(path, said.certificates_of(path)).ok();
            keys.extend(said.identity_files.iter().filter_map(there));
        }
        Ok(keys)
    }
}
