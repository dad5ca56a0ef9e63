//! The checks that keep a program that can't run from stopping a member, for etcd and k3s alike.
//!
//! An upload or a download is first written to a hidden directory next to its place. That is on the same file system,
//! whatever the mount options of `/tmp` are, and the file already has its final name, which k3s prints with its
//! version. There it runs once, as `nobody`. Only a program that passes this [`trial`] is renamed into place.

pub(crate) mod file_kind;
pub(crate) mod refusals;
pub(crate) mod trial;
pub(crate) mod upload;
pub(crate) mod warnings;

#[cfg(test)]
mod tests;

/// A program that a member runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Program {
    Etcd,
    K3s,
}

impl Program {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Etcd => "etcd",
            Self::K3s => "k3s",
        }
    }

    /// The attribute that names the program's source.
    fn source_attribute(self) -> &'static str {
        match self {
            Self::Etcd => "binary",
            Self::K3s => "install",
        }
    }
}
