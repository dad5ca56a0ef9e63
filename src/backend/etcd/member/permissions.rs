//! Finds the owners and modes that another tool has changed on a member's files.

use std::collections::BTreeSet;

use super::derived_settings::MemberModel;
use super::observation::ObservedMemberServer;
use super::observation::access::ObservedAccess;
use super::parts::MEMBER_PARTS;
use super::{DecodedMember, file_kinds};
use crate::core::membership::member::file_access::{AccessFault, FileAccessFinding, ManagedFile};
use crate::etcd::layout::Layout;
use crate::etcd::reconnect;
use crate::host::file_system::access::{self, StoppedService};
use crate::host::hosts_file::look_up;
use crate::host::unit_file_builder::unit_path;
use crate::host::{Host, RunError, manual_commands};

/// The lasting records in the cluster's directory, which root trusts. Permits are left out: a repair copies a file, and
/// could so bring back one that the guard has just used up.
const RECORDS: [&str; 7] = ["hosts", "token", "object", "founded", "adopted-from", "rollback", "snapshot-folder"];

/// The files whose owners and modes count, each after its directory.
fn managed_files(member: &MemberModel, layout: &Layout) -> Vec<ManagedFile> {
    let cluster = layout.cluster();
    let mut files = vec![
        file_kinds::DIRECTORY.at(layout.etc_dir()),
        file_kinds::DIRECTORY.at(layout.pki_dir()),
        file_kinds::CONFIGURATION.at(layout.join_config_file()),
        file_kinds::PUBLIC_SCRIPT.with_root_group().at(look_up::lookup_script_path(cluster)),
    ];
    let units = look_up::unit_paths(cluster).into_iter().chain([unit_path(&reconnect::unit_name(cluster.as_str()))]);
    files.extend(units.map(|path| file_kinds::PUBLIC_FILE.with_root_group().at(path)));
    files.extend(
        RECORDS.map(|name| file_kinds::PRIVATE_FILE.with_root_group().at(format!("{}/{name}", layout.etc_dir()))),
    );
    files.extend(MEMBER_PARTS.iter().flat_map(|part| part.managed_files(member, layout)));
    files
}

pub(super) fn paths_to_observe(member: &MemberModel, layout: &Layout) -> BTreeSet<String> {
    managed_files(member, layout).into_iter().flat_map(|file| [file.directory().to_owned(), file.path]).collect()
}

/// Completes an observation whose modes leave something open.
pub(super) async fn ask_open_questions(
    host: &Host,
    member: &MemberModel,
    layout: &Layout,
    observed: &mut ObservedAccess,
) -> Result<(), RunError> {
    let Some(ids) = &observed.ids else { return Ok(()) };
    let files = managed_files(member, layout);
    let Some(questions) = ids.open_questions(&files, &observed.files) else { return Ok(()) };
    let stopped =
        (!observed.has_process).then(|| StoppedService { user: layout.system_user_name(), unit: layout.unit_name() });
    let output = host.run_checked(&access::probe_script(&questions, ids, stopped)).await?;
    observed.advice_by_foreign_directory = access::record_answers(&questions, &output, &mut observed.files);
    Ok(())
}

pub(crate) fn judge_files(decoded: &DecodedMember, observed: &ObservedMemberServer) -> Vec<FileAccessFinding> {
    let Some(ids) = &observed.access.ids else { return Vec::new() };
    ids.judge(&managed_files(&decoded.member, &decoded.layout), &observed.access.files)
}

pub(crate) fn paths_with_fault(
    decoded: &DecodedMember,
    observed: &ObservedMemberServer,
    fault: AccessFault,
) -> Vec<String> {
    judge_files(decoded, observed)
        .into_iter()
        .filter(|file| file.faults.contains(&fault))
        .map(|file| file.path)
        .collect()
}

/// The problem and its remedy, if etcd runs with IDs that its user no longer has.
pub(crate) fn outdated_process_advice(layout: &Layout, observed: &ObservedMemberServer) -> Option<String> {
    let user = layout.system_user_name();
    observed.access.ids.as_ref()?.process_is_outdated().then(|| format!(
            "the ID of the user or group {user} has changed since etcd started, so etcd would lose access to files that get the new ID. Run \
             this as root on one server at a time, and wait until its member is healthy: `chown -hR root:{user} {} && chown -hR {user}:{user} {}/ && ({})`",
layout.etc_dir(), layout.data_dir(), manual_commands::restart_on_any_init_system(&format!("etcd-{}", layout.cluster()))))
}
