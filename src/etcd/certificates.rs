//! A cluster's two CAs, the certificates that they issue, and when these must be renewed.
//!
//! Peers trust a CA of their own, which signs nothing else. From 3.5 on a member presents one certificate (with its
//! stable name) to peers that dial it, and another one to peers that it dials, which has no subject alternative name at
//! all: etcd compares the source address of a connection with the names of the presented certificate, and behind NAT
//! these don't match. A certificate without names is not compared.
//!
//! Nothing here reads a clock: the time is an argument.

pub mod ca_suitability;
mod exact_issuer_signing;
mod expiring_serials;
mod parse;
mod revocation;
mod serial;

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, SanType,
};
use time::{Duration, OffsetDateTime};
use x509_parser::pem::Pem;

use super::version::MinorVersion;
use crate::core::topology::{ClusterName, Domain, Server, ServerName};
use crate::input::{find_common_mistake_in_key_text, normalize_whitespace};
pub use expiring_serials::ExpiringSerials;
pub use parse::{
    CertificateInfo, are_all_expired, count_certificates, expiry_of_expired_by_purpose, parse, parse_all,
    share_a_certificate,
};
pub use revocation::{RevocationList, RevocationSettings, parse_revocation_entry};
pub use serial::Serial;

const CA_LIFETIME: Duration = Duration::days(3650);
/// How long a certificate is valid unless the request has another lifetime.
const DEFAULT_LEAF_LIFETIME: Duration = Duration::days(365);
/// A lifetime longer than that of any CA, so that a certificate with it expires together with its CA.
pub const LIFETIME_UNTIL_CA_EXPIRES: Duration = Duration::days(200 * 365);
/// etcd's user with all permissions when authentication is enabled. etcd takes the user from a client certificate's
/// common name, so the provider's certificates have this name.
pub const ETCD_ROOT_USER: &str = "root";
/// How far a certificate's validity is backdated, for servers whose clock is behind.
pub const CLOCK_SKEW_ALLOWANCE: Duration = Duration::hours(1);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CertificateError {
    /// The text isn't a certificate in PEM form.
    #[error("this is not a certificate in PEM form: {0}")]
    NotACertificate(String),
    #[error(
        "the certificate of {subject} is not a CA certificate: its basic constraints lack CA:TRUE. Give the certificate of the CA itself"
    )]
    NotACa { subject: String },
    #[error("the private key of the CA {subject} can't be read. It must be an unencrypted key in PEM form ({reason})")]
    UnreadableKey {
        /// The CA's subject.
        subject: String,
        /// The parser's message, which contains nothing of the key.
        reason: String,
    },
    /// The private key does not belong to the CA's certificate.
    #[error(
        "the private key does not match the certificate of the CA {subject}. Give the private key that belongs to this certificate"
    )]
    KeyMismatch {
        /// The CA's subject.
        subject: String,
    },
    #[error(
        "the CA {subject} expired at {not_after}: no member and no client would trust the certificates that it signs. Use a CA that is still valid: see \
         the guide \"TLS\""
    )]
    ExpiredCa { subject: String, not_after: OffsetDateTime },
    #[error("the certificate of {subject} can't be issued: {reason}")]
    GenerationFailed {
        /// The common name of the certificate that could not be generated.
        subject: String,
        reason: String,
    },
}

/// A private key in PEM form. Its `Debug` output hides the key.
#[derive(Clone, PartialEq, Eq)]
pub struct PrivateKeyPem(String);

impl PrivateKeyPem {
    /// Wraps the text of a private key, and normalizes the white space that saving or pasting may have changed.
    #[must_use]
    pub fn new(text: String) -> Self {
        Self(normalize_whitespace(&text))
    }

    /// The secret PEM text, only for code that has to write or parse the key.
    #[must_use]
    pub fn expose(&self) -> &str {
        &self.0
    }

    /// Splits the text into one key for each PEM block. Empty if it has no such block.
    #[must_use]
    pub fn split_pem_blocks(&self) -> Vec<Self> {
        Pem::iter_from_buffer(self.0.as_bytes())
            .filter_map(Result::ok)
            .map(|block| Self(pem::encode(&pem::Pem::new(block.label, block.contents))))
            .collect()
    }
}

impl fmt::Debug for PrivateKeyPem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PrivateKeyPem(…)")
    }
}

/// Which of a cluster's two CAs is meant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CaPurpose {
    /// The CA for connections between members.
    Peers,
    /// The CA for connections between members and clients.
    Clients,
}

/// A CA with its private key, so that it can sign.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ca {
    cert_pem: String,
    key_pem: PrivateKeyPem,
    info: CertificateInfo,
}

impl Ca {
    /// Generates a new CA (P-256, valid for ten years).
    ///
    /// # Errors
    ///
    /// [`CertificateError::GenerationFailed`].
    pub fn generate(cluster: &ClusterName, purpose: CaPurpose, now: OffsetDateTime) -> Result<Self, CertificateError> {
        // A common name has 64 characters at most, with the text around the name.
        const MAX_CLUSTER_CHARS: usize = 48;
        let cluster: String = cluster.as_str().chars().take(MAX_CLUSTER_CHARS).collect();
        let common_name = match purpose {
            CaPurpose::Peers => format!("etcd {cluster} peer CA"),
            CaPurpose::Clients => format!("etcd {cluster} client CA"),
        };
        let to_error = |error: rcgen::Error| generation_error(&common_name, &error);
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(to_error)?;
        let mut params = base_certificate_params(&common_name, now, now + CA_LIFETIME);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let cert_pem = params.self_signed(&key).map_err(to_error)?.pem();
        let info = parse(&cert_pem)?;
        Ok(Self { cert_pem, key_pem: PrivateKeyPem(key.serialize_pem()), info })
    }

    /// Loads an existing CA, the provider's or a user's. If `cert_pem` has several certificates, the first is the one
    /// that signs.
    ///
    /// # Errors
    ///
    /// [`CertificateError`] if the certificate or the key can't be read, or they don't match.
    pub fn from_pem(cert_pem: &str, key_pem: &PrivateKeyPem) -> Result<Self, CertificateError> {
        let info = parse(cert_pem)?;
        let subject = info.subject.clone();
        if !info.is_ca {
            return Err(CertificateError::NotACa { subject });
        }
        let key = KeyPair::from_pem(key_pem.expose()).map_err(|error| CertificateError::UnreadableKey {
            subject: subject.clone(),
            reason: find_common_mistake_in_key_text(key_pem.expose())
                .map_or_else(|| error.to_string(), |flaw| flaw.to_string()),
        })?;
        if rcgen::PublicKeyData::subject_public_key_info(&key) != info.public_key {
            return Err(CertificateError::KeyMismatch { subject });
        }
        Ok(Self { cert_pem: normalize_whitespace(cert_pem), key_pem: key_pem.clone(), info })
    }

    /// Whether one of the CAs in `cas` signed `certificate`, and `key` is that certificate's private key.
    /// A certificate that is borrowed from a server can't be trusted without this check.
    #[must_use]
    pub fn is_issued_by_cas_for_key(cas: &str, certificate: &str, key: &str) -> bool {
        let matches_key = |info: CertificateInfo| {
            KeyPair::from_pem(key)
                .is_ok_and(|key| rcgen::PublicKeyData::subject_public_key_info(&key) == info.public_key)
        };
        parse(certificate).is_ok_and(matches_key) && parse::is_signed_by_any(certificate, cas)
    }

    /// The CA's certificate in PEM, for members and clients to trust.
    #[must_use]
    pub fn cert_pem(&self) -> &str {
        &self.cert_pem
    }

    #[must_use]
    pub fn key_pem(&self) -> &PrivateKeyPem {
        &self.key_pem
    }

    /// Issues a certificate with a new key (P-256). It expires with the CA at the latest.
    ///
    /// # Errors
    ///
    /// [`CertificateError::ExpiredCa`] or [`CertificateError::GenerationFailed`].
    pub fn issue(&self, request: &LeafRequest, now: OffsetDateTime) -> Result<LeafCertificate, CertificateError> {
        if self.info.not_after <= now {
            return Err(CertificateError::ExpiredCa {
                subject: self.info.subject.clone(),
                not_after: self.info.not_after,
            });
        }
        let to_error = |error: rcgen::Error| generation_error(&request.common_name, &error);
        let signing_key = KeyPair::from_pem(self.key_pem.expose()).map_err(to_error)?;
        let not_after = (now + request.lifetime).min(self.info.not_after);
        let mut params = base_certificate_params(&request.common_name, now, not_after);
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        if request.allows_server_auth {
            params.insert_extended_key_usage(ExtendedKeyUsagePurpose::ServerAuth);
        }
        if request.allows_client_auth {
            params.insert_extended_key_usage(ExtendedKeyUsagePurpose::ClientAuth);
        }
        for name in &request.dns_names {
            let name = name.as_str().try_into().map_err(to_error)?;
            params.subject_alt_names.push(SanType::DnsName(name));
        }
        for address in &request.ip_addresses {
            params.subject_alt_names.push(SanType::IpAddress(*address));
        }
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(to_error)?;
        Ok(LeafCertificate {
            cert_pem: exact_issuer_signing::sign_with_exact_issuer(&params, &key, &self.info, &signing_key)
                .map_err(to_error)?,
            key_pem: PrivateKeyPem(key.serialize_pem()),
        })
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeafCertificate {
    pub cert_pem: String,
    pub key_pem: PrivateKeyPem,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeafRequest {
    pub common_name: String,
    /// The DNS names that the certificate is to be valid for; sorted.
    pub dns_names: Vec<String>,
    /// The IP addresses that the certificate is to be valid for; sorted.
    pub ip_addresses: Vec<IpAddr>,
    /// Whether a TLS server may present the certificate (extended key usage `serverAuth`).
    pub allows_server_auth: bool,
    /// Whether a TLS client may present the certificate (extended key usage `clientAuth`).
    pub allows_client_auth: bool,
    /// How long the certificate is valid from its issue.
    pub lifetime: Duration,
}

impl LeafRequest {
    /// The certificate for incoming peer connections, with the member's stable name. etcd 3.4 uses it for outgoing
    /// connections too, so there it lists every possible source address.
    #[must_use]
    pub fn for_incoming_peers(server: &Server, domain: &Domain, minor: MinorVersion) -> Self {
        let is_also_outgoing = minor < MinorVersion::V3_5;
        let mut ip_addresses = Vec::new();
        if is_also_outgoing {
            ip_addresses.push(server.private_address);
            ip_addresses.extend(server.public_ip());
            ip_addresses.extend(&server.egress_addresses);
        }
        Self {
            common_name: server.name.to_string(),
            dns_names: vec![domain.stable_dns_name_of(&server.name)],
            ip_addresses,
            allows_server_auth: true,
            allows_client_auth: is_also_outgoing,
            lifetime: DEFAULT_LEAF_LIFETIME,
        }
        .with_names_sorted()
    }

    /// The certificate for outgoing peer connections, from 3.5 on. It has no names, so the source address doesn't
    /// matter.
    #[must_use]
    pub fn for_outgoing_peers(member: &ServerName) -> Self {
        Self::for_client(member.as_str())
    }

    /// The certificate that a member presents to its clients. The member also dials itself (etcd's gateway from HTTP to
    /// gRPC), so it is valid for both directions.
    #[must_use]
    pub fn for_serving_clients(server: &Server, domain: &Domain) -> Self {
        let mut ip_addresses =
            vec![IpAddr::from(Ipv4Addr::LOCALHOST), IpAddr::from(Ipv6Addr::LOCALHOST), server.private_address];
        ip_addresses.extend(server.public_ip());
        let mut dns_names = vec![domain.stable_dns_name_of(&server.name), "localhost".to_owned()];
        dns_names.extend(server.public_dns_name().map(ToString::to_string));
        Self {
            common_name: server.name.to_string(),
            dns_names,
            ip_addresses,
            allows_server_auth: true,
            allows_client_auth: true,
            lifetime: DEFAULT_LEAF_LIFETIME,
        }
        .with_names_sorted()
    }

    /// A client's certificate. It has only a common name, which is etcd's user if authentication is on.
    #[must_use]
    pub fn for_client(common_name: &str) -> Self {
        Self {
            common_name: common_name.to_owned(),
            dns_names: Vec::new(),
            ip_addresses: Vec::new(),
            allows_server_auth: false,
            allows_client_auth: true,
            lifetime: DEFAULT_LEAF_LIFETIME,
        }
    }

    /// Adds these DNS names or IP addresses to those that the certificate is to be valid for.
    #[must_use]
    pub fn with_extra_names_and_addresses(mut self, hosts: &[String]) -> Self {
        for host in hosts {
            match host.parse() {
                Ok(address) => self.ip_addresses.push(address),
                Err(_) => self.dns_names.push(host.clone()),
            }
        }
        self.with_names_sorted()
    }

    #[must_use]
    pub fn with_lifetime(mut self, lifetime: Duration) -> Self {
        self.lifetime = lifetime;
        self
    }

    fn with_names_sorted(mut self) -> Self {
        self.dns_names.sort();
        self.dns_names.dedup();
        for address in &mut self.ip_addresses {
            *address = address.to_canonical();
        }
        self.ip_addresses.sort();
        self.ip_addresses.dedup();
        self
    }
}

/// Why a certificate must be issued again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RenewalReason {
    Expired {
        not_after: OffsetDateTime,
    },
    Expiring {
        not_after: OffsetDateTime,
    },
    SignedByOtherCa {
        issuer: String,
    },
    /// The certificate's names or key usages differ from the requested ones.
    NamesOrUsagesDiffer,
}

impl fmt::Display for RenewalReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Expired { not_after } => write!(f, "the certificate expired at {not_after}"),
            Self::Expiring { not_after } => write!(f, "the certificate expires at {not_after}"),
            Self::SignedByOtherCa { issuer } => write!(f, "the certificate was signed by a different CA, {issuer}"),
            Self::NamesOrUsagesDiffer => {
                f.write_str("the certificate's names or key usages no longer match the configuration")
            }
        }
    }
}

/// Whether a certificate was issued for a different lifetime than `lifetime`. One that the CA's expiry cuts short does
/// not differ.
#[must_use]
pub fn was_issued_for_other_lifetime(info: &CertificateInfo, lifetime: Duration, ca: &CertificateInfo) -> bool {
    let desired_expiry = (info.not_before + CLOCK_SKEW_ALLOWANCE).saturating_add(lifetime).min(ca.not_after);
    (info.not_after - desired_expiry).abs() > Duration::MINUTE
}

/// Why a certificate must be issued again, or `None` if it need not be: it differs from `request`, `ca` didn't sign it,
/// or it expires within `window` from `now`. One that expires with its CA is not renewed early, since a new one would
/// not last longer.
#[must_use]
pub fn renewal_reason(
    info: &CertificateInfo,
    request: &LeafRequest,
    ca: &CertificateInfo,
    now: OffsetDateTime,
    window: Duration,
) -> Option<RenewalReason> {
    let not_after = info.not_after;
    if not_after <= now {
        return Some(RenewalReason::Expired { not_after });
    }
    if !info.names_as_issuer(ca) {
        let issuer = info.issuer.clone();
        return Some(RenewalReason::SignedByOtherCa { issuer });
    }
    let matches_request = info.common_name == request.common_name
        && info.dns_names == request.dns_names
        && info.ip_addresses == request.ip_addresses
        && info.allows_server_auth == request.allows_server_auth
        && info.allows_client_auth == request.allows_client_auth;
    if !matches_request {
        return Some(RenewalReason::NamesOrUsagesDiffer);
    }
    // A lifetime shorter than the window must not cause a new certificate at every check.
    let window = window.min(request.lifetime / 2);
    if not_after - now < window && not_after < ca.not_after {
        return Some(RenewalReason::Expiring { not_after });
    }
    None
}

fn base_certificate_params(common_name: &str, now: OffsetDateTime, not_after: OffsetDateTime) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    match common_name {
        // A certificate without further names needs some subject (RFC 5280, 4.1.2.6).
        "" => params.distinguished_name.push(DnType::OrganizationName, "etcd client"),
        name => params.distinguished_name.push(DnType::CommonName, name),
    }
    params.not_before = now - CLOCK_SKEW_ALLOWANCE;
    params.not_after = not_after;
    params
}

fn generation_error(subject: &str, error: &rcgen::Error) -> CertificateError {
    CertificateError::GenerationFailed { subject: subject.to_owned(), reason: error.to_string() }
}

#[cfg(test)]
mod tests;
