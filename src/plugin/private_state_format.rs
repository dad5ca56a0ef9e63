//! The bytes of a private state that has remembered values. Terraform writes its whole state after each resource, so
//! their size decides how long many resources take.
//!
//! | First bytes | What follows |
//! |---|---|
//! | `0x01` | Raw DEFLATE with a preset dictionary, of the values in JSON, a line break, and the block's own private state |
//! | `remembered=` | The values in JSON and base64, a line break, and the block's own private state. It is only read. |
//! | any other | The block's own private state alone |

use std::collections::BTreeMap;
use std::io::{self, Read as _};
use std::sync::LazyLock;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use flate2::bufread::ZlibDecoder;
use flate2::{Compress, Compression, Decompress, FlushCompress, Status};
use parking_lot::Mutex;

/// The values of remembered attributes by name, as private state has them.
pub type SavedWriteOnlyValues = BTreeMap<String, serde_json::Value>;

const COMPRESSED_PREFIX: &[u8] = &[1];
const BASE64_PREFIX: &[u8] = b"remembered=";

/// Text that most private states have, and that is too short to repeat within one. **No byte may change,** since stored
/// states refer to it. It begins with the fixed parts of a CA certificate, in each of base64's three alignments.
const DICTIONARY: &str = concat!(
    "MAoGCCqGSM49BAMCMB4xHDAaBgNVBAMME2V0Y2Qg CgYIKoZIzj0EAwIwHjEcMBoGA1UEAwwTZXRj BggqhkjOPQQDAjAeMRwwGgYDVQQDDBNldGNk",
    "IGNsaWVudCBDQTAeFw0y Y2xpZW50IENBMB4X bGllbnQgQ0EwHhcN",
    "IGNsaWVudCBDQTBZMBMGByqGSM49AgEGCCqGSM49AwEHA0IA Y2xpZW50IENBMFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAE bGllbnQgQ0EwWTATBgcqhkjOPQIBBggqhkjOPQMBBwNC",
    "o0UwQzAOBgNVHQ8BAf8EBAMCAQYwHQYDVR0OBBYE RTBDMA4GA1UdDwEB/wQEAwIBBjAdBgNVHQ4EFgQU MEMwDgYDVR0PAQH/BAQDAgEGMB0GA1UdDgQW",
    "MBIGA1UdEwEB/wQIMAYBAf8CAQAwCgYIKoZIzj0EAwIDSAAw EgYDVR0TAQH/BAgwBgEB/wIBADAKBggqhkjOPQQDAgNIADBF BgNVHRMBAf8ECDAGAQH/AgEAMAoGCCqGSM49BAMCA0gA",
    r#""adopted_from":"restored":{"revision":,"sha256":"ssh":{"bastion":{"host":"port":22,"user":""#,
    r#"{"cluster":{"certificate_authorities":{"client":{"certificate":"-----BEGIN CERTIFICATE-----\nMIIBgAwIBAgIU"#,
    r#"\n-----END CERTIFICATE-----\n"},"peer":{"certificate":""}},"domain":".etcd.internal","founded_empty_at":"20"#,
    r#"Z","name":"","servers":{"":{"client_port":2379,"host_key":"ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAI","name":""#,
    r#"","network":"","peer_port":2380,"private_address":"10.0.","public_address":""}},"token":""}}"#,
    r#"{"version":1,"object":"","notes":["exact-value"]}"#,
);

/// Encodes the remembered values and the block's own private state into one private state.
#[must_use]
pub fn encode(saved_values: &SavedWriteOnlyValues, block_private_state: &[u8]) -> Vec<u8> {
    if saved_values.is_empty() {
        return block_private_state.to_vec();
    }
    let json = serde_json::to_vec(saved_values).unwrap_or_default();
    compress(&[&json, &b"\n"[..], block_private_state].concat()).expect("compressing in memory does not fail")
}

/// Splits a private state into the remembered values and the block's own part. What is damaged counts as missing.
#[must_use]
pub fn decode(private: &[u8]) -> (SavedWriteOnlyValues, Vec<u8>) {
    let parse = |json: &[u8]| serde_json::from_slice(json).unwrap_or_default();
    if let Some(compressed) = private.strip_prefix(COMPRESSED_PREFIX) {
        let text = decompress(compressed).unwrap_or_default();
        let (json, block_private_state) = split_first_line(&text).unwrap_or_default();
        return (parse(json), block_private_state.to_vec());
    }
    match private.strip_prefix(BASE64_PREFIX).and_then(split_first_line) {
        Some((line, rest)) => (parse(&STANDARD.decode(line).unwrap_or_default()), rest.to_vec()),
        None => (SavedWriteOnlyValues::new(), private.to_vec()),
    }
}

fn split_first_line(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let end = bytes.iter().position(|byte| *byte == b'\n')?;
    Some((&bytes[..end], &bytes[end + 1..]))
}

fn compress(text: &[u8]) -> io::Result<Vec<u8>> {
    // A compressor has large tables. One for each of thousands of calls fragments the heap.
    static COMPRESSOR: LazyLock<Mutex<Compress>> =
        LazyLock::new(|| Mutex::new(Compress::new(Compression::default(), false)));
    let mut deflate = COMPRESSOR.lock();
    deflate.reset();
    deflate.set_dictionary(DICTIONARY.as_bytes())?;
    let mut private = COMPRESSED_PREFIX.to_vec();
    // Text that can't be compressed grows by a few bytes for each block.
    private.reserve(text.len() + text.len() / 8 + 64);
    match deflate.compress_vec(text, &mut private, FlushCompress::Finish)? {
        Status::StreamEnd => Ok(private),
        Status::Ok | Status::BufError => Err(io::ErrorKind::WriteZero.into()),
    }
}

fn decompress(compressed: &[u8]) -> io::Result<Vec<u8>> {
    let mut inflate = Decompress::new(false);
    inflate.set_dictionary(DICTIONARY.as_bytes())?;
    let mut text = Vec::new();
    ZlibDecoder::new_with_decompress(compressed, inflate).read_to_end(&mut text)?;
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn any_bytes_fit_the_buffer(bytes in proptest::collection::vec(proptest::num::u8::ANY, 0..20_000)) {
            proptest::prop_assert_eq!(decompress(&compress(&bytes)?[1..])?, bytes);
        }
    }

    #[test]
    fn values_and_the_blocks_part_come_back() {
        let values = SavedWriteOnlyValues::from([("cluster".to_owned(), serde_json::json!({ "name": "a\nb" }))]);
        for own in [&b""[..], b"{}", b"one\ntwo\xff"] {
            assert_eq!(decode(&encode(&values, own)), (values.clone(), own.to_vec()));
            assert_eq!(decode(&encode(&SavedWriteOnlyValues::new(), own)), (SavedWriteOnlyValues::new(), own.to_vec()));
        }
        assert_eq!(decode(&encode(&values, b"{}")[..9]), (SavedWriteOnlyValues::new(), Vec::new()));
    }
}
