//! The role and the mode of each kind of file that a member has. Both the install and the repair use them.

use crate::core::membership::member::file_access::{FileKind, FileRole};

pub(super) const DIRECTORY: FileKind = FileKind::new(FileRole::Directory, 0o750);
pub(super) const CONFIGURATION: FileKind = FileKind::new(FileRole::Configuration, 0o640);
pub(super) const GUARD: FileKind = FileKind::new(FileRole::Configuration, 0o755);
/// Root's `etcdctl` trusts a CA too.
pub(super) const CA_CERTIFICATE: FileKind = FileKind::new(FileRole::Configuration, 0o640);
pub(super) const CERTIFICATE: FileKind = FileKind::new(FileRole::Certificate, 0o640);
pub(super) const MEMBER_KEY: FileKind = FileKind::new(FileRole::MemberKey, 0o640);
pub(super) const ROOT_SECRET: FileKind = FileKind::new(FileRole::RootSecret, 0o600);
pub(super) const PRIVATE_FILE: FileKind = FileKind::new(FileRole::RootFile, 0o600);
pub(super) const PUBLIC_FILE: FileKind = FileKind::new(FileRole::RootFile, 0o644);
pub(super) const PRIVATE_SCRIPT: FileKind = FileKind::new(FileRole::RootFile, 0o700);
pub(super) const PUBLIC_SCRIPT: FileKind = FileKind::new(FileRole::RootFile, 0o755);
pub(super) const METRICS: FileKind = FileKind::new(FileRole::Report, 0o644);
