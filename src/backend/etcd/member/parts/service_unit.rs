//! The service that runs the member: its unit and its guard, the units that keep the cluster's names, and
//! `etcdctl-<cluster>`.

use super::{InstallStage, RemovalCommand};
use super::{MemberPart, PartContext, PartDifferences};
use crate::backend::etcd::member::derived_settings::MemberModel;
use crate::backend::etcd::member::desired_file::DesiredFile;
use crate::backend::etcd::member::drift_entry::DriftKind;
use crate::backend::etcd::member::errors::MemberApplyError;
use crate::backend::etcd::member::file_kinds;
use crate::backend::etcd::member::observation::ObservedMemberServer;
use crate::backend::etcd::member::{DecodedMember, binary};
use crate::config::schema::member::MEMBER;
use crate::core::membership::member::file_access::ManagedFile;
use crate::core::membership::member::restart_reason::RestartReason;
use crate::etcd::etcdctl_wrapper;
use crate::etcd::layout::Layout;
use crate::etcd::layout::ServerPath;
use crate::etcd::release::Arch;
use crate::etcd::service_unit::{self, UnitSpec};
use crate::host::Script;
use crate::host::hosts_file::restore_watcher;

/// The key in the attribute `drift` for a member's service that is not enabled at boot.
const START_AT_BOOT_DRIFT_KEY: &str = "start at boot";

pub(super) struct ServiceUnitPart;

impl MemberPart for ServiceUnitPart {
    fn terraform_attributes_used(&self) -> Vec<&'static str> {
        vec![
            MEMBER.cluster().attribute_name(),
            MEMBER.version().attribute_name(),
            MEMBER.binary().attribute_name(),
            MEMBER.data_dir().attribute_name(),
        ]
    }

    fn managed_files(&self, _: &MemberModel, layout: &Layout) -> Vec<ManagedFile> {
        let [watcher_service, watcher_path] = restore_watcher::unit_paths(layout.cluster());
        vec![
            file_kinds::GUARD.at(layout.start_guard_script_file()),
            file_kinds::PUBLIC_FILE.at(layout.unit_file()),
            file_kinds::PUBLIC_FILE.at(layout.empty_bootstrap_time_file()),
            file_kinds::PUBLIC_FILE.at(layout.snapshot_series_file()),
            file_kinds::PUBLIC_FILE.at(watcher_service),
            file_kinds::PUBLIC_FILE.at(watcher_path),
            file_kinds::PRIVATE_SCRIPT.at(etcdctl_wrapper::wrapper_path(layout)),
        ]
    }

    fn compare_with_desired(
        &self,
        PartContext { decoded, observed, .. }: PartContext<'_>,
    ) -> Result<PartDifferences, MemberApplyError> {
        let mut differences = PartDifferences::from_files(desired_files(decoded, observed)?, observed);
        if observed.service.lacks_etcdctl_wrapper {
            differences.drift.insert(format!("etcdctl-{}", decoded.member.cluster.name), DriftKind::FileMissing);
        }
        if !observed.service.is_enabled {
            differences.drift.insert(START_AT_BOOT_DRIFT_KEY, DriftKind::UnitNotEnabled);
        }
        // Each script that installs the member enables it.
        differences.needs_install_steps = observed.service.lacks_etcdctl_wrapper || !observed.service.is_enabled;
        Ok(differences)
    }

    fn restart_reason_for_drift(&self, layout: &Layout, key: &str, _: DriftKind) -> Option<RestartReason> {
        (key == layout.unit_file().as_str()).then_some(RestartReason::ServiceUnitChanged)
    }

    /// Restarts the member if its rendered unit changes. A new version or binary has its own restart reason, so both
    /// units are rendered with the same ones.
    fn restart_reason_for_change(&self, before: &DecodedMember, after: &DecodedMember) -> Option<RestartReason> {
        let render_unit = |decoded: &DecodedMember| {
            let spec = UnitSpec {
                version: after.version.clone(),
                ..unit_spec(decoded, after.layout.start_guard_script_file(), Arch::Amd64).ok()?
            };
            Some(service_unit::render(&after.layout, &spec))
        };
        (render_unit(before) != render_unit(after)).then_some(RestartReason::ServiceUnitChanged)
    }

    fn install_stage(&self, _: &MemberModel) -> InstallStage {
        InstallStage::BeforeStart
    }

    fn add_install_steps(&self, script: Script, context: PartContext<'_>) -> Result<Script, MemberApplyError> {
        if !context.observed.service.lacks_etcdctl_wrapper {
            return Ok(script);
        }
        Ok(script
            .set("cluster", &context.decoded.member.cluster.name)
            .include(etcdctl_wrapper::WRAPPER_SYMLINK_SHELL_FUNCTIONS)
            .line("link_command \"$cluster\""))
    }

    fn removal_command(&self) -> Option<RemovalCommand> {
        Some(RemovalCommand::AfterDataRemoval(
            r#"remove_files "$etc/guard" "$etc/founded-empty" "$etc/snapshot-series"; forget_command "$1""#,
        ))
    }
}

fn unit_spec(decoded: &DecodedMember, binary: ServerPath, arch: Arch) -> Result<UnitSpec, MemberApplyError> {
    let (_, server) = decoded.topology.find_server(&decoded.member.server)?;
    Ok(UnitSpec {
        binary,
        version: decoded.version.clone(),
        arch,
        lowest_listen_port: server.peer_port.min(server.client_port),
    })
}

/// Returns the guard, the service unit, the `etcdctl` wrapper, and the units that keep the cluster's names in the hosts
/// file.
///
/// # Errors
///
/// If etcd is not built for the server's processor, or the executable's path can't be used in a unit.
fn desired_files(
    decoded: &DecodedMember,
    observed: &ObservedMemberServer,
) -> Result<Vec<DesiredFile>, MemberApplyError> {
    let DecodedMember { member, topology, layout, version } = decoded;
    let (_, server) = topology.find_server(&member.server)?;
    let executable = binary::executable_path(member, version, observed)?;
    let endpoint =
        format!("{}://{}", topology.scheme(), std::net::SocketAddr::new(server.loopback_address(), server.client_port));
    let wrapper = DesiredFile {
        path: etcdctl_wrapper::wrapper_path(layout),
        mode: file_kinds::PRIVATE_SCRIPT.mode,
        contents: etcdctl_wrapper::render_wrapper(layout, executable.as_str(), &endpoint).into(),
    };
    let spec = unit_spec(decoded, executable, binary::server_arch(&member.server, observed)?)?;
    let unit = DesiredFile {
        path: layout.unit_file().to_string(),
        mode: file_kinds::PUBLIC_FILE.mode,
        contents: service_unit::render(layout, &spec).into(),
    };
    let units = restore_watcher::render_units(layout.cluster(), layout.start_guard_script_file().as_str());
    let [service, path] = units.map(|(path, contents)| DesiredFile {
        path,
        mode: file_kinds::PUBLIC_FILE.mode,
        contents: contents.into(),
    });
    let fact = |path: ServerPath, text: String| DesiredFile {
        path: path.to_string(),
        mode: file_kinds::PUBLIC_FILE.mode,
        contents: format!("{text}\n").into(),
    };
    let facts = [
        member.cluster.founded_empty_at.clone().map(|time| fact(layout.empty_bootstrap_time_file(), time)),
        member.cluster.series().map(|series| fact(layout.snapshot_series_file(), series.to_string())),
    ];
    let files = [start_guard_script_file(layout), unit, service, path, wrapper];
    Ok(files.into_iter().chain(facts.into_iter().flatten()).collect())
}

pub(crate) fn start_guard_script_file(layout: &Layout) -> DesiredFile {
    DesiredFile {
        path: layout.start_guard_script_file().to_string(),
        mode: file_kinds::GUARD.mode,
        contents: service_unit::render_start_guard_script(layout).into(),
    }
}
