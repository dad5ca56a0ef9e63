use std::process::Command;

use time::macros::datetime;

use super::*;
use crate::core::topology::NetworkName;

const RENEWAL_WINDOW: Duration = Duration::days(30);

fn cluster() -> ClusterName {
    ClusterName::parse("main").unwrap()
}

fn domain() -> Domain {
    Domain::default_for_cluster(&cluster())
}

fn server() -> Server {
    Server {
        name: ServerName::parse("a1").unwrap(),
        network: NetworkName::parse("a").unwrap(),
        private_address: "10.0.0.11".parse().unwrap(),
        public_address: Some("2001:db8::11".parse().unwrap()),
        egress_addresses: vec!["203.0.113.99".parse().unwrap()],
        outbound_only: false,
        ssh_link_forwards_own_sshd: false,
        peer_port: 2380,
        client_port: 2379,
    }
}

fn sample_leaf_requests() -> [(LeafRequest, &'static str, &'static str); 5] {
    let server = server();
    let domain = domain();
    [
        (LeafRequest::for_incoming_peers(&server, &domain, MinorVersion::V3_5), "sslserver", "a1.main.etcd.internal"),
        (LeafRequest::for_incoming_peers(&server, &domain, MinorVersion::V3_4), "sslclient", "a1.main.etcd.internal"),
        (LeafRequest::for_outgoing_peers(&server.name), "sslclient", ""),
        (LeafRequest::for_serving_clients(&server, &domain), "sslserver", "localhost"),
        (LeafRequest::for_client(ETCD_ROOT_USER), "sslclient", ""),
    ]
}

#[test]
fn openssl_verifies_what_is_issued() {
    if !etcd_lab::needs::program("openssl") {
        return;
    }
    let now = OffsetDateTime::now_utc();
    let ca = Ca::generate(&cluster(), CaPurpose::Peers, now).unwrap();
    let other = Ca::generate(&cluster(), CaPurpose::Peers, now).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name);
    std::fs::write(path("ca"), ca.cert_pem()).unwrap();
    std::fs::write(path("other"), other.cert_pem()).unwrap();
    for (request, purpose, host) in sample_leaf_requests() {
        let leaf = ca.issue(&request, now).unwrap();
        std::fs::write(path("leaf"), &leaf.cert_pem).unwrap();
        std::fs::write(path("key"), leaf.key_pem.expose()).unwrap();
        let verify = |ca: &str| {
            let mut command = Command::new("openssl");
            command.args(["verify", "-x509_strict", "-purpose", purpose, "-CAfile"]).arg(path(ca));
            if !host.is_empty() {
                command.args(["-verify_hostname", host]);
            }
            command.arg(path("leaf")).output().unwrap()
        };
        let good = verify("ca");
        assert!(good.status.success(), "{request:?}: {}", String::from_utf8_lossy(&good.stderr));
        assert!(!verify("other").status.success(), "{request:?}");
        let public = |args: [&str; 3], file: &str| {
            Command::new("openssl").args(args).arg("-in").arg(path(file)).output().unwrap().stdout
        };
        assert_eq!(public(["pkey", "-pubout", "-outform=PEM"], "key"), public(["x509", "-pubkey", "-noout"], "leaf"));
    }
}

#[test]
fn an_issued_certificate_matches_its_request() {
    let now = datetime!(2026-03-01 12:00 UTC);
    let ca = Ca::generate(&cluster(), CaPurpose::Clients, now).unwrap();
    assert_eq!(ca.info.subject, "CN=etcd main client CA");
    assert!(ca.info.is_ca);
    assert_eq!(ca.info.not_after, datetime!(2036-02-27 12:00 UTC));
    for (request, ..) in sample_leaf_requests() {
        let leaf = ca.issue(&request, now).unwrap();
        let info = parse(&leaf.cert_pem).unwrap();
        assert_eq!(renewal_reason(&info, &request, &ca.info, now, RENEWAL_WINDOW), None, "{request:?}");
        assert_eq!(info.not_before, datetime!(2026-03-01 11:00 UTC));
        assert_eq!(info.not_after, datetime!(2027-03-01 12:00 UTC));
        assert_eq!(info.fingerprint.len(), 64);
    }
    let peer = LeafRequest::for_outgoing_peers(&server().name);
    let info = parse(&ca.issue(&peer, now).unwrap().cert_pem).unwrap();
    assert!(
        info.dns_names.is_empty() && info.ip_addresses.is_empty(),
        "etcd would compare them with the source address"
    );
}

#[test]
fn each_renewal_reason_is_detected() {
    let now = datetime!(2026-03-01 12:00 UTC);
    let ca = Ca::generate(&cluster(), CaPurpose::Peers, now).unwrap();
    let request = LeafRequest::for_incoming_peers(&server(), &domain(), MinorVersion::V3_6);
    let info = parse(&ca.issue(&request, now).unwrap().cert_pem).unwrap();
    let at = |days: i64| renewal_reason(&info, &request, &ca.info, now + Duration::days(days), RENEWAL_WINDOW);
    assert_eq!(at(300), None);
    assert!(matches!(at(340), Some(RenewalReason::Expiring { .. })));
    assert!(matches!(at(365), Some(RenewalReason::Expired { .. })));
    let other = Ca::generate(&cluster(), CaPurpose::Peers, now).unwrap();
    assert!(matches!(
        renewal_reason(&info, &request, &other.info, now, RENEWAL_WINDOW),
        Some(RenewalReason::SignedByOtherCa { .. })
    ));
    let older = LeafRequest::for_incoming_peers(&server(), &domain(), MinorVersion::V3_4);
    assert_eq!(renewal_reason(&info, &older, &ca.info, now, RENEWAL_WINDOW), Some(RenewalReason::NamesOrUsagesDiffer));
    // A short life isn't renewed at once, and one that expires with its CA isn't renewed early.
    let short = request.clone().with_lifetime(Duration::days(10));
    let info = parse(&ca.issue(&short, now).unwrap().cert_pem).unwrap();
    assert_eq!(renewal_reason(&info, &short, &ca.info, now, RENEWAL_WINDOW), None);
    let late = now + Duration::days(3640);
    let info = parse(&ca.issue(&request, late).unwrap().cert_pem).unwrap();
    assert_eq!(info.not_after, ca.info.not_after);
    assert_eq!(renewal_reason(&info, &request, &ca.info, late, RENEWAL_WINDOW), None);
    assert!(matches!(ca.issue(&request, late + Duration::days(20)), Err(CertificateError::ExpiredCa { .. })));
}

#[test]
fn a_ca_loads_only_with_its_own_key() {
    let now = datetime!(2026-03-01 12:00 UTC);
    let ca = Ca::generate(&cluster(), CaPurpose::Peers, now).unwrap();
    let other = Ca::generate(&cluster(), CaPurpose::Peers, now).unwrap();
    assert_ne!(ca.info.subject_key_id, other.info.subject_key_id);
    assert_eq!(Ca::from_pem(ca.cert_pem(), ca.key_pem()), Ok(ca.clone()));
    assert!(matches!(Ca::from_pem(ca.cert_pem(), other.key_pem()), Err(CertificateError::KeyMismatch { .. })));
    let nonsense = PrivateKeyPem::new("nonsense".into());
    assert!(matches!(Ca::from_pem(ca.cert_pem(), &nonsense), Err(CertificateError::UnreadableKey { .. })));
    let leaf = ca.issue(&LeafRequest::for_client("x"), now).unwrap();
    assert!(matches!(Ca::from_pem(&leaf.cert_pem, &leaf.key_pem), Err(CertificateError::NotACa { .. })));
    assert!(matches!(parse("nonsense"), Err(CertificateError::NotACertificate(_))));
    assert!(matches!(parse(leaf.key_pem.expose()), Err(CertificateError::NotACertificate(_))));
}

#[test]
fn a_borrowed_certificate_must_be_signed_by_the_ca() {
    let now = datetime!(2026-03-01 12:00 UTC);
    let ca = Ca::generate(&cluster(), CaPurpose::Clients, now).unwrap();
    // Of the same name.
    let other = Ca::generate(&cluster(), CaPurpose::Clients, now).unwrap();
    let leaf = ca.issue(&LeafRequest::for_client("x"), now).unwrap();
    let forged = other.issue(&LeafRequest::for_client("x"), now).unwrap();
    let good = |certificate: &str, key: &PrivateKeyPem| {
        let bundle =
            format!("{}{}", Ca::generate(&cluster(), CaPurpose::Peers, now).unwrap().cert_pem(), ca.cert_pem());
        Ca::is_issued_by_cas_for_key(&bundle, certificate, key.expose())
    };
    assert!(good(&leaf.cert_pem, &leaf.key_pem));
    assert!(!good(&forged.cert_pem, &forged.key_pem), "signed by another one");
    assert!(!good(&leaf.cert_pem, &forged.key_pem), "with another key");
    assert!(!good("nonsense", &leaf.key_pem));
}

#[test]
fn a_ca_from_openssl_is_accepted() {
    if !etcd_lab::needs::program("openssl") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let now = OffsetDateTime::now_utc();
    for algorithm in ["rsa:2048", "ec"] {
        let mut command = Command::new("openssl");
        command.args(["req", "-x509", "-nodes", "-newkey", algorithm, "-subj", "/O=Example/CN=own CA", "-days", "30"]);
        if algorithm == "ec" {
            command.args(["-pkeyopt", "ec_paramgen_curve:P-256"]);
        }
        command.arg("-keyout").arg(dir.path().join("key")).arg("-out").arg(dir.path().join("ca"));
        assert!(command.output().unwrap().status.success());
        let cert = std::fs::read_to_string(dir.path().join("ca")).unwrap();
        let key = PrivateKeyPem::new(std::fs::read_to_string(dir.path().join("key")).unwrap());
        let ca = Ca::from_pem(&cert, &key).unwrap();
        let request = LeafRequest::for_client("x").with_lifetime(Duration::days(10));
        let leaf = ca.issue(&request, now).unwrap();
        std::fs::write(dir.path().join("leaf"), &leaf.cert_pem).unwrap();
        let verify = Command::new("openssl")
            .arg("verify")
            .arg("-CAfile")
            .arg(dir.path().join("ca"))
            .arg(dir.path().join("leaf"))
            .output()
            .unwrap();
        assert!(verify.status.success(), "{}", String::from_utf8_lossy(&verify.stderr));
        let info = parse(&leaf.cert_pem).unwrap();
        assert_eq!(renewal_reason(&info, &request, &ca.info, now, RENEWAL_WINDOW), None);
    }
}

#[test]
fn debug_output_hides_private_keys() {
    let now = datetime!(2026-03-01 12:00 UTC);
    let ca = Ca::generate(&cluster(), CaPurpose::Peers, now).unwrap();
    let leaf = ca.issue(&LeafRequest::for_client("x"), now).unwrap();
    assert!(!format!("{ca:?} {leaf:?}").contains("PRIVATE KEY"));
}

/// Generates a CA with OpenSSL, as the files `ca` and `key` in the given directory, and loads it.
fn generate_ca_with_openssl(dir: &std::path::Path, key: &str, subject: &str, extension: &str) -> Ca {
    let made = Command::new("openssl")
        .current_dir(dir)
        .args("req -x509 -nodes -utf8 -multivalue-rdn -keyout key -out ca -newkey".split(' '))
        .args([key, "-subj", subject, "-addext", extension])
        .output()
        .unwrap();
    assert!(made.status.success(), "{made:?}");
    let read = |name| std::fs::read_to_string(dir.join(name)).unwrap();
    Ca::from_pem(&read("ca"), &PrivateKeyPem::new(read("key"))).unwrap()
}

#[test]
fn a_ca_may_have_any_name() {
    if !etcd_lab::needs::program("openssl") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    for (key, subject) in [
        ("rsa:2048", "/DC=com/DC=example/CN=Issuing CA"),
        ("ed25519", "/O=Müller/OU=IT/OU=PKI"),
        ("ed25519", "/CN=CA+serialNumber=2/emailAddress=pki@example.com"),
    ] {
        let ca = generate_ca_with_openssl(dir.path(), key, subject, "keyUsage=keyCertSign");
        let request = LeafRequest::for_serving_clients(&server(), &domain());
        let now = OffsetDateTime::now_utc();
        std::fs::write(dir.path().join("leaf"), ca.issue(&request, now).unwrap().cert_pem).unwrap();
        let mut verify = Command::new("openssl");
        verify.current_dir(dir.path()).args(["verify", "-CAfile", "ca", "leaf"]);
        assert!(verify.status().unwrap().success(), "{subject}");
        assert_eq!(ca_suitability::find_ca_problem(ca.cert_pem(), &[request], now), None);
    }
}

#[test]
fn a_ca_whose_certificates_would_be_rejected_is_unsuitable() {
    if !etcd_lab::needs::program("openssl") {
        return;
    }
    use ca_suitability::UnsuitableCaError;
    let dir = tempfile::tempdir().unwrap();
    let unfit = |extension: &str, days_ago: i64| {
        let ca = generate_ca_with_openssl(dir.path(), "ed25519", "/CN=CA", extension);
        let request = LeafRequest::for_incoming_peers(&server(), &domain(), MinorVersion::V3_6);
        ca_suitability::find_ca_problem(ca.cert_pem(), &[request], OffsetDateTime::now_utc() - Duration::days(days_ago))
    };
    assert_eq!(unfit("keyUsage=cRLSign", 0), Some(UnsuitableCaError::LacksKeyCertSign));
    assert_eq!(unfit("extendedKeyUsage=serverAuth", 0), Some(UnsuitableCaError::LacksServerOrClientAuth));
    assert_eq!(
        unfit("1.2.3.4=critical,ASN1:NULL", 0),
        Some(UnsuitableCaError::UnknownCriticalExtension("1.2.3.4".into()))
    );
    assert_eq!(unfit("nameConstraints=permitted;DNS:etcd.internal", 0), None);
    assert!(matches!(
        unfit("nameConstraints=permitted;DNS:example.com", 0),
        Some(UnsuitableCaError::NameConstraintsViolated(_))
    ));
    assert!(matches!(unfit("keyUsage=keyCertSign", 1), Some(UnsuitableCaError::NotYetValid(_))));
}
