//! The readers of bytes that others send. None may panic, or take time or memory without bound. Each function is a
//! target of `cargo fuzz` (`fuzz_targets/`), and runs for some seconds in `cargo test` (`tests/fuzz.rs`).

use std::io::Write as _;
use std::path::Path;
use std::sync::LazyLock;

use bytes::Bytes;
use terraform_provider_etcd::etcd::certificates::{
    Ca, ExpiringSerials, PrivateKeyPem, RevocationList, count_certificates, parse, parse_all, parse_revocation_entry,
};
use terraform_provider_etcd::etcd::metrics::Metrics;
use terraform_provider_etcd::etcd::{snapshot, yaml};
use terraform_provider_etcd::host::LoginIdentity;
use terraform_provider_etcd::host::login::known_hosts::{Entry, HostKey, known_hosts_name};
use terraform_provider_etcd::host::root_shell::protocol::ScriptFrame;
use terraform_provider_etcd::plugin::block::{Provider as _, Resource as _};
use terraform_provider_etcd::plugin::codec::{decode, encode, object_type_of_attributes};
use terraform_provider_etcd::plugin::proto::tfplugin6::DynamicValue;
use terraform_provider_etcd::plugin::schema::Type;
use terraform_provider_etcd::provider;

/// A fuzz target: a function that parses untrusted bytes.
pub(crate) type Target = fn(&[u8]);

/// All targets by name. Each has a directory in `seeds/`.
pub(crate) const TARGETS: &[(&str, Target)] = &[
    ("certificate", certificate),
    ("framing", framing),
    ("known_hosts", known_hosts),
    ("metrics", metrics),
    ("msgpack", msgpack),
    ("snapshot", snapshot),
    ("yaml", yaml),
];

/// The types of all resources that Terraform sends, and the dynamic type.
static RESOURCE_TYPES: LazyLock<Vec<Type>> = LazyLock::new(|| {
    let provider = provider::provider();
    let blocks = provider.resources().iter();
    let types = blocks.map(|block| object_type_of_attributes(&block.schema().attributes));
    types.chain([Type::Dynamic]).collect()
});

/// Fuzzes the decoding of Terraform's values from msgpack and JSON. A decoded value must encode and decode to the same
/// value.
pub(crate) fn msgpack(data: &[u8]) {
    for r#type in RESOURCE_TYPES.iter() {
        let (data, none) = (data.to_vec().into(), Bytes::new());
        let forms = [
            DynamicValue { msgpack: Bytes::clone(&data), json: none.clone() },
            DynamicValue { msgpack: none, json: data },
        ];
        for message in forms {
            if let Ok(value) = decode(&message, r#type) {
                let again = encode(&value, r#type).expect("what was decoded can be encoded");
                assert_eq!(decode(&again, r#type).as_ref(), Ok(&value));
            }
        }
    }
}

/// Fuzzes the readers of etcd snapshots, which are bbolt files.
pub(crate) fn snapshot(data: &[u8]) {
    let mut file = tempfile::NamedTempFile::new().expect("a file");
    file.write_all(data).expect("written");
    parse_snapshot_file(file.path());
}

fn parse_snapshot_file(path: &Path) {
    let _ = snapshot::read_and_verify(path);
    let _ = snapshot::read_metadata(path);
}

/// Fuzzes the parsers of known_hosts lines, host keys in wire format, and login keys.
pub(crate) fn known_hosts(data: &[u8]) {
    let _ = HostKey::from_wire_format(data);
    let text = String::from_utf8_lossy(data);
    let names = [known_hosts_name("a1.example.com", 22), known_hosts_name("fd00::1", 2222)];
    for line in text.lines() {
        if let Some(entry) = Entry::parse(line, "known_hosts:1".into()) {
            let _ = names.iter().any(|name| entry.applies_to_host(name));
        }
    }
    let _ = (LoginIdentity::from_public_key(&text), LoginIdentity::from_private_key(&text));
}

/// Fuzzes the parser of a member's metrics.
pub(crate) fn metrics(data: &[u8]) {
    let metrics = Metrics::parse(&String::from_utf8_lossy(data));
    let _ = (metrics.active_peer_hex_ids().count(), metrics.disconnected_peer_ids(), metrics.active_peer_ids());
    let _ = metrics.fsync_count_mean_and_slow_count(Some(&metrics));
}

/// Fuzzes the parser of etcd's and k3s' configuration files.
pub(crate) fn yaml(data: &[u8]) {
    let _ = yaml::parse_options(&String::from_utf8_lossy(data));
}

/// Fuzzes the parsers of certificates, keys and serial numbers.
pub(crate) fn certificate(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let _ = (parse(&text), parse_all(&text), count_certificates(&text), parse_revocation_entry(&text));
    let _ = (ExpiringSerials::from_lines(&text), RevocationList::from_der(text.as_bytes()));
    for key in PrivateKeyPem::new(text.clone().into_owned()).split_pem_blocks() {
        let _ = Ca::from_pem(&text, &key);
    }
}

/// Fuzzes the parser of a script's framed output. The first byte gives the length of the pieces in which the rest
/// arrives.
pub(crate) fn framing(data: &[u8]) {
    let Some((length, data)) = data.split_first() else {
        return;
    };
    let frame = ScriptFrame::new(1);
    let (mut stdout, mut stderr) = (frame.new_output_stream_parser(1 << 16), frame.new_output_stream_parser(1 << 16));
    for piece in data.chunks(usize::from(*length).max(1)) {
        if stdout.feed(piece).is_err() || stderr.feed(piece).is_err() {
            return;
        }
    }
    if let Some(output) = ScriptFrame::output_if_complete(frame.reported_value_line_prefix(), &stdout, &stderr) {
        let _ = (output.reported_values_error(), output.value("a"), output.values("b").count(), output.last_lines());
    }
}
