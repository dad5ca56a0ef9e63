//! Warns of what other tools on a member's server have done to its files, or can do.

use std::path::Path;

use super::DecodedMember;
use super::warnings;
use crate::backend::etcd::member::observation::ObservedMemberServer;
use crate::backend::etcd::member::permissions::{judge_files, outdated_process_advice, paths_with_fault};
use crate::config::schema::member::MEMBER;
use crate::config::warnings as shared_warnings;
use crate::core::membership::member::file_access::AccessFault;
use crate::host::server_text_sanitizing::to_single_line;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::Value;

const KUBEADM_DATA_DIR: &str = "/var/lib/etcd";

/// The warning for a server that has kubeadm.
pub(super) fn kubeadm_warning(block: &Value) -> Option<Diagnostic> {
    let is_at_risk = |field| block.known(field).is_some_and(|dir: &str| Path::new(dir).starts_with(KUBEADM_DATA_DIR));
    let (has_data, has_snapshots) = (is_at_risk(MEMBER.data_dir()), is_at_risk(MEMBER.snapshots().directory()));
    let (server, cluster) = (block.known(MEMBER.server())?, block.known(MEMBER.cluster().name())?);
    (has_data || has_snapshots).then(|| warnings::data_in_kubeadm_directory(server, cluster, has_data, has_snapshots))
}

pub(super) fn access_warnings(decoded: &DecodedMember, observed: &ObservedMemberServer) -> Diagnostics {
    let server = &decoded.member.server;
    let locked_out = |problem: &String| warnings::member_locked_out(server, to_single_line(problem));
    let paths = |fault| Some(paths_with_fault(decoded, observed, fault)).filter(|paths| !paths.is_empty());
    let mut warnings: Diagnostics = observed.access.inaccessible_path.iter().map(locked_out).collect();
    warnings.extend(paths(AccessFault::Exposed).map(|paths| warnings::key_exposed(server, paths)));
    let shared: Vec<String> =
        judge_files(decoded, observed).into_iter().filter(|file| file.is_shared).map(|file| file.path).collect();
    if !shared.is_empty() {
        warnings.push(warnings::key_shared(server, shared));
    }
    let foreign = observed
        .access
        .advice_by_foreign_directory
        .iter()
        .map(|(directory, advice)| shared_warnings::directory_of_other_user(server, directory, advice));
    if let Some(advice) = outdated_process_advice(&decoded.layout, observed) {
        warnings.push(warnings::member_ids_changed(server, advice));
    } else {
        warnings.extend(observed.access.wrong_owner.iter().map(locked_out));
        warnings.extend(paths(AccessFault::Unreadable).map(|paths| warnings::member_files_unreadable(server, paths)));
    }
    warnings.into_iter().chain(foreign).collect()
}
