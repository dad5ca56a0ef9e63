//! The algorithms of the SSH handshake: those that the provider accepts, and those that a server offers.

use ssh_encoding::{Decode as _, Decoder};

/// Host key algorithms, the best first. SHA-1 and DSA are left out, as OpenSSH does since 8.8.
pub(crate) const HOST_KEY_ALGORITHMS: &[&str] = &[
    "ssh-ed25519",
    "ecdsa-sha2-nistp256",
    "ecdsa-sha2-nistp384",
    "ecdsa-sha2-nistp521",
    "rsa-sha2-512",
    "rsa-sha2-256",
];

/// Host key algorithms with certificates, the best first.
pub(crate) const HOST_CERTIFICATE_ALGORITHMS: &[&str] = &[
    "ssh-ed25519-cert-v01@openssh.com",
    "ecdsa-sha2-nistp256-cert-v01@openssh.com",
    "ecdsa-sha2-nistp384-cert-v01@openssh.com",
    "ecdsa-sha2-nistp521-cert-v01@openssh.com",
    "rsa-sha2-512-cert-v01@openssh.com",
    "rsa-sha2-256-cert-v01@openssh.com",
];

/// Key exchanges, the best first; libssh2 leaves out those that it was built without, and adds the mark of a strict
/// exchange itself. SHA-1 and the group of 1024 bits are left out.
pub(crate) const KEY_EXCHANGES: &[&str] = &[
    "mlkem768x25519-sha256",
    "mlkem768nistp256-sha256",
    "mlkem1024nistp384-sha384",
    "curve25519-sha256",
    "curve25519-sha256@libssh.org",
    "ecdh-sha2-nistp256",
    "ecdh-sha2-nistp384",
    "ecdh-sha2-nistp521",
    "diffie-hellman-group16-sha512",
    "diffie-hellman-group18-sha512",
    "diffie-hellman-group-exchange-sha256",
    "diffie-hellman-group14-sha256",
];

/// Ciphers, the best first. Those in CBC mode are left out (CVE-2008-5161), and so are RC4 and the ones with blocks of
/// 64 bits.
pub(crate) const CIPHERS: &[&str] = &[
    "aes256-gcm@openssh.com",
    "aes128-gcm@openssh.com",
    "chacha20-poly1305@openssh.com",
    "aes256-ctr",
    "aes192-ctr",
    "aes128-ctr",
];

/// MACs, the best first. SHA-1, MD5 and RIPEMD are left out.
pub(crate) const MACS: &[&str] =
    &["hmac-sha2-256-etm@openssh.com", "hmac-sha2-512-etm@openssh.com", "hmac-sha2-256", "hmac-sha2-512"];

/// The size of the largest SSH packet that an implementation has to accept (RFC 4253, 6.1).
const MAX_PACKET_BYTES: usize = 35_000;
/// The SSH messages that may precede `SSH_MSG_KEXINIT`, and are skipped: IGNORE and DEBUG.
const SKIPPED_MESSAGE_TYPES: [u8; 2] = [2, 4];
const KEXINIT_MESSAGE_TYPE: u8 = 20;

/// The algorithms that a server offers (`SSH_MSG_KEXINIT`; RFC 4253, 7.1).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerAlgorithmOffer {
    key_exchanges: Vec<String>,
    host_key_algorithms: Vec<String>,
    /// The offered ciphers for each direction: client to server, and server to client.
    ciphers_per_direction: [Vec<String>; 2],
    macs_per_direction: [Vec<String>; 2],
}

/// The result of parsing a server's first bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OfferParseResult {
    Incomplete,
    /// The server's offer has arrived completely.
    Complete(ServerAlgorithmOffer),
    /// The bytes are not a valid offer, and more bytes won't change that.
    Invalid,
}

/// A kind of algorithm, such as ciphers, for which client and server have nothing in common.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AlgorithmMismatch {
    pub kind: &'static str,
    pub offered: Vec<String>,
    /// The algorithms that the provider accepts.
    pub supported: Vec<&'static str>,
}

impl AlgorithmMismatch {
    /// Whether this is about key exchanges, and the build has no post-quantum one.
    pub fn lacks_ml_kem(&self) -> bool {
        self.supported.iter().all(|name| KEY_EXCHANGES.contains(name) && !name.starts_with("mlkem"))
    }
}

impl ServerAlgorithmOffer {
    /// Parses the first bytes that an SSH server sends: its version line and its offer of algorithms.
    #[must_use]
    pub fn parse(bytes: &[u8]) -> OfferParseResult {
        let mut rest = bytes;
        // Other lines may come before the version.
        loop {
            let Some(end) = rest.iter().position(|byte| *byte == b'\n') else {
                return if bytes.len() > MAX_PACKET_BYTES {
                    OfferParseResult::Invalid
                } else {
                    OfferParseResult::Incomplete
                };
            };
            let line = &rest[..end];
            rest = &rest[end + 1..];
            if line.starts_with(b"SSH-") {
                return Self::parse_packets(rest);
            }
        }
    }

    /// Finds the offer in the packets that follow the version line.
    fn parse_packets(mut rest: &[u8]) -> OfferParseResult {
        loop {
            let Some((length, body)) = rest.split_first_chunk::<4>() else {
                return OfferParseResult::Incomplete;
            };
            let length = u32::from_be_bytes(*length) as usize;
            if !(2..=MAX_PACKET_BYTES).contains(&length) {
                return OfferParseResult::Invalid;
            }
            let Some((packet, next)) = body.split_at_checked(length) else {
                return OfferParseResult::Incomplete;
            };
            // The first byte is the length of the padding.
            match packet[1..] {
                [KEXINIT_MESSAGE_TYPE, ref lists @ ..] => {
                    return Self::parse_name_lists(lists).map_or(OfferParseResult::Invalid, OfferParseResult::Complete);
                }
                [message, ..] if SKIPPED_MESSAGE_TYPES.contains(&message) => rest = next,
                _ => return OfferParseResult::Invalid,
            }
        }
    }

    fn parse_name_lists(bytes: &[u8]) -> Option<Self> {
        // Sixteen random bytes come first.
        let mut lists = Decoder::from_bytes(bytes.get(16..)?).ok()?;
        let mut next_list = || {
            let names = String::decode(&mut lists).ok()?;
            // The names go into messages.
            let is_printable = |name: &&str| !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_graphic());
            Some(names.split(',').filter(is_printable).map(str::to_owned).collect::<Vec<_>>())
        };
        Some(Self {
            key_exchanges: next_list()?,
            host_key_algorithms: next_list()?,
            ciphers_per_direction: [next_list()?, next_list()?],
            macs_per_direction: [next_list()?, next_list()?],
        })
    }

    /// Returns the kinds of algorithm for which the provider supports nothing that the server offers.
    #[must_use]
    pub fn mismatches(&self, key_exchanges: &[&'static str]) -> Vec<AlgorithmMismatch> {
        let mut mismatches = Vec::new();
        let mut negotiate = |kind, offered: &Vec<String>, supported: &[&'static str]| {
            let common_method = supported.iter().find(|method| offered.iter().any(|offer| offer == *method));
            let mismatch = AlgorithmMismatch { kind, offered: offered.clone(), supported: supported.to_vec() };
            if common_method.is_none() && !mismatches.contains(&mismatch) {
                mismatches.push(mismatch);
            }
            common_method.copied()
        };
        negotiate("key exchange", &self.key_exchanges, key_exchanges);
        negotiate("host key algorithm", &self.host_key_algorithms, HOST_KEY_ALGORITHMS);
        for (ciphers, macs) in self.ciphers_per_direction.iter().zip(&self.macs_per_direction) {
            let cipher = negotiate("cipher", ciphers, CIPHERS);
            // AES in GCM mode needs no MAC of its own.
            if cipher.is_none_or(|cipher| !cipher.contains("-gcm@")) {
                negotiate("MAC", macs, MACS);
            }
        }
        mismatches
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Encodes a banner, a version line and an offer of these algorithm lists, as a server sends them.
    fn encode_server_offer(lists: [&str; 6]) -> Vec<u8> {
        let mut payload = vec![KEXINIT_MESSAGE_TYPE];
        payload.extend([7; 16]);
        for list in lists.into_iter().chain(["none", "none", "", ""]) {
            payload.extend(u32::try_from(list.len()).expect("short").to_be_bytes());
            payload.extend(list.as_bytes());
        }
        payload.extend([0; 5]);
        let mut bytes = b"a greeting\r\nSSH-2.0-test\r\n".to_vec();
        bytes.extend(encode_packet(&payload));
        bytes
    }

    fn encode_packet(payload: &[u8]) -> Vec<u8> {
        let padding = [0; 4];
        let length = 1 + payload.len() + padding.len();
        let mut bytes = u32::try_from(length).expect("short").to_be_bytes().to_vec();
        bytes.push(4);
        bytes.extend(payload);
        bytes.extend(padding);
        bytes
    }

    fn mismatched_kinds(lists: [&str; 6]) -> Vec<&'static str> {
        let OfferParseResult::Complete(offer) = ServerAlgorithmOffer::parse(&encode_server_offer(lists)) else {
            panic!("it is whole")
        };
        offer.mismatches(KEY_EXCHANGES).iter().map(|gap| gap.kind).collect()
    }

    #[test]
    fn a_missing_algorithm_is_named_by_its_kind() {
        let kex = "curve25519-sha256";
        let key = "ssh-ed25519";
        let cipher = "aes128-ctr";
        let mac = "hmac-sha2-256";
        assert!(mismatched_kinds([kex, key, cipher, cipher, mac, mac]).is_empty());
        assert_eq!(mismatched_kinds(["diffie-hellman-group1-sha1", key, cipher, cipher, mac, mac]), ["key exchange"]);
        assert_eq!(mismatched_kinds([kex, "ssh-rsa,ssh-dss", cipher, cipher, mac, mac]), ["host key algorithm"]);
        assert_eq!(mismatched_kinds([kex, key, "aes256-cbc", "aes256-cbc", mac, mac]), ["cipher"]);
        assert_eq!(mismatched_kinds([kex, key, cipher, "3des-cbc", mac, mac]), ["cipher"]);
        assert_eq!(mismatched_kinds([kex, key, cipher, cipher, "hmac-sha1", "hmac-sha1"]), ["MAC"]);
        let gcm = "aes256-gcm@openssh.com";
        assert!(mismatched_kinds([kex, key, gcm, gcm, "hmac-sha1", "hmac-sha1"]).is_empty());
        assert_eq!(mismatched_kinds(["", "", "", "", "", ""]), ["key exchange", "host key algorithm", "cipher", "MAC"]);
    }

    #[test]
    fn ml_kem_is_a_mismatch_only_for_a_build_without_it() {
        let (cipher, mac) = ("aes128-ctr", "hmac-sha2-256");
        let bytes = encode_server_offer(["mlkem768x25519-sha256", "ssh-ed25519", cipher, cipher, mac, mac]);
        let OfferParseResult::Complete(offer) = ServerAlgorithmOffer::parse(&bytes) else { panic!("it is whole") };
        assert_eq!(offer.mismatches(KEY_EXCHANGES), []);
        assert!(offer.mismatches(&["curve25519-sha256"])[0].lacks_ml_kem());
    }

    #[test]
    fn no_legacy_algorithm_is_accepted() {
        let all = [KEY_EXCHANGES, CIPHERS, MACS, HOST_KEY_ALGORITHMS].into_iter().flatten();
        for method in all {
            let old = ["cbc", "sha1", "md5", "ripemd", "arcfour", "3des", "group1-", "ssh-rsa", "ssh-dss"];
            assert!(!old.iter().any(|old| method.contains(old)), "{method}");
        }
    }

    #[test]
    fn an_offer_is_parsed_incrementally() {
        let greeting = encode_server_offer(["a,b", "c", "d", "e", "f", "g\u{1b}[2J,h"]);
        for length in 0..greeting.len() - 4 {
            assert_eq!(ServerAlgorithmOffer::parse(&greeting[..length]), OfferParseResult::Incomplete, "{length}");
        }
        let OfferParseResult::Complete(offer) = ServerAlgorithmOffer::parse(&greeting) else { panic!("it is whole") };
        assert_eq!(offer.key_exchanges, ["a", "b"]);
        assert_eq!(offer.macs_per_direction[1], ["h"], "a name that would reach the terminal raw");
        let mut later = b"SSH-2.0-test\r\n".to_vec();
        later.extend(encode_packet(&[4, 0, 0]));
        let start = greeting.iter().position(|byte| *byte == 0).expect("a length");
        later.extend(&greeting[start..]);
        assert_eq!(ServerAlgorithmOffer::parse(&later), OfferParseResult::Complete(offer));
        assert_eq!(ServerAlgorithmOffer::parse(b"SSH-2.0-test\r\n\0\0\0\x05\x04\x01\0\0\0"), OfferParseResult::Invalid);
        assert_eq!(ServerAlgorithmOffer::parse(b"SSH-2.0-test\r\n\xff\xff\xff\xff"), OfferParseResult::Invalid);
        assert_eq!(ServerAlgorithmOffer::parse(&[b'x'; 40_000]), OfferParseResult::Invalid);
    }

    proptest! {
        #[test]
        fn no_bytes_make_the_parser_panic(bytes in proptest::collection::vec(any::<u8>(), 0..300), version in any::<bool>()) {
            let mut all = if version { b"SSH-2.0-x\n".to_vec() } else { Vec::new() };
            all.extend(bytes);
            if let OfferParseResult::Complete(offer) = ServerAlgorithmOffer::parse(&all) {
                let _ = offer.mismatches(KEY_EXCHANGES);
            }
        }
    }
}
