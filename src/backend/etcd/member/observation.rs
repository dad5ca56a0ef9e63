//! What a member's server has, as the observing script reports it.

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

/// After several restarts, a process may end once more until it is so many seconds old.
const RECENT_START_SECS: f64 = 60.0;

#[derive(Clone, Debug)]
pub(crate) struct ObservedMemberServer {
    pub bootstrap_permit_token: Option<String>,
    /// The peer URLs that it was issued for, in the form of `initial-cluster`.
    pub permit_initial_cluster: Option<String>,
    /// The snapshot that it is to start with.
    pub restore_instructions: Option<RestoreInstructions>,
    /// The token of the cluster that its data was made for from a snapshot.
    pub restored_for_token: Option<String>,
    /// The token that is written down.
    pub cluster_token: Option<String>,
    /// Whether its file has a whole line.
    pub token_line_is_complete: bool,
    /// The IDs in its data, where [`Self::member_id_in_data`] was read.
    pub ids_in_data: Option<ClusterAndMemberId>,
    /// A mount point for its data at which nothing is mounted.
    pub unmounted_mount_point: Option<String>,
    /// A mount point inside the data of a member that does not run.
    pub nested_mount_point: Option<String>,
    /// The object of Terraform's that it belongs to.
    pub owning_object: Option<TerraformObjectId>,
    pub data: DataDirState,
    pub service: MemberServiceState,
    /// Whether its process ends again and again.
    pub is_crash_looping: bool,
    /// Whether its process was started a moment ago.
    pub started_recently: bool,
    /// Which process it is, and how often systemd has started it again.
    pub process: Option<ServiceProcess>,
    /// Whether it was to be restarted for files that are in place, and the run was cut off before.
    pub restart_pending: bool,
    /// `net.ipv4.tcp_retries2`, where an apply has set it.
    pub tcp_retries2: Option<i64>,
    pub scheduled_snapshots: ObservedSnapshotSchedule,
    /// Whether it was to be adopted from its foreign service, and that has not come to its end yet.
    pub adoption_is_unfinished: bool,
    pub handover: UnfinishedAdoption,
    /// Whether a member on this server was adopted, this one or an earlier one.
    pub was_adopted: bool,
    pub other_installation: OtherInstallation,
    /// The state of its foreign service, if one of that name exists.
    pub foreign_service: Option<ForeignService>,
    /// Whether it was stopped when no other member of its cluster was left, with its data in place.
    pub is_stopped_with_data: bool,
    /// Whether its delete left it running, since its cluster may stay.
    pub was_left_running_by_delete: bool,
    /// The other data directory that its files are for, if that has a member's data.
    pub other_data_dir: Option<String>,
    /// Whether the service starts at boot.
    pub service_is_enabled: bool,
    /// Whether root does not find `etcdctl-<cluster>`, and a folder could have it.
    pub lacks_etcdctl_wrapper: bool,
    pub leader_timer_drift: Option<DriftKind>,
    /// Whether the binary has no `etcdctl` next to it.
    pub lacks_etcdctl: bool,
    pub reconnect_service: ObservedReconnect,
    /// The file that the running process was started from.
    pub process_executable: Option<String>,
    /// Whether the file of the process was replaced since it was started.
    pub executable_was_replaced: bool,
    /// The version that runs then, as the member itself says.
    pub running_version: Option<String>,
    /// The version that a member which does not run ran last.
    pub last_run_version: Option<String>,
    /// The member ID in its data. Of a running member, only [`Look::data_id`] reads it.
    pub member_id_in_data: Option<u64>,
    /// Another process that has one of the member's ports.
    pub port_in_use: Option<(u16, String)>,
    /// Whether it runs, and no connection to its peer port is open. Only [`Look::callers`] finds that out.
    pub has_no_incoming_peers: bool,
    /// SHA-256 of the files that were asked for, by path.
    pub file_checksums: BTreeMap<String, String>,
    /// The processor, as `uname -m` says.
    pub uname_machine: String,
    /// Where the binary is, links followed.
    pub binary_path: Option<String>,
    /// The version that the binary says it is; empty where the path is there and is no etcd.
    pub binary_version: Option<String>,
    /// The SHA-256 of the binary.
    pub binary_checksum: Option<String>,
    /// The SHA-256 of what the process runs, where that was started from the binary's place.
    pub running_binary_checksum: Option<String>,
    /// The path, owner and mode of a program or parent folder that users other than root can change.
    pub non_root_writable_path: Option<String>,
    /// Whether the provider's binaries go to their second place on this server.
    pub uses_fallback_binary_dir: bool,
    /// A path that the member's user needs and can't use, with the remedy.
    pub inaccessible_path_message: Option<String>,
    /// The same for the member's own directories.
    pub wrong_owner_message: Option<String>,
    pub tmpfiles_lockout_rule: Option<tmpfiles::LockoutRule>,
    /// Whether the binary is a script.
    pub binary_is_script: bool,
    pub configuration: Option<String>,
    /// Certificates in PEM, by file name without ending.
    pub certificates: BTreeMap<String, String>,
    /// A certificate to talk to etcd with, where it was asked for.
    pub borrowed_certificate: Option<BorrowedCertificate>,
}

/// A process of the member's service, told from its next one.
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
    /// Whether its foreign service runs it still.
    pub(crate) fn foreign_service_is_running(&self) -> bool {
        self.foreign_service
            .is_some_and(|foreign_service| foreign_service.is_running)
    }

    /// Fills in the binary and the processor from `before`, if this observation skipped them.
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

    /// The peer URL in its configuration file, as this provider writes it.
    pub(super) fn configured_peer_url(&self) -> Option<&str> {
        let mut lines = self.configuration.as_deref()?.lines();
        let url = lines.find_map(|line| line.strip_prefix("initial-advertise-peer-urls:"))?;
        Some(url.trim().trim_matches('"'))
    }

    /// The data directory in its configuration file.
    pub(crate) fn configured_data_dir(&self) -> Option<String> {
        let options = yaml::parse_options(self.configuration.as_deref()?).ok()?;
        Some(options.get("data-dir")?.as_str()?.to_owned())
    }

    /// Whether nothing of the member is there.
    pub(crate) fn was_never_installed(&self) -> bool {
        let taken_over = self.cluster_token.is_some() || !self.foreign_service_is_running();
        let no_data = self.data == DataDirState::Empty && self.unmounted_mount_point.is_none();
        no_data && self.configuration.is_none() && self.service == MemberServiceState::Stopped && taken_over
    }

    /// Whether the file with the token is empty, or has only the start of this one.
    pub(crate) fn token_file_is_damaged(&self, token: &str) -> bool {
        self.cluster_token
            .as_deref()
            .is_some_and(|text| is_damaged_token(text, self.token_line_is_complete, token))
    }

    /// Whether it has a member's data and no token, as a new machine with the volume of an old one.
    pub(super) fn has_data_without_token(&self) -> bool {
        self.cluster_token.is_none()
            && self.data == DataDirState::MemberData
            && self.service != MemberServiceState::Running
    }

    /// The minor version of etcd that a member which does not run ran last.
    pub(super) fn last_minor_version(&self) -> Option<u64> {
        let last = Version::parse(self.last_run_version.as_deref()?).ok()?;
        Some(last.major_minor().1)
    }

    /// The file that the process was started from, if that is not `wanted`. One that was replaced since is it still.
    pub(super) fn unexpected_executable(&self, wanted: &str) -> Option<&str> {
        let started_from = self.process_executable.as_deref()?.trim_end_matches(" (deleted)");
        (started_from != wanted).then_some(started_from)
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

/// The timer for snapshots, as the server has it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ObservedSnapshotSchedule {
    pub timer_drift: Option<DriftKind>,
    pub directory_exists: bool,
    /// A mount point for the directory, at which nothing is mounted.
    pub unmounted_mount_point: Option<String>,
    /// An obstacle on this server: its setting, and the reason.
    pub blocking_problem: Option<(SnapshotSetting, String)>,
}

impl ObservedSnapshotSchedule {
    /// Parses the output of the observing script.
    pub(crate) fn from_output(output: &Output) -> Self {
        let obstacle = |answer, at| Some((at, output.value(answer)?.to_owned()));
        let blocking_problem = obstacle("snapshots.schedule", SnapshotSetting::Schedule)
            .or_else(|| obstacle("snapshots.directory", SnapshotSetting::Directory))
            .or_else(|| obstacle("snapshots.tools", SnapshotSetting::WholeAttribute));
        Self {
            timer_drift: timer_drift(ServiceState::snapshot_timer(output)),
            directory_exists: output.value("snapshots") == Some("there"),
            unmounted_mount_point: (output.value("snapshots.unmounted").filter(|point| !point.is_empty()))
                .map(remote_text::to_single_line),
            blocking_problem,
        }
    }
}

/// Why a timer does not run, now or after a boot.
fn timer_drift(timer: ServiceState<'_>) -> Option<DriftKind> {
    match timer.is_active() {
        true => (!timer.is_enabled()).then_some(DriftKind::UnitNotEnabled),
        false => Some(DriftKind::UnitStopped),
    }
}

/// Whether the member's process was started a moment ago.
fn started_recently(output: &Output) -> bool {
    let started = ServiceState::main_unit(output).started_seconds_after_boot();
    let now = output.value("uptime").and_then(|text| text.parse::<f64>().ok());
    started
        .zip(now)
        .is_some_and(|(started, now)| now - started < RECENT_START_SECS)
}

/// Whether systemd starts the member's process again and again. It has done so several times, and the next process is due or young.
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
    let sum = |key: &str| Some(Sha256Sum::parse(output.value(key)?).ok()?.as_str().to_owned());
    let mut seen = ObservedMemberServer {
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
            data_dir: text("former-data").filter(|folder| former.is_loaded() && !folder.is_empty()),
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
            .map(|(sum, path)| (path.to_owned(), sum.to_owned()))
            .collect(),
        uname_machine: text("machine").unwrap_or_default(),
        binary_path: text("binary-path"),
        binary_version: text("binary"),
        binary_checksum: sum("binary-sum"),
        running_binary_checksum: sum("running-sum"),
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
    // A process of another place is told by that, and may be about to become etcd.
    if seen
        .binary_path
        .as_deref()
        .is_none_or(|path| seen.unexpected_executable(path).is_some())
    {
        seen.running_binary_checksum = None;
    }
    seen
}
