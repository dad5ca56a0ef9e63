//! The private keys of a cluster's CAs.

use super::cluster::ClusterCas;
use crate::ambient::clock;
use crate::config::schema::member::MEMBER;
use crate::etcd::api::ClientTlsCredentials;
use crate::etcd::certificates::{Ca, CertificateError, ETCD_ROOT_USER, LeafCertificate, LeafRequest, PrivateKeyPem};
use crate::host::Secret;
use time::Duration;

/// The lifetime of the client certificate that the provider presents to members during one run.
pub const PROVIDER_CLIENT_CERT_LIFETIME: Duration = Duration::hours(24);

#[derive(Debug, thiserror::Error)]
pub enum CaKeyError {
    /// The CA's key or certificate is invalid, or they don't match.
    #[error(transparent)]
    InvalidCa(#[from] CertificateError),
    /// The CA's private key is needed but was not given. The fields are whom the CA is for, and the attribute that
    /// takes the key.
    #[error(
        "a certificate can't be issued, because the private key of the CA for {purpose} is missing. Set the key in the provider (certificate_authorities) \
         or in the member ({attribute}). If you removed your own CA from `tls` during a rotation, put its certificate and key back, and finish the \
         rotation. Then remove both, which rotates again"
    )]
    MissingKey { purpose: &'static str, attribute: &'static str },
}

/// The private keys of the peer CA and the client CA. Each is `None` if it is not available.
#[derive(Clone, Default)]
pub struct CaKeys {
    pub peer: Option<PrivateKeyPem>,
    pub client: Option<PrivateKeyPem>,
}

/// Joins the keys from several sources, of which any may be the one that a CA needs. `None` without any.
pub fn joined_keys<'a>(sources: impl IntoIterator<Item = &'a str>) -> Option<PrivateKeyPem> {
    let texts = Vec::from_iter(sources);
    (!texts.is_empty()).then(|| PrivateKeyPem::new(texts.join("\n")))
}

impl CaKeys {
    pub(crate) fn client_ca(&self, certificate: &str) -> Result<Ca, CaKeyError> {
        let keys = self.client.as_ref();
        ca_with_matching_key(
            certificate,
            keys.ok_or(CaKeyError::MissingKey {
                purpose: "clients",
                attribute: MEMBER.client_ca_private_key_wo().attribute_name(),
            })?,
        )
    }

    /// Issues the short-lived client certificate with which the provider connects to the members during this run.
    ///
    /// # Errors
    ///
    /// If the client CA's key is missing or does not match its certificate.
    pub fn issue_provider_client_certificate(&self, cas: &ClusterCas) -> Result<ClientTlsCredentials, CaKeyError> {
        let request = LeafRequest::for_client(ETCD_ROOT_USER).with_lifetime(PROVIDER_CLIENT_CERT_LIFETIME);
        let leaf = self.issue_from_client_ca(&cas.client.certificate, &request)?;
        Ok(ClientTlsCredentials {
            ca_pem: cas.client.trusted_certificates_pem().to_owned(),
            cert_pem: leaf.cert_pem,
            key_pem: Secret::new(leaf.key_pem.expose()),
        })
    }

    /// Issues a certificate that is signed by the client CA, whose own certificate is `certificate`.
    ///
    /// # Errors
    ///
    /// If the client CA's key is missing or does not match its certificate.
    pub fn issue_from_client_ca(
        &self,
        certificate: &str,
        request: &LeafRequest,
    ) -> Result<LeafCertificate, CaKeyError> {
        Ok(self.client_ca(certificate)?.issue(request, clock::now())?)
    }

    pub(crate) fn peer_ca(&self, certificate: &str) -> Result<Ca, CaKeyError> {
        let keys = self.peer.as_ref();
        ca_with_matching_key(
            certificate,
            keys.ok_or(CaKeyError::MissingKey {
                purpose: "peers",
                attribute: MEMBER.peer_ca_private_key_wo().attribute_name(),
            })?,
        )
    }
}

/// Builds a CA from its certificate and the matching key in `keys`, which holds several keys during a rotation.
fn ca_with_matching_key(certificate: &str, keys: &PrivateKeyPem) -> Result<Ca, CaKeyError> {
    let pem_blocks = keys.split_pem_blocks();
    if pem_blocks.is_empty() {
        return Ok(Ca::from_pem(certificate, keys)?);
    }
    let mut last_error = None;
    for key in pem_blocks {
        match Ca::from_pem(certificate, &key) {
            Ok(ca) => return Ok(ca),
            Err(error) => last_error = Some(error),
        }
    }
    Err(last_error.map_or(
        CaKeyError::MissingKey { purpose: "this certificate", attribute: "*_ca_private_key_wo" },
        CaKeyError::from,
    ))
}
