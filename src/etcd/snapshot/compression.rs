//! Snapshots that are compressed with gzip.

use std::fs::File;
use std::io::{self, ErrorKind, Read as _, Seek as _, Write};

use flate2::read::MultiGzDecoder;

const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];
/// The largest snapshot that is unpacked. A small file could otherwise fill any disk.
pub const MAX_UNPACKED_BYTES: u64 = 128 << 30;
const CHUNK_BYTES: usize = 256 * 1024;

#[derive(Debug, thiserror::Error)]
pub enum UnpackError {
    #[error(
        "its gzip data is damaged or truncated ({0}). Copy the file again from its source, or use an earlier snapshot"
    )]
    Damaged(io::Error),
    #[error(
        "it unpacks to more than {max_gib} GiB, the provider's limit. If it is a snapshot all the same, unpack it with `gzip -d`"
    )]
    TooLarge { max_gib: u64 },
    #[error("the temporary file in {dir} can't be written: {0}. Free space there, or set TMPDIR to a larger disk", dir = std::env::temp_dir().display())]
    NotWritten(io::Error),
}

/// Whether the file begins like gzip. No snapshot does: it begins with the page ID 0.
pub(crate) fn has_gzip_header(mut file: &File) -> bool {
    let mut head = [0; 2];
    file.rewind().and_then(|()| file.read_exact(&mut head)).is_ok() && head == GZIP_MAGIC
}

/// Unpacks all members of a gzip file, in constant memory.
///
/// # Errors
/// [`UnpackError`]. `output` may have a part of the contents then.
pub(crate) fn unpack(mut source: &File, mut output: impl Write, max_bytes: u64) -> Result<(), UnpackError> {
    source.rewind().map_err(UnpackError::Damaged)?;
    let mut decoder = MultiGzDecoder::new(source);
    let mut chunk = vec![0; CHUNK_BYTES];
    let mut total_bytes = 0;
    loop {
        let count = match decoder.read(&mut chunk) {
            Ok(0) => return Ok(()),
            Ok(count) => count,
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            Err(error) => return Err(UnpackError::Damaged(error)),
        };
        total_bytes += count as u64;
        if total_bytes > max_bytes {
            return Err(UnpackError::TooLarge { max_gib: max_bytes >> 30 });
        }
        output.write_all(&chunk[..count]).map_err(UnpackError::NotWritten)?;
    }
}

#[cfg(test)]
mod tests {
    use flate2::Compression;
    use flate2::write::GzEncoder;

    use super::*;

    fn packed(bytes: &[u8]) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(bytes).unwrap();
        encoder.finish().unwrap()
    }

    fn file_with(bytes: &[u8]) -> File {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(bytes).unwrap();
        file
    }

    #[test]
    fn all_members_are_unpacked_and_nothing_less() {
        let plain = Vec::from_iter((0..251).cycle().take(CHUNK_BYTES + 1000));
        let members = [packed(&plain[..700]), packed(&plain[700..])].concat();
        let file = file_with(&members);
        assert!(has_gzip_header(&file) && !has_gzip_header(&file_with(&plain)) && !has_gzip_header(&file_with(b"")));
        let mut unpacked = Vec::new();
        unpack(&file, &mut unpacked, plain.len() as u64).unwrap();
        assert_eq!(unpacked, plain);

        for length in [2, 100, members.len() - 1] {
            let outcome = unpack(&file_with(&members[..length]), io::sink(), MAX_UNPACKED_BYTES);
            assert!(matches!(outcome, Err(UnpackError::Damaged(_))), "{length}");
        }
        assert!(matches!(unpack(&file, io::sink(), plain.len() as u64 - 1), Err(UnpackError::TooLarge { .. })));
        let full_disk: &mut [u8] = &mut [0; 10];
        assert!(matches!(unpack(&file, full_disk, MAX_UNPACKED_BYTES), Err(UnpackError::NotWritten(_))));
    }
}
