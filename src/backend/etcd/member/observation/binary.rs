//! A member's binary on disk, and the one that its process runs.

use crate::etcd::release::Sha256Sum;
use crate::host::ScriptOutput;

#[derive(Clone, Debug)]
pub(crate) struct ObservedBinary {
    /// The path of the etcd binary, with symlinks resolved.
    pub path: Option<String>,
    /// The path without symbolic links, by which the kernel names a process's executable.
    pub target: Option<String>,
    /// The version that the binary reports. Empty if the file exists and is not etcd.
    pub version: Option<String>,
    /// The SHA-256 of the binary.
    pub checksum: Option<String>,
    /// The path, owner and mode of the binary or a parent directory, if a user other than root can modify it.
    pub writable_by_non_root: Option<String>,
    /// Whether the binary is a script.
    pub is_script: bool,
    /// Whether the provider installs binaries in its fallback directory on this server.
    pub uses_fallback_dir: bool,
    /// Whether the binary has no `etcdctl` next to it.
    pub lacks_etcdctl: bool,
    /// The file that the running process was started from.
    pub running_path: Option<String>,
    /// Whether the file that the running process was started from has been replaced since.
    pub was_replaced: bool,
    /// The SHA-256 of the running process's executable, if it was started from the binary's path.
    pub running_checksum: Option<String>,
    /// The version that the running member reports. It is queried only if its executable was replaced.
    pub running_version: Option<String>,
    /// The version of etcd that a stopped member ran last.
    pub last_run_version: Option<String>,
}

impl ObservedBinary {
    pub(super) fn from_output(output: &ScriptOutput) -> Self {
        let text = |key: &str| output.value(key).map(str::to_owned);
        let checksum = |key: &str| Some(Sha256Sum::parse(output.value(key)?).ok()?.as_str().to_owned());
        let mut binary = Self {
            path: text("binary-path"),
            target: text("binary-target"),
            version: text("binary"),
            checksum: checksum("binary-sum"),
            writable_by_non_root: text("binary-loose").filter(|path| !path.is_empty()),
            is_script: output.value("binary-script").is_some(),
            uses_fallback_dir: output.value("binary-other-place").is_some(),
            lacks_etcdctl: output.value("lacks-etcdctl").is_some(),
            running_path: text("executable"),
            was_replaced: output.value("replaced").is_some(),
            running_checksum: checksum("running-sum"),
            running_version: None,
            last_run_version: text("last").filter(|version| !version.is_empty()),
        };
        // A process from another path is detected by that path, and may be about to become etcd.
        if binary.path.as_deref().is_none_or(|path| binary.running_path_other_than(path).is_some()) {
            binary.running_checksum = None;
        }
        binary
    }

    /// Fills in what this observation skipped from an earlier one.
    pub(crate) fn completed_from(self, earlier: &Self) -> Self {
        Self {
            lacks_etcdctl: self.lacks_etcdctl || (self.path.is_none() && earlier.lacks_etcdctl),
            path: self.path.or_else(|| earlier.path.clone()),
            target: self.target.or_else(|| earlier.target.clone()),
            version: self.version.or_else(|| earlier.version.clone()),
            checksum: self.checksum.or_else(|| earlier.checksum.clone()),
            uses_fallback_dir: self.uses_fallback_dir || earlier.uses_fallback_dir,
            writable_by_non_root: self.writable_by_non_root.or_else(|| earlier.writable_by_non_root.clone()),
            ..self
        }
    }

    /// Returns the path that the process was started from, if it is not `desired`. A file that was replaced since the
    /// start still counts as the same path.
    pub(crate) fn running_path_other_than(&self, desired: &str) -> Option<&str> {
        let started_from = self.running_path.as_deref()?.trim_end_matches(" (deleted)");
        let is_linked = self.path.as_deref() == Some(desired) && self.target.as_deref() == Some(started_from);
        (started_from != desired && !is_linked).then_some(started_from)
    }
}
