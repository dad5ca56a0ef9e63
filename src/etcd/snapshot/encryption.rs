//! Snapshots that are encrypted with age (<https://age-encryption.org/v1>). Writers need only public keys.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufReader, Read as _, Seek as _, SeekFrom, Write};
use std::path::Path;

use age::{DecryptError, Decryptor, Encryptor, IdentityFile, Recipient};

use crate::host::Secret;
use crate::input::{self, KeyTextError};

const AGE_MAGIC: &[u8] = b"age-encryption.org/";
/// The size limit of an age header, enough for forty post-quantum recipients. The library would read a header of any
/// length into memory.
const MAX_HEADER_BYTES: u64 = 64 * 1024;

const CHUNK_BYTES: usize = 128 * 1024;

#[derive(Debug, thiserror::Error)]
pub enum DecryptionError {
    #[error(
        "the snapshot is encrypted. Give the provider the decryption key, in `age_identity` or in ETCD_AGE_IDENTITY"
    )]
    NoIdentityConfigured,
    #[error(
        "`age_identity` is not an age private key. It needs lines that begin with AGE-SECRET-KEY-, as age-keygen writes them"
    )]
    InvalidIdentity,
    #[error("`age_identity` (or ETCD_AGE_IDENTITY) can't be read: {0}")]
    DamagedIdentityText(KeyTextError),
    #[error(
        "the snapshot is encrypted for different keys than the keys in `age_identity` (or ETCD_AGE_IDENTITY). Add the age private key of a recipient for \
         which the snapshot was encrypted"
    )]
    NoMatchingIdentity,
    #[error("the snapshot is damaged or truncated, so it can't be decrypted. Use an earlier snapshot")]
    DamagedFile,
    #[error(transparent)]
    Io(#[from] io::Error),
}

#[expect(deprecated, reason = "age before 1.3, which distributions ship, does not support post-quantum keys")]
fn parse_recipient(text: &str) -> Option<Box<dyn Recipient>> {
    match text.parse::<age::pq::Recipient>() {
        Ok(key) => Some(Box::new(key)),
        Err(_) => Some(Box::new(text.parse::<age::x25519::Recipient>().ok()?)),
    }
}

/// Whether a text is a valid age public key. Such a key has only letters and digits.
#[must_use]
pub fn is_valid_age_public_key(text: &str) -> bool {
    text.starts_with("age1") && parse_recipient(text).is_some()
}

fn read_header_bytes(mut file: &File) -> io::Result<Vec<u8>> {
    let mut head = Vec::new();
    file.rewind()?;
    file.take(MAX_HEADER_BYTES).read_to_end(&mut head)?;
    file.rewind()?;
    Ok(head)
}

/// Whether the file begins with the header of an age-encrypted file.
#[must_use]
pub fn is_encrypted(path: &Path) -> bool {
    path.is_file() && File::open(path).is_ok_and(|file| has_age_header(&file))
}

pub(crate) fn has_age_header(file: &File) -> bool {
    read_header_bytes(file).is_ok_and(|head| head.starts_with(AGE_MAGIC))
}

/// Ciphertext that waits until the plaintext in its place has been read. It grows by 256 KiB for each gibibyte.
struct Backlog<'a>(&'a RefCell<VecDeque<u8>>);

impl Write for Backlog<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.borrow_mut().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Encrypts a file for each of the recipients. It does so in place, since temporary files may be in memory.
///
/// # Errors
/// If a recipient is invalid, or reading or writing fails.
pub fn encrypt(mut file: &File, recipients: &[String]) -> io::Result<()> {
    let recipients = recipients.iter().map(|text| parse_recipient(text).ok_or(io::ErrorKind::InvalidInput.into()));
    let recipients = recipients.collect::<io::Result<Vec<_>>>()?;
    let encryptor =
        Encryptor::with_recipients(recipients.iter().map(|recipient| &**recipient)).map_err(io::Error::other)?;
    let backlog = RefCell::default();
    let mut writer = encryptor.wrap_output(Backlog(&backlog))?;
    let mut chunk = vec![0; CHUNK_BYTES];
    let mut read_bytes = 0;
    let mut written_bytes = 0;
    loop {
        file.seek(SeekFrom::Start(read_bytes))?;
        let count = file.read(&mut chunk)?;
        file.seek(SeekFrom::Start(written_bytes))?;
        if count == 0 {
            writer.finish()?;
            return io::copy(&mut backlog.take(), &mut file).map(drop);
        }
        read_bytes += count as u64;
        writer.write_all(&chunk[..count])?;
        written_bytes += io::copy(&mut (&mut *backlog.borrow_mut()).take(read_bytes - written_bytes), &mut file)?;
    }
}

/// Decrypts a file with one of the keys in `identity`, the text of a key file.
///
/// # Errors
/// [`DecryptionError`]. `output` may have a part of the contents then.
pub fn decrypt(source: &File, mut output: impl Write, identity: Option<&Secret>) -> Result<(), DecryptionError> {
    let identity = identity.ok_or(DecryptionError::NoIdentityConfigured)?.expose();
    if let Some(flaw) = input::find_common_mistake_in_key_text(identity) {
        return Err(DecryptionError::DamagedIdentityText(flaw));
    }
    let keys = IdentityFile::from_buffer(io::Cursor::new(input::normalize_whitespace(identity)));
    let keys = keys.ok().and_then(|file| file.into_identities().ok());
    let keys = keys.ok_or(DecryptionError::InvalidIdentity)?;

    // Refuses a header above the size limit, before the library reads the file itself.
    Decryptor::new_buffered(read_header_bytes(source)?.as_slice()).map_err(|_| DecryptionError::DamagedFile)?;
    let decryptor = Decryptor::new_buffered(BufReader::new(source));
    let reader = decryptor.and_then(|decryptor| decryptor.decrypt(keys.iter().map(|key| &**key as _)));
    let mut reader = reader.map_err(|error| match error {
        DecryptError::NoMatchingKeys => DecryptionError::NoMatchingIdentity,
        _ => DecryptionError::DamagedFile,
    })?;
    io::copy(&mut reader, &mut output).map(drop).map_err(|error| match error.kind() {
        io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => DecryptionError::DamagedFile,
        _ => error.into(),
    })
}

#[cfg(test)]
mod tests {
    use age::pq::Identity;
    use age::secrecy::ExposeSecret as _;

    use super::*;

    #[test]
    fn only_a_recipient_can_decrypt_and_only_an_intact_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let plain: Vec<u8> = (0..251).cycle().take(2 * CHUNK_BYTES + 70_000).collect();
        std::fs::write(&file, &plain).unwrap();
        assert!(!is_encrypted(file.path()));
        let key = Identity::generate();
        let other = Identity::generate();
        encrypt(file.as_file(), &[key.to_public().to_string()]).unwrap();
        let sealed = std::fs::read(&file).unwrap();
        let open = |bytes: &[u8], key: &Identity| {
            std::fs::write(&file, bytes).unwrap();
            let mut opened = Vec::new();
            let key = Secret::new(key.to_string().expose_secret());
            decrypt(file.as_file(), &mut opened, Some(&key)).map(|()| opened)
        };
        assert_eq!(open(&sealed, &key).unwrap(), plain);
        assert!(is_encrypted(file.path()));
        assert!(matches!(open(&sealed, &other), Err(DecryptionError::NoMatchingIdentity)));
        for length in [30, 1000, sealed.len() - 1] {
            assert!(matches!(open(&sealed[..length], &key), Err(DecryptionError::DamagedFile)), "{length}");
        }
        assert!(!is_valid_age_public_key(key.to_string().expose_secret()));
    }
}
