//! How long a member's certificates last.

use super::warnings::Warning;
use crate::ambient::clock;
use crate::config::model::cluster::{parse_certificate_lifetime, parse_rfc3339};
use crate::config::schema::cluster::{CA, CLUSTER_CAS};
use crate::config::schema::member::{CERTIFICATES, MEMBER};
use crate::etcd::certificates::{CLOCK_SKEW_ALLOWANCE, parse};
use crate::plugin::diagnostics::Diagnostic;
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

/// The warning that the new certificates last as long as their CA, although the user has not changed
/// `tls.certificate_lifetime`. `None` if the lifetime is set, or during a CA rotation.
pub(super) fn lifetime_extended_warning(prior: &Value, planned: &Value) -> Option<Diagnostic> {
    let is_unset = |block: &Value| block.get(MEMBER.cluster().tls().certificate_lifetime()).is_null();
    let cluster = planned.known(MEMBER.cluster().name())?;
    // A rotation issues other certificates anyway, and its new CAs end later than the present certificates.
    let cas = MEMBER.cluster().certificate_authorities();
    let rotates = [CLUSTER_CAS.peer(), CLUSTER_CAS.client()].into_iter().any(|kind| {
        let [before, after] = [prior, planned].map(|block| block.get(cas).get(kind));
        before.get(CA.certificate()) != after.get(CA.certificate())
    });
    (is_unset(prior) && is_unset(planned) && !rotates).then(|| Warning::CertificateLifetimeExtended { cluster }.into())
}
