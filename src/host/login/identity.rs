//! Identifies an SSH login key by its public part, to select keys of an agent. Reads it from a public key or an OpenSSH
//! private key.

use std::fmt;

use ssh_encoding::{Decode as _, Decoder};

use super::known_hosts::HostKey;

/// The first bytes of a decoded OpenSSH private key.
const OPENSSH_KEY_MAGIC: &[u8] = b"openssh-key-v1\0";

/// An SSH login key, identified by its public part.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct LoginIdentity(HostKey);

impl LoginIdentity {
    /// Parses a public key line, `ssh-ed25519 AAAA… [comment]`. `None` if the text is not such a line.
    pub fn from_public_key(text: &str) -> Option<Self> {
        HostKey::from_openssh_line(text.trim()).map(Self)
    }

    /// Extracts the public part from a private key in OpenSSH format, which stores it unencrypted. `None` for any other
    /// format.
    pub fn from_private_key(text: &str) -> Option<Self> {
        let block = pem::parse(text).ok()?;
        if block.tag() != "OPENSSH PRIVATE KEY" {
            return None;
        }
        let fields = block.contents().strip_prefix(OPENSSH_KEY_MAGIC)?;
        // Cipher, how its key is derived, and the options of that; then the number of keys, which is one.
        let rest = skip_ssh_strings(fields, 3)?.get(size_of::<u32>()..)?;
        HostKey::from_wire_format(&Vec::<u8>::decode(&mut Decoder::from_bytes(rest).ok()?).ok()?).map(Self)
    }

    /// Whether a private key in any form needs a passphrase.
    pub fn private_key_needs_passphrase(text: &str) -> bool {
        if let Ok(block) = pem::parse(text)
            && let Some(fields) = block.contents().strip_prefix(OPENSSH_KEY_MAGIC)
            && let Ok(cipher) = Decoder::from_bytes(fields).and_then(|mut fields| String::decode(&mut fields))
        {
            return cipher != "none";
        }
        text.contains("ENCRYPTED")
    }

    /// Whether this identity is an SSH certificate and not a plain key.
    pub(crate) fn is_certificate(&self) -> bool {
        self.0.algorithm().ends_with("-cert-v01@openssh.com")
    }

    /// Whether `blob`, in SSH's wire format, is this key or a certificate for it.
    pub(crate) fn matches_key_or_certificate(&self, blob: &[u8]) -> bool {
        self.equals_wire_format_key(blob)
            || HostKey::from_wire_format(blob).is_some_and(|other| self.is_key_of_certificate(&other.to_openssh_line()))
    }

    /// Whether a FIDO device holds its private part.
    pub fn is_fido_key(&self) -> bool {
        self.0.is_fido_key()
    }

    /// Whether `blob` is exactly this key in SSH's wire format.
    pub fn equals_wire_format_key(&self, blob: &[u8]) -> bool {
        self.0.wire_format_bytes() == blob
    }

    /// Whether a certificate, as in a file that ends in `-cert.pub`, is for this key. Both have the key's own parts:
    /// those of a key follow its algorithm, those of a certificate its algorithm and a nonce.
    pub fn is_key_of_certificate(&self, certificate: &str) -> bool {
        let Some(certificate) = HostKey::from_openssh_line(certificate.trim()) else {
            return false;
        };
        let algorithm = self.0.algorithm().trim_end_matches("@openssh.com");
        let key_parts = skip_ssh_strings(self.0.wire_format_bytes(), 1).unwrap_or_default();
        let certificate_parts = skip_ssh_strings(certificate.wire_format_bytes(), 2).unwrap_or_default();
        certificate.algorithm().starts_with(algorithm)
            && !key_parts.is_empty()
            && certificate_parts.starts_with(key_parts)
    }

    /// The key's fingerprint, `SHA256:…`, as OpenSSH prints it.
    pub fn fingerprint(&self) -> String {
        self.0.fingerprint()
    }
}

impl fmt::Debug for LoginIdentity {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Identity({})", self.fingerprint())
    }
}

/// What follows the first `count` strings of SSH's wire format (RFC 4251, 5).
fn skip_ssh_strings(bytes: &[u8], count: usize) -> Option<&[u8]> {
    let mut decoder = Decoder::from_bytes(bytes).ok()?;
    for _ in 0..count {
        decoder.drain_prefixed().ok()?;
    }
    bytes.get(bytes.len() - decoder.remaining_len()..)
}
