//! A member that another service runs, and that is to run under this provider's: once it was stopped there it goes on here with
//! its data, as the same member, and then its peer URL becomes its name. Killed between any two steps, the marks on the server
//! say how far it has come.
//!
#![doc = include_str!("adoption.md")]

use super::{MemberRefusal, Operation, ReportedRole, RunMemory, Step, step_before_restart};
use crate::core::membership::member::DesiredMember;

/// How far the adoption of a member has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AdoptionStage {
    /// Its foreign service runs it.
    ForeignServiceRunning,
    /// Its foreign service is stopped, and the adoption has not begun.
    ForeignServiceStopped,
    /// Its foreign service runs, and the member was not imported.
    NotImported,
    /// All files are in place, and it was to be taken from its foreign service; its own does not run it yet.
    HandoverBegun,
    /// It runs under its own service; the cluster has its previous peer URLs, or others may not dial it by its name yet.
    UpdatingPeerUrl,
    /// Its own service has exited, and its return to its foreign service is not finished.
    RevertingToForeignService,
}

/// The next step of an adoption. Only the hand-over is a disturbance, and as much of one as a restart.
pub(super) fn next_adoption_step(adoption: AdoptionStage, memory: &RunMemory, desired: &DesiredMember) -> Step {
    match adoption {
        AdoptionStage::ForeignServiceRunning => {
            step_before_restart(memory, desired).unwrap_or(Step::Perform(Operation::AdoptFromForeignService))
        }
        AdoptionStage::ForeignServiceStopped => Step::Refuse(MemberRefusal::ForeignServiceStopped),
        AdoptionStage::NotImported => Step::Refuse(MemberRefusal::NotImported),
        AdoptionStage::RevertingToForeignService => Step::Perform(Operation::RevertAdoption),
        AdoptionStage::HandoverBegun if memory.adoption_handover_done => Step::Perform(Operation::RevertAdoption),
        // The member is already down, so starting it need not wait for the others.
        AdoptionStage::HandoverBegun => Step::Perform(Operation::AdoptFromForeignService),
        AdoptionStage::UpdatingPeerUrl => match memory.reported_role {
            None => Step::AwaitHealth,
            Some(ReportedRole::Learner | ReportedRole::Voter) => Step::Perform(Operation::SetStablePeerUrl),
        },
    }
}
