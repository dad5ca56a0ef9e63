//! The file or the folder that a snapshot goes to.

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Place {
    File(String),
    /// Into this folder, each under a name of its own.
    Folder(String),
}

impl Place {
    /// The file or the folder.
    pub fn path(&self) -> &str {
        let (Self::File(path) | Self::Folder(path)) = self;
        path
    }
}
