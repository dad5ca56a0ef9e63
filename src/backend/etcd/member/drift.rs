//! Compares a member's server with the member's state. PURE.

use super::DecodedMember;
use super::drift_entry::{Drift, DriftEntry, DriftKind, PROCESS_DRIFT_KEY};
use super::observation::ObservedMemberServer;
use super::parts::{MEMBER_PARTS, PartContext};
use crate::core::membership::member::{DataDirState, MemberServiceState};

/// Returns the differences between what was observed on the member's server and what the member's state says.
pub(crate) fn detect_drift(decoded: &DecodedMember, observed: &ObservedMemberServer, awaits_adoption: bool) -> Drift {
    let mut found = Drift::default();
    if let Some(service) = &decoded.member.cluster.adopted_from {
        let kind = match observed.adoption_is_unfinished {
            true => Some(DriftKind::AdoptionUnfinished),
            false => awaits_adoption.then_some(DriftKind::NotAdopted),
        };
        if let Some(kind) = kind {
            found.insert(service, kind);
            return found;
        }
    }
    let on = PartContext {
        decoded,
        observed,
        apply_inputs: None,
    };
    // The apply reports what keeps a part from being compared.
    for differences in MEMBER_PARTS.iter().filter_map(|part| part.compare(on).ok()) {
        found.extend(differences.drift);
    }
    let token_file = format!("{}/token", decoded.layout.etc_dir());
    if let Some(point) = &observed.unmounted_mount_point {
        found.insert(point, DriftKind::DataDiskNotMounted);
    } else if observed.data != DataDirState::MemberData {
        found.insert(decoded.layout.data_dir().as_str(), DriftKind::NoMemberData);
    } else if observed.cluster_token.is_none() {
        found.insert(&token_file, DriftKind::TokenMissing);
    }
    if observed.token_file_is_damaged(decoded.member.cluster.token()) {
        found.insert(token_file, DriftKind::Differs);
    }
    if observed.restart_pending && observed.service == MemberServiceState::Running {
        found.insert(
            PROCESS_DRIFT_KEY,
            DriftEntry::with_detail(DriftKind::RunningProcessDiffers, "the member still has to be restarted"),
        );
    }
    found
}
