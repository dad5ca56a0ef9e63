//! A member's errors and warnings, each with its attribute.

use super::drift;
use super::schema::MemberModel;
use super::warnings;
use crate::backend::etcd::member::errors::{DesiredFilesError, MemberApplyError};
use crate::backend::etcd::member::observation::timers::FaultySnapshotSetting;
use crate::config::schema::member::MEMBER;
use crate::core::membership::member::MemberRefusal;
use crate::core::membership::member::join_checks::ADVICE_BEFORE_CA_ROTATION;
use crate::core::membership::member::join_checks::JoinRefusal;
use crate::core::membership::remedy::Remedy;
use crate::core::topology::ClusterName;
use crate::etcd::layout::Layout;
use crate::etcd::manual_cleanup;
use crate::host::manual_commands;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::Value;

/// A warning about the members that were already down before the member on `server` was changed, so that the
/// connections to them were not verified. Empty if there are none.
pub(super) fn other_members_not_verified_warning(server: &str, unverified_members: &[String]) -> Diagnostics {
    if unverified_members.is_empty() {
        return Diagnostics::new();
    }
    warnings::others_not_verified(server, unverified_members).into()
}

/// A warning if the member could not dial moved peers at their new addresses. Empty if `undialed_peer_descriptions`, which describe
/// those peers, is empty.
pub(super) fn moved_peers_not_dialed_warning(
    member: &MemberModel,
    undialed_peer_descriptions: &[String],
) -> Diagnostics {
    if undialed_peer_descriptions.is_empty() {
        return Diagnostics::new();
    }
    let server = &member.server;
    warnings::peers_not_connected(server, undialed_peer_descriptions).into()
}

/// Renders the error of a member's create or update as a diagnostic, at the attribute that it concerns. The summary
/// says "is not up" only if there is no `prior` state, since an existing member may still be running.
pub(super) fn apply_error_diagnostic(member: &MemberModel, prior: &Value, error: &MemberApplyError) -> Diagnostic {
    let existed = !prior.is_null();
    let path = match error {
        MemberApplyError::BinaryInstallOrCheckFailed(_) => MEMBER.binary().to_path(),
        MemberApplyError::SnapshotScheduleBlocked { setting, .. } => match setting {
            FaultySnapshotSetting::WholeAttribute => MEMBER.snapshots().to_path(),
            FaultySnapshotSetting::Schedule => MEMBER.snapshots().schedule().to_path(),
            FaultySnapshotSetting::Directory => MEMBER.snapshots().directory().to_path(),
            FaultySnapshotSetting::Bucket => MEMBER.snapshots().s3().to_path(),
        },
        MemberApplyError::NoSnapshotBeforeUpgrade { .. } => MEMBER.snapshots().to_path(),
        MemberApplyError::VersionOlderThanSnapshot { .. } | MemberApplyError::VersionChangeRefused { .. } => {
            MEMBER.version().to_path()
        }
        MemberApplyError::JoinRefused { refusal: JoinRefusal::NoRoom { .. }, .. }
        | MemberApplyError::TransferFillsDisk { .. } => MEMBER.data_dir().to_path(),
        MemberApplyError::JoinRefused { .. } => MEMBER.config().to_path(),
        MemberApplyError::RenderingFilesFailed(DesiredFilesError::InvalidConfig(_))
        | MemberApplyError::ConfigurationRejected { .. } => MEMBER.config().to_path(),
        MemberApplyError::RenderingFilesFailed(_) => MEMBER.cluster().certificate_authorities().to_path(),
        MemberApplyError::Refused { refusal, .. } => match refusal {
            MemberRefusal::ForeignFilesInDataDir
            | MemberRefusal::DataInOtherDirectory(_)
            | MemberRefusal::DataDiskUnmounted(_)
            | MemberRefusal::MountPointInsideData(_) => MEMBER.data_dir().to_path(),
            MemberRefusal::VersionSkew { .. }
            | MemberRefusal::JoinVersionMismatch { .. }
            | MemberRefusal::DataVersionIncompatible { .. } => MEMBER.version().to_path(),
            _ => MEMBER.server().to_path(),
        },
        _ => MEMBER.server().to_path(),
    };
    let outcome = if matches!(error, MemberApplyError::AdoptionReverted { .. }) {
        "was not adopted"
    } else if existed && error.left_member_unchanged() {
        "was not changed"
    } else if existed
        && matches!(error, MemberApplyError::ConnectionFailed(_) | MemberApplyError::BinaryInstallOrCheckFailed(_))
    {
        "could not be updated"
    } else if existed {
        "was not fully updated"
    } else {
        "is not up"
    };
    let detail = match error {
        MemberApplyError::Refused { refusal, .. } => format!("{error}{}", refusal_advice(member, existed, refusal)),
        // An adoption needs certificates of the old CAs, so no rotation can come before it.
        _ if error.lacks_ca_key() && !drift::is_adoption_pending(prior) => {
            format!("{error}.\n\n{} {ADVICE_BEFORE_CA_ROTATION}", Remedy::RotateCas)
        }
        _ => error.to_string(),
    };
    Diagnostic::error(format!("Member {} {outcome}", member.server), detail)
        .at(path)
        .with_default_code(Some(error.code()))
}

/// The sentences that follow a refusal's message: the paths on the server that it concerns, a command to run, or a step
/// for Terraform's state. Empty if there is nothing to add.
fn refusal_advice(member: &MemberModel, existed: bool, refusal: &MemberRefusal) -> String {
    let cluster = &member.cluster.name;
    let data_dir = member.data_dir();
    match refusal {
        MemberRefusal::ForeignFilesInDataDir => format!(" The data directory is {data_dir}."),
        MemberRefusal::TokenAndIdsUnreadable | MemberRefusal::DataIdsDifferAndNoQuorum => {
            format!(" The file is /etc/etcd/{cluster}/token. The data directory is {data_dir}.")
        }
        MemberRefusal::DataInOtherDirectory(_) if existed => {
            " Before that, remove this member from the state (`terraform state rm`), because the state has a different data directory too."
                .to_owned()
        }
        MemberRefusal::BelongsToOtherCluster(_) => {
            let layout = ClusterName::parse(cluster).ok();
            let layout = layout.and_then(|name| Layout::new(&name, Some(&data_dir)).ok());
            layout.map_or_else(String::new, |layout| {
                let command = manual_cleanup::cleanup_command(&layout);
                format!("\nTo move that data aside, run as root on the server:\n\n  {command}")
            })
        }
        MemberRefusal::RunningButNotInMemberList | MemberRefusal::NoQuorumForRestart => {
            let command = manual_commands::stop_on_any_init_system(&format!("etcd-{cluster}"));
            format!("\nTo stop the service, run as root on the server:\n\n  {command}")
        }
        _ => String::new(),
    }
}
