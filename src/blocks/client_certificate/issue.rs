//! Issues a client certificate from the cluster's client CA.

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::settings;
use crate::config::field::Field;
use crate::config::model::ca_keys::{CaKeyError, CaKeys, joined_keys};
use crate::config::schema::certificate::CERTIFICATE;
use crate::config::schema::checks::check_not_empty;
use crate::core::membership::remedy::Remedy;
use crate::etcd::certificates::{LeafRequest, PrivateKeyPem, parse};
use crate::fleet::servers::connections::Connections;
use crate::plugin::diagnostics::Diagnostic;
use crate::plugin::value::Value;

pub struct IssuedCertificate {
    certificate: String,
    private_key: PrivateKeyPem,
    trusted_ca_pem: String,
    expires_at: OffsetDateTime,
}

impl IssuedCertificate {
    /// Returns `config` with the computed attributes set: the certificate, its private key, the CA and the expiry time.
    pub fn set_computed_attributes(self, mut config: Value) -> Value {
        config.set(CERTIFICATE.certificate_pem(), self.certificate);
        config.set(CERTIFICATE.private_key_pem(), self.private_key.expose());
        config.set(CERTIFICATE.ca_pem(), self.trusted_ca_pem);
        config.set(CERTIFICATE.expires_at(), self.expires_at.format(&Rfc3339).unwrap_or_default());
        config
    }
}

const NO_CLIENT_CA: &str =
    "The cluster has no client CA, so it accepts clients without certificates. Remove this etcd_client_certificate.";

/// Refuses a resource's configuration whose CA is known to be missing or empty. Only a new certificate needs the CA.
pub fn check_ca(config: &Value) -> Option<Diagnostic> {
    let ca = CERTIFICATE.cluster().certificate_authorities().client();
    let way_to_ca =
        [CERTIFICATE.cluster().untyped(), CERTIFICATE.cluster().certificate_authorities().untyped(), ca.untyped()];
    if config.get(ca.certificate()).is_null() && !way_to_ca.iter().any(|field| config.get(field).is_unknown()) {
        return Some(Diagnostic::error("A client certificate can't be issued", NO_CLIENT_CA).at(CERTIFICATE.cluster()));
    }
    let own_key = CERTIFICATE.client_ca_private_key_wo();
    let key = if config.get(own_key).is_null() { ca.private_key() } else { own_key };
    [ca.certificate(), key].into_iter().find_map(|field| Some(check_not_empty(config.get(field))?.at(field)))
}

/// Issues the client certificate that `config` describes.
///
/// # Errors
///
/// If the cluster has no client CA, or the CA's private key is not available.
pub fn issue(connections: &Connections, config: &Value) -> Result<IssuedCertificate, Diagnostic> {
    let text = |field: Field<String>| config.known(field).map(str::to_owned);
    let client_ca = CERTIFICATE.cluster().certificate_authorities().client();
    let cluster_name = text(CERTIFICATE.cluster().name()).unwrap_or_default();
    let issue_error = |detail: String| {
        Diagnostic::error(format!("A client certificate for the cluster {cluster_name} can't be issued"), detail)
            .at(CERTIFICATE.cluster())
    };
    let Some(ca_certificate) = text(client_ca.certificate()) else {
        return Err(issue_error(NO_CLIENT_CA.to_owned()));
    };

    let sources =
        [CERTIFICATE.client_ca_private_key_wo(), CERTIFICATE.client_ca_private_key(), client_ca.private_key()];
    let provider_key = connections.ca_keys(&cluster_name).client_private_key;
    let texts = sources.into_iter().filter_map(|field| config.known(field)).chain(provider_key.as_deref());
    let keys = CaKeys { peer: None, client: joined_keys(texts.chain(config.known(client_ca.next_private_key()))) };
    // Without the old CA's key, the new CA of a rotation issues certificates from the first step on, in which the
    // members start to trust it.
    let next_certificate = text(client_ca.next_certificate()).filter(|_| keys.client_ca(&ca_certificate).is_err());
    let issuer = next_certificate.unwrap_or_else(|| ca_certificate.clone());
    let common_name = text(CERTIFICATE.common_name()).unwrap_or_default();
    let request = LeafRequest::for_client(&common_name).with_lifetime(settings::lifetime(config)?);
    let leaf = keys.issue_from_client_ca(&issuer, &request).map_err(|error| match error {
        CaKeyError::MissingKey { .. } => issue_error(format!("{error}.\n\n{}", Remedy::RotateCas)),
        CaKeyError::InvalidCa(_) => issue_error(format!("{error}.")),
    })?;

    let info = parse(&leaf.cert_pem).map_err(|error| issue_error(format!("{error}.")))?;
    Ok(IssuedCertificate {
        certificate: leaf.cert_pem,
        private_key: leaf.key_pem,
        trusted_ca_pem: text(client_ca.trusted()).unwrap_or(ca_certificate),
        expires_at: info.not_after,
    })
}
