//! Parses and verifies OpenSSH host certificates (`ssh-keygen(1)`, "CERTIFICATES").

use aws_lc_rs::signature::{self as checks, RsaPublicKeyComponents, UnparsedPublicKey};
use ssh_encoding::{Decode as _, Decoder};
use ssh_key::public::KeyData;
use ssh_key::{Algorithm, Certificate, EcdsaCurve, HashAlg, PublicKey};

use super::known_hosts::HostKey;
use crate::host::server_text_sanitizing::to_single_line;

/// The host certificate that a server presented in the handshake.
pub(crate) struct HostCertificate {
    /// The certified host key. The server has proven that it has the private part.
    pub(crate) key: HostKey,
    pub(crate) ca_key: HostKey,
    certificate: Certificate,
    signed_bytes: Vec<u8>,
}

/// Why a host certificate is not valid for a server.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum HostCertificateError {
    #[error("has a signature that is wrong, or uses SHA-1 or a security key")]
    InvalidSignature,
    #[error("is for a user, or has critical options")]
    NotAPlainHostCertificate,
    #[error("has expired, or is not valid yet")]
    OutsideValidityPeriod,
    #[error("is for other names: {0}")]
    WrongPrincipals(String),
}

impl HostCertificate {
    /// Parses a host certificate from SSH's wire format. `None` if `blob` is a plain key or is malformed.
    pub(crate) fn parse(blob: &[u8]) -> Option<Self> {
        let certificate = Certificate::from_bytes(blob).ok()?;
        let to_host_key = |key: &KeyData| HostKey::from_wire_format(&PublicKey::from(key.clone()).to_bytes().ok()?);
        // The signature is the last field: a length, and two strings with theirs.
        let signature = certificate.signature();
        let signature_len = 3 * size_of::<u32>() + signature.algorithm().as_str().len() + signature.as_bytes().len();
        Some(Self {
            key: to_host_key(certificate.public_key())?,
            ca_key: to_host_key(certificate.signature_key())?,
            signed_bytes: blob.get(..blob.len().checked_sub(signature_len)?)?.to_vec(),
            certificate,
        })
    }

    /// Checks the certificate's signature, type and validity period, and that it names `host`. `now` is a Unix time in
    /// seconds.
    pub(crate) fn check(&self, host: &str, now: u64) -> Result<(), HostCertificateError> {
        let certificate = &self.certificate;
        self.verify_signature().ok_or(HostCertificateError::InvalidSignature)?;
        if !certificate.cert_type().is_host() || !certificate.critical_options().is_empty() {
            return Err(HostCertificateError::NotAPlainHostCertificate);
        }
        if !(certificate.valid_after()..certificate.valid_before()).contains(&now) {
            return Err(HostCertificateError::OutsideValidityPeriod);
        }
        match certificate.valid_principals() {
            names if names.iter().any(|name| name.eq_ignore_ascii_case(host)) => Ok(()),
            // With such a certificate, one machine could pass for every other.
            [] => Err(HostCertificateError::WrongPrincipals("it names none".to_owned())),
            names => Err(HostCertificateError::WrongPrincipals(to_single_line(&names.join(", ")))),
        }
    }

    fn verify_signature(&self) -> Option<()> {
        let signature = self.certificate.signature();
        let message = &self.signed_bytes;
        let bytes = signature.as_bytes();
        match (self.certificate.signature_key(), signature.algorithm()) {
            (KeyData::Ed25519(key), Algorithm::Ed25519) => {
                UnparsedPublicKey::new(&checks::ED25519, key.0).verify(message, bytes).ok()
            }
            (KeyData::Ecdsa(key), Algorithm::Ecdsa { curve }) if key.curve() == curve => {
                let (algorithm, scalar_len) = match curve {
                    EcdsaCurve::NistP256 => (&checks::ECDSA_P256_SHA256_FIXED, 32_usize),
                    EcdsaCurve::NistP384 => (&checks::ECDSA_P384_SHA384_FIXED, 48),
                    EcdsaCurve::NistP521 => (&checks::ECDSA_P521_SHA512_FIXED, 66),
                };
                let mut padded_signature = Vec::new();
                let mut numbers = Decoder::from_bytes(bytes).ok()?;
                for number in [Vec::<u8>::decode(&mut numbers).ok()?, Vec::<u8>::decode(&mut numbers).ok()?] {
                    let number = strip_leading_zero(&number);
                    padded_signature.extend(std::iter::repeat_n(0, scalar_len.checked_sub(number.len())?));
                    padded_signature.extend(number);
                }
                UnparsedPublicKey::new(algorithm, key.as_sec1_bytes()).verify(message, &padded_signature).ok()
            }
            (KeyData::Rsa(key), Algorithm::Rsa { hash }) => {
                let algorithm = match hash? {
                    HashAlg::Sha256 => &checks::RSA_PKCS1_2048_8192_SHA256,
                    HashAlg::Sha512 => &checks::RSA_PKCS1_2048_8192_SHA512,
                    _ => return None,
                };
                let n = strip_leading_zero(key.n().as_bytes());
                let e = strip_leading_zero(key.e().as_bytes());
                RsaPublicKeyComponents { n, e }.verify(algorithm, message, bytes).ok()
            }
            _ => None,
        }
    }
}

/// Removes the zero byte that SSH puts before an integer whose first bit is set (RFC 4251, 5).
fn strip_leading_zero(number: &[u8]) -> &[u8] {
    number.strip_prefix(&[0]).unwrap_or(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_changed_byte_invalidates_a_certificate() {
        if !etcd_lab::needs::program("ssh-keygen") {
            return;
        }
        for kind in ["ed25519", "ecdsa -b 256", "ecdsa -b 384", "ecdsa -b 521", "rsa -b 2048"] {
            let folder = tempfile::tempdir().unwrap();
            let make = format!(
                "ssh-keygen -qN '' -f ca -t {kind}; ssh-keygen -qN '' -f key -t ed25519
                for of in -h ''; do ssh-keygen -qs ca $of -I test -n a1 key.pub; cat key-cert.pub; done"
            );
            let made = std::process::Command::new("sh").args(["-c", &make]).current_dir(&folder).output().unwrap();
            let made: Vec<HostKey> =
                String::from_utf8(made.stdout).unwrap().lines().filter_map(HostKey::from_openssh_line).collect();
            let check = |blob: &[u8]| HostCertificate::parse(blob).map(|certificate| certificate.check("a1", 1));
            assert_eq!(check(made[0].wire_format_bytes()), Some(Ok(())), "{kind}");
            assert_eq!(
                check(made[1].wire_format_bytes()),
                Some(Err(HostCertificateError::NotAPlainHostCertificate)),
                "{kind}"
            );
            for at in 0..made[0].wire_format_bytes().len() {
                let mut forged = made[0].wire_format_bytes().to_vec();
                forged[at] ^= 1;
                assert_ne!(check(&forged), Some(Ok(())), "{kind}, byte {at}");
            }
        }
    }
}
