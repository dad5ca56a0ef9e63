//! Tests the planning and the checks of a cluster's CAs.

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use time::{Duration, OffsetDateTime};

use super::ca_rotation_phases::{ROTATION_PHASE_REISSUING_CERTS, ROTATION_PHASE_TRUSTING_BOTH_CAS};
use super::certificate_authorities::{RotationContext, plan_cas};
use crate::config::model::ca_checks::{check_ca_private_key, check_cas};
use crate::config::schema::cluster::{CA, CLUSTER_CAS};
use crate::config::schema::member::MEMBER;
use crate::plugin::diagnostics::Diagnostics;
use crate::plugin::value::Value;

/// A generated certificate, with the key and the parameters that it needs to sign others.
struct TestCertificate {
    pem: String,
    key: KeyPair,
    params: CertificateParams,
}

fn generate_certificate(name: &str, by: Option<&TestCertificate>, ca: bool, days: i64) -> TestCertificate {
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    if ca {
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    }
    params.not_before = OffsetDateTime::now_utc() - Duration::days(400);
    params.not_after = OffsetDateTime::now_utc() + Duration::days(days);
    let signed = match by {
        None => params.self_signed(&key),
        Some(by) => params.signed_by(&key, &Issuer::from_params(&by.params, &by.key)),
    };
    TestCertificate { pem: signed.unwrap().pem(), key, params }
}

fn generate_root_ca(name: &str) -> TestCertificate {
    generate_certificate(name, None, true, 3650)
}

fn cluster_with_own_cas(peer: &str, client: &str) -> Value {
    let tls = [("peer_ca_certificate", peer.into()), ("client_ca_certificate", client.into())];
    Value::object([("tls", Value::object(tls))])
}

const ISSUER_CODES: [&str; 2] = ["authority-is-intermediate", "authority-with-issuer"];

/// Runs the CA checks, and returns the text of each diagnostic without one of [`ISSUER_CODES`], and whether any is an
/// error.
fn ca_check_messages(prior: &Value, planned: &Value) -> (Vec<String>, bool) {
    let diagnostics = check_cas(prior, planned, OffsetDateTime::now_utc());
    let about_both = diagnostics.iter().filter(|one| !one.code.is_some_and(|code| ISSUER_CODES.contains(&code)));
    let texts = about_both.map(|one| format!("{}: {}", one.summary, one.detail)).collect();
    (texts, diagnostics.has_errors())
}

#[test]
fn two_unrelated_cas_are_accepted() {
    let (one, other) = (generate_root_ca("one"), generate_root_ca("other"));
    assert_eq!(ca_check_messages(&Value::Null, &cluster_with_own_cas(&one.pem, &other.pem)), (vec![], false));
    // Two intermediate CAs of one root, without the root: each is trusted only by itself.
    let peers = generate_certificate("peers", Some(&one), true, 900);
    let clients = generate_certificate("clients", Some(&one), true, 900);
    assert_eq!(ca_check_messages(&Value::Null, &cluster_with_own_cas(&peers.pem, &clients.pem)), (vec![], false));
}

#[test]
fn peer_and_client_cas_with_a_common_issuer_are_refused() {
    let one = generate_root_ca("one");
    let peers = generate_certificate("peers", Some(&one), true, 900);
    let clients = generate_certificate("clients", Some(&one), true, 900);
    let chain = |first: &TestCertificate| format!("{}{}", first.pem, one.pem);
    for (peer, client, word) in [
        (one.pem.clone(), one.pem.clone(), "CN=one is in both"),
        (chain(&peers), chain(&clients), "the client CA CN=one signed the peer CA CN=peers"),
        (chain(&peers), clients.pem.clone(), "the peer CA CN=one signed the client CA CN=clients"),
        (one.pem.clone(), clients.pem.clone(), "the peer CA CN=one signed the client CA CN=clients"),
        (peers.pem.clone(), one.pem.clone(), "the client CA CN=one signed the peer CA CN=peers"),
    ] {
        let planned = cluster_with_own_cas(&peer, &client);
        let (texts, refused) = ca_check_messages(&Value::Null, &planned);
        assert!(refused && texts.len() == 1 && texts[0].contains(word), "{word}: {texts:?}");
        // A cluster that already has these CAs gets only a warning, so that other changes remain possible.
        let (texts, refused) = ca_check_messages(&with_cas_in_use(&peer, &client), &planned);
        assert!(!refused && texts[0].contains(word), "{word}: {texts:?}");
    }
}

#[test]
fn an_issuer_that_is_missing_from_the_chain_is_reported() {
    let one = generate_root_ca("one");
    let between = generate_certificate("between", Some(&one), true, 900);
    let clients = generate_certificate("clients", Some(&between), true, 900);
    let (texts, refused) = ca_check_messages(&Value::Null, &cluster_with_own_cas(&one.pem, &clients.pem));
    assert!(!refused && texts.len() == 1, "{texts:?}");
    assert!(texts[0].contains("CN=between signed CN=clients"), "{texts:?}");
    // A peer CA that can't sign other CAs.
    let mut last = generate_root_ca("last");
    last.params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    let last = last.params.self_signed(&last.key).unwrap().pem();
    assert_eq!(ca_check_messages(&Value::Null, &cluster_with_own_cas(&last, &clients.pem)), (vec![], false));
}

fn with_cas_in_use(peer: &str, client: &str) -> Value {
    let ca = |pem: &str| Value::object([("certificate", pem.into()), ("trusted", pem.into())]);
    let mut cluster = cluster_with_own_cas(peer, client);
    cluster.set("certificate_authorities", Value::object([("peer", ca(peer)), ("client", ca(client))]));
    cluster
}

#[test]
fn a_new_ca_may_not_come_with_its_issuer() {
    let (peers, root) = (generate_root_ca("peers").pem, generate_root_ca("company"));
    let alone = generate_certificate("clients", Some(&root), true, 900).pem;
    let chain = format!("{alone}{}", root.pem);
    let check = |prior: &Value, planned: &Value| {
        let findings = check_cas(prior, planned, OffsetDateTime::now_utc());
        let code = findings.iter().filter_map(|one| one.code).find(|code| ISSUER_CODES.contains(code));
        (code, findings.has_errors())
    };
    let [is_intermediate, with_issuer] = ISSUER_CODES.map(Some);
    let (with_alone, with_chain) = (with_cas_in_use(&peers, &alone), with_cas_in_use(&peers, &chain));
    assert_eq!(check(&Value::Null, &with_alone), (is_intermediate, false));
    assert_eq!(check(&with_alone, &with_alone), (None, false));
    assert_eq!(check(&Value::Null, &with_chain), (with_issuer, true));
    assert_eq!(check(&Value::Null, &cluster_with_own_cas(&chain, &peers)), (with_issuer, true));
    assert_eq!(check(&with_alone, &with_chain), (with_issuer, true));
    assert_eq!(check(&with_chain, &with_chain), (with_issuer, false));
    let mut restored = with_chain;
    restored.set("restore", Value::object([("snapshot_file", "main.db".into())]));
    assert_eq!(check(&Value::Null, &restored), (with_issuer, false));
}

#[test]
fn removing_the_root_from_a_chain_begins_a_rotation() {
    let (peers, root) = (generate_root_ca("peers").pem, generate_root_ca("company"));
    let alone = generate_certificate("clients", Some(&root), true, 900).pem;
    let chain = format!("{alone}{}", root.pem);
    let rotation = |client: &str| {
        let mut planned = cluster_with_own_cas(&peers, client);
        plan_cas(&with_cas_in_use(&peers, &chain), &mut planned, &RotationContext::default(), &mut Diagnostics::new());
        planned.entry("rotation").clone()
    };
    assert_eq!(rotation(&alone), ROTATION_PHASE_TRUSTING_BOTH_CAS.into());
    assert_eq!(rotation(&format!("subject=clients\n{chain}")), Value::Null);
}

#[test]
fn a_number_is_in_one_list_only() {
    let is_refused = |unrevoked: &str| {
        let list = |entry: &str| Value::List(vec![entry.into()]);
        let tls = Value::object([("revoked", list("0A")), ("unrevoked", list(unrevoked))]);
        super::certificate_revocation::validate(&Value::object([("tls", tls)])).has_errors()
    };
    assert!(is_refused("a") && !is_refused("b"));
}

#[test]
fn an_invalid_or_expiring_ca_is_reported() {
    let good = generate_root_ca("good");
    for (pem, word, refused) in [
        (generate_certificate("leaf", None, false, 900).pem, "not a CA certificate", true),
        ("-----BEGIN X-----".to_owned(), "not a certificate in PEM form", true),
        (String::new(), "not a certificate in PEM form", true),
        (generate_certificate("old", None, true, -1).pem, "expired at", true),
        (generate_certificate("soon", None, true, 20).pem, "expires at", false),
    ] {
        for planned in [cluster_with_own_cas(&pem, &good.pem), cluster_with_own_cas(&good.pem, &pem)] {
            let (texts, is_refused) = ca_check_messages(&Value::Null, &planned);
            assert!(texts.len() == 1 && texts[0].contains(word), "{word}: {texts:?}");
            assert_eq!(is_refused, refused, "{word}");
        }
    }
    // A CA that the cluster generated.
    let made_by_cluster = |days| {
        let kind =
            |name| Value::object([("certificate", generate_certificate(name, None, true, days).pem.as_str().into())]);
        Value::object([("certificate_authorities", Value::object([("peer", kind("p")), ("client", kind("c"))]))])
    };
    let findings = |cluster| super::ca_expiry::check_cas_in_use(&cluster, &cluster, OffsetDateTime::now_utc());
    let soon = findings(made_by_cluster(20));
    assert!(
        soon.iter().filter(|one| one.detail.contains("ca_rotation")).count() == 2 && !soon.has_errors(),
        "{soon:?}"
    );
    assert!(findings(made_by_cluster(100)).is_empty());
}

#[test]
fn an_expired_ca_is_replaced_in_one_step() {
    let old = generate_certificate("old", None, true, -1);
    let good = generate_root_ca("good");
    let next = generate_root_ca("next");
    let kind = |now: &TestCertificate, next: Value| {
        let pem = || now.pem.as_str().into();
        Value::object([("certificate", pem()), ("trusted", pem()), ("next_certificate", next)])
    };
    let state = |given: Value, peer: Value, rotation: Value| {
        let cas = Value::object([("peer", peer), ("client", kind(&good, Value::Null))]);
        let tls = given.get("tls").clone();
        Value::object([("tls", tls), ("certificate_authorities", cas), ("rotation", rotation)])
    };
    let plan = |prior: &Value, tls: Value| {
        let mut planned = prior.clone();
        let mut reported = Diagnostics::new();
        planned.set("tls", tls);
        plan_cas(prior, &mut planned, &super::certificate_authorities::RotationContext::default(), &mut reported);
        assert!(!reported.has_errors());
        assert!(reported.iter().any(|one| one.summary == "All members are restarted at once"));
        planned
    };
    let peer = |planned: &Value, name: &str| planned.at_path(&["certificate_authorities", "peer", name]).clone();

    let mine = state(cluster_with_own_cas(&old.pem, &good.pem), kind(&old, Value::Null), Value::Null);
    let planned = plan(&mine, cluster_with_own_cas(&next.pem, &good.pem).get("tls").clone());
    assert_eq!(peer(&planned, "trusted"), next.pem.as_str().into());
    assert!(planned.get("rotation").is_null());

    // The apply generates the new CA.
    let made = state(Value::Null, kind(&old, Value::Null), Value::Null);
    let planned = plan(&made, Value::object([("ca_rotation", "2".into())]));
    assert!(planned.at_path(&["certificate_authorities", "peer"]).is_unknown());

    // The CA expired while members were being restarted to trust both CAs.
    let midway = state(Value::Null, kind(&old, next.pem.as_str().into()), ROTATION_PHASE_TRUSTING_BOTH_CAS.into());
    let planned = plan(&midway, Value::Null);
    assert_eq!(peer(&planned, "certificate"), next.pem.as_str().into());
    assert_eq!(planned.get("rotation").as_str(), Some(ROTATION_PHASE_REISSUING_CERTS));
}

#[test]
fn a_key_that_does_not_match_its_ca_is_refused() {
    let (one, other) = (generate_root_ca("one"), generate_root_ca("other"));
    let cluster = |next: Value| {
        let tls = Value::object([("peer_ca_certificate", next.clone())]);
        let peer = [("certificate", one.pem.as_str().into()), ("next_certificate", next)];
        let cas = Value::object([("peer", Value::object(peer))]);
        Value::object([("name", "main".into()), ("tls", tls), ("certificate_authorities", cas)])
    };
    let steady = cluster(Value::Null);
    let right = one.key.serialize_pem();
    let wrong = other.key.serialize_pem();
    let refused = |planned: &Value, keys: &str| {
        check_ca_private_key(planned, CLUSTER_CAS.peer(), Some(keys), &[], None).map(|one| one.detail)
    };
    assert_eq!(refused(&steady, &right), None);
    assert_eq!(refused(&steady, &format!("{wrong}{right}")), None);
    assert!(refused(&steady, &wrong).unwrap().contains("certificate_authorities.main.peer_private_key"));
    assert!(refused(&steady, "secret").unwrap().contains("not in PEM form"));
    let given = "peer_ca_private_key_wo";
    let of_member =
        check_ca_private_key(&steady, CLUSTER_CAS.peer(), Some(&wrong), &[], Some(MEMBER.peer_ca_private_key_wo()))
            .unwrap();
    assert!(of_member.detail.starts_with(given), "{}", of_member.detail);
    // A key in the state is enough.
    let with_state = |planned: &Value, keys: &str, in_state: &str| {
        check_ca_private_key(planned, CLUSTER_CAS.peer(), Some(keys), &[in_state.into()], None)
    };
    assert!(with_state(&steady, &wrong, &right).is_none() && with_state(&steady, &wrong, &wrong).is_some());
    let mut unreadable = steady.clone();
    let peer = Value::object([("certificate", "junk".into())]);
    unreadable.set("certificate_authorities", Value::object([("peer", peer)]));
    assert_eq!(refused(&unreadable, &right), None, "the certificate has its own error");
    // A rotation needs the key of the new CA.
    let rotating = cluster(other.pem.as_str().into());
    assert_eq!(refused(&rotating, &format!("{wrong}{right}")), None);
    assert!(refused(&rotating, &right).is_some() && refused(&rotating, &wrong).is_none());
    assert_eq!(with_state(&rotating, &right, &wrong), None);
    let mut reverted = rotating.clone();
    reverted.set("tls", Value::object([("peer_ca_certificate", one.pem.as_str().into())]));
    assert!(refused(&reverted, &right).is_none() && refused(&reverted, &wrong).is_some());
    assert!(
        check_ca_private_key(&steady, CLUSTER_CAS.peer(), None, &[], None).is_none()
            && check_ca_private_key(&steady, CLUSTER_CAS.client(), Some(&wrong), &[], None).is_none()
    );
}

#[test]
fn the_client_ca_is_refused_as_the_new_peer_ca() {
    let peers = generate_root_ca("peers");
    let clients = generate_root_ca("clients");
    let new = generate_root_ca("new");
    let mut prior = cluster_with_own_cas(&peers.pem, &clients.pem);
    let ca = |made: &TestCertificate| Value::object([("certificate", made.pem.as_str().into())]);
    prior.set("certificate_authorities", Value::object([("peer", ca(&peers)), ("client", ca(&clients))]));
    let (texts, refused) = ca_check_messages(&prior, &cluster_with_own_cas(&clients.pem, &new.pem));
    assert!(refused && texts[0].contains("CN=clients is a CA of this cluster already"), "{texts:?}");
    assert!(ca_check_messages(&prior, &cluster_with_own_cas(&new.pem, &peers.pem)).1);
    assert_eq!(ca_check_messages(&prior, &cluster_with_own_cas(&new.pem, &clients.pem)), (vec![], false));
}

fn sanitized_state(planned: &Value) -> Value {
    let mut state = planned.clone();
    crate::plugin::terminal_text_sanitizing::sanitize_computed_attributes(
        &super::schema::schema().attributes,
        &mut state,
    );
    state
}

#[test]
fn differently_saved_ca_files_give_the_same_state() {
    let peers = generate_root_ca("peers");
    let clients = generate_root_ca("clients");
    let plan = |prior: &Value, peer: &str| {
        let mut planned = cluster_with_own_cas(peer, &clients.pem);
        let mut reported = Diagnostics::new();
        plan_cas(prior, &mut planned, &super::certificate_authorities::RotationContext::default(), &mut reported);
        assert!(reported.is_empty(), "{reported:?}");
        sanitized_state(&planned)
    };
    let cas = |state: &Value| state.get("certificate_authorities").clone();
    let clean = plan(&Value::Null, &peers.pem);
    let keys = crate::input::whitespace_variants_for_tests(&peers.key.serialize_pem());
    for ((way, saved), (_, its_key)) in crate::input::whitespace_variants_for_tests(&peers.pem).into_iter().zip(keys) {
        let mut first = plan(&Value::Null, &saved);
        assert!(cas(&first) == cas(&clean), "{way}");
        assert!(cas(&plan(&clean, &saved)) == cas(&clean), "{way}");
        first.set("name", "main");
        assert_eq!(check_ca_private_key(&first, CLUSTER_CAS.peer(), Some(&its_key), &[], None), None, "{way}");
    }
    let mut damaged = clean.clone();
    for text in [CA.certificate(), CA.trusted()] {
        let mut all = cas(&damaged);
        let mut peer = all.get("peer").clone();
        peer.set(text, peers.pem.replace('\n', "\u{fffd}\n"));
        all.set("peer", peer);
        damaged.set("certificate_authorities", all);
    }
    assert!(cas(&plan(&damaged, &peers.pem.replace('\n', "\r\n"))) == cas(&clean));
}
