//! The checksum of a file on the machine that runs Terraform.

use std::io::{self, Read as _};
use std::path::Path;

use sha2::{Digest as _, Sha256};

/// The file's SHA-256 in hexadecimal.
pub(crate) fn local_checksum(path: impl AsRef<Path>) -> io::Result<String> {
    let mut file = crate::input::file::open_regular(path.as_ref())?;
    let mut hash = Sha256::new();
    let mut buffer = vec![0; 1 << 16];
    loop {
        match file.read(&mut buffer) {
            Ok(0) => return Ok(data_encoding::HEXLOWER.encode(&hash.finalize())),
            Ok(length) => hash.update(&buffer[..length]),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}
