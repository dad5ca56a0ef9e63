//! A member that another service runs, and that is to run under this provider's: once it was stopped there it goes on here with
//! its data, as the same member, and then its peer URL becomes its name. Killed between any two steps, the marks on the server
//! say how far it has come.
//!
#![doc = include_str!("adoption.md")]

use super::{MemberRefusal, Memory, Operation, ReportedRole, Step, before_restart};
use crate::core::membership::member::Desired;

/// How far the adoption of a member has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Adoption {
    /// Its foreign service runs it.
    Runs,
    /// Its foreign service is stopped, and the adoption has not begun.
    Stopped,
    /// Its foreign service runs, and the member was not imported.
    NotImported,
    /// All files are in place, and it was to be taken from its foreign service; its own does not run it yet.
    Begun,
    /// It runs under its own service; the cluster has its previous peer URLs, or others may not dial it by its name yet.
    Renaming,
    /// Its own service has exited, and its return to its foreign service is not finished.
    GoingBack,
}

/// The next step of an adoption. Only the hand-over is a disturbance, and as much of one as a restart.
pub(super) fn adopt(adoption: Adoption, memory: &Memory, desired: &Desired) -> Step {
    match adoption {
        Adoption::Runs => before_restart(memory, desired).unwrap_or(Step::Perform(Operation::Adopt)),
        Adoption::Stopped => Step::Refuse(MemberRefusal::ForeignServiceStopped),
        Adoption::NotImported => Step::Refuse(MemberRefusal::NotImported),
        Adoption::GoingBack => Step::Perform(Operation::GoBack),
        Adoption::Begun if memory.handed_over => Step::Perform(Operation::GoBack),
        // The member is already down, so starting it need not wait for the others.
        Adoption::Begun => Step::Perform(Operation::Adopt),
        Adoption::Renaming => match memory.reported_role {
            None => Step::AwaitHealth,
            Some(ReportedRole::Learner | ReportedRole::Voter) => Step::Perform(Operation::Rename),
        },
    }
}
