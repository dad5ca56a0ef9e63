//! The user's part in a recovery that is refused for the data of other members.

use super::*;
use crate::membership::recovery::{RecoveryRefusal, RecoveryRequest};
use crate::reconcile::quorum_loss_recovery::{RecoveryError, recover};
use crate::reconcile::simulation::provider_process::parse_server_names;
use crate::reconcile::simulation::quorum_loss_recovery::RecoveryBackend;

impl ScenarioRunner {
    /// Runs a recovery. If it is refused for data that may be newer than the survivor's, the user moves that data
    /// aside, as the error says, and applies again.
    pub(super) async fn recover_giving_up_other_data(
        &mut self,
        backend: &RecoveryBackend<'_>,
        request: &RecoveryRequest,
    ) -> Result<Result<(), RecoveryError>, InvariantViolation> {
        loop {
            match self.run_with_background_events(recover(backend, request, &self.pauses)).await? {
                Err(RecoveryError::Refused(refusals))
                    if refusals.values().flatten().all(RecoveryRefusal::protects_newer_writes) =>
                {
                    self.simulation().count_event("recovery refused for other data");
                    for server in parse_server_names(refusals.keys()) {
                        if !self.simulation().machines[server].is_up {
                            return Ok(Err(RecoveryError::Refused(refusals)));
                        }
                        wipe_data(&mut self.simulation(), server);
                    }
                }
                outcome => return Ok(outcome),
            }
        }
    }
}
