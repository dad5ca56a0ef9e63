//! The file or the folder that a snapshot goes to.

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SnapshotDestination {
    File(String),
    /// Into this folder, each under a name of its own.
    Directory(String),
}

impl SnapshotDestination {
    /// The file or the folder.
    pub fn path(&self) -> &str {
        let (Self::File(path) | Self::Directory(path)) = self;
        path
    }
}
