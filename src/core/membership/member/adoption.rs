//! Adopts a member from a foreign service, one that this provider did not install. The member is stopped there and
//! continues under the provider's service, with its data and its ID. Then its peer URL is changed to its stable name.
//! If a run is killed between any two steps, the markers on the server show how far it has come.
#![doc = include_str!("adoption.md")]

use super::{MemberRefusal, MemberRunMemory, Operation, ReportedRole, Step, step_before_restart};
use crate::membership::member::DesiredMember;

/// How far the adoption of a member has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AdoptionStage {
    /// The foreign service still runs the member.
    ForeignServiceRunning,
    /// The foreign service is stopped, and the adoption has not begun.
    ForeignServiceStopped,
    /// The foreign service runs a member that was not imported into the state.
    ForeignMemberNotImported,
    /// All files are in place and the handover from the foreign service has begun, but the provider's service does not
    /// run the member yet.
    ServiceHandoverBegun,
    /// The member runs under the provider's service. The member list still has its previous peer URLs, or the others
    /// may not dial it by its stable name yet.
    UpdatingPeerUrl,
    /// The provider's service has exited, and the member's return to its foreign service is not finished.
    RevertingToForeignService,
}

/// The next step of an adoption. Only the handover disturbs the cluster, and no more than a restart does.
pub(super) fn next_adoption_step(stage: AdoptionStage, memory: &MemberRunMemory, desired: &DesiredMember) -> Step {
    match stage {
        AdoptionStage::ForeignServiceRunning => {
            step_before_restart(memory, desired).unwrap_or(Step::PerformOperation(Operation::AdoptFromForeignService))
        }
        AdoptionStage::ForeignServiceStopped => Step::Refuse(MemberRefusal::ForeignServiceStopped),
        AdoptionStage::ForeignMemberNotImported => Step::Refuse(MemberRefusal::ForeignMemberNotImported),
        AdoptionStage::RevertingToForeignService => Step::PerformOperation(Operation::RevertAdoption),
        AdoptionStage::ServiceHandoverBegun if memory.started_for_adoption_with_old_url => {
            Step::PerformOperation(Operation::RevertAdoption)
        }
        // The member is already down, so starting it need not wait for the others.
        AdoptionStage::ServiceHandoverBegun => Step::PerformOperation(Operation::AdoptFromForeignService),
        AdoptionStage::UpdatingPeerUrl => match memory.reported_role {
            None => Step::AwaitHealth,
            Some(ReportedRole::Learner | ReportedRole::Voter) => {
                Step::PerformOperation(Operation::SetStableNamePeerUrl)
            }
        },
    }
}
