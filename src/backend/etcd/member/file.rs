//! The files that a member's server is to have.

use std::collections::BTreeMap;

use sha2::{Digest as _, Sha256};
use time::OffsetDateTime;

use super::drift_entry::{Drift, DriftKind};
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
        seen.file_checksums
            .get(&self.path)
            .is_some_and(|sum| *sum == sha256(&self.contents))
    }

    pub(super) fn drift_kind(&self, seen: &ObservedMemberServer) -> Option<DriftKind> {
        let kind = if seen.file_checksums.contains_key(&self.path) {
            DriftKind::Differs
        } else {
            DriftKind::Missing
        };
        (!self.is_up_to_date(seen)).then_some(kind)
    }

    /// Writes it, if it differs.
    pub(super) fn add_write_steps(&self, script: Script, layout: &Layout) -> Script {
        script.write_file(&FileSpec {
            path: self.path.clone(),
            mode: self.mode,
            owner: format!("root:{}", layout.user_name()),
            contents: self.contents.clone().into(),
        })
    }
}

/// The drift of those files that the server lacks, or has with other contents.
pub(super) fn detect_file_drift(files: &[DesiredFile], seen: &ObservedMemberServer) -> Drift {
    let mut found = Drift::default();
    for file in files {
        if let Some(kind) = file.drift_kind(seen) {
            found.insert(&file.path, kind);
        }
    }
    found
}

/// The certificate files of a member: those that are good stay, the others are issued.
#[derive(Default)]
pub(super) struct CertificateFiles {
    pub files: Vec<DesiredFile>,
    /// When each of them ends.
    pub expiry_by_kind: BTreeMap<&'static str, OffsetDateTime>,
    /// All of them in PEM, by file.
    pub leaf_pems: BTreeMap<String, String>,
    /// Whether an authority has ended that the member trusts alone, and another one takes its place.
    pub replaces_expired_ca: bool,
    /// The files of those that have ended.
    pub replacements_for_expired: Vec<DesiredFile>,
}

/// SHA-256 of a file's contents in hexadecimal.
fn sha256(contents: &[u8]) -> String {
    data_encoding::HEXLOWER.encode(&Sha256::digest(contents))
}
