//! The paths and names of a member's files on its server.

use std::fmt;
use std::path::{Path, PathBuf};

use data_encoding::HEXLOWER;
use sha2::{Digest, Sha256};

use super::config::{ClientTlsFiles, PeerTlsFiles};
use super::version::Version;
use crate::core::topology::ClusterName;
use crate::host::unit_file_builder::unit_path;

/// The longest name that a Linux user may have.
const MAX_USER_NAME_LEN: usize = 32;

/// An absolute path on a server, made of letters, digits and `. _ - + @ /` only: it means the same in a shell, in a
/// systemd unit and in YAML, without any quoting.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ServerPath(String);

/// The name of a cluster's service unit, `etcd-<cluster>.service`.
#[must_use]
pub fn unit_name(cluster: &ClusterName) -> String {
    format!("etcd-{cluster}.service")
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{path:?} can't be used: {reason}")]
pub struct PathError {
    pub path: String,
    pub reason: &'static str,
}

impl ServerPath {
    /// Parses and validates a path; a trailing slash is removed.
    ///
    /// # Errors
    ///
    /// [`PathError`] if it isn't absolute, has `.` or `..` in it, or has characters that are special to a shell or to
    /// systemd.
    pub fn parse(text: &str) -> Result<Self, PathError> {
        let path_error = |reason| PathError { path: text.to_owned(), reason };
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._-+@/".contains(c);
        if !text.starts_with('/') {
            return Err(path_error("it isn't absolute"));
        }
        if !text.chars().all(is_allowed) {
            return Err(path_error("only letters, digits and . _ - + @ / are allowed"));
        }
        let path = text.trim_end_matches('/');
        if path.is_empty() {
            return Err(path_error("it is the root directory"));
        }
        if path.split('/').skip(1).any(|part| matches!(part, "" | "." | "..")) {
            return Err(path_error("one of its components is empty, . or .."));
        }
        Ok(Self(path.to_owned()))
    }

    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// A path below this one. `name` is not validated, so it must never come from the user.
    pub(super) fn join(&self, name: &str) -> Self {
        Self(format!("{}/{name}", self.0))
    }

    /// Whether this path is the given directory, or inside it.
    pub(super) fn is_within(&self, dir: &str) -> bool {
        Path::new(&self.0).starts_with(dir)
    }

    /// Whether this path is a directory of the system as a whole, such as `/var/lib`.
    pub(super) fn is_system_dir(&self) -> bool {
        SYSTEM_DIRS.contains(&self.as_str())
    }

    /// Returns an error if the sandbox of the provider's services hides this path, or the path does not survive a
    /// reboot.
    pub(super) fn check_visible_to_services(&self) -> Result<(), PathError> {
        check_not_hidden_by_sandbox(self)
    }
}

impl fmt::Display for ServerPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl AsRef<Path> for ServerPath {
    fn as_ref(&self) -> &Path {
        Path::new(&self.0)
    }
}

impl From<&ServerPath> for PathBuf {
    fn from(path: &ServerPath) -> Self {
        Self::from(&path.0)
    }
}

/// Directories that the service unit hides from the member, or that don't survive a reboot.
const HIDDEN_OR_VOLATILE_DIRS: &[&str] =
    &["/home", "/root", "/tmp", "/var/tmp", "/run", "/var/run", "/dev", "/proc", "/sys"];
/// The directory that contains `path` and that the service unit hides, if there is one. The service can't run a binary
/// from there.
#[must_use]
pub fn ancestor_hidden_by_sandbox(path: &str) -> Option<&'static str> {
    let hidden_dirs = ["/home", "/root", "/run/user", "/tmp", "/var/tmp", "/dev"];
    hidden_dirs.into_iter().find(|dir| {
        let suffix = path.strip_prefix(dir);
        suffix.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    })
}

/// Directories of the system as a whole. They can't be a data directory, which is given to etcd's user.
const SYSTEM_DIRS: &[&str] = &[
    "/bin",
    "/boot",
    "/etc",
    "/lib",
    "/lib64",
    "/media",
    "/mnt",
    "/opt",
    "/sbin",
    "/srv",
    "/usr",
    "/usr/local",
    "/var",
    "/var/lib",
    "/var/log",
    "/var/lib/etcd",
];

/// The data directory that packages and other installers of etcd treat as their own.
pub const OS_PACKAGE_DATA_DIR: &str = "/var/lib/etcd";

/// A data directory for the cluster that is outside the directories of other etcd installations.
#[must_use]
pub fn data_dir_apart_from_other_installs(cluster: &str) -> String {
    format!("/var/lib/etcd-members/{cluster}")
}

/// The default data directory of a cluster whose servers have data or a disk there.
#[must_use]
pub fn data_dir_in_package_dir(cluster: &str) -> String {
    format!("{OS_PACKAGE_DATA_DIR}/{cluster}")
}

/// The other default data directory, if `data_dir` is one of the two.
#[must_use]
pub fn other_default_data_dir(cluster: &str, data_dir: &str) -> Option<String> {
    let [apart, inside] = [data_dir_apart_from_other_installs(cluster), data_dir_in_package_dir(cluster)];
    [(&apart, &inside), (&inside, &apart)].into_iter().find(|(one, _)| *one == data_dir).map(|(_, other)| other.clone())
}

/// Chooses a cluster's default data directory from the directories that its servers have, or are prepared for.
pub fn choose_default_data_dir<'a>(cluster: &str, mut of_servers: impl Iterator<Item = &'a str>) -> String {
    let inside = data_dir_in_package_dir(cluster);
    if of_servers.any(|dir| dir == inside) { inside } else { data_dir_apart_from_other_installs(cluster) }
}

/// Parses a data directory that the user chose.
///
/// # Errors
/// [`PathError`] if the service can't use the directory, or shares it with others.
pub fn parse_data_dir(text: &str) -> Result<ServerPath, PathError> {
    let path = ServerPath::parse(text)?;
    check_not_hidden_by_sandbox(&path)?;
    if path.is_system_dir() {
        return Err(PathError {
            path: text.to_owned(),
            reason: "the system uses this directory; etcd needs a directory of its own",
        });
    }
    Ok(path)
}

/// The paths of one cluster's member on a server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Layout {
    cluster: ClusterName,
    etc_dir: ServerPath,
    run_dir: ServerPath,
    data_dir: ServerPath,
}

impl Layout {
    /// The layout of a cluster's member; without `data_dir`, with that of a new cluster.
    ///
    /// # Errors
    /// [`PathError`] if the path is not usable as a data directory.
    pub fn new(cluster: &ClusterName, data_dir: Option<&str>) -> Result<Self, PathError> {
        let data_dir = match data_dir {
            None => ServerPath(data_dir_apart_from_other_installs(cluster.as_str())),
            Some(text) => parse_data_dir(text)?,
        };
        Ok(Self {
            cluster: cluster.clone(),
            etc_dir: ServerPath(format!("/etc/etcd/{cluster}")),
            run_dir: ServerPath(format!("/run/etcd-{cluster}")),
            data_dir,
        })
    }

    #[must_use]
    pub fn cluster(&self) -> &ClusterName {
        &self.cluster
    }

    /// The service unit's name, `etcd-<cluster>.service`.
    #[must_use]
    pub fn unit_name(&self) -> String {
        unit_name(&self.cluster)
    }

    #[must_use]
    pub fn unit_file(&self) -> ServerPath {
        ServerPath(unit_path(&self.unit_name()))
    }

    /// The name of the member's system user and group: `etcd-<cluster>`. If that is too long, it is truncated and ends
    /// in a short hash, so that different clusters keep different names.
    #[must_use]
    pub fn system_user_name(&self) -> String {
        let name = format!("etcd-{}", self.cluster);
        if name.len() <= MAX_USER_NAME_LEN {
            return name;
        }
        let hash = HEXLOWER.encode(&Sha256::digest(name.as_bytes())[..4]);
        format!("{}-{hash}", &name[..MAX_USER_NAME_LEN - hash.len() - 1])
    }

    /// The directory with all of the member's configuration: `root:<group>`, 0750.
    #[must_use]
    pub fn etc_dir(&self) -> &ServerPath {
        &self.etc_dir
    }

    /// The data directory: `<user>:<group>`, 0700.
    #[must_use]
    pub fn data_dir(&self) -> &ServerPath {
        &self.data_dir
    }

    /// The runtime directory that systemd creates at each start.
    #[must_use]
    pub fn run_dir(&self) -> &ServerPath {
        &self.run_dir
    }

    /// The member's regular configuration file, with this server's view of the initial cluster and the state
    /// `existing`. `root:<group>`, 0640.
    #[must_use]
    pub fn config_file(&self) -> ServerPath {
        self.etc_dir.join("etcd.yaml")
    }

    /// The configuration for an initial member's first start: peers by name, and the state `new`. `root:<group>`, 0640.
    #[must_use]
    pub fn bootstrap_config_file(&self) -> ServerPath {
        self.etc_dir.join("founding.yaml")
    }

    /// The file that records when the cluster was bootstrapped without data, in RFC 3339. Older snapshots without a
    /// series belong to an earlier cluster. `root:<group>`, 0644.
    #[must_use]
    pub fn empty_bootstrap_time_file(&self) -> ServerPath {
        self.etc_dir.join("founded-empty")
    }

    /// The file with the cluster's `snapshot_series`, for an import. `root:<group>`, 0644.
    #[must_use]
    pub fn snapshot_series_file(&self) -> ServerPath {
        self.etc_dir.join("snapshot-series")
    }

    /// The file with the leases of a restored snapshot that are still to be revoked. `root:root`, 0600.
    #[must_use]
    pub fn restored_leases_file(&self) -> ServerPath {
        self.etc_dir.join("restored-leases")
    }

    /// The configuration for a joining member's first start: the current members, and the state `existing`.
    /// `root:<group>`, 0640.
    #[must_use]
    pub fn join_config_file(&self) -> ServerPath {
        self.etc_dir.join("joining.yaml")
    }

    /// Whether this path is one of the member's certificates or keys, or its revocation list.
    #[must_use]
    pub fn is_pki_file(&self, path: &str) -> bool {
        path == self.crl_file().as_str() || path.starts_with(&format!("{}/", self.pki_dir()))
    }

    /// The new configuration that etcd checks before the member is stopped ([`super::config::dry_run`]). The check
    /// removes the file.
    #[must_use]
    pub fn dry_run_config_file(&self) -> ServerPath {
        self.etc_dir.join("asked.yaml")
    }

    /// The marker file that records that the member here was part of a quorum. It holds the cluster's token, and
    /// outlives the data. `root`, 0600.
    #[must_use]
    pub fn had_quorum_marker_file(&self) -> ServerPath {
        self.etc_dir.join("founded")
    }

    /// The file whose presence allows one start without data, to join the cluster. `root`, 0600; the provider defines
    /// its content.
    #[must_use]
    pub fn join_permit_file(&self) -> ServerPath {
        self.etc_dir.join("joining-permit")
    }

    /// The configuration for a single start, such as one that writes a raft snapshot; that start removes the file.
    /// `root:etcd`, 0640.
    #[must_use]
    pub fn config_file_for_one_start(&self) -> ServerPath {
        self.etc_dir.join("snapshot.yaml")
    }

    /// The marker file that records that the running member has not been restarted since its files changed. `root`,
    /// 0600.
    #[must_use]
    pub fn restart_pending_marker(&self) -> ServerPath {
        self.etc_dir.join("restart-pending")
    }

    /// The marker file that records that the member is being adopted from its foreign service. `root`, 0600.
    #[must_use]
    pub fn adoption_in_progress_marker_file(&self) -> ServerPath {
        self.etc_dir.join("adopting")
    }

    /// The file that records which service ran the member before this provider, and where its data was, for a user who
    /// wants to revert the adoption. `root`, 0600.
    #[must_use]
    pub fn pre_adoption_service_record_file(&self) -> ServerPath {
        self.etc_dir.join("adopted-from")
    }

    /// The guard script ([`super::service_unit::render_start_guard_script`]): `root`, 0755.
    #[must_use]
    pub fn start_guard_script_file(&self) -> ServerPath {
        self.etc_dir.join("guard")
    }

    /// The directory of certificates: `root:<group>`, 0750; certificates and keys in it 0640.
    #[must_use]
    pub fn pki_dir(&self) -> ServerPath {
        self.etc_dir.join("pki")
    }

    /// The serial numbers that deletes have revoked, each with its expiry. `root`, 0600.
    #[must_use]
    pub fn revoked_serials_file(&self) -> ServerPath {
        self.etc_dir.join("revoked")
    }

    /// The numbers in `tls.revoked` and `tls.unrevoked`, for deletes, whose copy of the cluster may be old. `root`, 0600.
    #[must_use]
    pub fn revocation_settings_file(&self) -> ServerPath {
        self.etc_dir.join("revocation-settings")
    }

    /// The path of the member's certificate revocation list.
    #[must_use]
    pub fn crl_file(&self) -> ServerPath {
        self.pki_dir().join("revoked.crl")
    }

    /// The client CA together with `tls.extra_client_cas`. Only etcd reads it: every other reader needs the cluster's own
    /// CA alone.
    #[must_use]
    pub fn all_client_cas_file(&self) -> ServerPath {
        self.pki_dir().join("all-client-cas.crt")
    }

    #[must_use]
    pub fn peer_tls_files(&self) -> PeerTlsFiles {
        let pki = |name: &str| PathBuf::from(&self.pki_dir().join(name));
        PeerTlsFiles {
            cert_file: pki("peer.crt"),
            key_file: pki("peer.key"),
            outgoing_cert_file: pki("peer-client.crt"),
            outgoing_key_file: pki("peer-client.key"),
            trusted_ca_file: pki("peer-ca.crt"),
        }
    }

    /// The paths of the certificates that clients see.
    #[must_use]
    pub fn client_tls_files(&self) -> ClientTlsFiles {
        let pki = |name: &str| PathBuf::from(&self.pki_dir().join(name));
        ClientTlsFiles {
            cert_file: pki("server.crt"),
            key_file: pki("server.key"),
            trusted_ca_file: pki("client-ca.crt"),
        }
    }

    /// A copy of this layout with all its paths below `root`.
    #[cfg(all(test, target_os = "linux"))]
    pub(super) fn with_paths_under_root(&self, root: &Path) -> Self {
        let below = |path: &ServerPath| ServerPath(format!("{}{path}", root.display()));
        Self {
            cluster: self.cluster.clone(),
            etc_dir: below(&self.etc_dir),
            run_dir: below(&self.run_dir),
            data_dir: below(&self.data_dir),
        }
    }
}

/// The directory for the binaries of an etcd version. Several clusters may share them.
#[must_use]
pub fn binaries_dir(version: &Version) -> ServerPath {
    ServerPath(format!("/usr/local/lib/etcd/{version}"))
}

/// The directory for the binaries of an etcd version on a server whose `/usr/local/lib` is read-only, inaccessible, or
/// mounted with `noexec`.
#[must_use]
pub fn fallback_binaries_dir(version: &Version) -> ServerPath {
    ServerPath(format!("/opt/etcd-releases/{version}"))
}

fn check_not_hidden_by_sandbox(path: &ServerPath) -> Result<(), PathError> {
    if HIDDEN_OR_VOLATILE_DIRS.iter().any(|dir| path.is_within(dir)) {
        return Err(PathError {
            path: path.to_string(),
            reason: "the member's sandbox hides home directories and temporary directories",
        });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster_name(name: &str) -> ClusterName {
        ClusterName::parse(name).unwrap()
    }

    #[test]
    fn user_names_fit_and_stay_distinct() {
        let user = |name: &str| Layout::new(&cluster_name(name), None).unwrap().system_user_name();
        assert_eq!(user("main"), "etcd-main");
        let a = user(&format!("{}a", "x".repeat(40)));
        let b = user(&format!("{}b", "x".repeat(40)));
        assert_eq!((a.len(), b.len()), (32, 32));
        assert_ne!(a, b);
        assert_eq!(user(&"x".repeat(27)).len(), 32);
    }

    #[test]
    fn only_paths_that_need_no_quoting_are_accepted() {
        assert_eq!(ServerPath::parse("/data/etcd/").unwrap().as_str(), "/data/etcd");
        for bad in ["", "x", "/", "//", "/a//b", "/a/../b", "/a/.", "/a b", "/a$b", "/a'b", "/a%b", "/a\nb", "/ä"] {
            assert!(ServerPath::parse(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn system_and_hidden_directories_are_no_data_directory() {
        let main = cluster_name("main");
        assert!(Layout::new(&main, Some("/data")).is_ok());
        assert!(Layout::new(&main, Some("/mnt/disk1/etcd")).is_ok());
        for bad in ["/etc", "/var/lib/", "/home/admin/etcd", "/tmp/etcd", "/run/etcd", "/root"] {
            assert!(Layout::new(&main, Some(bad)).is_err(), "{bad}");
        }
        let why = Layout::new(&main, Some("/home/admin/etcd")).unwrap_err().to_string();
        assert!(why.contains("hides home directories"), "{why}");
    }

    #[test]
    fn paths_hidden_from_the_service_are_named() {
        assert_eq!(ancestor_hidden_by_sandbox("/root/bin/etcd"), Some("/root"));
        assert_eq!(ancestor_hidden_by_sandbox("/home"), Some("/home"));
        assert_eq!(ancestor_hidden_by_sandbox("/run/current-system/sw/bin/etcd"), None);
        assert_eq!(ancestor_hidden_by_sandbox("/rooted/etcd"), None);
    }
}
