//! The checks of `tls.extra_client_cas`.

use crate::ambient::clock;
use crate::config::model::ca_checks::{check_cas_are_separate, check_extra_ca_expiry};
use crate::config::schema::cluster::CLUSTER;
use crate::etcd::certificates::{CertificateInfo, parse_all, parse_revocation_entry};
use crate::input::redact_private_keys;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics, Severity};
use crate::plugin::value::Value;

fn known_entries(list: &Value) -> impl Iterator<Item = &str> {
    list.as_list().unwrap_or_default().iter().filter_map(Value::as_str)
}

fn listed_cas(cluster: &Value) -> Vec<CertificateInfo> {
    known_entries(cluster.get(CLUSTER.tls().extra_client_cas()))
        .flat_map(|pem| parse_all(pem).unwrap_or_default())
        .collect()
}

/// Why an entry is not one CA's certificate. It never quotes the entry, which may be a key.
fn find_problem(pem: &str) -> Option<String> {
    if redact_private_keys(pem) != pem {
        return Some("it has a private key, which would be stored in the state. Give only the certificate".to_owned());
    }
    match parse_all(pem).as_deref() {
        Err(error) => Some(error.to_string()),
        Ok([ca]) if ca.is_ca => None,
        Ok([leaf]) => Some(format!("{} is not a CA. Give the certificate of the CA that signs the clients' certificates", leaf.subject)),
        // The root of a chain would let in every client of the whole company.
        Ok(_) => Some("it has several certificates, and the members would trust each. Give only the CA that signs the clients' certificates".to_owned()),
    }
}

pub(super) fn validate(config: &Value) -> Diagnostics {
    let list = CLUSTER.tls().extra_client_cas();
    let has_tls = config.known(CLUSTER.tls().enabled()) != Some(false);
    let problems = known_entries(config.get(list)).enumerate().filter_map(|(index, pem)| {
        let problem = if has_tls { find_problem(pem)? } else { "the cluster has no TLS".to_owned() };
        Some(
            Diagnostic::error("Invalid extra_client_cas", format!("Entry {} can't be used: {problem}.", index + 1))
                .at(list),
        )
    });
    let cas = listed_cas(config);
    let revoked_cas = known_entries(config.get(CLUSTER.tls().revoked())).filter_map(|entry| revoked_ca(entry, &cas)).map(|ca| {
        let detail = format!(
            "`tls.revoked` lists the serial number of the CA {}. That would lock out every client that sends this CA along, and no other. To \
             end the CA, remove it from `tls.extra_client_cas`. If you mean a client with the same number, delete its `etcd_user`, or replace \
             the CA.",
            ca.subject
        );
        Diagnostic::error("This certificate can't be revoked", detail).at(CLUSTER.tls().revoked())
    });
    problems.chain(revoked_cas).collect()
}

/// The CA that an entry of `tls.revoked` would hit. etcd compares only the numbers.
fn revoked_ca<'a>(entry: &str, cas: &'a [CertificateInfo]) -> Option<&'a CertificateInfo> {
    let serials = parse_revocation_entry(entry).ok()?;
    cas.iter().find(|ca| serials.contains(&ca.serial))
}

/// Refuses a listed CA whose clients the members would accept as peers, now or after a rotation. Warns of its expiry.
pub(super) fn check_plan(planned: &Value) -> Diagnostics {
    let peer_ca = CLUSTER.certificate_authorities().peer();
    let pems = [peer_ca.trusted(), peer_ca.certificate(), CLUSTER.tls().peer_ca_certificate()]
        .map(|field| planned.known(field));
    let peer_cas = Vec::from_iter(pems.into_iter().flatten().flat_map(|pem| parse_all(pem).unwrap_or_default()));
    let listed = listed_cas(planned);
    let findings = check_cas_are_separate(&peer_cas, &listed, Severity::Error);
    let expiries = listed.iter().filter_map(|ca| check_extra_ca_expiry(ca, clock::now()));
    findings.into_iter().map(|finding| finding.at(CLUSTER.tls().extra_client_cas())).chain(expiries).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::topology::ClusterName;
    use crate::etcd::certificates::{Ca, CaPurpose, LeafRequest, parse};

    fn new_ca(name: &str) -> Ca {
        Ca::generate(&ClusterName::parse(name).unwrap(), CaPurpose::Clients, clock::now()).unwrap()
    }

    fn cluster(listed: &str, revoked: &str) -> Value {
        let list = |entry: &str| Value::List(vec![entry.into()]);
        Value::object([("tls", Value::object([("extra_client_cas", list(listed)), ("revoked", list(revoked))]))])
    }

    #[test]
    fn an_entry_is_one_ca_and_only_its_clients_can_be_revoked() {
        let ca = new_ca("company");
        let client = ca.issue(&LeafRequest::for_client("app"), clock::now()).unwrap().cert_pem;
        let is_refused = |listed: &str, revoked: &str| validate(&cluster(listed, revoked)).has_errors();
        let chain = format!("{client}{}", ca.cert_pem());
        for revoked in ["1a", &client, &chain] {
            assert!(!is_refused(&format!("\u{feff}{}", ca.cert_pem().replace('\n', "\r\n")), revoked));
        }
        for revoked in [ca.cert_pem(), &parse(ca.cert_pem()).unwrap().serial.to_string()] {
            assert!(is_refused(ca.cert_pem(), revoked));
        }
        for listed in ["", &client, &ca.cert_pem().repeat(2), &format!("{}{}", ca.cert_pem(), ca.key_pem().expose())] {
            assert!(is_refused(listed, "1a"));
        }
    }

    #[test]
    fn a_client_with_the_number_of_its_ca_is_not_revoked() {
        let numbered = |is_ca| {
            let mut params = rcgen::CertificateParams::default();
            (params.serial_number, params.is_ca) = (Some(0x1000.into()), is_ca);
            params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap().pem()
        };
        let ca = numbered(rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained));
        assert!(validate(&cluster(&ca, &numbered(rcgen::IsCa::NoCa))).has_errors());
    }

    #[test]
    fn a_ca_that_expires_gets_a_warning_and_no_error() {
        let codes = |days_left: i64| {
            let issued_at = clock::now() - time::Duration::days(3650 - days_left);
            let ca = Ca::generate(&ClusterName::parse("company").unwrap(), CaPurpose::Clients, issued_at).unwrap();
            let findings = check_plan(&cluster(ca.cert_pem(), "1a"));
            assert!(!findings.has_errors());
            Vec::from_iter(findings.into_iter().filter_map(|finding| finding.code))
        };
        assert_eq!([200, 20, -20].map(codes), [vec![], vec!["authority-expires-soon"], vec!["authority-expired"]]);
    }

    #[test]
    fn the_peer_ca_is_refused() {
        let (peer, company) = (new_ca("peers"), new_ca("company"));
        let is_refused = |listed: &Ca| {
            let mut planned = cluster(listed.cert_pem(), "1a");
            planned.set(
                "certificate_authorities",
                Value::object([("peer", Value::object([("trusted", peer.cert_pem().into())]))]),
            );
            check_plan(&planned).has_errors()
        };
        assert!(is_refused(&peer) && !is_refused(&company));
    }
}
