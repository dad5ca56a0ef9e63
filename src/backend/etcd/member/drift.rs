//! Compares a member's server with the member's state.

use super::DecodedMember;
use super::drift_entry::{Drift, DriftEntry, DriftKind, PROCESS_DRIFT_KEY};
use super::observation::ObservedMemberServer;
use super::parts::{MEMBER_PARTS, PartContext};
use super::permissions::judge_files;
use crate::core::membership::member::{DataDirState, MemberServiceState};

/// Returns the differences between what was observed on the member's server and what the member's state says.
pub(crate) fn detect_drift(decoded: &DecodedMember, observed: &ObservedMemberServer, awaits_adoption: bool) -> Drift {
    let mut drift = Drift::default();
    if let Some(service) = &decoded.member.cluster.adopted_from {
        let kind = match observed.adoption.is_unfinished {
            true => Some(DriftKind::AdoptionUnfinished),
            false => awaits_adoption.then_some(DriftKind::NotYetAdopted),
        };
        if let Some(kind) = kind {
            drift.insert(service, kind);
            return drift;
        }
    }
    let context = PartContext { decoded, observed, apply_only_inputs: None };
    // The apply reports what keeps a part from being compared.
    for differences in MEMBER_PARTS.iter().filter_map(|part| part.compare_with_desired(context).ok()) {
        drift.extend(differences.drift);
    }
    for file in judge_files(decoded, observed).iter().filter(|file| file.repair.is_some()) {
        let faults: Vec<String> = file.faults.iter().map(ToString::to_string).collect();
        drift.insert(
            format!("access to {}", file.path),
            DriftEntry::with_detail(DriftKind::WrongPermissions, faults.join(", ")),
        );
    }
    let token_file = format!("{}/token", decoded.layout.etc_dir());
    if let Some(mount_point) = &observed.data.missing_mount {
        drift.insert(mount_point, DriftKind::DataDiskNotMounted);
    } else if observed.data.state != DataDirState::MemberData {
        drift.insert(decoded.layout.data_dir().as_str(), DriftKind::NoMemberData);
    } else if observed.cluster_token.is_none() {
        drift.insert(&token_file, DriftKind::DataWithoutClusterToken);
    }
    if observed.token_file_is_damaged(decoded.member.cluster.token()) {
        drift.insert(token_file, DriftKind::FileDiffers);
    }
    if observed.permit.has_restored_leases {
        let entry =
            DriftEntry::with_detail(DriftKind::FileShouldNotExist, "the snapshot's leases are still to be revoked");
        drift.insert(decoded.layout.restored_leases_file().as_str(), entry);
    }
    if observed.service.restart_pending && observed.service.state == MemberServiceState::Running {
        drift.insert(
            PROCESS_DRIFT_KEY,
            DriftEntry::with_detail(DriftKind::RunningProcessDiffers, "the member still has to be restarted"),
        );
    }
    drift
}
