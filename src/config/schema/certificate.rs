//! The attributes of `etcd_client_certificate`.

use std::collections::BTreeMap;

use super::checks;
use super::cluster::{CA, CLUSTER, CLUSTER_CAS, ClusterModel, cluster_argument_with, revoked_certificates_attribute};
use crate::config::declare::attributes;
use crate::config::schema::durations::{CLIENT_CERT_LIFETIME_RANGE, CLIENT_RENEW_BEFORE_RANGE};
use crate::plugin::schema::Attribute;

attributes! {
    /// The attributes of `etcd_client_certificate`, both as a resource and as an ephemeral resource. Each omits some of
    /// them.
    pub struct ClientCertificateModel as CERTIFICATE {
        /// The cluster: `etcd_cluster.<name>`.
        cluster: ClusterModel [required, nested(stored_cluster_argument_attributes())],
        /// The common name of the certificate. With authentication (RBAC) enabled, the client logs in as the etcd user
        /// of this name. Omit the name for clients of etcd's HTTP gateway, such as Patroni, and give them a password
        /// instead. While authentication is enabled, the gateway refuses certificates that have a common name. Default:
        /// none.
        common_name: String,
        /// How long the certificate is valid, such as `720h`, from `1m` to `3650d`. Default: until its CA
        /// expires.
        lifetime: String [check(|value| CLIENT_CERT_LIFETIME_RANGE.check(value, "Invalid lifetime"))],
        /// An apply renews the certificate when it expires within this time. Must be less than `lifetime`. Default: a
        /// third of the certificate's lifetime.
        renew_before: String [check(|value| CLIENT_RENEW_BEFORE_RANGE.check(value, "Invalid renew_before"))],
        /// The private key of your own client CA, in PEM. Required if the provider's `certificate_authorities` does not
        /// have it.
        client_ca_private_key_wo: String [sensitive, write_only],
        /// The private key of your own client CA, in PEM. Required if the provider's `certificate_authorities` does not
        /// have it.
        client_ca_private_key: String [sensitive, check(checks::check_not_empty)],
        /// The certificate in PEM.
        certificate_pem: String [computed, verbatim],
        /// The private key of the certificate, in PEM.
        private_key_pem: String [computed, sensitive],
        /// The CA certificate that the client must trust, in PEM.
        ca_pem: String [computed, verbatim],
        /// When the certificate expires, in RFC 3339 format.
        expires_at: String [computed],
        /// All unexpired certificates that this resource issued, as a map from serial number to expiry. Deleting the
        /// resource revokes them.
        certificates_issued: BTreeMap<String, String> [computed],
    }
}

/// The attributes of the resource `etcd_client_certificate`. CA keys are write-only, so that only the cluster's state
/// has them.
pub fn resource_attributes() -> Vec<Attribute> {
    CERTIFICATE.attributes_without(&[CERTIFICATE.client_ca_private_key().untyped()])
}

pub fn ephemeral_attributes() -> Vec<Attribute> {
    let lifetime_description = "How long the certificate is valid, such as `2h`, from `1m` to `3650d`. Default: `24h`.";
    vec![
        CERTIFICATE.cluster().attribute().nested(cluster_argument_attributes(|key| key.sensitive())),
        CERTIFICATE.common_name().attribute(),
        CERTIFICATE.lifetime().attribute().describe(lifetime_description),
        CERTIFICATE.client_ca_private_key().attribute(),
        CERTIFICATE.certificate_pem().attribute(),
        CERTIFICATE.private_key_pem().attribute(),
        CERTIFICATE.ca_pem().attribute(),
        CERTIFICATE.expires_at().attribute(),
    ]
}

fn stored_cluster_argument_attributes() -> Vec<Attribute> {
    let mut attributes = cluster_argument_attributes(|key| key.write_only().sensitive());
    attributes.push(revoked_certificates_attribute());
    attributes
}

/// The nested attributes of `cluster`. `protect` marks those that hold a private key.
fn cluster_argument_attributes(protect: fn(Attribute) -> Attribute) -> Vec<Attribute> {
    let client =
        CLUSTER_CAS.client().optional_input_schema().nested(vec![
            CA.certificate().optional_input_schema(),
            protect(CA.private_key().described_input_schema(
                "The private key of the CA, in PEM. It is not stored in the state of this block.",
            )),
            CA.trusted().described_input_schema("The CA certificates that clients must trust, in PEM."),
            CA.next_certificate().optional_input_schema(),
            protect(CA.next_private_key().optional_input_schema()),
        ]);
    let description = "The client CA of the cluster.";
    let cas = CLUSTER.certificate_authorities().described_input_schema(description).nested(vec![client]);
    // A certificate needs only the CA.
    cluster_argument_with([cas]).into_iter().map(|attribute| attribute.nullable()).collect()
}
