//! What earlier builds of the provider stored, from the archives in `tests/fixtures`.

use std::ops::Deref;
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

const ARCHIVES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../fixtures");
const ENDING: &str = ".tar.gz";

/// An unpacked fixture. Its directory is deleted with this value.
pub struct Fixture(TempDir);

impl Fixture {
    /// # Panics
    /// If there is no fixture of that name.
    #[must_use]
    pub fn unpack(name: &str) -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let archive = format!("{ARCHIVES}/{name}{ENDING}");
        let status = Command::new("tar").args(["-xzf", &archive]).current_dir(&dir).status();
        assert!(status.expect("tar runs").success(), "{archive} could not be unpacked");
        Self(dir)
    }

    /// The names of all fixtures.
    ///
    /// # Panics
    /// If their directory can't be read.
    #[must_use]
    pub fn names() -> Vec<String> {
        let entries = std::fs::read_dir(ARCHIVES).expect("the fixtures' directory").flatten();
        entries.filter_map(|entry| Some(entry.file_name().to_str()?.strip_suffix(ENDING)?.to_owned())).collect()
    }
}

impl Deref for Fixture {
    type Target = Path;
    fn deref(&self) -> &Path {
        self.0.path()
    }
}
