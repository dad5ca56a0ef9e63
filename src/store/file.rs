//! A snapshot's file. It has a temporary name until it is complete, and only its owner can read it.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use super::destination::SnapshotDestination;
use crate::host::platform::{
    create_private, create_private_folder, delete_left_over, file_in_use_error, local_path, sync_file, sync_folder,
};

/// A temporary file that is being written. It is deleted when dropped, unless it was persisted.
pub struct DraftFile {
    path: PathBuf,
    /// Locked while open, so that a run reuses a killed run's file, but never one in use.
    file: File,
    persisted: bool,
}

impl DraftFile {
    /// Creates a draft in the destination's directory, and removes the leftover of a killed run if needed.
    pub fn create_in_destination(destination: &SnapshotDestination, cluster: &str) -> io::Result<Self> {
        let (folder, name) = match destination {
            SnapshotDestination::File(path) => {
                let path = local_path(path);
                let name = path.file_name().ok_or(io::Error::from(ErrorKind::InvalidFilename))?;
                (parent_dir(&path), name.to_string_lossy().into_owned())
            }
            SnapshotDestination::Directory(folder) => (local_directory(folder), cluster.to_owned()),
        };
        create_private_folder(&folder)?;
        let path = folder.join(format!(".{name}.partial"));
        // Twice: a run that was killed may have left one.
        for _ in 0..2 {
            match create_private(&path) {
                Err(error) if error.kind() == ErrorKind::AlreadyExists => delete_left_over(&path)?,
                Err(error) => return Err(error),
                Ok(file) => {
                    let persisted = false;
                    return Ok(Self { path, file, persisted });
                }
            }
        }
        Err(file_in_use_error(&path))
    }

    /// Creates a draft in the system's temporary directory.
    pub fn create_in_system_temp_dir() -> io::Result<Self> {
        let (file, path) = tempfile::Builder::new().prefix("etcd-snapshot-").tempfile()?.keep()?;
        Ok(Self { path, file, persisted: false })
    }

    pub fn writer(&self) -> io::Result<File> {
        self.file.try_clone()
    }

    /// The draft's temporary path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Renames the draft to its final path, and syncs the file and its directory to disk.
    pub fn persist(mut self, destination: &Path) -> io::Result<()> {
        sync_file(&self.file)?;
        fs::rename(&self.path, destination)?;
        self.persisted = true;
        sync_folder(&parent_dir(destination))
    }
}

impl Drop for DraftFile {
    fn drop(&mut self) {
        if !self.persisted {
            fs::remove_file(&self.path).ok();
        }
    }
}

/// Resolves the directory in which the files [`super::join`]ed to `folder` are, which also covers a bare `~`.
pub(super) fn local_directory(folder: &str) -> PathBuf {
    local_path(&super::join(folder, ""))
}

fn parent_dir(path: &Path) -> PathBuf {
    match path.parent() {
        Some(folder) if !folder.as_os_str().is_empty() => folder.to_owned(),
        _ => PathBuf::from("."),
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    /// In a directory that other users can write to, a draft never reuses a file that they have planted.
    #[test]
    fn a_draft_never_writes_to_a_planted_file() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("main.db");
        let place = SnapshotDestination::File(path.display().to_string());
        let partial = folder.path().join(".main.db.partial");
        let target = folder.path().join("target");
        fs::write(&target, "precious").unwrap();
        symlink(&target, &partial).unwrap();
        let said = DraftFile::create_in_destination(&place, "main").map(drop).unwrap_err().to_string();
        assert!(said.contains("was not created by this user"), "{said}");
        assert_eq!(fs::read(&target).unwrap(), b"precious");
        fs::remove_file(&partial).unwrap();
        fs::hard_link(&target, &partial).unwrap();
        assert!(DraftFile::create_in_destination(&place, "main").is_err());
        assert_eq!(fs::read(&target).unwrap(), b"precious");
        fs::remove_file(&partial).unwrap();
        // One that is open elsewhere is another file than what is written.
        fs::write(&partial, "").unwrap();
        fs::set_permissions(&partial, fs::Permissions::from_mode(0o666)).unwrap();
        let mut open_elsewhere = File::open(&partial).unwrap();
        let draft = DraftFile::create_in_destination(&place, "main").unwrap();
        draft.writer().unwrap().write_all(b"secret").unwrap();
        draft.persist(&path).unwrap();
        let mut seen = String::new();
        open_elsewhere.read_to_string(&mut seen).unwrap();
        assert_eq!(seen, "");
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        // Another user's, which root alone could open.
        if etcd_lab::needs::root_privileges() {
            fs::write(&partial, "").unwrap();
            std::os::unix::fs::chown(&partial, Some(65534), Some(65534)).unwrap();
            assert!(DraftFile::create_in_destination(&place, "main").is_err());
        }
    }

    #[test]
    fn a_snapshot_file_appears_complete_or_not_at_all() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("new/main.db");
        let place = SnapshotDestination::File(path.display().to_string());
        drop(DraftFile::create_in_destination(&place, "main").unwrap());
        assert_eq!(fs::read_dir(folder.path().join("new")).unwrap().count(), 0);
        // The leftover file of a killed run is reused.
        fs::write(folder.path().join("new/.main.db.partial"), "left over, and longer").unwrap();
        let draft = DraftFile::create_in_destination(&place, "main").unwrap();
        assert!(DraftFile::create_in_destination(&place, "main").is_err(), "another one writes it");
        draft.writer().unwrap().write_all(b"whole").unwrap();
        assert!(!path.exists());
        draft.persist(&path).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"whole");
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        drop(DraftFile::create_in_destination(&place, "main").unwrap());
        assert_eq!(fs::read(&path).unwrap(), b"whole", "one that came to nothing leaves it as it was");
    }
}
