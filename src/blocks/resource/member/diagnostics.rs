//! A member's errors and warnings, each with its attribute.

use super::drift;
use super::model::MemberModel;
use super::warnings::Warning;
use crate::backend::etcd::member::errors::DesiredFilesError;
use crate::backend::etcd::member::errors::MemberApplyError;
use crate::backend::etcd::member::observation::SnapshotSetting;
use crate::config::schema::member::MEMBER;
use crate::core::membership::joining::ADVICE_BEFORE_CA_ROTATION;
use crate::core::membership::member::MemberRefusal;
use crate::core::membership::remedy::Remedy;
use crate::core::topology::ClusterName;
use crate::etcd::layout::Layout;
use crate::etcd::manual_cleanup;
use crate::host::manual_commands;
use crate::plugin::diagnostics::{Diagnostic, Diagnostics};
use crate::plugin::value::Value;

/// Members that were down before this one was changed are not its fault, and not to be passed over.
pub(super) fn others_not_verified_warning(server: &str, unverified_members: &[String]) -> Diagnostics {
    if unverified_members.is_empty() {
        return Diagnostics::new();
    }
    Diagnostic::from(Warning::OtherMembersNotVerified {
        server,
        unverified_members,
    })
    .into()
}

/// A warning where a peer that moved could not be dialled at its new address.
pub(super) fn peers_not_dialed_warning(member: &MemberModel, peer_messages: &[String]) -> Diagnostics {
    if peer_messages.is_empty() {
        return Diagnostics::new();
    }
    let server = &member.server;
    Diagnostic::from(Warning::MovedPeersNotDialed { server, peer_messages }).into()
}

/// The error with the attribute that it is about. One that has a `prior` state and was not changed may well be up.
pub(super) fn reconcile_error(member: &MemberModel, prior: &Value, error: &MemberApplyError) -> Diagnostic {
    let existed = !prior.is_null();
    let setting = match error {
        MemberApplyError::Binary(_) => MEMBER.binary().to_path(),
        MemberApplyError::SnapshotScheduleBlocked { setting, .. } => match setting {
            SnapshotSetting::WholeAttribute => MEMBER.snapshots().to_path(),
            SnapshotSetting::Schedule => MEMBER.snapshots().schedule().to_path(),
            SnapshotSetting::Directory => MEMBER.snapshots().directory().to_path(),
            SnapshotSetting::Bucket => MEMBER.snapshots().s3().to_path(),
        },
        MemberApplyError::VersionOlderThanSnapshot { .. } | MemberApplyError::VersionChangeRefused { .. } => {
            MEMBER.version().to_path()
        }
        MemberApplyError::JoinRefused { .. } => MEMBER.config().to_path(),
        MemberApplyError::DesiredFiles(DesiredFilesError::InvalidConfig(_))
        | MemberApplyError::ConfigurationRejected { .. } => MEMBER.config().to_path(),
        MemberApplyError::DesiredFiles(_) => MEMBER.cluster().certificate_authorities().to_path(),
        MemberApplyError::Refused { refusal, .. } => match refusal {
            MemberRefusal::ForeignData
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
    let what = if matches!(error, MemberApplyError::AdoptionReverted { .. }) {
        "was not adopted"
    } else if existed && error.left_member_unchanged() {
        "was not changed"
    } else if existed
        && matches!(
            error,
            MemberApplyError::ConnectionFailed(_) | MemberApplyError::Binary(_)
        )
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
    Diagnostic::error(format!("Member {} {what}", member.server), detail)
        .at(setting)
        .with_default_code(Some(error.code()))
}

/// Where that is on the server which a refusal speaks of, and what the state adds to it.
fn refusal_advice(member: &MemberModel, existed: bool, refusal: &MemberRefusal) -> String {
    let (cluster, data) = (&member.cluster.name, member.data_dir());
    match refusal {
        MemberRefusal::ForeignData => format!(" The data directory is {data}."),
        MemberRefusal::TokenAndIdsUnreadable | MemberRefusal::UnrecognizedData => {
            format!(" The file is /etc/etcd/{cluster}/token. The data directory is {data}.")
        }
        MemberRefusal::DataInOtherDirectory(_) if existed => {
            " Before that, remove this member from the state (`terraform state rm`), because the state has a different data directory too."
                .to_owned()
        }
        MemberRefusal::OtherCluster(_) => {
            let layout = ClusterName::parse(cluster).ok();
            let layout = layout.and_then(|name| Layout::new(&name, Some(&data)).ok());
            layout.map_or_else(String::new, |layout| {
                let command = manual_cleanup::cleanup_command(&layout);
                format!("\nTo move that data aside, run as root on the server:\n\n  {command}")
            })
        }
        MemberRefusal::RunningButNotListed | MemberRefusal::NoQuorum => {
            let command = manual_commands::stop_member(&format!("etcd-{cluster}"));
            format!("\nTo stop the service, run as root on the server:\n\n  {command}")
        }
        _ => String::new(),
    }
}
