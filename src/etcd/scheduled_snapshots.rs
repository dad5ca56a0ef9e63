//! Snapshots that a server takes of its own member, on a systemd timer. They continue, and can be restored, whatever
//! happens to the machine that runs Terraform.
//!
//! The script uses `etcdctl` on the server. It takes no snapshot of a member that may be behind the cluster or whose
//! data differs, keeps no incomplete one, never deletes the newest one, and leaves free space on the disk.

pub mod bucket;
pub mod copy_marks;

use sha2::{Digest as _, Sha256};

use super::layout::{Layout, PathError, ServerPath};
use super::snapshot::series::Series;
use super::snapshot::{REVOKED_KEY_PREFIX, name};
use super::version::Version;
use super::{binary_version, restore, textfile_metrics};
use crate::core::topology::ClusterName;
use crate::host::sandbox::{AllowedPrograms, Sandbox, WritablePaths};
use crate::host::unit_file_builder::{MANAGED_BY_TERRAFORM_HEADER, StartedWhen, Unit, unit_path};
use crate::host::{DISK_SYNC_FUNCTIONS, PRIVILEGE_FUNCTIONS, SERVICE_STATE_FUNCTION};
use bucket::Bucket;

/// How many mebibytes a snapshot must leave free on the disk.
const MIN_FREE_MIB_AFTER_SNAPSHOT: u32 = 512;
/// Directories whose files the provider deletes with the member, so that they can't hold snapshots.
const DIRS_DELETED_WITH_MEMBER: [&str; 5] =
    [textfile_metrics::METRICS_DIR, "/etc/etcd", "/usr/local/lib/etcd", "/opt/etcd-releases", "/var/lib/etcd-restore"];

/// The settings of a server's scheduled snapshots.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScheduledSnapshotSettings {
    /// Whether the user has not asked for these snapshots. They then take little room, and their service never fails.
    pub is_default: bool,
    /// When snapshots are taken, as a systemd calendar expression.
    pub calendar_expression: String,
    /// How many snapshots are kept on the server at most.
    pub keep: u32,
    pub series: Option<Series>,
    /// Whether the cluster began from a snapshot, and so may delete those of other series for room.
    pub is_restored: bool,
    /// The member's quota, which is how far its data may grow.
    pub quota_bytes: u64,
    pub directory: ServerPath,
    /// The path of the member's etcd binary; etcdctl is next to it.
    pub etcd_binary: ServerPath,
    pub version: Version,
    /// The URL at which the member listens for clients on the server itself.
    pub local_client_url: String,
    /// Whether `endpoint` requires a client certificate.
    pub uses_tls: bool,
    /// The bucket that snapshots are copied to, if any.
    pub bucket: Option<Bucket>,
    /// Whether the times of the snapshots are published as metrics in [`textfile_metrics::METRICS_DIR`].
    pub publishes_metrics: bool,
}

impl ScheduledSnapshotSettings {
    /// The series for a script, which is empty without one.
    fn series_variable(&self) -> String {
        self.series.map(|series| series.to_string()).unwrap_or_default()
    }

    /// The directories that the snapshot services write to.
    fn writable_dirs(&self) -> Vec<&str> {
        let metrics = self.publishes_metrics.then_some(textfile_metrics::METRICS_DIR);
        std::iter::once(self.directory.as_str()).chain(metrics).collect()
    }
}

/// How many of the default snapshots a server keeps.
pub const DEFAULT_DAYS_KEPT: u32 = 7;

/// Once a day. The hour comes from the names, so that a cluster's snapshots are spread over the day.
#[must_use]
pub fn default_schedule(cluster: &str, server: &str) -> String {
    format!("*-*-* {:02}:00", Sha256::digest(format!("{cluster}/{server}"))[0] % 24)
}

/// The default directory for a cluster's scheduled snapshots on a server.
#[must_use]
pub fn default_directory(cluster: &ClusterName) -> String {
    format!("/var/lib/etcd-snapshots/{cluster}")
}

/// Parses and validates the directory for scheduled snapshots.
///
/// # Errors
///
/// [`PathError`] if the service could not write there, if it is a system directory, or if it is moved or deleted with
/// the member.
pub fn validate_directory(layout: &Layout, text: &str) -> Result<ServerPath, PathError> {
    let path = ServerPath::parse(text)?;
    let path_error = |reason| PathError { path: text.to_owned(), reason };
    path.check_visible_to_services()?;
    if path.is_system_dir() {
        return Err(path_error("the system uses this directory; snapshots need a directory of their own"));
    }
    let directory = path.as_str();
    let data_dir = layout.data_dir();
    if path.is_within(data_dir.as_str()) || data_dir.is_within(directory) {
        return Err(path_error(
            "the data directory is renamed as a whole when the member leaves, but snapshots have to stay in place. Choose a directory next to the data \
             directory",
        ));
    }
    if DIRS_DELETED_WITH_MEMBER.iter().any(|dir| path.is_within(dir)) {
        return Err(path_error(
            "the files in this directory are deleted with the member, but snapshots have to be kept",
        ));
    }
    Ok(path)
}

/// The name of the snapshot timer. It can't collide with a member's unit, since no cluster's name has an `@`.
#[must_use]
pub fn timer_name(cluster: &ClusterName) -> String {
    format!("etcd-snapshot@{cluster}.timer")
}

/// The name of the service that takes a snapshot.
#[must_use]
pub fn service_name(cluster: &ClusterName) -> String {
    format!("etcd-snapshot@{cluster}.service")
}

#[must_use]
pub fn timer_file(cluster: &ClusterName) -> String {
    unit_path(&timer_name(cluster))
}

#[must_use]
pub fn service_file(cluster: &ClusterName) -> String {
    unit_path(&service_name(cluster))
}

/// The path of the script that takes a scheduled snapshot: `root`, 0755.
#[must_use]
pub fn script_file(layout: &Layout) -> String {
    format!("{}/scheduled-snapshot", layout.etc_dir())
}

#[must_use]
pub fn render_timer(cluster: &ClusterName, schedule: &str) -> String {
    Unit::timer(format!("Snapshots of the etcd cluster {cluster}, from this server's member"))
        .on_calendar(schedule)
        .comment("# A member that sends a snapshot has more to do than the others: they are not to do it all at once.")
        .random_delay("60")
        .accuracy("1")
        .comment("# One that was missed while the server was off is made up for.")
        .catch_up_missed_runs()
        .triggers_service(&service_name(cluster))
        .to_string()
}

/// The text of the service unit that takes a snapshot. It runs as root, since only root can read the operator's
/// certificate, but without any capabilities.
#[must_use]
pub fn render_service(layout: &Layout, settings: &ScheduledSnapshotSettings) -> String {
    let cluster = layout.cluster();
    let writable_dirs = settings.writable_dirs();
    let description = format!("Snapshot of the etcd cluster {cluster}, from this server's member");
    let mut unit = Unit::service(description, StartedWhen::Exited)
        .documentation("https://etcd.io/docs/")
        .after(&[&layout.unit_name()]);
    if settings.bucket.is_some() {
        unit = unit.wants(&[&bucket::copy_service_name(cluster)]);
    }
    unit.requires_mounts_for(&settings.directory)
        .without_start_limit()
        .exec_start(format!("/bin/sh {}", script_file(layout)))
        .start_timeout("1h")
        .syslog_identifier("etcd-snapshot")
        .low_priority()
        .unset_proxy_variables()
        .sandbox(&sandbox(&writable_dirs, Some(etcd_binaries_dir(settings))))
        .to_string()
}

/// The sandbox of the services that take and copy snapshots.
pub(crate) fn sandbox<'a>(writable_dirs: &'a [&'a str], tools_dir: Option<&'a str>) -> Sandbox<'a> {
    Sandbox {
        writable_paths: WritablePaths::Dirs(writable_dirs),
        allowed_programs: Some(AllowedPrograms {
            unit_file_comment: None,
            allows_system_programs: true,
            extra_program_or_dir: tools_dir,
            no_exec_dirs: writable_dirs,
        }),
        ..Sandbox::default()
    }
}

/// The directory of the member's etcd binaries.
fn etcd_binaries_dir(settings: &ScheduledSnapshotSettings) -> &str {
    settings.etcd_binary.as_str().rsplit_once('/').map_or("", |(dir, _)| dir)
}

#[must_use]
pub fn render_script(layout: &Layout, settings: &ScheduledSnapshotSettings) -> String {
    let tools_dir = etcd_binaries_dir(settings);
    let pki = if settings.uses_tls { layout.pki_dir().to_string() } else { String::new() };
    let mut prologue = String::new();
    let mut epilogue = String::new();
    if settings.bucket.is_some() {
        epilogue += bucket::RECORD_NEWEST_SNAPSHOT_SCRIPT;
    }
    if settings.publishes_metrics {
        prologue = format!("{}count_attempt server\n", textfile_metrics::SNAPSHOT_METRICS_SHELL_FUNCTIONS);
        if settings.bucket.is_some() {
            prologue += "count_attempt bucket\n";
        }
        epilogue += "publish_time server \"$(date +%s)\"\n";
    }
    let series = settings.series_variable();
    let restored = if settings.is_restored { "yes" } else { "no" };
    let is_default = if settings.is_default { "yes" } else { "no" };
    let revoked = layout.revoked_serials_file();
    let founded_empty = layout.empty_bootstrap_time_file();
    let (data, quota) = (layout.data_dir(), settings.quota_bytes);
    // A compressed or encrypted copy is made next to the snapshot.
    let is_sealed = |bucket: &Bucket| bucket.compresses || !bucket.age_recipients.is_empty();
    let copies = 1 + u8::from(settings.bucket.as_ref().is_some_and(is_sealed));
    format!(
        "#!/bin/sh
{MANAGED_BY_TERRAFORM_HEADER}
cluster={}
unit={}
directory={}
keep={}
is_default={is_default}
series={series}
restored={restored}
founded_empty={founded_empty}
data={data}
quota={quota}
copies={copies}
reserve={MIN_FREE_MIB_AFTER_SNAPSHOT}
endpoint={}
pki={pki}
revoked={revoked}
revoked_prefix={REVOKED_KEY_PREFIX}
tools={tools_dir}
reader={}
{DISK_SYNC_FUNCTIONS}{PRIVILEGE_FUNCTIONS}{SERVICE_STATE_FUNCTION}{}{}{prologue}{}{epilogue}",
        layout.cluster(),
        layout.unit_name(),
        settings.directory,
        settings.keep,
        settings.local_client_url,
        restore::restore_tool_name(&settings.version),
        binary_version::BINARY_VERSION_FUNCTIONS,
        name::SNAPSHOT_NAME_FUNCTIONS,
        include_str!("scheduled_snapshots/snapshot.sh")
    )
}

#[cfg(target_os = "linux")]
#[cfg(test)]
#[path = "scheduled_snapshots/tests.rs"]
mod tests;
