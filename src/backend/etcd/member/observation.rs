//! The observed state of a member on its server, as `observe.sh` reports it.

use std::collections::BTreeMap;

use super::drift_entry::DriftKind;
use crate::core::membership::member::{ClusterAndMemberId, DataDirState, MemberServiceState, is_damaged_token};
use crate::core::membership::object_id::TerraformObjectId;
use crate::etcd::other_installation::{OtherInstallation, UnfinishedAdoption};
use crate::etcd::reconnect::ObservedReconnect;
use crate::etcd::release::Sha256Sum;
use crate::etcd::restore::RestoreInstructions;
use crate::etcd::version::Version;
use crate::etcd::{restore, wal, yaml};
use crate::fleet::members::certificates;
use crate::fleet::members::etcd_client::BorrowedCertificate;
use crate::fleet::members::removal_outcome::was_left_running;
use crate::fleet::servers::{mounts, ports};
use crate::host::{Output, ServiceState, missing_mount, remote_text, tmpfiles};

/// The age in seconds up to which a process counts as recently started. After several restarts, such a process may
/// still exit again.
const RECENT_START_SECS: f64 = 60.0;

/// The observed state of a member's files, data, binary and service on its server.
#[derive(Clone, Debug)]
pub(crate) struct ObservedMemberServer {
    pub bootstrap_permit_token: Option<String>,
    /// The peer URLs that the bootstrap permit was issued for, in the form of `initial-cluster`.
    pub permit_initial_cluster: Option<String>,
    /// The instructions to restore a snapshot, if the member is to bootstrap from one.
    pub restore_instructions: Option<RestoreInstructions>,
    /// The token of the cluster for which the member's data was restored from a snapshot.
    pub restored_for_token: Option<String>,
    /// The cluster token in the server's token file.
    pub cluster_token: Option<String>,
    /// Whether the token file has a complete line, so that it is not truncated.
    pub token_line_is_complete: bool,
    /// The cluster ID and member ID in the member's data, if [`Self::member_id_in_data`] was read.
    pub ids_in_data: Option<ClusterAndMemberId>,
    /// A mount point for the member's data at which nothing is mounted.
    pub unmounted_mount_point: Option<String>,
    /// A mount point inside the data of a member that does not run.
    pub nested_mount_point: Option<String>,
    /// The Terraform object that owns the member.
    pub owning_object: Option<TerraformObjectId>,
    pub data: DataDirState,
    pub service: MemberServiceState,
    /// Whether the member's process keeps exiting and being restarted.
    pub is_crash_looping: bool,
    /// Whether the member's process was started less than a minute ago.
    pub started_recently: bool,
    /// The member's current process, with the number of its restarts by systemd.
    pub process: Option<ServiceProcess>,
    /// Whether an interrupted run has written files that the member still has to be restarted for.
    pub restart_pending: bool,
    /// The server's `net.ipv4.tcp_retries2`, if an apply has set it.
    pub tcp_retries2: Option<i64>,
    pub scheduled_snapshots: ObservedSnapshotSchedule,
    /// Whether the member's adoption from its foreign service has begun and is not finished.
    pub adoption_is_unfinished: bool,
    pub handover: UnfinishedAdoption,
    /// Whether a member on this server was adopted, this one or an earlier one.
    pub was_adopted: bool,
    pub other_installation: OtherInstallation,
    /// The state of the service that the member is adopted from, if the server has a service of that name.
    pub foreign_service: Option<ForeignService>,
    /// Whether the member's delete stopped it and kept its data in place, because no other member of its cluster was
    /// left.
    pub is_stopped_with_data: bool,
    /// Whether the member's delete left it running, since its cluster may stay.
    pub was_left_running_by_delete: bool,
    /// The data directory that the installed files name, if it is not the desired one and has member data.
    pub other_data_dir: Option<String>,
    /// Whether the service starts at boot.
    pub service_is_enabled: bool,
    /// Whether the wrapper `etcdctl-<cluster>` is missing from root's path, although a directory on it could hold it.
    pub lacks_etcdctl_wrapper: bool,
    pub leader_timer_drift: Option<DriftKind>,
    /// Whether the binary has no `etcdctl` next to it.
    pub lacks_etcdctl: bool,
    pub reconnect_service: ObservedReconnect,
    /// The file that the running process was started from.
    pub process_executable: Option<String>,
    /// Whether the file that the running process was started from has been replaced since.
    pub executable_was_replaced: bool,
    /// The version that the running member reports. It is queried only if its executable was replaced.
    pub running_version: Option<String>,
    /// The version of etcd that a stopped member ran last.
    pub last_run_version: Option<String>,
    /// The member ID in the member's data. For a running member, it is read only with
    /// [`ObserveOptions::read_member_id_from_wal`].
    pub member_id_in_data: Option<u64>,
    /// A port of the member that another process has, and that process.
    pub port_in_use: Option<(u16, String)>,
    /// Whether the member runs, and no connection to its peer port is open. Checked only with
    /// [`ObserveOptions::check_incoming_peers`].
    pub has_no_incoming_peers: bool,
    /// The SHA-256 of each requested file that exists, by path.
    pub file_checksums: BTreeMap<String, String>,
    /// The server's processor type, as `uname -m` prints it.
    pub uname_machine: String,
    /// The path of the etcd binary, with symlinks resolved.
    pub binary_path: Option<String>,
    /// The version that the binary reports. Empty if the file exists and is not etcd.
    pub binary_version: Option<String>,
    /// The SHA-256 of the binary.
    pub binary_checksum: Option<String>,
    /// The SHA-256 of the running process's executable, if it was started from the binary's path.
    pub running_binary_checksum: Option<String>,
    /// The path, owner and mode of the binary or a parent directory, if a user other than root can modify it.
    pub non_root_writable_path: Option<String>,
    /// Whether the provider installs binaries in its fallback directory on this server.
    pub uses_fallback_binary_dir: bool,
    /// A message about a path that the member's user needs and can't access, with the remedy.
    pub inaccessible_path_message: Option<String>,
    /// A message about one of the member's own directories whose owner has changed, with the remedy.
    pub wrong_owner_message: Option<String>,
    pub tmpfiles_lockout_rule: Option<tmpfiles::LockoutRule>,
    /// Whether the binary is a script.
    pub binary_is_script: bool,
    pub configuration: Option<String>,
    /// The server's certificates in PEM, by file name without extension.
    pub certificates: BTreeMap<String, String>,
    /// The server's client certificate for connecting to etcd, if the observation requested it.
    pub borrowed_certificate: Option<BorrowedCertificate>,
}

/// Identifies a process of the member's service, so that a restart can be detected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ServiceProcess {
    pid: String,
    restart_count: u32,
}

impl ServiceProcess {
    /// Reads systemd's properties of the process; `None` if there is no process.
    pub(crate) fn from_output(output: &Output) -> Option<Self> {
        let unit = ServiceState::main_unit(output);
        Some(Self {
            pid: unit.main_pid()?.to_owned(),
            restart_count: unit.restart_count()?,
        })
    }
}

/// The service that ran the member before this provider did.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ForeignService {
    pub is_running: bool,
}

impl ObservedMemberServer {
    /// Whether the service that the member is adopted from is still running.
    pub(crate) fn foreign_service_is_running(&self) -> bool {
        self.foreign_service
            .is_some_and(|foreign_service| foreign_service.is_running)
    }

    /// Fills in the facts about the binary from the earlier observation `before`, if this one skipped them.
    pub(crate) fn with_binary_info_from(self, before: &ObservedMemberServer) -> Self {
        Self {
            lacks_etcdctl: self.lacks_etcdctl || (self.binary_path.is_none() && before.lacks_etcdctl),
            binary_path: self.binary_path.or_else(|| before.binary_path.clone()),
            binary_version: self.binary_version.or_else(|| before.binary_version.clone()),
            binary_checksum: self.binary_checksum.or_else(|| before.binary_checksum.clone()),
            uses_fallback_binary_dir: self.uses_fallback_binary_dir || before.uses_fallback_binary_dir,
            non_root_writable_path: self
                .non_root_writable_path
                .or_else(|| before.non_root_writable_path.clone()),
            ..self
        }
    }

    /// Returns the peer URL in the member's configuration file, in the format that this provider writes.
    pub(super) fn configured_peer_url(&self) -> Option<&str> {
        let mut lines = self.configuration.as_deref()?.lines();
        let url = lines.find_map(|line| line.strip_prefix("initial-advertise-peer-urls:"))?;
        Some(url.trim().trim_matches('"'))
    }

    /// Returns the data directory in the member's configuration file.
    pub(crate) fn configured_data_dir(&self) -> Option<String> {
        let options = yaml::parse_options(self.configuration.as_deref()?).ok()?;
        Some(options.get("data-dir")?.as_str()?.to_owned())
    }

    /// Whether the server has no trace of the member: no data, no configuration and no running service.
    pub(crate) fn was_never_installed(&self) -> bool {
        let taken_over = self.cluster_token.is_some() || !self.foreign_service_is_running();
        let no_data = self.data == DataDirState::Empty && self.unmounted_mount_point.is_none();
        no_data && self.configuration.is_none() && self.service == MemberServiceState::Stopped && taken_over
    }

    /// Whether the token file is empty, or has only the start of `token`.
    pub(crate) fn token_file_is_damaged(&self, token: &str) -> bool {
        self.cluster_token
            .as_deref()
            .is_some_and(|text| is_damaged_token(text, self.token_line_is_complete, token))
    }

    /// Whether the server has a stopped member's data and no token, like a new machine with the volume of an old one.
    pub(super) fn has_data_without_token(&self) -> bool {
        self.cluster_token.is_none()
            && self.data == DataDirState::MemberData
            && self.service != MemberServiceState::Running
    }

    /// Returns the minor version of etcd that a stopped member ran last.
    pub(super) fn last_minor_version(&self) -> Option<u64> {
        let last = Version::parse(self.last_run_version.as_deref()?).ok()?;
        Some(last.major_minor().1)
    }

    /// Returns the path that the process was started from, if it is not `desired`. A file that was replaced since the
    /// start still counts as the same path.
    pub(super) fn unexpected_executable(&self, desired: &str) -> Option<&str> {
        let started_from = self.process_executable.as_deref()?.trim_end_matches(" (deleted)");
        (started_from != desired).then_some(started_from)
    }
}

/// The part of the attribute `snapshots` that an error is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SnapshotSetting {
    WholeAttribute,
    Schedule,
    Directory,
    Bucket,
}

/// The observed state of the timer and the directory for scheduled snapshots on a server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ObservedSnapshotSchedule {
    pub timer_drift: Option<DriftKind>,
    pub directory_exists: bool,
    /// A mount point for the snapshot directory at which nothing is mounted.
    pub unmounted_mount_point: Option<String>,
    /// A problem that prevents scheduled snapshots on this server: the setting that it concerns, and the reason.
    pub blocking_problem: Option<(SnapshotSetting, String)>,
}

impl ObservedSnapshotSchedule {
    /// Parses the output of the observing script.
    pub(crate) fn from_output(output: &Output) -> Self {
        let error = |answer, at| Some((at, output.value(answer)?.to_owned()));
        let blocking_problem = error("snapshots.schedule", SnapshotSetting::Schedule)
            .or_else(|| error("snapshots.directory", SnapshotSetting::Directory))
            .or_else(|| error("snapshots.tools", SnapshotSetting::WholeAttribute));
        Self {
            timer_drift: timer_drift(ServiceState::snapshot_timer(output)),
            directory_exists: output.value("snapshots") == Some("there"),
            unmounted_mount_point: (output.value("snapshots.unmounted").filter(|point| !point.is_empty()))
                .map(remote_text::to_single_line),
            blocking_problem,
        }
    }
}

/// Returns the drift of a timer that is stopped or would not start at boot, or `None` if it is running and enabled.
fn timer_drift(timer: ServiceState<'_>) -> Option<DriftKind> {
    match timer.is_active() {
        true => (!timer.is_enabled()).then_some(DriftKind::UnitNotEnabled),
        false => Some(DriftKind::UnitStopped),
    }
}

/// Whether the member's process was started less than [`RECENT_START_SECS`] ago.
fn started_recently(output: &Output) -> bool {
    let started = ServiceState::main_unit(output).started_seconds_after_boot();
    let now = output.value("uptime").and_then(|text| text.parse::<f64>().ok());
    started
        .zip(now)
        .is_some_and(|(started, now)| now - started < RECENT_START_SECS)
}

/// Whether systemd keeps restarting the member's process: it has done so several times, and the next process is
/// starting or has just started.
fn is_crash_looping(output: &Output) -> bool {
    let unit = ServiceState::main_unit(output);
    unit.was_restarted_often() && (unit.is_starting() || started_recently(output))
}

/// Parses the output of the observing script.
pub(crate) fn parse_observation(output: &Output) -> ObservedMemberServer {
    let text = |key: &str| output.value(key).map(str::to_owned);
    let (own, former) = (
        ServiceState::main_unit(output),
        ServiceState::pre_adoption_service(output),
    );
    let service = if own.is_running() {
        MemberServiceState::Running
    } else if own.has_failed() {
        MemberServiceState::Failed
    } else {
        MemberServiceState::Stopped
    };
    let checksum = |key: &str| Some(Sha256Sum::parse(output.value(key)?).ok()?.as_str().to_owned());
    let mut observed = ObservedMemberServer {
        bootstrap_permit_token: text("permit"),
        permit_initial_cluster: text("permit-peers"),
        restore_instructions: RestoreInstructions::parse(|key| {
            output.value(&format!("restore.{key}")).map(str::to_owned)
        }),
        restored_for_token: restore::restored_for_token(output).map(str::to_owned),
        cluster_token: text("token"),
        token_line_is_complete: output.value("token-incomplete").is_none(),
        ids_in_data: output.value("log-head").and_then(|head| {
            Some(ClusterAndMemberId {
                cluster_id: wal::cluster_id_from_hex(head)?,
                member_id: wal::member_id_from_hex(head)?,
            })
        }),
        unmounted_mount_point: missing_mount::parse(output),
        nested_mount_point: mounts::mount_point_inside_data(output),
        owning_object: output.value("object").and_then(TerraformObjectId::parse),
        data: match output.value("data") {
            Some("member") => DataDirState::MemberData,
            Some("other") => DataDirState::ForeignFiles,
            Some("deleted") if service == MemberServiceState::Running && missing_mount::parse(output).is_none() => {
                DataDirState::WalDeleted
            }
            _ => DataDirState::Empty,
        },
        service,
        is_crash_looping: is_crash_looping(output),
        started_recently: started_recently(output),
        process: ServiceProcess::from_output(output),
        restart_pending: output.value("restart-pending").is_some() || own.is_unsupervised(),
        tcp_retries2: output.value("tcp-retries2").and_then(|number| number.parse().ok()),
        scheduled_snapshots: ObservedSnapshotSchedule::from_output(output),
        leader_timer_drift: timer_drift(ServiceState::leader_timer(output)),
        lacks_etcdctl: output.value("lacks-etcdctl").is_some(),
        reconnect_service: ObservedReconnect::from_output(output),
        adoption_is_unfinished: output.value("adopting").is_some(),
        handover: UnfinishedAdoption::from_output(output),
        was_adopted: output.value("former-data").is_some(),
        other_installation: OtherInstallation {
            has_package: output.value("package").is_some(),
            data_dir: text("former-data").filter(|dir| former.is_loaded() && !dir.is_empty()),
        },
        foreign_service: former.is_loaded().then(|| ForeignService {
            is_running: former.main_pid().is_some(),
        }),
        is_stopped_with_data: output.value("resting").is_some(),
        was_left_running_by_delete: output.value("object").is_some_and(was_left_running),
        other_data_dir: text("elsewhere"),
        service_is_enabled: own.is_enabled(),
        lacks_etcdctl_wrapper: output.value("lacks-command").is_some(),
        process_executable: text("executable"),
        executable_was_replaced: output.value("replaced").is_some(),
        running_version: None,
        last_run_version: text("last").filter(|version| !version.is_empty()),
        member_id_in_data: output.value("log-head").and_then(wal::member_id_from_hex),
        port_in_use: ports::parse_ports_in_use(output).into_iter().next(),
        has_no_incoming_peers: output.value("undialled").is_some(),
        file_checksums: output
            .values("file")
            .filter_map(|line| line.split_once(' '))
            // A damaged key counts as missing, and so is issued again.
            .filter(|(_, path)| !certificates::is_damaged_key(output, path))
            .map(|(checksum, path)| (path.to_owned(), checksum.to_owned()))
            .collect(),
        uname_machine: text("machine").unwrap_or_default(),
        binary_path: text("binary-path"),
        binary_version: text("binary"),
        binary_checksum: checksum("binary-sum"),
        running_binary_checksum: checksum("running-sum"),
        uses_fallback_binary_dir: output.value("binary-other-place").is_some(),
        inaccessible_path_message: text("closed"),
        wrong_owner_message: text("other-owner"),
        tmpfiles_lockout_rule: tmpfiles::LockoutRule::parse(output),
        binary_is_script: output.value("binary-script").is_some(),
        non_root_writable_path: text("binary-loose").filter(|loose| !loose.is_empty()),
        configuration: output.multiline_value("config").map(str::to_owned),
        certificates: certificates::all_reported_pems(output),
        borrowed_certificate: BorrowedCertificate::from_output(output),
    };
    // A process from another path is detected by that path, and may be about to become etcd.
    if observed
        .binary_path
        .as_deref()
        .is_none_or(|path| observed.unexpected_executable(path).is_some())
    {
        observed.running_binary_checksum = None;
    }
    observed
}
