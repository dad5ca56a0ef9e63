//! The attributes of `etcd_client_certificate`.

use super::cluster::{AUTHORITIES, AUTHORITY, CLUSTER, ClusterModel, inputs};
use crate::config::schema::durations::{LIFETIME, RENEWAL};
use crate::plugin::declare::attributes;
use crate::plugin::schema::Attribute;

attributes! {
    /// The resource and the ephemeral resource. Each omits some attributes.
    pub struct Certificate as CERTIFICATE {
        /// The cluster: `etcd_cluster.<name>`.
        cluster: ClusterModel [required, nested(cluster_inputs(true))],
        /// Its subject's common name: the client's user, if etcd's authentication is on. Leave it out for a client of etcd's HTTP gateway, such as
        /// Patroni. With access control, the gateway refuses certificates that have one, and such a client logs in with a password.
        common_name: String,
        /// How long it is valid, such as `720h`, from `1m` to `3650d`. Default: a year.
        lifetime: String [check(|value| LIFETIME.check(value, "Invalid lifetime"))],
        /// How long before its expiry the next apply issues another one: less than `lifetime`. Default: a third of it.
        renew_before: String [check(|value| RENEWAL.check(value, "Invalid renew_before"))],
        /// The private key of your own authority for clients, in PEM. Needed if the provider does not have it.
        client_ca_private_key_wo: String [sensitive, write_only],
        /// The private key of your own authority for clients, in PEM. Needed if the provider does not have it.
        client_ca_private_key: String [sensitive],
        /// The certificate in PEM.
        certificate_pem: String [computed, verbatim],
        /// Its private key in PEM.
        private_key_pem: String [computed, sensitive],
        /// The certificate authority that the client has to trust, in PEM.
        ca_pem: String [computed, verbatim],
        /// When it expires, in RFC 3339.
        expires_at: String [computed],
    }
}

/// The attributes of the resource. Keys of authorities are write-only, so that they are in the cluster's state alone.
pub fn resource_attributes() -> Vec<Attribute> {
    CERTIFICATE.attributes_without(&[CERTIFICATE.client_ca_private_key().any()])
}

pub fn ephemeral_attributes() -> Vec<Attribute> {
    let lifetime = "How long it is valid, such as `2h`, from `1m` to `3650d`. Default: `24h`.";
    vec![
        CERTIFICATE.cluster().attribute().nested(cluster_inputs(false)),
        CERTIFICATE.common_name().attribute(),
        CERTIFICATE.lifetime().attribute().describe(lifetime),
        CERTIFICATE.client_ca_private_key().attribute(),
        CERTIFICATE.certificate_pem().attribute(),
        CERTIFICATE.private_key_pem().attribute(),
        CERTIFICATE.ca_pem().attribute(),
        CERTIFICATE.expires_at().attribute(),
    ]
}

fn cluster_inputs(write_only: bool) -> Vec<Attribute> {
    let key = AUTHORITY
        .private_key()
        .input("Its private key in PEM. It goes into no state here.");
    let client = AUTHORITIES.client().as_input().nested(vec![
        AUTHORITY.certificate().as_input(),
        Attribute { write_only, ..key }.sensitive(),
        AUTHORITY
            .trusted()
            .input("The authorities that clients must trust, in PEM."),
    ]);
    let text = "Its certificate authority for clients.";
    inputs([CLUSTER.certificate_authorities().input(text).nested(vec![client])])
}
