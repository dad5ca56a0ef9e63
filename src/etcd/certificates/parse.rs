//! Parses certificates.

use std::collections::BTreeMap;
use std::net::IpAddr;

use data_encoding::HEXLOWER;
use sha2::{Digest, Sha256};
use time::OffsetDateTime;
use x509_parser::certificate::X509Certificate;
use x509_parser::error::X509Error;
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::pem::Pem;

use super::{CertificateError, Serial};
use crate::input::{find_common_mistake_in_key_text, normalize_whitespace};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateInfo {
    pub serial: Serial,
    /// The subject as text, like "CN=a1".
    pub subject: String,
    pub subject_der: Vec<u8>,
    /// The subject's common name; empty if there is none.
    pub common_name: String,
    pub issuer: String,
    /// The DNS names that the certificate is valid for; sorted.
    pub dns_names: Vec<String>,
    /// The IP addresses that the certificate is valid for; sorted.
    pub ip_addresses: Vec<IpAddr>,
    /// Whether a TLS server may present the certificate (extended key usage `serverAuth`).
    pub allows_server_auth: bool,
    /// Whether a TLS client may present the certificate (extended key usage `clientAuth`).
    pub allows_client_auth: bool,
    /// Whether the certificate is a CA's, and so may sign others.
    pub is_ca: bool,
    /// How many intermediate CAs there may be between this CA and a leaf certificate. `None` if there is no limit.
    pub max_intermediate_cas: Option<u32>,
    pub not_before: OffsetDateTime,
    pub not_after: OffsetDateTime,
    /// The subject key identifier, if the certificate has that extension.
    pub subject_key_id: Option<Vec<u8>>,
    /// The identifier of the issuer's key, if the certificate has that extension.
    pub authority_key_id: Option<Vec<u8>>,
    /// The certificate's public key (DER, `SubjectPublicKeyInfo`).
    pub public_key: Vec<u8>,
    /// SHA-256 over the certificate's DER form, in hexadecimal.
    pub fingerprint: String,
}

impl CertificateInfo {
    /// Whether this certificate names `ca` as its issuer, by name and, if both have one, by key identifier. The
    /// signature isn't verified: the TLS peer does that.
    #[must_use]
    pub fn names_as_issuer(&self, ca: &Self) -> bool {
        let same_key = match (&self.authority_key_id, &ca.subject_key_id) {
            (Some(authority_id), Some(ca_id)) => authority_id == ca_id,
            _ => true,
        };
        self.issuer == ca.subject && same_key
    }
}

/// Parses the first certificate of a PEM text.
///
/// # Errors
///
/// [`CertificateError::NotACertificate`].
pub fn parse(pem: &str) -> Result<CertificateInfo, CertificateError> {
    let (_, block) = x509_parser::pem::parse_x509_pem(normalize_whitespace(pem).as_bytes())
        .map_err(|error| diagnose_parse_error(pem, &error))?;
    parse_pem_block(&block)
}

/// Parses all certificates of a PEM text.
///
/// # Errors
///
/// [`CertificateError::NotACertificate`] if a block is not a certificate, or if there is no block.
pub fn parse_all(pem: &str) -> Result<Vec<CertificateInfo>, CertificateError> {
    let text = normalize_whitespace(pem);
    let blocks = Pem::iter_from_buffer(text.as_bytes())
        .map(|block| parse_pem_block(&block.map_err(|error| diagnose_parse_error(pem, &error))?));
    let certificates: Vec<CertificateInfo> = blocks.collect::<Result<_, _>>()?;
    if certificates.is_empty() {
        return Err(diagnose_parse_error(pem, &"it has no line -----BEGIN CERTIFICATE-----"));
    }
    Ok(certificates)
}

/// Parses all certificates of a PEM text, which may have a key between them.
pub(super) fn parse_certificate_blocks(pem: &str) -> Result<Vec<CertificateInfo>, CertificateError> {
    let text = normalize_whitespace(pem);
    let blocks = Pem::iter_from_buffer(text.as_bytes())
        .filter(|block| !block.as_ref().is_ok_and(|block| block.label != "CERTIFICATE"))
        .map(|block| parse_pem_block(&block.map_err(|error| diagnose_parse_error(pem, &error))?));
    let certificates: Vec<CertificateInfo> = blocks.collect::<Result<_, _>>()?;
    if certificates.is_empty() { parse_all(pem) } else { Ok(certificates) }
}

/// Whether two bundles in PEM have a certificate in common.
#[must_use]
pub fn share_a_certificate(one: &str, other: &str) -> bool {
    let [one, other] = [one, other].map(|bundle| parse_all(bundle).unwrap_or_default());
    one.iter().any(|certificate| other.contains(certificate))
}

/// Whether one of the CAs in `cas` signed the first certificate of `pem`. The signature is verified if
/// its algorithm is supported.
#[must_use]
pub(super) fn is_signed_by_any(pem: &str, cas: &str) -> bool {
    let Ok((_, block)) = x509_parser::pem::parse_x509_pem(normalize_whitespace(pem).as_bytes()) else {
        return false;
    };
    let Ok(certificate) = block.parse_x509() else {
        return false;
    };
    let is_signer = |authority: &Pem| {
        authority.parse_x509().is_ok_and(|ca| match certificate.verify_signature(Some(ca.public_key())) {
            Err(X509Error::SignatureUnsupportedAlgorithm) => certificate.issuer() == ca.subject(),
            outcome => outcome.is_ok(),
        })
    };
    Pem::iter_from_buffer(normalize_whitespace(cas).as_bytes()).flatten().any(|block| is_signer(&block))
}

/// Whether all certificates of a PEM text have expired. `false` if the text can't be parsed.
#[must_use]
pub fn are_all_expired(pem: &str, now: OffsetDateTime) -> bool {
    parse_all(pem).is_ok_and(|certificates| certificates.iter().all(|certificate| certificate.not_after <= now))
}

/// The purpose and expiry time of each expired certificate among these.
#[must_use]
pub fn expiry_of_expired_by_purpose<'p>(
    certificates: impl IntoIterator<Item = (&'static str, Option<&'p str>)>,
    now: OffsetDateTime,
) -> BTreeMap<&'static str, OffsetDateTime> {
    let expiries = certificates.into_iter().filter_map(|(purpose, pem)| Some((purpose, parse(pem?).ok()?.not_after)));
    expiries.filter(|(_, expiry)| *expiry <= now).collect()
}

/// How many certificates a PEM text has. An unreadable block counts as one.
#[must_use]
pub fn count_certificates(pem: &str) -> usize {
    let text = normalize_whitespace(pem);
    let blocks = Pem::iter_from_buffer(text.as_bytes());
    let certificates = blocks.filter(|block| block.as_ref().map_or(true, |block| block.label == "CERTIFICATE"));
    certificates.count()
}

/// The error for a PEM text that can't be parsed. It names a common mistake if one is recognized, which helps more than
/// the parser's message, `parser_error`.
fn diagnose_parse_error(pem: &str, parser_error: &dyn std::fmt::Display) -> CertificateError {
    not_a_certificate_error(
        find_common_mistake_in_key_text(pem).map_or_else(|| parser_error.to_string(), |flaw| flaw.to_string()),
    )
}

fn not_a_certificate_error(reason: String) -> CertificateError {
    CertificateError::NotACertificate(reason)
}

fn parse_pem_block(block: &Pem) -> Result<CertificateInfo, CertificateError> {
    if block.label != "CERTIFICATE" {
        return Err(not_a_certificate_error(format!("it is a {:?}", block.label)));
    }
    let certificate = block.parse_x509().map_err(|error| not_a_certificate_error(error.to_string()))?;
    let to_date_time = |time: x509_parser::time::ASN1Time| {
        OffsetDateTime::from_unix_timestamp(time.timestamp())
            .map_err(|error| not_a_certificate_error(error.to_string()))
    };
    let (dns_names, ip_addresses) = alternative_names(&certificate);
    let usage = certificate.extended_key_usage().ok().flatten().map(|usage| usage.value);
    let common_name =
        certificate.subject().iter_common_name().next().and_then(|cn| cn.as_str().ok()).unwrap_or_default().to_owned();
    let constraints = certificate.basic_constraints().ok().flatten();
    let max_intermediate_cas = constraints.and_then(|constraints| constraints.value.path_len_constraint);
    let mut subject_key_id = None;
    let mut authority_key_id = None;
    for extension in certificate.extensions() {
        match extension.parsed_extension() {
            ParsedExtension::SubjectKeyIdentifier(id) => subject_key_id = Some(id.0.to_vec()),
            ParsedExtension::AuthorityKeyIdentifier(id) => {
                authority_key_id = id.key_identifier.as_ref().map(|id| id.0.to_vec());
            }
            _ => {}
        }
    }
    Ok(CertificateInfo {
        serial: Serial::from_bytes(certificate.raw_serial()),
        subject: certificate.subject().to_string(),
        subject_der: certificate.subject().as_raw().to_vec(),
        common_name,
        issuer: certificate.issuer().to_string(),
        dns_names,
        ip_addresses,
        allows_server_auth: usage.is_some_and(|usage| usage.server_auth),
        allows_client_auth: usage.is_some_and(|usage| usage.client_auth),
        is_ca: certificate.is_ca(),
        max_intermediate_cas,
        not_before: to_date_time(certificate.validity().not_before)?,
        not_after: to_date_time(certificate.validity().not_after)?,
        subject_key_id,
        authority_key_id,
        public_key: certificate.public_key().raw.to_vec(),
        fingerprint: HEXLOWER.encode(&Sha256::digest(&block.contents)),
    })
}

fn alternative_names(certificate: &X509Certificate<'_>) -> (Vec<String>, Vec<IpAddr>) {
    let mut names = Vec::new();
    let mut addresses = Vec::new();
    let extension = certificate.subject_alternative_name().ok().flatten();
    for name in extension.iter().flat_map(|extension| &extension.value.general_names) {
        match name {
            GeneralName::DNSName(name) => names.push((*name).to_owned()),
            GeneralName::IPAddress(bytes) => {
                let v4 = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
                addresses.extend(v4.or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from)));
            }
            _ => {}
        }
    }
    names.sort();
    addresses.sort();
    (names, addresses)
}
