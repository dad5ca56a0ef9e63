//! The file or the directory that a snapshot is saved to.

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SnapshotDestination {
    File(String),
    /// A directory in which each snapshot gets its own file name.
    Directory(String),
}

impl SnapshotDestination {
    /// The path of the file or the directory.
    pub fn path(&self) -> &str {
        let (Self::File(path) | Self::Directory(path)) = self;
        path
    }
}
