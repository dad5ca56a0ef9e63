//! Compares a member's server with the member's state. PURE.

use super::DecodedMember;
use super::drift_entry::{Drift, DriftEntry, DriftKind, PROCESS_DRIFT_KEY};
use super::observation::ObservedMemberServer;
use super::parts::{MEMBER_PARTS, PartContext};
use crate::core::membership::member::{DataDirState, MemberServiceState};

/// Returns the differences between what was observed on the member's server and what the member's state says.
pub(crate) fn detect_drift(
    decoded_member: &DecodedMember,
    observed: &ObservedMemberServer,
    awaits_adoption: bool,
) -> Drift {
    let mut found = Drift::default();
    if let Some(service) = &decoded_member.member.cluster.adopted_from {
        let kind = match observed.adoption_is_unfinished {
            true => Some(DriftKind::AdoptionUnfinished),
            false => awaits_adoption.then_some(DriftKind::NotYetAdopted),
        };
        if let Some(kind) = kind {
            found.insert(service, kind);
            return found;
        }
    }
    let on = PartContext {
        decoded_member,
        observed,
        apply_only_inputs: None,
    };
    // The apply reports what keeps a part from being compared.
    for differences in MEMBER_PARTS
        .iter()
        .filter_map(|part| part.compare_with_desired(on).ok())
    {
        found.extend(differences.drift);
    }
    let token_file = format!("{}/token", decoded_member.layout.etc_dir());
    if let Some(point) = &observed.unmounted_data_mount_point {
        found.insert(point, DriftKind::DataDiskNotMounted);
    } else if observed.data_dir_state != DataDirState::MemberData {
        found.insert(decoded_member.layout.data_dir().as_str(), DriftKind::NoMemberData);
    } else if observed.cluster_token.is_none() {
        found.insert(&token_file, DriftKind::DataWithoutClusterToken);
    }
    if observed.token_file_is_damaged(decoded_member.member.cluster.token()) {
        found.insert(token_file, DriftKind::FileDiffers);
    }
    if observed.restart_pending && observed.service_state == MemberServiceState::Running {
        found.insert(
            PROCESS_DRIFT_KEY,
            DriftEntry::with_detail(DriftKind::RunningProcessDiffers, "the member still has to be restarted"),
        );
    }
    found
}
