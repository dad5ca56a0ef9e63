//! Judges the owners and modes of a service's files by their effect, so that an administrator's choice that works can
//! stay.
//!
//! Only an [`AccessFault`] is repaired, and only in a directory that is root's or is taken back first.

use std::collections::{BTreeMap, BTreeSet};

const ROOT: u32 = 0;
const READ: u32 = 0o4;
const WRITE: u32 = 0o2;
const SEARCH: u32 = 0o1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Permissions {
    pub uid: u32,
    pub gid: u32,
    /// With an ACL, the group's bits are the most that any of its entries grants.
    pub mode: u32,
}

impl Permissions {
    pub fn only_root_writes(self) -> bool {
        self.uid == ROOT && self.mode & 0o022 == 0
    }
}

/// Who needs a file, and who must not read or change it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileRole {
    /// A directory of this cluster alone, which the service passes through.
    Directory,
    /// The service reads it, and root acts on it.
    Configuration,
    Certificate,
    MemberKey,
    RootSecret,
    /// Root runs or trusts it.
    RootFile,
    /// Only other programs read it.
    Report,
}

impl FileRole {
    fn access_needed_by_service(self) -> u32 {
        match self {
            Self::Directory => SEARCH,
            Self::Configuration | Self::Certificate | Self::MemberKey => READ,
            Self::RootSecret | Self::RootFile | Self::Report => 0,
        }
    }

    fn is_secret(self) -> bool {
        matches!(self, Self::MemberKey | Self::RootSecret)
    }
}

/// A file's role, and the mode and group that the provider gives it. Its owner is root.
#[derive(Clone, Copy, Debug)]
pub struct FileKind {
    pub role: FileRole,
    pub mode: u32,
    has_root_group: bool,
}

impl FileKind {
    /// A kind of file that has the service's group.
    pub const fn new(role: FileRole, mode: u32) -> Self {
        Self { role, mode, has_root_group: false }
    }

    #[must_use]
    pub const fn with_root_group(self) -> Self {
        Self { has_root_group: true, ..self }
    }

    pub fn at(self, path: impl std::fmt::Display) -> ManagedFile {
        ManagedFile { path: path.to_string(), kind: self }
    }
}

/// A file or directory that the provider may have put on a server.
#[derive(Clone, Debug)]
pub struct ManagedFile {
    pub path: String,
    pub kind: FileKind,
}

impl ManagedFile {
    pub fn directory(&self) -> &str {
        self.path.rsplit_once('/').map_or("", |(directory, _)| directory)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::Display)]
pub enum AccessFault {
    #[strum(to_string = "etcd can't read it")]
    Unreadable,
    #[strum(to_string = "other users can read it")]
    Exposed,
    #[strum(to_string = "other users can change it")]
    Writable,
}

#[derive(Clone, Copy, Debug)]
pub struct ObservedFile {
    pub permissions: Permissions,
    pub has_acl: bool,
    /// Whether a read with the service's IDs was tried, and succeeded.
    pub passed_trial_read: bool,
}

impl From<Permissions> for ObservedFile {
    fn from(permissions: Permissions) -> Self {
        Self { permissions, has_acl: false, passed_trial_read: false }
    }
}

#[derive(Clone, Debug, Default)]
pub struct ObservedFiles {
    /// The managed files that exist, and their directories, without symbolic links.
    pub by_path: BTreeMap<String, ObservedFile>,
    /// The directories that another user controls, directly or through one above.
    pub foreign_directories: BTreeSet<String>,
}

/// What the modes leave open, and only the server can answer.
#[derive(Debug)]
pub struct OpenQuestions<'a> {
    pub paths_to_read: Vec<&'a str>,
    /// The directories that may be foreign, each with whether the service has to pass through it.
    pub directories: BTreeMap<&'a str, bool>,
}

#[derive(Clone, Debug)]
pub struct FileAccessFinding {
    pub path: String,
    pub faults: Vec<AccessFault>,
    /// `None` if there is no fault, or no safe repair.
    pub repair: Option<Permissions>,
    /// Whether it is a secret that a group or an ACL lets others read, and stays so.
    pub is_shared: bool,
}

/// The IDs of the service's user and group, and those with which it runs or would start.
#[derive(Clone, Debug)]
pub struct ServiceIds {
    pub uid: u32,
    pub gid: u32,
    pub process_uid: u32,
    pub process_gids: Vec<u32>,
}

impl ServiceIds {
    /// Whether the IDs have changed since the service started. It would lose access to files that get the new ones.
    pub fn process_is_outdated(&self) -> bool {
        self.process_uid != self.uid || !self.process_gids.contains(&self.gid)
    }

    /// What to ask the server before [`Self::judge`]. `None` in the usual case, which so costs no round trip.
    pub fn open_questions<'a>(&self, files: &'a [ManagedFile], observed: &ObservedFiles) -> Option<OpenQuestions<'a>> {
        let mut questions = OpenQuestions { paths_to_read: Vec::new(), directories: BTreeMap::new() };
        let mut is_in_doubt = false;
        for file in files {
            let Some(current) = observed.by_path.get(&file.path) else { continue };
            let faults = self.faults(file.kind.role, *current);
            let directory = observed.by_path.get(file.directory());
            is_in_doubt |= !faults.is_empty() || directory.is_some_and(|found| !found.permissions.only_root_writes());
            if faults.contains(&AccessFault::Unreadable) {
                questions.paths_to_read.push(&file.path);
            }
            let is_own_directory = directory.is_some() && files.iter().any(|other| other.path == file.directory());
            if !is_own_directory {
                *questions.directories.entry(file.directory()).or_default() |=
                    file.kind.role.access_needed_by_service() != 0;
            }
        }
        is_in_doubt.then_some(questions)
    }

    /// Judges those of `files` that exist. Each has to come after its directory, which is also the order of repairs.
    pub fn judge(&self, files: &[ManagedFile], observed: &ObservedFiles) -> Vec<FileAccessFinding> {
        let mut foreign: BTreeSet<&str> = observed.foreign_directories.iter().map(String::as_str).collect();
        let mut taken_back = BTreeSet::new();
        let mut findings = Vec::new();
        for file in files {
            let Some(&current) = observed.by_path.get(&file.path) else { continue };
            let mut faults = self.faults(file.kind.role, current);
            if faults.is_empty() && current.permissions.uid != ROOT && taken_back.contains(file.directory()) {
                faults.push(AccessFault::Writable);
            }
            let is_out_of_reach = foreign.contains(file.directory());
            let repair = self.repair(file.kind, current.permissions).filter(|_| !faults.is_empty() && !is_out_of_reach);
            if is_out_of_reach || faults.contains(&AccessFault::Writable) {
                let paths = if repair.is_some() { &mut taken_back } else { &mut foreign };
                paths.insert(file.path.as_str());
            }
            let is_shared = faults.is_empty() && self.is_shared(file.kind.role, current);
            findings.push(FileAccessFinding { path: file.path.clone(), faults, repair, is_shared });
        }
        findings
    }

    fn faults(&self, role: FileRole, file: ObservedFile) -> Vec<AccessFault> {
        let Permissions { uid, gid, mode } = file.permissions;
        let granted = if uid == self.process_uid {
            mode >> 6
        } else if self.process_gids.contains(&gid) {
            mode >> 3
        } else {
            mode
        };
        // An owner can give itself any access.
        let strangers = if [ROOT, self.uid, self.process_uid].contains(&uid) { mode } else { 0o7 };
        let is_writable = match role {
            FileRole::Report => false,
            FileRole::Certificate | FileRole::MemberKey => (strangers | self.shared_access(role, file)) & WRITE != 0,
            _ => !file.permissions.only_root_writes(),
        };
        [
            (role.access_needed_by_service() & !granted != 0 && !file.passed_trial_read)
                .then_some(AccessFault::Unreadable),
            (role.is_secret() && strangers & READ != 0).then_some(AccessFault::Exposed),
            is_writable.then_some(AccessFault::Writable),
        ]
        .into_iter()
        .flatten()
        .collect()
    }

    fn is_shared(&self, role: FileRole, file: ObservedFile) -> bool {
        role.is_secret() && self.shared_access(role, file) & READ != 0
    }

    /// The access that the file's group or ACL may give to users who don't need it.
    fn shared_access(&self, role: FileRole, file: ObservedFile) -> u32 {
        let Permissions { gid, mode, .. } = file.permissions;
        let is_service_group = gid == self.gid || (self.process_is_outdated() && self.process_gids.contains(&gid));
        let is_expected_group = gid == ROOT || (is_service_group && role.access_needed_by_service() != 0);
        if is_expected_group && !file.has_acl { 0 } else { mode >> 3 }
    }

    /// The provider's own permissions. `None` if it takes a new owner to end the faults while the process is outdated.
    fn repair(&self, kind: FileKind, current: Permissions) -> Option<Permissions> {
        let repaired = match self.process_is_outdated() {
            true => Permissions { mode: kind.mode, ..current },
            false => Permissions { uid: ROOT, gid: if kind.has_root_group { ROOT } else { self.gid }, mode: kind.mode },
        };
        (repaired != current && self.faults(kind.role, repaired.into()).is_empty()).then_some(repaired)
    }
}

#[cfg(test)]
mod tests;
