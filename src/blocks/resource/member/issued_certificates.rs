//! The record of the certificates that were issued to a member, and their revocation when it leaves or moves.

use std::collections::{BTreeMap, BTreeSet};

use crate::ambient::clock;
use crate::backend::etcd::member::apply_context::MachineCertificates;
use crate::config::model::serials::{expiring_serials, expiring_serials_value};
use crate::config::model::server::has_another_instance_id;
use crate::config::schema::member::{CERTIFICATES, MEMBER};
use crate::etcd::certificates::{ExpiringSerials, Serial};
use crate::plugin::value::Value;

pub(super) fn issued(state: &Value) -> ExpiringSerials {
    expiring_serials(state.get(MEMBER.certificates_issued()))
}

/// The numbers of the certificates that are on the server.
pub(super) fn installed(state: &Value) -> BTreeSet<Serial> {
    let serials = state.known(MEMBER.certificate_serials()).into_iter().flat_map(BTreeMap::values);
    serials.filter_map(|serial| Serial::from_hex(serial.as_str()?)).collect()
}

/// The numbers with which a member that still runs learns from its peers that it was removed.
pub(super) fn installed_for_peers(state: &Value) -> BTreeSet<Serial> {
    let serial = |kind| Serial::from_hex(state.get(MEMBER.certificate_serials()).known(kind)?);
    [CERTIFICATES.peer(), CERTIFICATES.peer_client()].into_iter().filter_map(serial).collect()
}

/// The value of `certificates_issued` with these added. What the server has counts only for a state without the record,
/// since a server could otherwise have anybody's certificate revoked.
pub(super) fn updated_record(
    prior: &Value,
    added: &ExpiringSerials,
    pems_on_server: &BTreeMap<String, String>,
) -> Value {
    let has_record = !prior.get(MEMBER.certificates_issued()).is_null();
    let taken_over =
        ExpiringSerials::of_certificates(pems_on_server.values().map(String::as_str).filter(|_| !has_record));
    let all = issued(prior).with(added).with(&taken_over);
    if all.is_empty() && !has_record { Value::Null } else { expiring_serials_value(&all.unexpired_at(clock::now())) }
}

/// Whether the server has a certificate that the member's delete would not revoke.
pub(super) fn has_unrecorded_certificate(state: &Value) -> bool {
    !state.get(MEMBER.certificates_issued()).is_null() && !installed(state).is_subset(&issued(state).serials())
}

/// Which of the server's certificates an apply may keep, or `None` for all. A new machine keeps none, since it may be a
/// clone of the old one.
pub(super) fn serials_that_may_stay(prior: &Value, planned: &Value) -> Option<BTreeSet<Serial>> {
    let server = |block: &Value| {
        block.get(MEMBER.cluster().servers()).entry(prior.known(MEMBER.server()).unwrap_or_default()).clone()
    };
    let may_issue =
        planned.get(MEMBER.certificate_serials()).is_unknown() && !prior.get(MEMBER.certificates_issued()).is_null();
    may_issue.then(|| match has_another_instance_id(&server(prior), &server(planned)) {
        true => BTreeSet::new(),
        false => issued(prior).serials(),
    })
}

/// The certificates of the member's machine in `prior`, if the update may move the member to a new one.
pub(super) fn of_possible_old_machine(prior: &Value, planned: &Value) -> Option<MachineCertificates> {
    planned.get(MEMBER.member_id()).is_unknown().then(|| MachineCertificates {
        installed: installed(prior),
        to_revoke: issued(prior).without(&installed_for_peers(prior)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::topology::ClusterName;
    use crate::etcd::certificates::{Ca, CaPurpose, LeafRequest};

    #[test]
    fn a_server_adds_to_the_record_only_once() {
        let ca = Ca::generate(&ClusterName::parse("main").unwrap(), CaPurpose::Clients, clock::now()).unwrap();
        let shown = |name: &str| {
            let pem = ca.issue(&LeafRequest::for_client(name), clock::now()).unwrap().cert_pem;
            BTreeMap::from([("operator".to_owned(), pem)])
        };
        let none = ExpiringSerials::default();
        assert!(updated_record(&Value::Null, &none, &BTreeMap::new()).is_null());
        let record = updated_record(&Value::Null, &none, &shown("root"));
        assert_eq!(record.as_map().map(BTreeMap::len), Some(1));
        let state = Value::object([("certificates_issued", record.clone())]);
        assert_eq!(updated_record(&state, &none, &shown("somebody's")), record);
    }
}
