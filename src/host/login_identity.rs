//! Identifies an SSH login key by its public part, to select keys of an agent. Reads it from a public key or an OpenSSH
//! private key. PURE.

use std::fmt;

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
        let mut rest = block.contents().strip_prefix(OPENSSH_KEY_MAGIC)?;
        // Cipher, how its key is derived, and the options of that; then the number of keys, which is one.
        for _ in 0..3 {
            read_ssh_string(&mut rest)?;
        }
        let (_, mut rest) = rest.split_at_checked(4)?;
        HostKey::from_wire_format(read_ssh_string(&mut rest)?).map(Self)
    }

    /// Whether a private key in any form needs a passphrase.
    pub fn private_key_needs_passphrase(text: &str) -> bool {
        let cipher =
            |block: pem::Pem| Some(read_ssh_string(&mut block.contents().strip_prefix(OPENSSH_KEY_MAGIC)?)? != b"none");
        pem::parse(text)
            .ok()
            .and_then(cipher)
            .unwrap_or_else(|| text.contains("ENCRYPTED"))
    }

    /// Whether this identity is an SSH certificate and not a plain key.
    pub(super) fn is_certificate(&self) -> bool {
        self.0.algorithm().ends_with("-cert-v01@openssh.com")
    }

    /// Whether `blob`, in SSH's wire format, is this key or a certificate for it.
    pub(super) fn matches_key_or_certificate(&self, blob: &[u8]) -> bool {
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
        let own = |blob: &[u8], skipped: usize| {
            let mut rest = blob;
            for _ in 0..skipped {
                read_ssh_string(&mut rest)?;
            }
            Some(rest.to_vec())
        };
        let Some(key) = own(self.0.wire_format_bytes(), 1).filter(|key| !key.is_empty()) else {
            return false;
        };
        let certificate = HostKey::from_openssh_line(certificate.trim());
        certificate
            .filter(|certificate| {
                certificate
                    .algorithm()
                    .starts_with(self.0.algorithm().trim_end_matches("@openssh.com"))
            })
            .and_then(|certificate| own(certificate.wire_format_bytes(), 2))
            .is_some_and(|parts| parts.starts_with(&key))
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

/// Reads one length-prefixed string of SSH's wire format (RFC 4251, 5), and advances `rest` past it. `None` if it is
/// truncated.
pub(super) fn read_ssh_string<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (length, after) = rest.split_first_chunk::<4>()?;
    let (taken, next) = after.split_at_checked(u32::from_be_bytes(*length) as usize)?;
    *rest = next;
    Some(taken)
}
