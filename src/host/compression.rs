//! Compresses an upload piece by piece, as far as that saves time. `gzip -d` reads the pieces as one file.

use std::io::{self, Write as _};
use std::time::Duration;

use flate2::Compression;
use flate2::write::GzEncoder;

/// About how many bytes a second gzip's usual level takes. On a faster line that level would be what users wait for.
const GZIP_BYTES_PER_SECOND: u64 = 20_000_000;
/// The buffers on the way take about so much at once, however slow the line is.
const NETWORK_BUFFER_BYTES: u64 = 8 << 20;

/// The level for the next piece. `waited` is how long the line has held up the first `bytes` of the file.
pub(super) fn choose_level(bytes: u64, waited: Duration) -> Compression {
    if waited > Duration::from_millis(bytes / (GZIP_BYTES_PER_SECOND / 1000)) {
        Compression::default()
    } else if bytes < NETWORK_BUFFER_BYTES {
        Compression::fast()
    } else {
        Compression::none()
    }
}

pub(super) fn gzip_chunk(piece: &[u8], level: Compression) -> io::Result<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::with_capacity(piece.len()), level);
    encoder.write_all(piece)?;
    encoder.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_slow_network_gets_the_default_level() {
        assert_eq!(choose_level(0, Duration::ZERO), Compression::fast());
        assert_eq!(
            choose_level(20_000_000, Duration::from_secs(10)),
            Compression::default()
        );
        assert_eq!(
            choose_level(20_000_000, Duration::from_millis(200)),
            Compression::none()
        );
    }
}
