//! Opens the files that a configuration names on the machine that runs Terraform.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

/// The size limit of a file with a key or a certificate.
pub const MAX_KEY_MIB: u64 = 1;
pub const MAX_KNOWN_HOSTS_MIB: u64 = 64;

const NULL_DEVICE: &str = if cfg!(windows) { "NUL" } else { "/dev/null" };

/// Opens a regular file or the null device. A named pipe would block, and a device may have no end.
///
/// # Errors
/// [`io::ErrorKind::InvalidInput`] for any other kind of file.
pub fn open_regular(path: &Path) -> io::Result<File> {
    if path != Path::new(NULL_DEVICE) && !path.metadata()?.is_file() {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "it is not a regular file"));
    }
    File::open(path)
}

/// Reads a text in UTF-8, or in the encoding that its byte order mark names, and normalizes its whitespace.
///
/// # Errors
/// If [`open_regular`] refuses the file, or it has more than `max_mib` MiB.
pub fn read_text(path: &Path, max_mib: u64) -> io::Result<String> {
    let file = open_regular(path)?;
    let max_bytes = max_mib << 20;
    if file.metadata()?.len() > max_bytes {
        return Err(io::Error::new(
            io::ErrorKind::FileTooLarge,
            format!("it is larger than the limit of {max_mib} MiB"),
        ));
    }
    let mut bytes = Vec::new();
    file.take(max_bytes).read_to_end(&mut bytes)?;
    Ok(crate::decode(&bytes))
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;

    #[test]
    fn only_a_regular_file_within_the_limit_is_read() {
        let dir = tempfile::tempdir().unwrap();
        let [file, link, pipe] = ["file", "link", "pipe"].map(|name| dir.path().join(name));
        assert!(std::process::Command::new("mkfifo").arg(&pipe).status().unwrap().success());
        for path in [&pipe, dir.path(), Path::new("/dev/zero")] {
            assert_eq!(read_text(path, 1).unwrap_err().kind(), io::ErrorKind::InvalidInput, "{path:?}");
        }
        assert_eq!(read_text(Path::new("/dev/null"), 1).unwrap(), "");

        std::os::unix::fs::symlink(&file, &link).unwrap();
        File::create(&file).unwrap().set_len(1 << 20).unwrap();
        assert_eq!(read_text(&link, 1).unwrap().len(), 1 << 20);
        File::create(&file).unwrap().set_len((1 << 20) + 1).unwrap();
        assert_eq!(read_text(&link, 1).unwrap_err().kind(), io::ErrorKind::FileTooLarge);
    }
}
