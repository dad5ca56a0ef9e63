//! The observed state of a member on its server, as `observe.sh` reports it.

use std::collections::BTreeMap;

use super::drift_entry::DriftKind;
use crate::core::membership::member::{
    ClusterAndMemberId, DataDirState, MemberServiceState, is_empty_or_truncated_token,
};
use crate::core::membership::terraform_object_id::TerraformObjectId;
use crate::etcd::other_installation::{OtherInstallation, UnfinishedAdoption};
use crate::etcd::reconnect::ObservedReconnectService;
use crate::etcd::release::Sha256Sum;
use crate::etcd::restore::RestoreInstructions;
use crate::etcd::version::Version;
use crate::etcd::{restore, wal, yaml};
use crate::fleet::members::certificates;
use crate::fleet::members::etcd_client::BorrowedClientCertificate;
use crate::fleet::members::removal_outcome::claim_says_left_running;
use crate::fleet::servers::{mounts, ports_in_use};
use crate::host::{ScriptOutput, UnitProperties, missing_mount, server_text_sanitizing, tmpfiles_lockout};

/// The age in seconds up to which a process counts as recently started. After several restarts, such a process may
/// still exit again.
const RECENT_START_SECS: f64 = 60.0;

/// The observed state of a member's files, data, binary and service on its server.
#[derive(Clone, Debug)]
pub(crate) struct ObservedMemberServer {
    pub cluster_token_in_bootstrap_permit: Option<String>,
    /// The peer URLs that the bootstrap permit was issued for, in the form of `initial-cluster`.
    pub bootstrap_permit_initial_cluster: Option<String>,
    /// The instructions to restore a snapshot, if the member is to bootstrap from one.
    pub restore_instructions: Option<RestoreInstructions>,
    /// The token of the cluster for which the member's data was restored from a snapshot.
    pub cluster_token_of_restored_data: Option<String>,
    /// The cluster token in the server's token file.
    pub cluster_token: Option<String>,
    /// Whether the token file has a complete line, so that it is not truncated.
    pub token_file_has_complete_line: bool,
    /// The cluster ID and member ID in the member's data, if [`Self::member_id_in_data`] was read.
    pub ids_in_data_dir: Option<ClusterAndMemberId>,
    /// A mount point for the member's data at which nothing is mounted.
    pub unmounted_data_mount_point: Option<String>,
    /// A mount point inside the data of a member that does not run.
    pub mount_point_inside_data_dir: Option<String>,
    /// The Terraform object that owns the member.
    pub owning_terraform_object: Option<TerraformObjectId>,
    pub data_dir_state: DataDirState,
    pub service_state: MemberServiceState,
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
    pub unfinished_adoption: UnfinishedAdoption,
    /// Whether a member on this server was adopted, this one or an earlier one.
    pub server_had_adopted_member: bool,
    pub other_etcd_installation: OtherInstallation,
    /// The state of the service that the member is adopted from, if the server has a service of that name.
    pub pre_adoption_service: Option<PreAdoptionService>,
    /// Whether the member's delete stopped it and kept its data in place, because no other member of its cluster was
    /// left.
    pub was_stopped_by_delete_with_data: bool,
    /// Whether the member's delete left it running, since its cluster may stay.
    pub was_left_running_by_delete: bool,
    /// The data directory that the installed files name, if it is not the desired one and has member data.
    pub previous_data_dir_with_data: Option<String>,
    /// Whether the service starts at boot.
    pub service_is_enabled: bool,
    /// Whether the wrapper `etcdctl-<cluster>` is missing from root's path, although a directory on it could hold it.
    pub lacks_etcdctl_wrapper: bool,
    pub leadership_return_timer_drift: Option<DriftKind>,
    /// Whether the binary has no `etcdctl` next to it.
    pub lacks_etcdctl: bool,
    pub reconnect_service_state: ObservedReconnectService,
    /// The file that the running process was started from.
    pub running_executable_path: Option<String>,
    /// Whether the file that the running process was started from has been replaced since.
    pub executable_was_replaced: bool,
    /// The version that the running member reports. It is queried only if its executable was replaced.
    pub running_version: Option<String>,
    /// The version of etcd that a stopped member ran last.
    pub last_run_version: Option<String>,
    /// The member ID in the member's data. For a running member, it is read only with
    /// `ObserveOptions::read_member_id_from_wal`.
    pub member_id_in_data: Option<u64>,
    /// A port of the member that another process has, and that process.
    pub conflicting_port_and_process: Option<(u16, String)>,
    /// Whether the member runs, and no connection to its peer port is open. Checked only with
    /// `ObserveOptions::check_incoming_peer_connections`.
    pub has_no_incoming_peer_connections: bool,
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
    pub binary_path_writable_by_non_root: Option<String>,
    /// Whether the provider installs binaries in its fallback directory on this server.
    pub uses_fallback_binary_dir: bool,
    /// A message about a path that the member's user needs and can't access, with the remedy.
    pub inaccessible_path_message: Option<String>,
    /// A message about one of the member's own directories whose owner has changed, with the remedy.
    pub wrong_dir_owner_message: Option<String>,
    pub tmpfiles_lockout_rule: Option<tmpfiles_lockout::DirLockoutRule>,
    /// Whether the binary is a script.
    pub binary_is_script: bool,
    pub config_file_contents: Option<String>,
    /// The server's certificates in PEM, by file name without extension.
    pub certificate_pems_by_name: BTreeMap<String, String>,
    /// The server's client certificate for connecting to etcd, if the observation requested it.
    pub borrowed_client_certificate: Option<BorrowedClientCertificate>,
}

/// Identifies a process of the member's service, so that a restart can be detected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ServiceProcess {
    pid: String,
    restart_count: u32,
}

impl ServiceProcess {
    /// Reads systemd's properties of the process; `None` if there is no process.
    pub(crate) fn from_output(output: &ScriptOutput) -> Option<Self> {
        let unit = UnitProperties::for_main_unit(output);
        Some(Self {
            pid: unit.main_pid()?.to_owned(),
            restart_count: unit.restart_count()?,
        })
    }
}

/// The service that ran the member before this provider did.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PreAdoptionService {
    pub is_running: bool,
}

impl ObservedMemberServer {
    /// Whether the service that the member is adopted from is still running.
    pub(crate) fn pre_adoption_service_is_running(&self) -> bool {
        self.pre_adoption_service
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
            binary_path_writable_by_non_root: self
                .binary_path_writable_by_non_root
                .or_else(|| before.binary_path_writable_by_non_root.clone()),
            ..self
        }
    }

    /// Returns the peer URL in the member's configuration file, in the format that this provider writes.
    pub(super) fn configured_peer_url(&self) -> Option<&str> {
        let mut lines = self.config_file_contents.as_deref()?.lines();
        let url = lines.find_map(|line| line.strip_prefix("initial-advertise-peer-urls:"))?;
        Some(url.trim().trim_matches('"'))
    }

    /// Returns the data directory in the member's configuration file.
    pub(crate) fn configured_data_dir(&self) -> Option<String> {
        let options = yaml::parse_options(self.config_file_contents.as_deref()?).ok()?;
        Some(options.get("data-dir")?.as_str()?.to_owned())
    }

    /// Whether the server has no trace of the member: no data, no configuration and no running service.
    pub(crate) fn was_never_installed(&self) -> bool {
        let taken_over = self.cluster_token.is_some() || !self.pre_adoption_service_is_running();
        let no_data = self.data_dir_state == DataDirState::Empty && self.unmounted_data_mount_point.is_none();
        no_data
            && self.config_file_contents.is_none()
            && self.service_state == MemberServiceState::Stopped
            && taken_over
    }

    /// Whether the token file is empty, or has only the start of `token`.
    pub(crate) fn token_file_is_damaged(&self, token: &str) -> bool {
        self.cluster_token
            .as_deref()
            .is_some_and(|text| is_empty_or_truncated_token(text, self.token_file_has_complete_line, token))
    }

    /// Whether the server has a stopped member's data and no token, like a new machine with the volume of an old one.
    pub(super) fn has_data_without_token(&self) -> bool {
        self.cluster_token.is_none()
            && self.data_dir_state == DataDirState::MemberData
            && self.service_state != MemberServiceState::Running
    }

    /// Returns the minor version of etcd that a stopped member ran last.
    pub(super) fn last_run_minor_version(&self) -> Option<u64> {
        let last = Version::parse(self.last_run_version.as_deref()?).ok()?;
        Some(last.major_minor().1)
    }

    /// Returns the path that the process was started from, if it is not `desired`. A file that was replaced since the
    /// start still counts as the same path.
    pub(super) fn running_executable_if_not_desired(&self, desired: &str) -> Option<&str> {
        let started_from = self.running_executable_path.as_deref()?.trim_end_matches(" (deleted)");
        (started_from != desired).then_some(started_from)
    }
}

/// The part of the attribute `snapshots` that an error is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FaultySnapshotSetting {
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
    pub unmounted_snapshot_mount_point: Option<String>,
    /// A problem that prevents scheduled snapshots on this server: the setting that it concerns, and the reason.
    pub blocking_problem: Option<(FaultySnapshotSetting, String)>,
}

impl ObservedSnapshotSchedule {
    /// Parses the output of the observing script.
    pub(crate) fn from_output(output: &ScriptOutput) -> Self {
        let error = |answer, at| Some((at, output.value(answer)?.to_owned()));
        let blocking_problem = error("snapshots.schedule", FaultySnapshotSetting::Schedule)
            .or_else(|| error("snapshots.directory", FaultySnapshotSetting::Directory))
            .or_else(|| error("snapshots.tools", FaultySnapshotSetting::WholeAttribute));
        Self {
            timer_drift: timer_drift(UnitProperties::for_snapshot_timer(output)),
            directory_exists: output.value("snapshots") == Some("there"),
            unmounted_snapshot_mount_point: (output.value("snapshots.unmounted").filter(|point| !point.is_empty()))
                .map(server_text_sanitizing::to_single_line),
            blocking_problem,
        }
    }
}

/// Returns the drift of a timer that is stopped or would not start at boot, or `None` if it is running and enabled.
fn timer_drift(timer: UnitProperties<'_>) -> Option<DriftKind> {
    match timer.is_active() {
        true => (!timer.is_enabled()).then_some(DriftKind::UnitNotEnabled),
        false => Some(DriftKind::UnitStopped),
    }
}

/// Whether the member's process was started less than [`RECENT_START_SECS`] ago.
fn started_recently(output: &ScriptOutput) -> bool {
    let started = UnitProperties::for_main_unit(output).started_seconds_after_boot();
    let now = output.value("uptime").and_then(|text| text.parse::<f64>().ok());
    started
        .zip(now)
        .is_some_and(|(started, now)| now - started < RECENT_START_SECS)
}

/// Whether systemd keeps restarting the member's process: it has done so several times, and the next process is
/// starting or has just started.
fn is_crash_looping(output: &ScriptOutput) -> bool {
    let unit = UnitProperties::for_main_unit(output);
    unit.was_restarted_often() && (unit.is_starting() || started_recently(output))
}

/// Parses the output of the observing script.
pub(crate) fn parse_observation(output: &ScriptOutput) -> ObservedMemberServer {
    let text = |key: &str| output.value(key).map(str::to_owned);
    let own = UnitProperties::for_main_unit(output);
    let former = UnitProperties::for_pre_adoption_service(output);
    let service_state = if own.is_running() {
        MemberServiceState::Running
    } else if own.has_failed() {
        MemberServiceState::Failed
    } else {
        MemberServiceState::Stopped
    };
    let checksum = |key: &str| Some(Sha256Sum::parse(output.value(key)?).ok()?.as_str().to_owned());
    let mut observed = ObservedMemberServer {
        cluster_token_in_bootstrap_permit: text("permit"),
        bootstrap_permit_initial_cluster: text("permit-peers"),
        restore_instructions: RestoreInstructions::parse(|key| {
            output.value(&format!("restore.{key}")).map(str::to_owned)
        }),
        cluster_token_of_restored_data: restore::cluster_token_of_restored_data(output).map(str::to_owned),
        cluster_token: text("token"),
        token_file_has_complete_line: output.value("token-incomplete").is_none(),
        ids_in_data_dir: output.value("log-head").and_then(|head| {
            Some(ClusterAndMemberId {
                cluster_id: wal::cluster_id_from_hex(head)?,
                member_id: wal::member_id_from_hex(head)?,
            })
        }),
        unmounted_data_mount_point: missing_mount::reported_missing_mount_point(output),
        mount_point_inside_data_dir: mounts::mount_point_inside_data(output),
        owning_terraform_object: output.value("object").and_then(TerraformObjectId::parse),
        data_dir_state: match output.value("data") {
            Some("member") => DataDirState::MemberData,
            Some("other") => DataDirState::ForeignFiles,
            Some("deleted")
                if service_state == MemberServiceState::Running
                    && missing_mount::reported_missing_mount_point(output).is_none() =>
            {
                DataDirState::RunningWithDeletedWal
            }
            _ => DataDirState::Empty,
        },
        service_state,
        is_crash_looping: is_crash_looping(output),
        started_recently: started_recently(output),
        process: ServiceProcess::from_output(output),
        restart_pending: output.value("restart-pending").is_some() || own.runs_without_openrc_supervisor(),
        tcp_retries2: output.value("tcp-retries2").and_then(|number| number.parse().ok()),
        scheduled_snapshots: ObservedSnapshotSchedule::from_output(output),
        leadership_return_timer_drift: timer_drift(UnitProperties::for_leader_timer(output)),
        lacks_etcdctl: output.value("lacks-etcdctl").is_some(),
        reconnect_service_state: ObservedReconnectService::from_output(output),
        adoption_is_unfinished: output.value("adopting").is_some(),
        unfinished_adoption: UnfinishedAdoption::from_output(output),
        server_had_adopted_member: output.value("former-data").is_some(),
        other_etcd_installation: OtherInstallation {
            has_os_package: output.value("package").is_some(),
            pre_adoption_service_data_dir: text("former-data").filter(|dir| former.is_loaded() && !dir.is_empty()),
        },
        pre_adoption_service: former.is_loaded().then(|| PreAdoptionService {
            is_running: former.main_pid().is_some(),
        }),
        was_stopped_by_delete_with_data: output.value("resting").is_some(),
        was_left_running_by_delete: output.value("object").is_some_and(claim_says_left_running),
        previous_data_dir_with_data: text("elsewhere"),
        service_is_enabled: own.is_enabled(),
        lacks_etcdctl_wrapper: output.value("lacks-command").is_some(),
        running_executable_path: text("executable"),
        executable_was_replaced: output.value("replaced").is_some(),
        running_version: None,
        last_run_version: text("last").filter(|version| !version.is_empty()),
        member_id_in_data: output.value("log-head").and_then(wal::member_id_from_hex),
        conflicting_port_and_process: ports_in_use::parse_ports_in_use(output).into_iter().next(),
        has_no_incoming_peer_connections: output.value("undialled").is_some(),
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
        wrong_dir_owner_message: text("other-owner"),
        tmpfiles_lockout_rule: tmpfiles_lockout::DirLockoutRule::parse(output),
        binary_is_script: output.value("binary-script").is_some(),
        binary_path_writable_by_non_root: text("binary-loose").filter(|loose| !loose.is_empty()),
        config_file_contents: output.multiline_value("config").map(str::to_owned),
        certificate_pems_by_name: certificates::all_reported_pems(output),
        borrowed_client_certificate: BorrowedClientCertificate::from_output(output),
    };
    // A process from another path is detected by that path, and may be about to become etcd.
    if observed
        .binary_path
        .as_deref()
        .is_none_or(|path| observed.running_executable_if_not_desired(path).is_some())
    {
        observed.running_binary_checksum = None;
    }
    observed
}
