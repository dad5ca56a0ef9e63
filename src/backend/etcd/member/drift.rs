//! Compares a member's server with the member's state. PURE.

use super::Decoded;
use super::difference::{Difference, Drift, Kind, PROCESS};
use super::observation::ObservedMemberServer;
use super::parts::{OnServer, PARTS};
use crate::core::membership::member::{DataDirState, MemberServiceState};

/// Compares what was seen with what the state says.
pub(crate) fn drift(decoded: &Decoded, observed: &ObservedMemberServer, awaits_adoption: bool) -> Drift {
    let mut found = Drift::default();
    if let Some(service) = &decoded.member.cluster.adopted_from {
        let kind = match observed.adopting {
            true => Some(Kind::AdoptionBegun),
            false => awaits_adoption.then_some(Kind::NotAdopted),
        };
        if let Some(kind) = kind {
            found.note(service, kind);
            return found;
        }
    }
    let on = OnServer {
        decoded,
        observed,
        apply: None,
    };
    // The apply reports what keeps a part from being compared.
    for differences in PARTS.iter().filter_map(|part| part.compare(on).ok()) {
        found.extend(differences.drift);
    }
    let token_file = format!("{}/token", decoded.layout.etc_dir());
    if let Some(point) = &observed.unmounted {
        found.note(point, Kind::NotMounted);
    } else if observed.data != DataDirState::MemberData {
        found.note(decoded.layout.data_dir().as_str(), Kind::NoData);
    } else if observed.token.is_none() {
        found.note(&token_file, Kind::TokenMissing);
    }
    if observed.has_damaged(decoded.member.cluster.token()) {
        found.note(token_file, Kind::Differs);
    }
    if observed.restart_pending && observed.service == MemberServiceState::Running {
        found.note(
            PROCESS,
            Difference::with(Kind::ProcessDiffers, "the member still has to be restarted"),
        );
    }
    found
}
