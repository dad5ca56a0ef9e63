//! Copies of a server's snapshots in an S3-compatible bucket. The server uploads them itself, with `curl`.
//!
//! Copying is a separate service, so a slow or dead store never delays the next snapshot.

use std::time::Duration;

use super::{MIN_FREE_MIB_AFTER_SNAPSHOT, ScheduledSnapshotSettings};
use crate::core::topology::ClusterName;
use crate::etcd::layout::Layout;
use crate::etcd::textfile_metrics;
use crate::host::sandbox::Sandbox;
use crate::host::unit_file_builder::{MANAGED_BY_TERRAFORM_HEADER, StartedWhen, Unit, unit_path};
use crate::host::{DISK_SYNC_FUNCTIONS, PRIVILEGE_FUNCTIONS, SERVICE_STATE_FUNCTION};

const MAX_SETTING_LEN: usize = 255;
const HTTPS_PORT: u16 = 443;

/// The shell functions that write and delete objects in the bucket.
pub const S3_FUNCTIONS: &str = concat!(include_str!("../snapshot/name.sh"), include_str!("bucket.sh"));
const COPY_SCRIPT: &str = include_str!("copy.sh");
/// Records, for the copy service, which snapshot is the newest. The names alone would mislead after the clock was
/// wrong.
pub(super) const RECORD_NEWEST_SNAPSHOT_SCRIPT: &str =
    "printf '%s\\n' \"${file##*/}\" >\"$draft\" && mv -T \"$draft\" \"$directory/.$cluster.newest\" || exit 1\n";

/// The bucket that a server copies its snapshots to, with the settings for the copies. The secret key is in a separate
/// file ([`secret_key_file`]).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bucket {
    /// The URL of the S3 store, such as `https://s3.eu-central-1.amazonaws.com`.
    pub endpoint: String,
    pub region: String,
    pub name: String,
    /// The directory (key prefix) in the bucket that this server writes to.
    pub directory: String,
    /// The S3 access key ID. Without one, the server uses its instance profile.
    pub access_key: Option<String>,
    /// The age public keys that copies are encrypted for.
    pub age_recipients: Vec<String>,
    /// Whether copies are compressed with gzip.
    pub compresses: bool,
    /// How long snapshots are kept in the bucket.
    pub max_age: Option<Duration>,
    /// How many snapshots are kept in the bucket; all of them if `None`.
    pub keep: Option<u32>,
    /// Whether the store's certificate is verified against [`ca_file`].
    pub has_custom_ca: bool,
}

/// A setting of a [`Bucket`] that a user writes, and that must be validated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BucketSettingKind {
    Endpoint,
    Region,
    BucketName,
    Directory,
    AccessKey,
}

impl BucketSettingKind {
    /// Validates the text of this setting. A valid one has only characters that are not special to a shell and need no
    /// encoding in a URL.
    ///
    /// # Errors
    ///
    /// The rule that the text breaks.
    pub fn check(self, text: &str) -> Result<(), &'static str> {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        let is_name =
            |text: &str| text.bytes().all(is_plain) && !["", ".", ".."].contains(&text) && !text.starts_with('-');
        let (is_valid, rule) = match self {
            Self::Endpoint => (
                text.strip_prefix("https://").is_some_and(is_valid_host_and_port),
                "the endpoint has to be https:// with a host name or an address, and optionally a port. It must not include the bucket's name or end in \
                 a slash",
            ),
            Self::Region | Self::BucketName => {
                (is_name(text), "it may contain only letters, digits, dots, hyphens and underscores")
            }
            Self::Directory => (
                text.split('/').all(is_name),
                "it may contain only letters, digits, dots, hyphens and underscores, and / between directories",
            ),
            Self::AccessKey => (
                !text.is_empty() && text.bytes().all(|byte| is_plain(byte) || b"/+=".contains(&byte)),
                "it may contain only letters, digits and . _ - / + =",
            ),
        };
        if is_valid && text.len() <= MAX_SETTING_LEN { Ok(()) } else { Err(rule) }
    }
}

fn is_valid_host_and_port(text: &str) -> bool {
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => (host, Some(port)),
        _ => (text, None),
    };
    let address = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    let is_name_byte = |byte: u8| byte.is_ascii_alphanumeric() || b".-".contains(&byte);
    let is_address = address.is_some_and(|address| address.parse::<std::net::Ipv6Addr>().is_ok());
    let is_name = !host.is_empty() && host.bytes().all(is_name_byte);
    // curl leaves the default port out of the header that is signed.
    let is_port = port.is_none_or(|port| port.parse::<u16>().is_ok_and(|port| port != 0 && port != HTTPS_PORT));
    (is_address || is_name) && is_port
}

/// The path of the S3 secret key on the server. Only root can read it.
#[must_use]
pub fn secret_key_file(layout: &Layout) -> String {
    format!("{}/s3-secret-key", layout.etc_dir())
}

/// The path of the CA certificates against which the S3 store's certificate is verified.
#[must_use]
pub fn ca_file(layout: &Layout) -> String {
    format!("{}/s3-ca.crt", layout.etc_dir())
}

/// The name of the service that copies snapshots to the bucket.
#[must_use]
pub fn copy_service_name(cluster: &ClusterName) -> String {
    format!("etcd-snapshot-copy@{cluster}.service")
}

#[must_use]
pub fn copy_service_file(cluster: &ClusterName) -> String {
    unit_path(&copy_service_name(cluster))
}

/// The path of the copy service's script: `root`, 0700.
#[must_use]
pub fn copy_script_file(layout: &Layout) -> String {
    format!("{}/s3-copy", layout.etc_dir())
}

/// The text of the copy service's unit. It runs as root, without any capabilities. Each request has a time limit, so
/// the service needs none.
#[must_use]
pub fn render_copy_service(layout: &Layout, settings: &ScheduledSnapshotSettings) -> String {
    let cluster = layout.cluster();
    let writable_dirs = settings.writable_dirs();
    let description = format!("Copy of the newest snapshot of the etcd cluster {cluster}, in a bucket");
    Unit::service(description, StartedWhen::Exited)
        .after(&[&super::service_name(cluster)])
        .requires_mounts_for(&settings.directory)
        .without_start_limit()
        .exec_start(format!("/bin/sh {}", copy_script_file(layout)))
        .syslog_identifier("etcd-snapshot-copy")
        .low_priority()
        .sandbox(&Sandbox { inaccessible_dir: Some(layout.pki_dir().as_str()), ..super::sandbox(&writable_dirs, None) })
        .to_string()
}

impl Bucket {
    /// The shell variables that [`S3_FUNCTIONS`] read, except the secret key and the CA.
    #[must_use]
    pub fn shell_variables(&self) -> [(&'static str, String); 9] {
        let number = |number: Option<u64>| number.map(|number| number.to_string()).unwrap_or_default();
        [
            ("s3_endpoint", self.endpoint.clone()),
            ("s3_region", self.region.clone()),
            ("s3_bucket", self.name.clone()),
            ("s3_folder", self.directory.clone()),
            ("s3_own_key", self.access_key.clone().unwrap_or_default()),
            ("s3_recipients", self.age_recipients.join(",")),
            ("s3_gzip", if self.compresses { "yes" } else { "" }.to_owned()),
            ("s3_keep", number(self.keep.map(u64::from))),
            ("s3_max_age", number(self.max_age.map(|age| age.as_secs()))),
        ]
    }

    #[must_use]
    pub fn render_copy_script(&self, layout: &Layout, settings: &ScheduledSnapshotSettings) -> String {
        let assignments = self.shell_variables().map(|(name, value)| format!("{name}={value}\n")).concat();
        let ca_path = self.has_custom_ca.then(|| ca_file(layout));
        let read_secret = self.access_key.as_ref().map(|_| format!("$(cat {})", secret_key_file(layout)));
        let publish_function = if settings.publishes_metrics {
            textfile_metrics::SNAPSHOT_METRICS_SHELL_FUNCTIONS
        } else {
            "publish_time() { :; }\n"
        };
        format!(
            "#!/bin/sh
{MANAGED_BY_TERRAFORM_HEADER}
cluster={}
taker={}
directory={}
series={}
reserve={MIN_FREE_MIB_AFTER_SNAPSHOT}
{assignments}s3_secret_key={}
s3_authority={}
{DISK_SYNC_FUNCTIONS}{PRIVILEGE_FUNCTIONS}{SERVICE_STATE_FUNCTION}{S3_FUNCTIONS}{publish_function}{COPY_SCRIPT}",
            layout.cluster(),
            super::service_name(layout.cluster()),
            settings.directory,
            settings.series_variable(),
            read_secret.unwrap_or_default(),
            ca_path.unwrap_or_default(),
        )
    }
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests;
