use std::io::Write as _;

use proptest::prelude::*;
use sha2::{Digest as _, Sha256};

use super::*;

/// The smallest database that the reader accepts: two meta pages, and buckets that are inline in their parent.
fn minimal_database() -> Vec<u8> {
    const PAGE_SIZE: usize = 4096;
    let leaf_page = |elements: &[(u32, &[u8], Vec<u8>)]| {
        let mut page = vec![0u8; PAGE_HEADER_LEN];
        page[8] = 0x02;
        page[10] = u8::try_from(elements.len()).unwrap();
        let mut data = Vec::new();
        for (at, (flags, key, value)) in elements.iter().enumerate() {
            let position = (elements.len() - at) * PAGE_HEADER_LEN + data.len();
            for number in [*flags, to_u32(position), to_u32(key.len()), to_u32(value.len())] {
                page.extend(number.to_le_bytes());
            }
            data.extend_from_slice(key);
            data.extend_from_slice(value);
        }
        page.extend(data);
        page
    };
    let bucket = |elements: &[(u32, &[u8], Vec<u8>)]| [vec![0; PAGE_HEADER_LEN], leaf_page(elements)].concat();
    let revision = |main: i64| [main.to_be_bytes().as_slice(), b"_", &[0; 8]].concat();
    let mut root = leaf_page(&[
        (1, b"cluster", bucket(&[(0, b"clusterVersion", b"3.6.0".to_vec())])),
        (1, b"key", bucket(&[(0, &revision(6), b"one".to_vec()), (0, &revision(7), b"two".to_vec())])),
        (1, b"meta", bucket(&[(0, b"storageVersion", b"3.6.0".to_vec())])),
    ]);
    root[0] = 3;
    let meta = |transaction: u64| {
        let mut page = vec![0u8; PAGE_HEADER_LEN];
        for number in [0xED0C_DAEDu32, 2, 4096, 0] {
            page.extend(number.to_le_bytes());
        }
        for number in [3u64, 0, 2, 4, transaction] {
            page.extend(number.to_le_bytes());
        }
        let sum = page[PAGE_HEADER_LEN..]
            .iter()
            .fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3));
        page.extend(sum.to_le_bytes());
        page
    };
    let mut file = Vec::new();
    for mut page in [meta(1), meta(2), Vec::new(), root] {
        page.resize(PAGE_SIZE, 0);
        file.extend(page);
    }
    file
}

const PAGE_HEADER_LEN: usize = 16;

fn to_u32(number: usize) -> u32 {
    u32::try_from(number).unwrap()
}

fn minimal_snapshot() -> Vec<u8> {
    let database = minimal_database();
    let sum = Sha256::digest(&database);
    [database.as_slice(), sum.as_slice()].concat()
}

fn read_snapshot_from_bytes(bytes: &[u8]) -> Result<SnapshotInfo, SnapshotError> {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(bytes).unwrap();
    read_and_verify(file.path())
}

#[test]
fn a_snapshots_content_is_read() {
    let complete = minimal_snapshot();
    let facts = read_snapshot_from_bytes(&complete).unwrap();
    assert_eq!((facts.size, facts.revision), (complete.len() as u64, 7));
    assert_eq!(facts.storage_version.as_deref(), Some("3.6.0"));
    assert_eq!((facts.cluster_version.as_deref(), facts.min_etcd_minor_version()), (Some("3.6.0"), Some(6)));
    assert_eq!(facts.sha256, HEXLOWER.encode(&Sha256::digest(&complete)));
}

#[test]
fn invalid_files_are_told_apart() {
    let complete = minimal_snapshot();
    assert!(matches!(read_snapshot_from_bytes(b""), Err(SnapshotError::NotASnapshot { .. })));
    assert!(matches!(read_snapshot_from_bytes(&[7; 9000]), Err(SnapshotError::NotASnapshot { .. })));
    assert!(matches!(read_snapshot_from_bytes(&minimal_database()), Err(SnapshotError::Truncated { .. })));
    assert!(matches!(read_snapshot_from_bytes(&complete[..complete.len() - 1]), Err(SnapshotError::Truncated { .. })));
    // Cut off at a sector, with something behind it that could be a checksum.
    assert!(matches!(read_snapshot_from_bytes(&complete[..12_288 + 32]), Err(SnapshotError::ChecksumMismatch { .. })));
    let missing = read_and_verify(Path::new("/nowhere/at/all")).unwrap_err();
    assert!(matches!(missing, SnapshotError::NotOpened { .. }), "{missing}");
    assert!(matches!(read_and_verify(Path::new("/")), Err(SnapshotError::NotOpened { .. })));
}

proptest! {
    #[test]
    fn one_changed_byte_is_always_found(at in 0usize..16_416, bit in 0u8..8) {
        let mut bytes = minimal_snapshot();
        bytes[at] ^= 1 << bit;
        prop_assert!(read_snapshot_from_bytes(&bytes).is_err());
    }

    #[test]
    fn a_corrupt_database_causes_no_panic(changes in prop::collection::vec((0usize..16_384, any::<u8>()), 1..40)) {
        let mut bytes = minimal_database();
        for (at, byte) in changes {
            bytes[at] = byte;
        }
        let sum = Sha256::digest(&bytes);
        // Any result will do, as long as the reader returns.
        let _ = read_snapshot_from_bytes(&[bytes.as_slice(), sum.as_slice()].concat());
    }

    #[test]
    fn checksums_do_not_depend_on_chunk_sizes(cuts in prop::collection::vec(1usize..5000, 0..20)) {
        let complete = minimal_snapshot();
        let mut checking = SnapshotHasher::default();
        let mut rest = complete.as_slice();
        for cut in cuts {
            let (piece, after) = rest.split_at(cut.min(rest.len()));
            checking.update(piece);
            rest = after;
        }
        checking.update(rest);
        let (size, sha256) = checking.verify_into_size_and_sha256("it").unwrap();
        prop_assert_eq!((size, sha256), (complete.len() as u64, HEXLOWER.encode(&Sha256::digest(&complete))));
    }
}
