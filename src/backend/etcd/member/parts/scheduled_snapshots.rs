//! Installs the timer and the scripts for the attribute `snapshots`, or for its default.

mod bucket;

use super::{InstallStage, MemberPart, PartContext, PartDifferences, RemovalCommand};
use crate::backend::etcd::member::derived_settings::MemberModel;
use crate::backend::etcd::member::desired_file::{self, DesiredFile};
use crate::backend::etcd::member::drift_entry::{Drift, DriftKind};
use crate::backend::etcd::member::errors::MemberApplyError;
use crate::backend::etcd::member::file_kinds;
use crate::backend::etcd::member::observation::ObservedMemberServer;
use crate::backend::etcd::member::{DecodedMember, binary};
use crate::config::schema::member::{DEFAULT_SNAPSHOTS_KEPT, MEMBER};
use crate::core::membership::member::file_access::ManagedFile;
use crate::etcd::config::{QUOTA_OPTION, effective_quota_bytes};
use crate::etcd::layout::Layout;
use crate::etcd::restore;
use crate::etcd::scheduled_snapshots::bucket::{self as upload, ca_file, secret_key_file};
use crate::etcd::scheduled_snapshots::{self, ScheduledSnapshotSettings};
use crate::etcd::snapshot::series::Series;
use crate::etcd::version::Version;
use crate::fleet::shell_fragments::SCHEDULED_SNAPSHOT_FUNCTIONS;
use crate::host::{PRIVILEGE_FUNCTIONS, Script};

/// The key in the attribute `drift` for a snapshot timer that is stopped or not enabled.
const TIMER_DRIFT_KEY: &str = "snapshot timer";

pub(super) struct SnapshotsPart;

impl MemberPart for SnapshotsPart {
    fn terraform_attributes_used(&self) -> Vec<&'static str> {
        vec![MEMBER.snapshots().attribute_name(), MEMBER.metrics().attribute_name(), MEMBER.config().attribute_name()]
    }

    fn managed_files(&self, _: &MemberModel, layout: &Layout) -> Vec<ManagedFile> {
        all_snapshot_setup_files(layout).into()
    }

    fn add_observe_steps(
        &self,
        script: Script,
        member: &MemberModel,
        layout: &Layout,
        checks_blockers: bool,
    ) -> Script {
        let (model, is_default) = (member.configured_or_default_snapshots(), member.snapshots.is_none());
        let model = model.as_ref();
        let schedule = model.filter(|_| checks_blockers || is_default).map(|model| model.schedule.as_str());
        let directory = model.map(|model| model.directory(layout)).unwrap_or_default();
        let version = Version::parse(&member.version).ok();
        script
            .set("timer", scheduled_snapshots::timer_name(layout.cluster()))
            .set("schedule", schedule.unwrap_or_default())
            .set("snapshot_directory", directory)
            .set_flag("has_default_snapshots", is_default)
            .set("reader", version.as_ref().map_or("etcdctl", restore::restore_tool_name))
    }

    fn compare_with_desired(
        &self,
        PartContext { decoded, observed, .. }: PartContext<'_>,
    ) -> Result<PartDifferences, MemberApplyError> {
        Ok(PartDifferences::from_drift(detect_setup_drift(
            desired_snapshot_setup(decoded, observed)?.as_ref(),
            &decoded.layout,
            observed,
        )))
    }

    /// A configured directory may refuse the server, which has to stop a new member. The default delays no start.
    fn install_stage(&self, member: &MemberModel) -> InstallStage {
        if member.snapshots.is_none() { InstallStage::AfterStart } else { InstallStage::BeforeStartPermit }
    }

    fn add_install_steps(
        &self,
        script: Script,
        PartContext { decoded, observed, .. }: PartContext<'_>,
    ) -> Result<Script, MemberApplyError> {
        Ok(add_install_or_remove_steps(script, desired_snapshot_setup(decoded, observed)?.as_ref(), &decoded.layout))
    }

    fn removal_command(&self) -> Option<RemovalCommand> {
        Some(RemovalCommand::BeforeStop(r#"remove_snapshots "$1" "$3""#))
    }
}

/// The files and the directory that scheduled snapshots need on the server.
struct DesiredSnapshotSetup {
    is_default: bool,
    files: Vec<DesiredFile>,
    /// The path of the S3 secret key's file, if it is to stay as it is. Only the configuration has the key, which a
    /// refresh does not see, and which may be outdated.
    kept_secret_path: Option<String>,
    /// The snapshot directory. `None` while its disk hangs, or is not mounted: a directory created now would be on
    /// the disk below, and hidden by the mount.
    directory: Option<String>,
}

/// Returns what scheduled snapshots need on the server, or `None` if the member has none.
///
/// # Errors
///
/// If a problem on the server prevents them.
fn desired_snapshot_setup(
    decoded: &DecodedMember,
    observed: &ObservedMemberServer,
) -> Result<Option<DesiredSnapshotSetup>, MemberApplyError> {
    let DecodedMember { member, topology, layout, version } = decoded;
    let Some(model) = &member.configured_or_default_snapshots() else {
        return Ok(None);
    };
    let (is_default, on_server) = (member.snapshots.is_none(), &observed.scheduled_snapshots);
    // The default has its timer in any case. Its script then takes nothing, and a refresh warns.
    if let Some((setting, why)) = on_server.blocking_problem.as_ref().filter(|_| !is_default) {
        return Err(MemberApplyError::SnapshotScheduleBlocked {
            server: member.server.clone(),
            setting: *setting,
            why: why.clone(),
        });
    }
    let (_, server) = topology.find_server(&member.server)?;
    let loopback = match server.loopback_address() {
        std::net::IpAddr::V4(address) => address.to_string(),
        std::net::IpAddr::V6(address) => format!("[{address}]"),
    };
    let directory = match scheduled_snapshots::validate_directory(layout, &model.directory(layout)) {
        // The user has put the data there.
        Err(_) if is_default => return Ok(None),
        directory => directory?,
    };
    let settings = ScheduledSnapshotSettings {
        is_default,
        calendar_expression: model.schedule.clone(),
        keep: model.keep.unwrap_or(DEFAULT_SNAPSHOTS_KEPT),
        series: member.cluster.series(),
        // A create that draws a series also records an empty bootstrap. An import finds both on the servers.
        is_restored: member.cluster.series().is_some_and(Series::was_drawn)
            && member.cluster.founded_empty_at.is_none(),
        quota_bytes: effective_quota_bytes(
            member.config.as_ref().and_then(|options| Some(options.get(QUOTA_OPTION)?.as_str())),
        ),
        directory,
        etcd_binary: binary::executable_path(member, version, observed)?,
        version: version.clone(),
        local_client_url: format!("{}://{loopback}:{}", topology.scheme(), server.client_port),
        uses_tls: member.cluster.tls_enabled(),
        bucket: model.s3.as_ref().map(|s3| s3.settings_for_server(&member.server)),
        publishes_metrics: member.metrics.is_some() && !is_default,
    };
    let cluster = layout.cluster();
    let [script, service, timer, secret, ca, copy_script, copy_service] = all_snapshot_setup_files(layout);
    let file =
        |ManagedFile { path, kind }, contents: String| DesiredFile { path, mode: kind.mode, contents: contents.into() };
    // The key is there before the script that needs it.
    let s3 = model.s3.as_ref();
    let new_secret = s3.and_then(|s3| s3.secret_key_to_write(layout, observed));
    let secret = new_secret.map(|key| file(secret, key.expose().into()));
    let ca = s3.and_then(|s3| Some(file(ca, crate::input::normalize_whitespace(s3.ca_certificate.as_ref()?))));
    let mut files: Vec<DesiredFile> = secret.into_iter().chain(ca).collect();
    if let Some(bucket) = &settings.bucket {
        files.push(file(copy_script, bucket.render_copy_script(layout, &settings)));
        files.push(file(copy_service, upload::render_copy_service(layout, &settings)));
    }
    files.extend([
        file(script, scheduled_snapshots::render_script(layout, &settings)),
        file(service, scheduled_snapshots::render_service(layout, &settings)),
        file(timer, scheduled_snapshots::render_timer(cluster, &settings.calendar_expression)),
    ]);
    Ok(Some(DesiredSnapshotSetup {
        is_default,
        files,
        kept_secret_path: s3
            .filter(|s3| s3.access_key.is_some() && new_secret.is_none())
            .map(|_| secret_key_file(layout)),
        directory: (on_server.drive_fault.is_none() && on_server.blocking_problem.is_none())
            .then(|| settings.directory.to_string()),
    }))
}

/// Returns all files that scheduled snapshots may use, whether or not this member needs them.
fn all_snapshot_setup_files(layout: &Layout) -> [ManagedFile; 7] {
    let cluster = layout.cluster();
    [
        file_kinds::PUBLIC_SCRIPT.at(scheduled_snapshots::script_file(layout)),
        file_kinds::PUBLIC_FILE.at(scheduled_snapshots::service_file(cluster)),
        file_kinds::PUBLIC_FILE.at(scheduled_snapshots::timer_file(cluster)),
        file_kinds::ROOT_SECRET.at(secret_key_file(layout)),
        file_kinds::PRIVATE_FILE.at(ca_file(layout)),
        file_kinds::PRIVATE_SCRIPT.at(upload::copy_script_file(layout)),
        file_kinds::PUBLIC_FILE.at(upload::copy_service_file(cluster)),
    ]
}

/// Returns the paths of the snapshot setup's files that are not desired, and that an earlier configuration may have
/// left.
fn obsolete_setup_file_paths(desired: Option<&DesiredSnapshotSetup>, layout: &Layout) -> Vec<String> {
    let is_wanted = |path: &String| {
        desired.is_some_and(|desired| {
            desired.kept_secret_path.as_ref() == Some(path) || desired.files.iter().any(|file| file.path == *path)
        })
    };
    let mut paths = all_snapshot_setup_files(layout).map(|file| file.path).to_vec();
    paths.retain(|path| !is_wanted(path));
    paths
}

/// Whether the server's files for the bucket differ from the desired ones, so that the bucket has to be tested.
///
/// # Errors
///
/// If a problem on the server prevents scheduled snapshots.
pub(crate) fn bucket_files_change(
    decoded: &DecodedMember,
    observed: &ObservedMemberServer,
) -> Result<bool, MemberApplyError> {
    let layout = &decoded.layout;
    let desired = desired_snapshot_setup(decoded, observed)?;
    let paths = [upload::copy_script_file(layout), secret_key_file(layout), ca_file(layout)];
    let mut files = desired.iter().flat_map(|desired| &desired.files);
    Ok(files.any(|file| paths.contains(&file.path) && !file.is_up_to_date(observed)))
}

/// Returns how the snapshot setup on the server differs from the desired one, by file or part.
fn detect_setup_drift(
    desired: Option<&DesiredSnapshotSetup>,
    layout: &Layout,
    observed: &ObservedMemberServer,
) -> Drift {
    let mut drift = Drift::default();
    for path in obsolete_setup_file_paths(desired, layout) {
        if observed.file_checksums.contains_key(&path) {
            drift.insert(&path, DriftKind::FileShouldNotExist);
        }
    }
    let Some(desired) = desired else { return drift };
    drift.extend(desired_file::detect_file_drift(&desired.files, observed));
    if let Some(path) = &desired.kept_secret_path
        && !observed.file_checksums.contains_key(path)
    {
        drift.insert(path, DriftKind::FileMissing);
    }
    if let Some(directory) = desired.directory.as_ref().filter(|_| !observed.scheduled_snapshots.directory_exists) {
        drift.insert(directory, DriftKind::FileMissing);
    }
    if let Some(kind) = observed.scheduled_snapshots.timer_drift {
        drift.insert(TIMER_DRIFT_KEY, kind);
    }
    drift
}

/// Extends a script so that it installs the scheduled snapshots, or removes their setup if none are desired.
fn add_install_or_remove_steps(script: Script, desired: Option<&DesiredSnapshotSetup>, layout: &Layout) -> Script {
    let cluster = layout.cluster();
    let script = script.set("snapshots_of", cluster.as_str()).include(SCHEDULED_SNAPSHOT_FUNCTIONS);
    let Some(desired) = desired else {
        return script.line("remove_snapshots \"$snapshots_of\" keep_data");
    };
    let script = if desired.is_default { script.line("leave_configured_folder \"$snapshots_of\"") } else { script };
    let script = script.line("probe_snapshots \"$snapshots_of\"");
    // The directory comes first. If it is refused, the old setup keeps working, and the next plan still shows the change.
    let script = desired.directory.iter().fold(script, |script, directory| add_create_dir_steps(script, directory));
    let files = desired.files.iter();
    let script =
        files.fold(script, |script, file| file.add_write_steps(script, layout)).line("stop_copying \"$snapshots_of\"");
    let obsolete_paths = obsolete_setup_file_paths(Some(desired), layout).into_iter();
    let script = obsolete_paths
        .fold(script, |script, path| script.set("left", path).line("remove_files \"$left\""))
        .set("timer", scheduled_snapshots::timer_name(cluster))
        .set("taker", scheduled_snapshots::service_name(cluster))
        .set("copier", upload::copy_service_name(cluster))
        .line("service_enable_new \"$timer\" 2>/dev/null")
        // systemd reads a new member's units without a reload, unless it remembers them as failed and removed.
        .line("if [ -n \"$new_unit\" ]; then service_reset \"$timer\" \"$taker\" \"$copier\"; else services_reload; fi")
        // A timer uses a new schedule only after a restart.
        .line("service_do restart \"$timer\"");
    match desired.files.iter().any(|file| file.path == upload::copy_service_file(cluster)) {
        // A snapshot may still lack its copy.
        true => script.line("service_begin start \"$copier\""),
        false => script,
    }
}

fn add_create_dir_steps(script: Script, directory: &str) -> Script {
    script
        .set("snapshot_directory", directory)
        .include(PRIVILEGE_FUNCTIONS)
        .line("only_roots \"$snapshot_directory\"")
        .line("(umask 022; mkdir -p \"$(dirname \"$snapshot_directory\")\") || cannot_write_folder \"$snapshot_directory\"")
        .line("[ -d \"$snapshot_directory\" ] || mkdir -m 0700 \"$snapshot_directory\" || cannot_write_folder \"$snapshot_directory\"")
        .line("sync_names \"$snapshot_directory\"")
        .line("claim_folder \"$snapshots_of\" \"$snapshot_directory\"")
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests;
