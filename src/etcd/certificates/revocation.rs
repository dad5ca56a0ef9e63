//! The certificate revocation list (CRL) of a member. etcd reads it at every handshake and compares serial numbers.
//! etcd does not check the list's signature or its expiry (`checkCRL` in `client/pkg/transport`, 3.4 to 3.7). So a fixed
//! key signs it, and a delete, which has no CA key, can extend it.

use std::collections::BTreeSet;
use std::fmt;

use rcgen::{
    BasicConstraints, CertificateRevocationListParams, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose,
    PKCS_ED25519, RevocationReason, RevokedCertParams, SerialNumber,
};
use rustls_pki_types::PrivatePkcs8KeyDer;
use time::macros::datetime;

use super::parse::parse_certificate_blocks;
use super::{CertificateError, ExpiringSerials, Serial, base_certificate_params, generation_error};

/// The most digits that a number of 64 bits has in hexadecimal. In decimal nearly all have more.
const MAX_DIGITS_WITHOUT_LETTER: usize = 16;

/// The first bytes of an Ed25519 key in PKCS #8; the 32 bytes of the key follow (RFC 8410).
const ED25519_PKCS8_PREFIX: [u8; 16] =
    [0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20];

/// Reads an entry of `tls.revoked` or `tls.unrevoked`: a serial number as `openssl x509 -serial` or a browser shows it,
/// or certificates in PEM. The CAs of a chain are not meant.
///
/// # Errors
///
/// The reason, if the text is neither.
pub fn parse_revocation_entry(text: &str) -> Result<Vec<Serial>, String> {
    if text.contains("-----BEGIN") {
        let certificates = parse_certificate_blocks(text).map_err(|error| error.to_string())?;
        if serials_on_own_lines(text).any(|serial| certificates.iter().all(|one| one.serial != serial)) {
            return Err("it has a serial number beside a certificate. Give each number an entry of its own".into());
        }
        let has_leaf = certificates.iter().any(|certificate| !certificate.is_ca);
        let meant =
            certificates.into_iter().enumerate().filter(|(index, one)| if has_leaf { !one.is_ca } else { *index == 0 });
        return Ok(meant.map(|(_, certificate)| certificate.serial).collect());
    }
    let text = crate::input::normalize_whitespace(text);
    let text = text.trim();
    if text.len() > MAX_DIGITS_WITHOUT_LETTER && text.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(
            "this looks like a decimal number, which would revoke nothing. Give the certificate itself, in PEM, or the line that \
             `openssl x509 -noout -serial` prints".into(),
        );
    }
    let serial = Serial::from_hex(&text.trim_start_matches("serial=").replace(':', ""));
    serial.map(|serial| vec![serial]).ok_or_else(|| {
        "it is neither a certificate in PEM form nor a serial number of up to 40 hexadecimal digits".into()
    })
}

/// The lines outside of PEM blocks that are only a number. What `openssl x509 -text` prints has colons.
fn serials_on_own_lines(text: &str) -> impl Iterator<Item = Serial> {
    let outside = text.split("-----BEGIN").enumerate().map(|(index, part)| match index {
        0 => part,
        _ => part.rsplit_once("-----").map_or("", |(_, after_block)| after_block),
    });
    outside.flat_map(str::lines).filter_map(|line| Serial::from_hex(line.trim().trim_start_matches("serial=")))
}

/// The numbers in `tls.revoked` and `tls.unrevoked`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RevocationSettings {
    pub revoked: BTreeSet<Serial>,
    pub unrevoked: BTreeSet<Serial>,
}

impl RevocationSettings {
    /// The certificates that members refuse: those that deletes have `recorded` and `tls.revoked`, minus `tls.unrevoked`.
    #[must_use]
    pub fn list(&self, recorded: &ExpiringSerials) -> RevocationList {
        RevocationList::new(&self.revoked - &self.unrevoked, &(&recorded.serials() - &self.unrevoked))
    }

    /// Reads what [`fmt::Display`] writes: a server's file. `None` if it is damaged.
    #[must_use]
    pub fn from_lines(text: &str) -> Option<Self> {
        let serials = |key: &str| {
            let line = text.lines().find_map(|line| line.trim().strip_prefix(key))?;
            line.split_whitespace().map(Serial::from_hex).collect::<Option<BTreeSet<_>>>()
        };
        Some(Self { revoked: serials("revoked:")?, unrevoked: serials("unrevoked:")? })
    }
}

impl fmt::Display for RevocationSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let words = |serials: &BTreeSet<Serial>| String::from_iter(serials.iter().map(|serial| format!(" {serial}")));
        writeln!(f, "revoked:{}\nunrevoked:{}", words(&self.revoked), words(&self.unrevoked))
    }
}

/// The numbers in a member's list, by why they are there. The list tells them apart by a reason code, since only a change
/// of the configured ones restarts the member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RevocationList {
    /// From `tls.revoked`.
    pub configured: BTreeSet<Serial>,
    /// Revoked by deletes, and not in `configured`.
    pub deleted: BTreeSet<Serial>,
}

impl RevocationList {
    fn new(configured: BTreeSet<Serial>, deleted: &BTreeSet<Serial>) -> Self {
        Self { deleted: deleted - &configured, configured }
    }

    #[must_use]
    pub fn contains(&self, serial: &Serial) -> bool {
        self.configured.contains(serial) || self.deleted.contains(serial)
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.configured.is_empty() && self.deleted.is_empty()
    }

    /// `None` if etcd could not read it either.
    #[must_use]
    pub fn from_der(der: &[u8]) -> Option<Self> {
        let (_, parsed) = x509_parser::parse_x509_crl(der).ok().filter(|(rest, _)| rest.is_empty())?;
        let mut list = Self::default();
        for entry in parsed.iter_revoked_certificates() {
            let serials = if entry.reason_code().is_some() { &mut list.deleted } else { &mut list.configured };
            serials.insert(Serial::from_bytes(entry.raw_serial()));
        }
        Some(list)
    }

    /// The list in DER form: etcd 3.6 and later read no other.
    ///
    /// # Errors
    ///
    /// [`CertificateError::GenerationFailed`].
    pub fn to_der(&self) -> Result<Vec<u8>, CertificateError> {
        const CRL_ISSUER_NAME: &str = "etcd revoked certificates";
        let to_error = |error: rcgen::Error| generation_error(CRL_ISSUER_NAME, &error);
        let valid_from = datetime!(2020-01-01 0:00 UTC);
        let valid_until = datetime!(2049-01-01 0:00 UTC);

        let key = PrivatePkcs8KeyDer::from([&ED25519_PKCS8_PREFIX[..], &[0; 32]].concat());
        let key = KeyPair::from_pkcs8_der_and_sign_algo(&key, &PKCS_ED25519).map_err(to_error)?;
        let mut issuer = base_certificate_params(CRL_ISSUER_NAME, valid_from, valid_until);
        issuer.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        issuer.key_usages = vec![KeyUsagePurpose::CrlSign];
        let issuer = Issuer::new(issuer, key);

        let entry = |serial: &Serial, reason_code| RevokedCertParams {
            serial_number: SerialNumber::from(serial.to_bytes()),
            revocation_time: valid_from,
            reason_code,
            invalidity_date: None,
        };
        let configured = self.configured.iter().map(|serial| entry(serial, None));
        let deleted = self.deleted.iter().map(|serial| entry(serial, Some(RevocationReason::CessationOfOperation)));
        let list = CertificateRevocationListParams {
            this_update: valid_from,
            next_update: valid_until,
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: configured.chain(deleted).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        Ok(list.signed_by(&issuer).map_err(to_error)?.der().to_vec())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::topology::ClusterName;
    use crate::etcd::certificates::{Ca, CaPurpose, LeafRequest, parse};

    #[test]
    fn a_decimal_number_of_64_bits_is_refused() {
        assert!(parse_revocation_entry("5577006791947779410").is_err());
        for hexadecimal in
            ["1234567890123456", "serial=5577006791947779410", "55:77:00:67:91:94:77:79:41", "4d65822107fcfd52"]
        {
            assert!(parse_revocation_entry(hexadecimal).is_ok(), "{hexadecimal}");
        }
    }

    #[test]
    fn a_number_is_accepted_exactly_while_it_is_unrevoked() {
        let recorded = ExpiringSerials::from_lines("a 2100-01-01T00:00:00Z\nb 2100-01-01T00:00:00Z");
        let settings = |unrevoked| RevocationSettings { revoked: serials(&["c", "d"]), unrevoked: serials(unrevoked) };
        assert_eq!(settings(&["a", "c"]).list(&recorded), RevocationList::new(serials(&["d"]), &serials(&["b"])));
        assert!(serials(&["a", "b", "c", "d"]).iter().all(|serial| settings(&[]).list(&recorded).contains(serial)));
    }

    #[test]
    fn empty_settings_differ_from_a_damaged_file() {
        for settings in [
            RevocationSettings::default(),
            RevocationSettings { revoked: serials(&["a", "b"]), unrevoked: serials(&["c"]) },
        ] {
            assert_eq!(RevocationSettings::from_lines(&settings.to_string().replace('\n', "\r\n")), Some(settings));
        }
        for damaged in ["", "revoked: a\n", "revoked: x\nunrevoked:\n"] {
            assert_eq!(RevocationSettings::from_lines(damaged), None, "{damaged:?}");
        }
    }

    fn serials(texts: &[&str]) -> BTreeSet<Serial> {
        texts.iter().map(|text| Serial::from_hex(text).unwrap()).collect()
    }

    #[test]
    fn serial_numbers_are_read_as_tools_show_them() {
        for text in ["0A:0b:1C", "serial=0A0B1C", "a0b1c", " 0a0b1c\n"] {
            assert_eq!(parse_revocation_entry(text).unwrap(), [Serial::from_bytes(&[0, 10, 11, 28])], "{text}");
        }
        for text in ["", "0", "xyz", "a b", &"a".repeat(41), "-----BEGIN CERTIFICATE-----"] {
            assert!(parse_revocation_entry(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_decimal_number_is_refused() {
        assert!(parse_revocation_entry(&"7".repeat(17)).unwrap_err().contains("decimal"));
        for hexadecimal in
            ["7".repeat(16), format!("serial={}", "7".repeat(32)), "7".repeat(39) + "a", ["77"; 20].join(":")]
        {
            assert!(parse_revocation_entry(&hexadecimal).is_ok(), "{hexadecimal}");
        }
    }

    #[test]
    fn every_certificate_of_an_entry_is_revoked_but_no_ca() {
        let now = datetime!(2025-01-01 0:00 UTC);
        let ca = Ca::generate(&ClusterName::parse("main").unwrap(), CaPurpose::Clients, now).unwrap();
        let [one, two] = ["one", "two"].map(|name| ca.issue(&LeafRequest::for_client(name), now).unwrap());
        let entry = [&one.cert_pem, one.key_pem.expose(), ca.cert_pem().trim_end(), &two.cert_pem].concat();
        let expected = [one, two].map(|leaf| parse(&leaf.cert_pem).unwrap().serial);
        assert_eq!(parse_revocation_entry(&entry).unwrap(), expected);
        assert!(parse_revocation_entry(&format!("serial={}\n    5b:2c:\n{entry}", expected[0])).is_ok());
        for beside in [format!("{entry}5B2CEB87\n"), format!("5B2CEB87\n{entry}")] {
            assert!(parse_revocation_entry(&beside).unwrap_err().contains("entry of its own"));
        }
        assert_eq!(parse_revocation_entry(ca.cert_pem()).unwrap(), [parse(ca.cert_pem()).unwrap().serial]);
    }

    #[test]
    fn a_list_is_read_as_it_was_written() {
        let mixed = RevocationList::new(serials(&["a0b1c", "1"]), &serials(&["ff00", "1"]));
        assert_eq!(mixed.deleted, serials(&["ff00"]));
        for list in [mixed, RevocationList::default()] {
            let der = list.to_der().unwrap();
            assert_eq!(RevocationList::from_der(&der), Some(list));
            assert_eq!(RevocationList::from_der(&der[..der.len() - 1]), None);
        }
    }
}
