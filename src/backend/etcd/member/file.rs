//! The files that a member's server is to have.

use std::collections::BTreeMap;

use sha2::{Digest as _, Sha256};
use time::OffsetDateTime;

use super::difference::{Drift, Kind};
use super::observation::ObservedMemberServer;
use crate::etcd::layout::Layout;
use crate::host::{FileSpec, Script};

/// A file that is to be on the server, owned by root and readable by the member.
#[derive(Clone)]
pub(super) struct DesiredFile {
    pub path: String,
    pub mode: u32,
    pub contents: Vec<u8>,
}

impl DesiredFile {
    /// Whether the server has it with these contents.
    pub(super) fn is_up_to_date(&self, seen: &ObservedMemberServer) -> bool {
        seen.files
            .get(&self.path)
            .is_some_and(|sum| *sum == sha256(&self.contents))
    }

    pub(super) fn difference(&self, seen: &ObservedMemberServer) -> Option<Kind> {
        let kind = if seen.files.contains_key(&self.path) {
            Kind::Differs
        } else {
            Kind::Missing
        };
        (!self.is_up_to_date(seen)).then_some(kind)
    }

    /// Writes it, if it differs.
    pub(super) fn put(&self, script: Script, layout: &Layout) -> Script {
        script.write_file(&FileSpec {
            path: self.path.clone(),
            mode: self.mode,
            owner: format!("root:{}", layout.user_name()),
            contents: self.contents.clone().into(),
        })
    }
}

/// The drift of those files that the server lacks, or has with other contents.
pub(super) fn drift(files: &[DesiredFile], seen: &ObservedMemberServer) -> Drift {
    let mut found = Drift::default();
    for file in files {
        if let Some(kind) = file.difference(seen) {
            found.note(&file.path, kind);
        }
    }
    found
}

/// The certificate files of a member: those that are good stay, the others are issued.
#[derive(Default)]
pub(super) struct CertificateFiles {
    pub files: Vec<DesiredFile>,
    /// When each of them ends.
    pub expiry: BTreeMap<&'static str, OffsetDateTime>,
    /// All of them in PEM, by file.
    pub leaves: BTreeMap<String, String>,
    /// Whether an authority has ended that the member trusts alone, and another one takes its place.
    pub replaces_expired_ca: bool,
    /// The files of those that have ended.
    pub expired: Vec<DesiredFile>,
}

/// SHA-256 of a file's contents in hexadecimal.
fn sha256(contents: &[u8]) -> String {
    data_encoding::HEXLOWER.encode(&Sha256::digest(contents))
}
