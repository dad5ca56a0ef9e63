//! The private keys of a cluster's certificate authorities.

use super::cluster::ClusterCas;
use crate::ambient::clock;
use crate::config::schema::member::MEMBER;
use crate::etcd::api::TlsMaterial;
use crate::etcd::certificates::{Ca, CertificateError, ETCD_ROOT_USER, LeafCertificate, LeafRequest, PrivateKeyPem};
use crate::host::Secret;
use time::Duration;

/// How long the certificate is valid that the provider shows to members during one run.
pub const RUN_CERTIFICATE_LIFETIME: Duration = Duration::hours(24);

#[derive(Debug, thiserror::Error)]
pub enum CaKeyError {
    /// Its key or its certificate is wrong.
    #[error(transparent)]
    InvalidCa(#[from] CertificateError),
    /// A private key is needed and not there.
    #[error(
        "a certificate can't be issued, because the private key of the CA for {0} is missing. Set the key in the provider (certificate_authorities) \
         or in the member ({1})"
    )]
    MissingKey(&'static str, &'static str),
}

/// The private keys of the authorities, as far as they are known.
#[derive(Clone, Default)]
pub struct CaKeys {
    pub peer: Option<PrivateKeyPem>,
    pub client: Option<PrivateKeyPem>,
}

impl CaKeys {
    pub(crate) fn client_ca(&self, certificate: &str) -> Result<Ca, CaKeyError> {
        let keys = self.client.as_ref();
        ca_with_matching_key(
            certificate,
            keys.ok_or(CaKeyError::MissingKey(
                "clients",
                MEMBER.client_ca_private_key_wo().as_str(),
            ))?,
        )
    }

    /// A certificate issued for this run, to talk to the members with.
    ///
    /// # Errors
    /// If the key is missing or not the certificate's.
    pub fn issue_provider_certificate(&self, authorities: &ClusterCas) -> Result<TlsMaterial, CaKeyError> {
        let request = LeafRequest::for_client(ETCD_ROOT_USER).with_lifetime(RUN_CERTIFICATE_LIFETIME);
        let leaf = self.issue_from_client_ca(&authorities.client.certificate, &request)?;
        Ok(TlsMaterial {
            ca_pem: authorities.client.trusted_pem().to_owned(),
            cert_pem: leaf.cert_pem,
            key_pem: Secret::new(leaf.key_pem.expose()),
        })
    }

    /// A certificate of the authority for clients.
    ///
    /// # Errors
    /// If the key is missing or not the certificate's.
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
            keys.ok_or(CaKeyError::MissingKey(
                "peers",
                MEMBER.peer_ca_private_key_wo().as_str(),
            ))?,
        )
    }
}

/// The authority of this certificate. Of several keys, as they are given while one authority takes the place of another, it is
/// the one that fits.
fn ca_with_matching_key(certificate: &str, keys: &PrivateKeyPem) -> Result<Ca, CaKeyError> {
    let each = keys.split_pem_blocks();
    if each.len() < 2 {
        return Ok(Ca::from_pem(certificate, keys)?);
    }
    let mut last = None;
    for key in each {
        match Ca::from_pem(certificate, &key) {
            Ok(ca) => return Ok(ca),
            Err(error) => last = Some(error),
        }
    }
    Err(last.map_or(
        CaKeyError::MissingKey("this certificate", "*_ca_private_key_wo"),
        CaKeyError::from,
    ))
}
