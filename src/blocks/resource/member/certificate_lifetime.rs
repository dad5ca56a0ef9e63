//! How long a member's certificates last.

use crate::ambient::clock;
use crate::config::model::cluster::{parse_certificate_lifetime, parse_rfc3339};
use crate::config::schema::cluster::{CA, CLUSTER_CAS};
use crate::config::schema::member::{CERTIFICATES, MEMBER};
use crate::etcd::certificates::{CLOCK_SKEW_ALLOWANCE, parse};
use crate::plugin::value::Value;

/// Whether the expiry of a certificate in the state does not match the planned `tls.certificate_lifetime`: it is later
/// than that lifetime allows, or, without the setting, earlier than its CA's expiry.
pub(super) fn expiry_contradicts_planned_lifetime(prior: &Value, planned: &Value) -> bool {
    let desired = planned.known(MEMBER.cluster().tls().certificate_lifetime()).and_then(parse_certificate_lifetime);
    let kinds = [(CERTIFICATES.peer(), CLUSTER_CAS.peer()), (CERTIFICATES.client(), CLUSTER_CAS.client())];
    kinds.into_iter().any(|(kind, ca)| {
        let ca = planned.get(MEMBER.cluster().certificate_authorities()).get(ca);
        let ca = ca.known(CA.certificate()).and_then(|pem| parse(pem).ok());
        let expiry = prior.get(MEMBER.certificate_expiry()).known(kind).and_then(parse_rfc3339);
        expiry.zip(ca).is_some_and(|(expiry, ca)| match desired {
            Some(lifetime) => expiry > clock::now() + lifetime + CLOCK_SKEW_ALLOWANCE,
            None => expiry < ca.not_after,
        })
    })
}
