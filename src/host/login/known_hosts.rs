//! SSH host keys, and the known_hosts files that list the trusted ones.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use sha2::{Digest as _, Sha256};
use ssh_encoding::{Decode as _, Decoder};

use crate::input;

/// SSH's default port, which known_hosts files leave out.
pub const DEFAULT_PORT: u16 = 22;

#[derive(Clone, PartialEq, Eq, Hash)]
pub struct HostKey {
    algorithm: String,
    wire_format_bytes: Vec<u8>,
}

impl HostKey {
    /// Parses a key in SSH's wire format (RFC 4253, 6.6). `None` if it does not start with the name of an algorithm.
    pub fn from_wire_format(blob: &[u8]) -> Option<Self> {
        let algorithm = String::decode(&mut Decoder::from_bytes(blob).ok()?).ok()?;
        let is_printable = !algorithm.is_empty() && algorithm.bytes().all(|byte| byte.is_ascii_graphic());
        is_printable.then(|| Self { algorithm, wire_format_bytes: blob.to_vec() })
    }

    /// Parses an OpenSSH line, `ssh-ed25519 AAAA… [comment]`. `None` if the line is malformed, or names a different
    /// algorithm than its key has.
    pub fn from_openssh_line(line: &str) -> Option<Self> {
        let mut words = line.split_ascii_whitespace();
        let algorithm = words.next()?;
        let key = Self::from_wire_format(&STANDARD.decode(words.next()?).ok()?)?;
        (key.algorithm == algorithm).then_some(key)
    }

    /// The key's algorithm, such as `ssh-ed25519`, `ecdsa-sha2-nistp256` or `ssh-rsa`.
    pub fn algorithm(&self) -> &str {
        &self.algorithm
    }

    /// Whether a FIDO device holds its private part.
    pub fn is_fido_key(&self) -> bool {
        self.algorithm.starts_with("sk-")
    }

    /// The key in SSH's wire format.
    pub fn wire_format_bytes(&self) -> &[u8] {
        &self.wire_format_bytes
    }

    /// The OpenSSH line, `ssh-ed25519 AAAA…`. Keys are pinned in this form.
    pub fn to_openssh_line(&self) -> String {
        format!("{} {}", self.algorithm, STANDARD.encode(&self.wire_format_bytes))
    }

    /// The key's fingerprint, `SHA256:…`, as OpenSSH prints it.
    pub fn fingerprint(&self) -> String {
        format!("SHA256:{}", STANDARD_NO_PAD.encode(Sha256::digest(&self.wire_format_bytes)))
    }
}

impl fmt::Debug for HostKey {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "HostKey({})", self.to_openssh_line())
    }
}

/// One line of a known_hosts file (`sshd(8)`, "SSH_KNOWN_HOSTS FILE FORMAT").
#[derive(Clone, Debug)]
pub struct Entry {
    /// The file and line number of the entry, for messages.
    file_and_line: String,
    hosts: EntryHosts,
    kind: EntryKind,
}

#[derive(Clone, Debug)]
enum EntryHosts {
    Patterns(Vec<String>),
    Hashed {
        salt: Vec<u8>,
        hash: Vec<u8>,
    },
    /// The host names can't be parsed, so the entry may apply to any server.
    Unreadable,
}

#[derive(Clone, Debug)]
enum EntryKind {
    TrustedKey(HostKey),
    CaKey(HostKey),
    RevokedKey(HostKey),
    /// A malformed line that could at most have trusted a key, so it is safe to skip. The text is the reason.
    MalformedButSafeToSkip(&'static str),
    /// A malformed line that may revoke a key, so it is not safe to skip. The text is the reason.
    UnreadableRevocation(&'static str),
}

impl Entry {
    /// Parses a line. `None` for comments and empty lines; every other line is an entry, whether it can be read or not.
    pub fn parse(line: &str, file_and_line: String) -> Option<Self> {
        let line = line.trim();
        if line.is_empty() || line.starts_with('#') {
            return None;
        }
        let separators = [' ', '\t'];
        let (marker, rest) = if line.starts_with('@') {
            let (marker, rest) = line.split_once(separators).unwrap_or((line, ""));
            (Some(marker), rest.trim_start())
        } else {
            (None, line)
        };
        let (hosts, key) = rest.split_once(separators).unwrap_or((rest, ""));
        let hosts = EntryHosts::parse(hosts);
        let hosts_are_unreadable = matches!(hosts, EntryHosts::Unreadable);
        let kind = match (marker, HostKey::from_openssh_line(key)) {
            (Some("@cert-authority"), Some(key)) if !hosts_are_unreadable => EntryKind::CaKey(key),
            (Some("@cert-authority"), _) => {
                EntryKind::MalformedButSafeToSkip("its CA key or its host names can't be read")
            }
            (Some("@revoked"), Some(key)) => EntryKind::RevokedKey(key),
            (Some("@revoked"), None) => EntryKind::UnreadableRevocation("its key can't be read"),
            (Some(_), _) => EntryKind::UnreadableRevocation("its marker is neither @revoked nor @cert-authority"),
            (None, _) if hosts_are_unreadable => EntryKind::MalformedButSafeToSkip("its host names can't be read"),
            (None, Some(key)) => EntryKind::TrustedKey(key),
            (None, None) => EntryKind::MalformedButSafeToSkip("its key can't be read"),
        };
        Some(Self { file_and_line, hosts, kind })
    }

    /// Whether this entry applies to the host `name`, which has the form that [`known_hosts_name`] returns.
    pub fn applies_to_host(&self, name: &str) -> bool {
        match &self.hosts {
            EntryHosts::Unreadable => true,
            EntryHosts::Hashed { salt, hash } => {
                let key = hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, salt);
                hmac::verify(&key, name.as_bytes(), hash).is_ok()
            }
            EntryHosts::Patterns(patterns) => {
                let matches = |pattern: &str| matches_wildcard_pattern(pattern, name);
                let is_excluded = patterns.iter().filter_map(|pattern| pattern.strip_prefix('!')).any(matches);
                !is_excluded && patterns.iter().any(|pattern| !pattern.starts_with('!') && matches(pattern))
            }
        }
    }
}

impl EntryHosts {
    fn parse(text: &str) -> Self {
        let parse_hashed = |text: &str| {
            let (salt, hash) = text.strip_prefix("1|")?.split_once('|')?;
            Some(Self::Hashed { salt: STANDARD.decode(salt).ok()?, hash: STANDARD.decode(hash).ok()? })
        };
        match text.strip_prefix('|') {
            Some(rest) => parse_hashed(rest).unwrap_or(Self::Unreadable),
            None => Self::Patterns(text.split(',').map(str::to_ascii_lowercase).collect()),
        }
    }
}

/// The name under which a machine appears in known_hosts: the host, or `[host]:port` for another port than 22.
pub fn known_hosts_name(host: &str, port: u16) -> String {
    let host = host.to_ascii_lowercase();
    if port == DEFAULT_PORT { host } else { format!("[{host}]:{port}") }
}

/// Whether `name` matches `pattern`, with `*` and `?` as in OpenSSH.
fn matches_wildcard_pattern(pattern: &str, name: &str) -> bool {
    wildmatch::WildMatch::new(pattern).matches(name)
}

/// The trusted and revoked keys of one machine.
#[derive(Clone, Debug, Default)]
pub struct KnownKeysOfHost {
    trusted_keys_with_origin: Vec<(HostKey, String)>,
    /// The keys of the same host at port 22. OpenSSH accepts them at another port of which it knows no key.
    fallback_keys_of_port_22: Vec<HostKey>,
    ca_keys_with_origin: Vec<(HostKey, String)>,
    revoked_keys_with_origin: Vec<(HostKey, String)>,
    unusable_lines: Vec<String>,
}

/// The result of checking a machine's host key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HostKeyCheckResult {
    Trusted,
    /// No key of this machine is known.
    Unknown {
        /// The known_hosts lines about this server that can't be used, each with the reason.
        unusable_lines: Vec<String>,
    },
    /// The presented key differs from all keys that are known for this server.
    Changed {
        expected_fingerprints: Vec<String>,
        expected_key_origin: String,
    },
    /// A known_hosts file marks the presented key as `@revoked`.
    Revoked {
        revocation_file_and_line: String,
    },
}

/// A known_hosts line that may revoke a key, but can't be parsed. Skipping it could accept a revoked key.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{file_and_line} may revoke a host key and can't be read: {problem}. A server could present the revoked key, so the provider does not connect to any \
     server. Correct the line or remove it"
)]
pub struct UnreadableRevocation {
    file_and_line: String,
    problem: &'static str,
}

impl KnownKeysOfHost {
    /// Collects the `entries` that apply to the machine.
    ///
    /// # Errors
    /// If a line may revoke a key and can't be read, whichever machine it is about.
    pub fn from_entries(
        entries: impl IntoIterator<Item = Entry>,
        host: &str,
        port: u16,
    ) -> Result<Self, UnreadableRevocation> {
        let name = known_hosts_name(host, port);
        let without_port = known_hosts_name(host, DEFAULT_PORT);
        let mut known_keys = Self::default();
        for entry in entries {
            let applies = entry.applies_to_host(&name);
            // A revocation applies at every port.
            let revokes =
                matches!(entry.kind, EntryKind::RevokedKey(_)) && (applies || entry.applies_to_host(&without_port));
            // OpenSSH falls back to the name without its port.
            let applies_at_default_port = port != DEFAULT_PORT && entry.applies_to_host(&without_port);
            let file_and_line = entry.file_and_line;
            match entry.kind {
                EntryKind::UnreadableRevocation(problem) => {
                    return Err(UnreadableRevocation { file_and_line, problem });
                }
                EntryKind::RevokedKey(key) if revokes => known_keys.revoked_keys_with_origin.push((key, file_and_line)),
                EntryKind::TrustedKey(key) if applies => known_keys.trusted_keys_with_origin.push((key, file_and_line)),
                EntryKind::TrustedKey(key) if applies_at_default_port => known_keys.fallback_keys_of_port_22.push(key),
                EntryKind::MalformedButSafeToSkip(reason) if applies => {
                    known_keys.unusable_lines.push(format!("{file_and_line}: {reason}"))
                }
                EntryKind::CaKey(key) if applies || applies_at_default_port => {
                    known_keys.ca_keys_with_origin.push((key, file_and_line))
                }
                EntryKind::CaKey(_)
                | EntryKind::RevokedKey(_)
                | EntryKind::TrustedKey(_)
                | EntryKind::MalformedButSafeToSkip(_) => {}
            }
        }
        Ok(known_keys)
    }

    /// Makes `key` the only trusted key. Revocations still apply.
    #[must_use]
    pub fn trusting_only_pinned_key(mut self, key: HostKey, origin: &str) -> Self {
        self.trusted_keys_with_origin = vec![(key, origin.to_owned())];
        self.unusable_lines.clear();
        self.ca_keys_with_origin.clear();
        self
    }

    /// The algorithms of the trusted keys. The handshake must prefer them, or a server with several keys would seem to
    /// have a changed key.
    pub fn trusted_algorithms(&self) -> Vec<&str> {
        match self.trusted_keys_with_origin.as_slice() {
            [] => self.fallback_keys_of_port_22.iter().map(HostKey::algorithm).collect(),
            keys => keys.iter().map(|(key, _)| key.algorithm()).collect(),
        }
    }

    /// The keys of the CAs that may certify the server, each with its file and line.
    pub fn ca_keys_with_origin(&self) -> &[(HostKey, String)] {
        &self.ca_keys_with_origin
    }

    /// Checks the host key that the server presented. This is stricter than OpenSSH: if any key of the server is known,
    /// a key of another algorithm counts as changed.
    pub fn check_key(&self, presented_key: &HostKey) -> HostKeyCheckResult {
        if let Some((_, origin)) = self.revoked_keys_with_origin.iter().find(|(key, _)| key == presented_key) {
            return HostKeyCheckResult::Revoked { revocation_file_and_line: origin.clone() };
        }
        if self.trusted_keys_with_origin.iter().any(|(key, _)| key == presented_key) {
            return HostKeyCheckResult::Trusted;
        }
        if self.trusted_keys_with_origin.is_empty() && self.fallback_keys_of_port_22.contains(presented_key) {
            return HostKeyCheckResult::Trusted;
        }
        if self.trusted_keys_with_origin.is_empty() {
            return HostKeyCheckResult::Unknown { unusable_lines: self.unusable_lines.clone() };
        }
        HostKeyCheckResult::Changed {
            expected_fingerprints: self.trusted_keys_with_origin.iter().map(|(key, _)| key.fingerprint()).collect(),
            expected_key_origin: self
                .trusted_keys_with_origin
                .iter()
                .map(|(_, origin)| origin.as_str())
                .collect::<Vec<_>>()
                .join(", "),
        }
    }
}

/// Reads known_hosts files; those that don't exist are skipped.
///
/// # Errors
/// The path of the first file that is there and can't be read, and why.
pub fn read(paths: &[PathBuf]) -> Result<Vec<Entry>, (PathBuf, io::Error)> {
    let mut entries = Vec::new();
    for path in paths {
        match input::file::read_text(path, input::file::MAX_KNOWN_HOSTS_MIB) {
            Ok(text) => entries.extend(parse(&text, path)),
            // HOME may be no directory (`/dev/null`) where nothing is meant to be read.
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {}
            Err(error) => return Err((path.clone(), error)),
        }
    }
    Ok(entries)
}

fn parse(text: &str, path: &Path) -> Vec<Entry> {
    text.lines()
        .zip(1..)
        .filter_map(|(line, number)| Entry::parse(line, format!("{}:{number}", path.display())))
        .collect()
}

#[cfg(test)]
mod tests;
